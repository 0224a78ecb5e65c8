# Rejects settings, certificates and images with which no node could start, before Helm changes anything.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "coreslot.metadata" (list . (print "-check-" (include "coreslot.checksum" .)) "check") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{ include "coreslot.labels" (list . "check") }}
    spec:
      {{- include "coreslot.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        {{- $check := include "coreslot.check" . | fromYamlArray | first }}
        {{- /* The pod does not start if the password is missing. */}}
        - {{ set $check "env" (append $check.env (include "coreslot.password" . | fromYaml)) | toJson }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- include "coreslot.tlsVolume" . | nindent 8 }}
