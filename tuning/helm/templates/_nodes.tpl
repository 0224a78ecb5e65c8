{{/* What Kubernetes or the nodes cannot change in place. */}}
{{- define "coreslot.fixed" -}}
{{ printf "tls=%t,volume=%s,%s" (ne .Values.tls.secret "") .Values.volume.size .Values.volume.storageClass }}
{{- with include "coreslot.group" . }},group={{ . }}{{ end }}
{{- end }}

{{/* Takes the root, and whether this is the StatefulSet of a group's witness. */}}
{{- define "coreslot.statefulSet" -}}
{{- $isWitness := last . }}
{{- with first . }}
{{- $name := include "coreslot.name" . }}
{{- $group := include "coreslot.group" . }}
{{- $hasLabeler := and $group (not $isWitness) }}
{{- $labels := include "coreslot.labels" (list . "node") }}
{{- /* A group's StatefulSets share the Services, the disruption budget and the rules for placement, which select $labels. */}}
{{- $own := $labels }}
{{- if $group }}{{ $own = set (fromJson $labels) "coreslot/member" (ternary "witness" "copy" $isWitness) | toJson }}{{ end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "coreslot.metadata" (list . (ternary "-witness" "" $isWitness) "node") | nindent 2 }}
  annotations:
    checksum/values: {{ include "coreslot.checksum" . | quote }}
    {{- if not $isWitness }}
    coreslot/fixed: {{ include "coreslot.fixed" . | quote }}
    {{- end }}
    coreslot/chart: {{ quote .Chart.Name }}
spec:
  # The keeper sets `replicas`, and replaces outdated pods, because both depend on where the data is. A revision that had
  # `replicas` would stop pods with data when it is rolled back to.
  updateStrategy: {type: OnDelete}
  podManagementPolicy: Parallel
  serviceName: {{ $name }}-nodes
  selector: {matchLabels: {{ $own }}}
  template:
    metadata:
      labels: {{ $own }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "coreslot.pod" . | nindent 6 }}
      {{- if $hasLabeler }}
      serviceAccountName: {{ $name }}-labeler
      {{- end }}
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
            {{- if $group }}
            - --include=/etc/coreslot/group.conf
            - --group-witness={{ ternary "yes" "no" $isWitness }}
            {{- end }}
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
            {{- if $group }}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
          resources: {{ if $isWitness }}{{ toJson .Values.group.resources }}{{ else }}{{ toJson .Values.resources }}{{ end }}
          livenessProbe: {httpGet: {path: /livez, port: http}, timeoutSeconds: 5, failureThreshold: 6}
          # The disruption budget relies on this: a pod is ready only while it has a copy of a shard{{ if $group }}, or is a witness, and has a vote{{ end }}.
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
        {{- if $hasLabeler }}
        {{- include "coreslot.labeler" . | nindent 8 }}
        {{- end }}
      volumes:
        # A pod waits until the keeper has written these keys.
        - name: logins
          secret:
            secretName: {{ $name }}-state
            defaultMode: 288
            items: [{key: node.conf, path: node.conf}, {key: password, path: password}{{ if $group }}, {key: group.conf, path: group.conf}{{ end }}]
        {{- if $hasLabeler }}
        # Only the labeler gets the service account's token.
        - name: account
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
        {{- end }}
        {{- include "coreslot.tlsVolume" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ if $isWitness }}{{ quote .Values.group.witnessVolumeSize }}{{ else }}{{ quote .Values.volume.size }}{{ end }}}}
        {{- with .Values.volume.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
{{- end }}
{{- end }}

{{/* The container that labels its pod while that has the group's primary. */}}
{{- define "coreslot.labeler" -}}
- name: labeler
  {{- include "coreslot.container" . | nindent 2 }}
  args:
    # A container's first process ignores signals for which it has no handler.
    - bash
    - -c
    - trap exit TERM; coreslot "$@" & wait $!
    - labeler
    - cluster
    - keep
    - {{ include "coreslot.name" . | quote }}
    - --label=$(POD)
    {{- include "coreslot.tlsOptions" . | nindent 4 }}
  env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
  resources: {{ toJson .Values.group.resources }}
  volumeMounts:
    - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
    - {name: logins, mountPath: /etc/coreslot, readOnly: true}
    {{- include "coreslot.tlsMount" . | nindent 4 }}
{{- end }}
