# docs/kubernetes.md explains how to install and change a release.

# Replaces the release's name in the names of all objects. It cannot change later.
fullnameOverride: ""

image:
  # Required. Build the Dockerfile, and push it to your registry.
  repository: ""
  # By default, the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# `cluster`, or `group`: one primary with replicas, which clients see as a standalone server. It cannot change later.
mode: cluster

# A cluster has shards * (replicas + 1) nodes. The minimum is 3 shards with 1 replica each.
# A group ignores `shards`, and has replicas + 1 copies, at most 7. If that number is even, it also has a witness.
shards: 3
replicas: 1

group:
  # The master name for Sentinel clients. By default, the name of the objects. It cannot change later.
  name: ""
  # Of the witness, and of the container that points the Service at the primary.
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  witnessVolumeSize: 1Gi

auth:
  # Required. A Secret with the key `password`, and optionally `previous-password`, `users.acl` and a group's `sentinel-password`.
  secret: ""

tls:
  # A Secret with the keys tls.crt, tls.key and ca.crt. It enables TLS for clients, replication and the bus.
  secret: ""
  # Whether clients need a certificate.
  authClients: true

# What redirects name: `ip` or `hostname`.
endpoints: ip
# With hostnames, a new pod is not ready until DNS caches have forgotten its former address.
dnsCacheSeconds: 30

# Directives of docs/directives.md. A change restarts the nodes in turn.
settings:
  appendonly: "yes"
  data-cores: 2
  maxmemory: 1536mb

resources:
  requests: {cpu: "2", memory: 2Gi}
  limits: {memory: 2Gi}

volume:
  size: 10Gi
  storageClass: ""

# Whether pods must be spread evenly over zones. Otherwise the scheduler only prefers that.
requireZoneSpread: false
nodeSelector: {}
tolerations: []
podAnnotations: {}
priorityClassName: ""
# The user and group of all pods. `auto` leaves them to a platform that assigns them, such as OpenShift.
runAsUser: 999
# For io_uring, install tuning/seccomp.json on the machines, and select it with the type Localhost.
seccompProfile: {type: RuntimeDefault}
# Has to cover a failover and the final snapshot.
terminationGracePeriodSeconds: 120
# Limits other pods to the client, proxy and HTTP ports.
networkPolicy: true

keeper:
  # Options of `coreslot cluster apply`, such as --rate=50000 or --no-rebalance.
  args: []
  resources:
    requests: {cpu: 50m, memory: 64Mi}

metrics:
  # Creates a PodMonitor and a PrometheusRule, which need the Prometheus operator.
  enabled: false
  # A Secret with the `username` and `password` of a user that has +info +cluster|info.
  secret: ""
  labels: {}

# How backups and restores reach their folder.
storage:
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  secret: ""
  # A PersistentVolumeClaim, mounted at /backup.
  claim: ""
  # Annotations of the service accounts, for a cloud provider's workload identity.
  serviceAccountAnnotations: {}

backup:
  # Enables backups: s3://BUCKET/PATH, rclone://REMOTE/PATH or /backup/PATH.
  folder: ""
  schedule: "0 3 * * *"
  keep: 7
  # See docs/backup.md for the memory that uploads need.
  resources:
    requests: {cpu: 500m, memory: 512Mi}

restore:
  # A backup, or a folder of backups whose newest is meant. It is loaded once, into a new release.
  folder: ""
