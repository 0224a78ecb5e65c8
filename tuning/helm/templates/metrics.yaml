{{- if .Values.metrics.enabled }}
{{- $name := include "coreslot.name" . }}
{{- $secret := required "Set metrics.secret to a Secret with a username and a password." .Values.metrics.secret }}
{{- $labels := merge (include "coreslot.labels" (list . "metrics") | fromJson) .Values.metrics.labels }}
{{- $metadata := dict "name" $name "namespace" .Release.Namespace "labels" $labels | toJson -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{ $metadata }}
spec:
  selector: {matchLabels: {{ include "coreslot.labels" (list . "node") }}}
  podMetricsEndpoints:
    - port: http
      basicAuth:
        username: {name: {{ quote $secret }}, key: username}
        password: {name: {{ quote $secret }}, key: password}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ $metadata }}
spec:
  {{- $rules := .Files.Get "alerts.yaml" }}
  {{- if include "coreslot.group" . }}{{ $rules = replace "redis_cluster_state" "coreslot_group_state" $rules }}{{ end }}
  {{- $rules | replace "NAMESPACE" .Release.Namespace | replace "RELEASE" $name | nindent 2 }}
{{- end }}
