{{- $name := include "coreslot.name" . }}
{{- $labels := include "coreslot.labels" (list . "node") }}
{{- $ports := include "coreslot.clientPorts" . | fromYaml }}
{{- $group := include "coreslot.group" . }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if ne (dig "metadata" "annotations" "coreslot/fixed" "" .) (include "coreslot.fixed" $) }}
{{- fail "TLS cannot be turned on or off, and mode, group.name and volume cannot change in place. See docs/kubernetes.md to enlarge volumes, or restore a backup into a new release." }}
{{- end }}
{{- else }}{{ if .Release.IsUpgrade }}
{{- /* Under a new name, Helm would replace the cluster with an empty one. A parent chart may have several, under aliases. */}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $notes := .metadata.annotations | default dict }}
{{- if and (hasKey $notes "coreslot/fixed") (eq (get $notes "meta.helm.sh/release-name") $.Release.Name) }}
{{- if eq (get $notes "coreslot/chart" | default $.Chart.Name) $.Chart.Name }}
{{- fail (printf "A cluster cannot be renamed: set fullnameOverride to %s." .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}{{ end }}
{{- if and (not $group) (gt (mul .Values.shards (add1 .Values.replicas)) 1000) }}
{{- fail "A cluster has at most 1000 nodes: lower shards or replicas." }}
{{- end -}}
{{ include "coreslot.statefulSet" (list . false) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "coreslot.serviceMetadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ $labels }}}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "coreslot.serviceMetadata" . | nindent 2 }}
spec:
  selector: {{ if $group }}{{ set (fromJson $labels) "coreslot/primary-of" $name | toJson }}{{ else }}{{ $labels }}{{ end }}
  ports:
    {{- range $name, $port := $ports }}
    {{- /* By name, so that clients reach only the pods that already have a new port. */}}
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}}
    {{- end }}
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
  {{- include "coreslot.serviceMetadata" . | nindent 2 }}
spec:
  podSelector: {matchLabels: {{ $labels }}}
  ingress:
    - from: [{podSelector: {matchLabels: {{ $labels }}}}]
    - ports: [{{ range $ports }}{port: {{ . }}}, {{ end }}{{ if $group }}{port: 26379}, {{ end }}{port: 9121}]
{{- end }}
