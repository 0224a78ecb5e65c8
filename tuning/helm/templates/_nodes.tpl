{{/* What Kubernetes or the nodes cannot change in place. */}}
{{- define "coreslot.fixed" -}}
{{ printf "tls=%t,volume=%s,%s" (ne .Values.tls.secret "") .Values.volume.size .Values.volume.storageClass }}
{{- end }}

{{- define "coreslot.statefulSet" -}}
{{- $name := include "coreslot.name" . }}
{{- $labels := include "coreslot.labels" (list . "node") -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "coreslot.metadata" (list . "" "node") | nindent 2 }}
  annotations:
    checksum/values: {{ include "coreslot.checksum" . | quote }}
    coreslot/fixed: {{ include "coreslot.fixed" . | quote }}
    coreslot/chart: {{ quote .Chart.Name }}
spec:
  # The keeper sets `replicas`, and replaces outdated pods, because both depend on where the data is. A revision that had
  # `replicas` would stop pods with data when it is rolled back to.
  updateStrategy: {type: OnDelete}
  podManagementPolicy: Parallel
  serviceName: {{ $name }}-nodes
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "coreslot.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" .Values.requireZoneSpread }}
          labelSelector: {matchLabels: {{ $labels }}}
      # The scheduler ignores all spread constraints on machines that have no zone label.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {{ $labels }}}}
      containers:
        - name: coreslot
          {{- include "coreslot.container" . | nindent 10 }}
          args:
            - bash
            - -c
            - {{ include "coreslot.literal" (.Files.Get "start-node.sh") }}
            - start-node.sh
            {{- include "coreslot.directives" . | nindent 12 }}
            - --
            {{- include "coreslot.settings" . | indent 12 }}
          env:
            {{- include "coreslot.place" . | nindent 12 }}
            # For the temporary files of the tools, because /tmp is read-only.
            - {name: TMPDIR, value: /data}
            # For tools that an operator runs in the pod.
            - {name: TLS_OPTIONS, value: {{ include "coreslot.tlsOptions" . | fromYamlArray | join " " | quote }}}
          ports:
            {{- range $name, $port := include "coreslot.clientPorts" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
            - {name: bus, containerPort: 16379}
            - {name: http, containerPort: 9121}
          resources: {{ toJson .Values.resources }}
          livenessProbe: {httpGet: {path: /livez, port: http}, timeoutSeconds: 5, failureThreshold: 6}
          # The disruption budget relies on this: a pod is ready only while it has a copy of a shard.
          readinessProbe:
            httpGet: {path: "/readyz?shard", port: http}
            initialDelaySeconds: {{ eq .Values.endpoints "hostname" | ternary .Values.dnsCacheSeconds 0 }}
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 2
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: logins, mountPath: /etc/coreslot, readOnly: true}
            {{- include "coreslot.tlsMount" . | nindent 12 }}
      volumes:
        # A pod waits until the keeper has written these keys.
        - name: logins
          secret:
            secretName: {{ $name }}-state
            defaultMode: 288
            items: [{key: node.conf, path: node.conf}, {key: password, path: password}]
        {{- include "coreslot.tlsVolume" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote .Values.volume.size }}}}
        {{- with .Values.volume.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
{{- end }}
