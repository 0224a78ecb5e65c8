{{- $name := include "coreslot.name" . }}
{{- $labels := include "coreslot.labels" (list . "node") }}
{{- $fixed := printf "tls=%t,volume=%s,%s" (ne .Values.tls.secret "") .Values.volume.size .Values.volume.storageClass }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if ne (dig "metadata" "annotations" "coreslot/fixed" "" .) $fixed }}
{{- fail "TLS cannot be turned on or off, and volume cannot change. Resize the claims themselves, or restore a backup into a new release." }}
{{- end }}
{{- end }}
{{- if gt (mul .Values.shards (add1 .Values.replicas)) 1000 }}
{{- fail "A cluster has at most 1000 nodes: lower shards or replicas." }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "coreslot.metadata" (list . "" "node") | nindent 2 }}
  annotations:
    checksum/values: {{ include "coreslot.checksum" . | quote }}
    coreslot/fixed: {{ quote $fixed }}
spec:
  # The keeper sets `replicas`, and replaces outdated pods, because both depend on where the data is.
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
            - --include=/etc/coreslot/node.conf
            {{- include "coreslot.directives" . | nindent 12 }}
          env:
            {{- include "coreslot.place" . | nindent 12 }}
            # For the temporary files of the tools, because /tmp is read-only.
            - {name: TMPDIR, value: /data}
          ports: [{name: client, containerPort: 6379}, {name: bus, containerPort: 16379}, {name: http, containerPort: 9121}]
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
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "coreslot.metadata" (list . "" "node") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ $labels }}}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "coreslot.metadata" (list . "" "node") | nindent 2 }}
spec:
  selector: {{ $labels }}
  ports: [{name: client, port: 6379}]
---
apiVersion: v1
kind: Service
metadata:
  {{- include "coreslot.metadata" (list . "-nodes" "node") | nindent 2 }}
spec:
  selector: {{ $labels }}
  clusterIP: None
  # Nodes have to find each other before they can become ready.
  publishNotReadyAddresses: true
  ports: [{name: client, port: 6379}, {name: bus, port: 16379}, {name: http, port: 9121}]
{{- if .Values.networkPolicy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "coreslot.metadata" (list . "" "node") | nindent 2 }}
spec:
  podSelector: {matchLabels: {{ $labels }}}
  ingress:
    - from: [{podSelector: {matchLabels: {{ $labels }}}}]
    - ports: [{port: 6379}, {port: 9121}]
{{- end }}
