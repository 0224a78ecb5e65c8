{{- define "coreslot.name" -}}
{{- if gt (len .Release.Name) 40 }}{{ fail "Choose a release name of at most 40 characters." }}{{ end -}}
{{ .Release.Name }}
{{- end }}

{{- define "coreslot.checksum" -}}
{{ list .Values .Chart.Version | toJson | sha256sum | trunc 10 }}
{{- end }}

{{/* Takes the root and a component. */}}
{{- define "coreslot.labels" -}}
{{ dict "app.kubernetes.io/name" "coreslot" "app.kubernetes.io/instance" (first .).Release.Name "app.kubernetes.io/component" (last .) | toJson }}
{{- end }}

{{/* Takes the root, a suffix of the name, and a component. */}}
{{- define "coreslot.metadata" -}}
name: {{ print (include "coreslot.name" (first .)) (index . 1) | quote }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{ include "coreslot.labels" . }}
{{- end }}

{{- define "coreslot.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {{ toJson .Values.seccompProfile }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "coreslot.container" -}}
image: {{ print (required "Set image.repository to your build of the Dockerfile." .Values.image.repository) ":" (.Values.image.tag | default .Chart.AppVersion | toJson | trimAll "\"") | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
{{- end }}

{{/* Quotes an argument, in which Kubernetes would otherwise expand $(NAME). */}}
{{- define "coreslot.literal" -}}
{{ replace "$" "$$" . | toJson }}
{{- end }}

{{- define "coreslot.password" -}}
{name: REDISCLI_AUTH, valueFrom: {secretKeyRef: {name: {{ required "Set auth.secret to a Secret with the key password." .Values.auth.secret | quote }}, key: password}}}
{{- end }}

{{/* The directives of a node, except for its logins. */}}
{{- define "coreslot.directives" -}}
- --cluster-enabled=yes
- --cluster-announce-hostname=$(POD).{{ include "coreslot.name" . }}-nodes.{{ .Release.Namespace }}.svc
- --cluster-announce-machine=$(MACHINE)
- --availability-zone=$(ZONE)
- --cluster-preferred-endpoint-type={{ .Values.endpoints }}
- --http-port=9121
- --http-bind=* -::*
{{- if .Values.tls.secret }}
- --port=0
- --tls-port=6379
- --tls-cluster=yes
- --tls-replication=yes
- --tls-cert-file=/tls/tls.crt
- --tls-key-file=/tls/tls.key
- --tls-ca-cert-file=/tls/ca.crt
- --tls-auth-clients={{ ternary "yes" "no" .Values.tls.authClients }}
- --tls-auto-reload-interval=5
{{- end }}
{{- range $name, $value := .Values.settings }}
{{- if regexMatch "^(port|bind|dir|include|user|aclfile|requirepass|daemonize|(master|primary)(auth|user)|(replica|slave)of|shutdown-on-sigterm|availability-zone|http-(port|bind)|cluster-(enabled|port|config-file|announce-.*|preferred-endpoint-type)|tls-(port|cluster|replication|auth-clients|.*-file))$" $name }}
{{- fail (printf "Remove settings.%s: the chart sets it, or depends on its default." $name) }}
{{- end }}
{{- $text := kindIs "string" $value | ternary $value (toJson $value) }}
{{- if kindIs "bool" $value }}{{ $text = ternary "yes" "no" $value }}{{ end }}
- {{ include "coreslot.literal" (printf "--%s=%s" $name $text) }}
{{- end }}
{{- end }}

{{- define "coreslot.place" -}}
- {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
# Kubernetes 1.35 and later copy this label from the machine to the pod. Without it, the zone is empty.
- {name: ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
{{- end }}

{{/* A container that fails unless a node could start with these values. */}}
{{- define "coreslot.check" -}}
- name: check
  {{- include "coreslot.container" . | nindent 2 }}
  args:
    - --check-config
    {{- include "coreslot.directives" . | nindent 4 }}
  env:
    {{- include "coreslot.place" . | nindent 4 }}
  resources: {{ toJson .Values.keeper.resources }}
  terminationMessagePolicy: FallbackToLogsOnError
  volumeMounts:
    - {name: tmp, mountPath: /data}
    {{- include "coreslot.tlsMount" . | nindent 4 }}
{{- end }}

{{- define "coreslot.tlsMount" -}}
{{ if .Values.tls.secret }}- {name: tls, mountPath: /tls, readOnly: true}{{ end }}
{{- end }}

{{- define "coreslot.tlsVolume" -}}
{{ with .Values.tls.secret }}- {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 288}}{{ end }}
{{- end }}

{{- define "coreslot.tlsOptions" -}}
{{- if .Values.tls.secret -}}
- --tls
- --cert=/tls/tls.crt
- --key=/tls/tls.key
- --cacert=/tls/ca.crt
{{- end }}
{{- end }}
