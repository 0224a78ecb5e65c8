{{- if include "coreslot.group" . }}
{{- $name := include "coreslot.name" . }}
{{- $labels := include "coreslot.labels" (list . "node") }}
{{- if gt (int .Values.replicas) 6 }}{{ fail "A group has at most 7 voters: lower replicas to 6 or less." }}{{ end -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "coreslot.service" . }}-sentinel
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports: [{name: sentinel, port: 26379}]
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "coreslot.metadata" (list . "-labeler" "node") | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "coreslot.metadata" (list . "-labeler" "node") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  # All possible copies, because one that is about to be removed may still be the primary.
  - {apiGroups: [""], resources: [pods], resourceNames: [{{ range until 7 }}{{ if . }}, {{ end }}{{ $name }}-{{ . }}{{ end }}], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "coreslot.metadata" (list . "-labeler" "node") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-labeler}
subjects: [{kind: ServiceAccount, name: {{ $name }}-labeler, namespace: {{ quote .Release.Namespace }}}]
{{- if include "coreslot.hasWitness" . }}
---
{{ include "coreslot.statefulSet" (list . true) }}
{{- end }}
{{- end }}
