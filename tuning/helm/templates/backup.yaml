{{- if .Values.backup.folder }}
{{- $name := include "coreslot.name" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "coreslot.metadata" (list . "-backup" "backup") | nindent 2 }}
  annotations: {{ toJson .Values.storage.serviceAccountAnnotations }}
automountServiceAccountToken: false
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "coreslot.metadata" (list . "-backup" "backup") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A run that hangs must not prevent the next.
      activeDeadlineSeconds: 72000
      template:
        metadata:
          labels: {{ include "coreslot.labels" (list . "backup") }}
        spec:
          {{- include "coreslot.pod" . | nindent 10 }}
          serviceAccountName: {{ $name }}-backup
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "coreslot.container" . | nindent 14 }}
              args:
                - cluster
                - backup
                - {{ include "coreslot.service" . }}:6379
                - {{ include "coreslot.literal" .Values.backup.folder }}
                - --keep={{ .Values.backup.keep }}
                - --from-replicas
                {{- include "coreslot.tlsOptions" . | nindent 16 }}
              env: [{{ include "coreslot.password" . }}]
              {{- with .Values.storage.secret }}
              envFrom: [{secretRef: {name: {{ quote . }}}}]
              {{- end }}
              resources: {{ toJson .Values.backup.resources }}
              volumeMounts:
                - {name: tmp, mountPath: /tmp}
                {{- include "coreslot.tlsMount" . | nindent 16 }}
                {{- if .Values.storage.claim }}
                - {name: backup, mountPath: /backup}
                {{- end }}
          volumes:
            - {name: tmp, emptyDir: {}}
            {{- include "coreslot.tlsVolume" . | nindent 12 }}
            {{- with .Values.storage.claim }}
            - {name: backup, persistentVolumeClaim: {claimName: {{ quote . }}}}
            {{- end }}
{{- end }}
