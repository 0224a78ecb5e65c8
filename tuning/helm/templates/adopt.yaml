{{- /*
Recreates a StatefulSet that was deleted with --cascade=orphan. Without `replicas`, it would stop all pods but one. Hooks set that
field and share it with the keeper, so that it is in no revision's manifest.
*/}}
{{- if .Release.IsUpgrade }}
{{- $name := include "coreslot.name" . }}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $size := 0 }}
{{- if not $existing }}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items }}
{{- if and (regexMatch (printf "^%s-[0-9]+$" $name) .metadata.name) (eq (dig "labels" "app.kubernetes.io/instance" "" .metadata) $name) }}
{{- $size = max $size (trimPrefix (print $name "-") .metadata.name | atoi | add1) }}
{{- if ne (has "--tls-cluster=yes" (first .spec.containers).args) (ne $.Values.tls.secret "") }}
{{- fail "TLS cannot be turned on or off. Restore a backup into a new release." }}
{{- end }}
{{- $group := include "coreslot.group" $ }}
{{- if not (has (empty $group | ternary "--cluster-enabled=yes" (print "--group-name=" $group)) (first .spec.containers).args) }}
{{- fail "mode and group.name cannot change. Restore a backup into a new release." }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if $size }}
{{- $set := include "coreslot.statefulSet" (list . false) | fromYaml }}
{{- $_ := set $set.spec "replicas" $size }}
{{- $_ := set $set.metadata.labels "app.kubernetes.io/managed-by" .Release.Service }}
{{- $owner := dict "meta.helm.sh/release-name" .Release.Name "meta.helm.sh/release-namespace" .Release.Namespace }}
{{- $_ := merge $set.metadata.annotations $owner (dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-weight" "1") }}
{{ toYaml $set }}
{{- end }}
{{- /* An upgrade that failed between the two hooks has left the first one's annotation. */}}
{{- if or $size (dig "metadata" "annotations" "helm.sh/hook" "" $existing) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "coreslot.metadata" (list . "-adopt" "adopt") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{ include "coreslot.labels" (list . "adopt") }}
    spec:
      {{- include "coreslot.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-keeper
      restartPolicy: Never
      containers:
        - name: adopt
          {{- include "coreslot.container" . | nindent 10 }}
          args:
            {{- include "coreslot.keep" . | nindent 12 }}
            - --own-size
          resources: {{ toJson .Values.keeper.resources }}
{{- end }}
{{- end }}
