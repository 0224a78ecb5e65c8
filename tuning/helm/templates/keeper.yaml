{{- $name := include "coreslot.name" . }}
{{- $labels := include "coreslot.labels" (list . "keeper") }}
{{- $restores := ne .Values.restore.folder "" }}
{{- range list .Values.backup.folder .Values.restore.folder }}
{{- if and (hasPrefix "/" .) (not $.Values.storage.claim) }}{{ fail "A folder under /backup needs storage.claim." }}{{ end }}
{{- end -}}
# Only the keeper writes this Secret's data.
apiVersion: v1
kind: Secret
metadata:
  {{- include "coreslot.metadata" (list . "-state" "keeper") | nindent 2 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "coreslot.metadata" (list . "-keeper" "keeper") | nindent 2 }}
  annotations: {{ toJson .Values.storage.serviceAccountAnnotations }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "coreslot.metadata" (list . "-keeper" "keeper") | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $name }}{{ if include "coreslot.hasWitness" . }}, {{ $name }}-witness{{ end }}], verbs: [get]}
  - {apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [{{ quote $name }}], verbs: [patch]}
  - {apiGroups: [""], resources: [pods], verbs: [list, delete]}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ required "Set auth.secret to a Secret with the key password." .Values.auth.secret | quote }}], verbs: [get]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-state], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "coreslot.metadata" (list . "-keeper" "keeper") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-keeper}
subjects: [{kind: ServiceAccount, name: {{ $name }}-keeper, namespace: {{ quote .Release.Namespace }}}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "coreslot.metadata" (list . "-keeper" "keeper") | nindent 2 }}
spec:
  replicas: 1
  # Two keepers could have different shapes.
  strategy: {type: Recreate}
  progressDeadlineSeconds: 86400
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      {{- include "coreslot.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-keeper
      terminationGracePeriodSeconds: 1
      # Without hooks, this is what keeps bad values from being rolled out.
      initContainers:
        {{- include "coreslot.check" . | nindent 8 }}
      containers:
        - name: keeper
          {{- include "coreslot.container" . | nindent 10 }}
          args:
            {{- include "coreslot.keep" . | nindent 12 }}
            - --values={{ include "coreslot.checksum" . }}
            {{- with include "coreslot.clusterName" . }}
            - {{ include "coreslot.literal" (print "--name=" .) }}
            {{- end }}
            {{- if $restores }}
            - {{ include "coreslot.literal" (print "--restore=" .Values.restore.folder) }}
            {{- end }}
            {{- range .Values.keeper.args }}
            - {{ quote . }}
            {{- end }}
            {{- include "coreslot.tlsOptions" . | nindent 12 }}
          {{- if and $restores .Values.storage.secret }}
          envFrom: [{secretRef: {name: {{ quote .Values.storage.secret }}}}]
          {{- end }}
          resources: {{ toJson .Values.keeper.resources }}
          readinessProbe: {exec: {command: [test, -f, /tmp/ready]}, periodSeconds: 3, timeoutSeconds: 3, failureThreshold: 1}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- include "coreslot.tlsMount" . | nindent 12 }}
            {{- if and $restores .Values.storage.claim }}
            - {name: backup, mountPath: /backup, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- include "coreslot.tlsVolume" . | nindent 8 }}
        {{- if and $restores .Values.storage.claim }}
        - {name: backup, persistentVolumeClaim: {claimName: {{ quote .Values.storage.claim }}}}
        {{- end }}
