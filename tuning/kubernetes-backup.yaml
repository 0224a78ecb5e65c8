# A nightly backup of the cluster in kubernetes.yaml. Put the image's name in `image`. Then:
#
#   kubectl create secret generic coreslot-backup --from-literal=FOLDER=s3://BUCKET/PATH --from-literal=AWS_REGION=... \
#     --from-literal=AWS_ACCESS_KEY_ID=... --from-literal=AWS_SECRET_ACCESS_KEY=...
#   kubectl apply -f tuning/kubernetes-backup.yaml
#
# On OpenShift, delete runAsUser and fsGroup.
apiVersion: batch/v1
kind: CronJob
metadata: {name: coreslot-backup}
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A run that hangs must not prevent the next.
      activeDeadlineSeconds: 72000
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          securityContext: {runAsNonRoot: true, runAsUser: 999, fsGroup: 999, seccompProfile: {type: RuntimeDefault}}
          containers:
            - name: backup
              image: coreslot
              command: [coreslot, cluster, backup, "coreslot:6379", $(FOLDER), --keep=7, --from-replicas]
              env:
                - {name: REDISCLI_AUTH, valueFrom: {secretKeyRef: {name: coreslot, key: password}}}
                - {name: FOLDER, valueFrom: {secretKeyRef: {name: coreslot-backup, key: FOLDER}}}
              envFrom: [{secretRef: {name: coreslot-backup}}]
              securityContext:
                readOnlyRootFilesystem: true
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              # Large or many shards need more: see docs/backup.md.
              resources: {requests: {cpu: 500m, memory: 512Mi}}
              volumeMounts: [{name: tmp, mountPath: /tmp}]
          volumes: [{name: tmp, emptyDir: {}}]
