{{- define "coreslot.name" -}}
{{- $name := .Values.fullnameOverride | default .Release.Name }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" $name) }}
{{- fail (printf "%s cannot name a Service. Choose a release name or fullnameOverride of at most 40 letters, digits and hyphens, starting with a letter." $name) }}
{{- end -}}
{{ $name }}
{{- end }}

{{/*
The name of the clients' Service, and of the other objects that a parent chart is likely to have too. None of them leads to data.
A dependency without `enabled` may be from 0.4.0, which rejected that value, and rendered manifests cannot look for its objects.
*/}}
{{- define "coreslot.service" -}}
{{- $name := include "coreslot.name" . }}
{{- if and (contains "/charts/" .Template.BasePath) (hasKey .Values "enabled") (not .Values.fullnameOverride) }}
{{- $owner := lookup "v1" "Service" .Release.Namespace $name | dig "spec" "selector" dict }}
{{- if ne (toJson $owner) (include "coreslot.labels" (list . "node")) }}{{ $name = print $name "-coreslot" }}{{ end }}
{{- end -}}
{{ $name }}
{{- end }}

{{/* The cluster's name. It is empty for an image of 0.4 or earlier, which has no such directive. */}}
{{- define "coreslot.clusterName" -}}
{{- if hasKey (.Values.settings | default dict) "cluster-name" }}
{{- include "coreslot.text" (get .Values.settings "cluster-name") }}
{{- else if not (regexMatch "^v?0[.][0-4]([^0-9]|$)" (toString .Values.image.tag)) }}
{{- .Release.Namespace }}/{{ include "coreslot.name" . }}
{{- end }}
{{- end }}

{{/* The group's name. It is empty for a cluster. */}}
{{- define "coreslot.group" -}}
{{- if eq (toString .Values.mode) "group" }}{{ .Values.group.name | default (include "coreslot.name" .) }}{{ end }}
{{- end }}

{{/* Not empty if the release has a witness, which makes the number of voters odd. */}}
{{- define "coreslot.hasWitness" -}}
{{- if and (include "coreslot.group" .) (eq (mod .Values.replicas 2) 1) }}yes{{ end }}
{{- end }}

{{/* Takes the value of a setting. */}}
{{- define "coreslot.text" -}}
{{ if kindIs "bool" . }}{{ ternary "yes" "no" . }}{{ else if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{/* The ports that clients may use, by name. */}}
{{- define "coreslot.clientPorts" -}}
client: 6379
{{- range $name := list "proxy" "proxy-tls" }}
{{- with get ($.Values.settings | default dict) (print $name "-port") | int }}
{{ $name }}: {{ . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "coreslot.checksum" -}}
{{- $values := omit .Values "global" }}
{{- if not (include "coreslot.group" .) }}{{ $values = omit $values "mode" "group" }}{{ end -}}
{{ list $values .Chart.Version | toJson | sha256sum | trunc 10 }}
{{- end }}

{{/* Takes the root and a component. */}}
{{- define "coreslot.labels" -}}
{{ dict "app.kubernetes.io/name" "coreslot" "app.kubernetes.io/instance" (include "coreslot.name" (first .)) "app.kubernetes.io/component" (last .) | toJson }}
{{- end }}

{{/* Takes the root, a suffix of the name, and a component. */}}
{{- define "coreslot.metadata" -}}
name: {{ print (include "coreslot.name" (first .)) (index . 1) | quote }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{ include "coreslot.labels" . }}
{{- end }}

{{- define "coreslot.serviceMetadata" -}}
name: {{ include "coreslot.service" . | quote }}
namespace: {{ .Release.Namespace | quote }}
labels: {{ include "coreslot.labels" (list . "node") }}
{{- end }}

{{- define "coreslot.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- /* With --reuse-values, a release of 0.4.0 has no such value. */}}
  {{- with .Values.runAsUser | default 999 | int }}
  runAsUser: {{ . }}
  fsGroup: {{ . }}
  {{- end }}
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

{{/* The directives of a node, except for its logins and settings. */}}
{{- define "coreslot.directives" -}}
{{- with include "coreslot.group" . -}}
- --group-name={{ . }}
- --sentinel-port=26379
- --sentinel-tls={{ empty $.Values.tls.secret | ternary "no" "yes" }}
{{- else -}}
- --cluster-enabled=yes
{{- end }}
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
{{- end }}

{{- define "coreslot.settings" -}}
{{- with include "coreslot.clusterName" . }}
- {{ include "coreslot.literal" (print "--cluster-name=" .) }}
{{- end }}
{{- range $name, $value := omit (.Values.settings | default dict) "cluster-name" }}
{{- if regexMatch "^(port|bind|dir|include|user|aclfile|requirepass|daemonize|(master|primary)(auth|user)|(replica|slave)of|shutdown-on-sigterm|availability-zone|http-(port|bind)|group-.*|sentinel-(port|tls|password|announce-port)|cluster-(enabled|port|config-file|announce-.*|preferred-endpoint-type)|tls-(port|cluster|replication|auth-clients|.*-file))$" $name }}
{{- fail (printf "Remove settings.%s: the chart sets it, or depends on its default." $name) }}
{{- end }}
- {{ include "coreslot.literal" (printf "--%s=%s" $name (include "coreslot.text" $value)) }}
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
    {{- if include "coreslot.group" . }}
    - --group-secret=the-keeper-generates-the-real-secret
    {{- end }}
    {{- include "coreslot.directives" . | nindent 4 }}
    {{- include "coreslot.settings" . | indent 4 }}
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

{{/* The arguments that every run of the keeper needs. */}}
{{- define "coreslot.keep" -}}
- cluster
- keep
- {{ include "coreslot.name" . | quote }}
{{- if include "coreslot.group" . }}
- --shards=1
- --group
{{- else }}
- --shards={{ .Values.shards }}
{{- end }}
- --replicas={{ .Values.replicas }}
- --secret={{ .Values.auth.secret }}
- --ready-file=/tmp/ready
{{- end }}
