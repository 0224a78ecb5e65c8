# Three primaries and three replicas. Build the Dockerfile, push it, and put its name in each `image` line. Then:
#
#   kubectl create secret generic coreslot --from-literal=password=...
#   kubectl apply -f tuning/kubernetes.yaml
#
# Cluster clients connect to coreslot:6379. The Helm chart in tuning/helm also scales, and checks each step of a rollout.
# On OpenShift, delete each runAsUser and fsGroup.
apiVersion: v1
kind: Service
metadata: {name: coreslot}
spec:
  selector: {app: coreslot}
  ports: [{name: client, port: 6379}]
---
apiVersion: v1
kind: Service
metadata: {name: coreslot-nodes}
spec:
  selector: {app: coreslot}
  clusterIP: None
  # Nodes have to find each other before they can become ready.
  publishNotReadyAddresses: true
  ports: [{name: client, port: 6379}, {name: bus, port: 16379}, {name: http, port: 9121}]
---
# The cluster bus has no authentication, so only the nodes may reach it. For move-in, add the old nodes to `from`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: coreslot}
spec:
  podSelector: {matchLabels: {app: coreslot}}
  ingress:
    - from: [{podSelector: {matchLabels: {app: coreslot}}}]
    - ports: [{port: 6379}, {port: 9121}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: coreslot}
spec:
  serviceName: coreslot-nodes
  # After adding nodes, raise this number, and those of coreslot-repair. Applying a lower one stops pods without moving their slots.
  replicas: 6
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: coreslot}}
  template:
    metadata: {labels: {app: coreslot}}
    spec:
      # Has to cover a failover and the final snapshot.
      terminationGracePeriodSeconds: 120
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 999, fsGroup: 999, seccompProfile: {type: RuntimeDefault}}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: coreslot}}
      # Uses anti-affinity because the scheduler ignores all spread constraints on machines that have no zone label.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: coreslot}}}
      containers:
        - name: coreslot
          image: coreslot
          args:
            - --cluster-enabled=yes
            - --cluster-name=$(NAMESPACE)/coreslot
            - --cluster-announce-hostname=$(POD).coreslot-nodes.$(NAMESPACE).svc
            - --cluster-announce-machine=$(MACHINE)
            - --availability-zone=$(ZONE)
            - --cluster-preferred-endpoint-type=hostname
            - --shutdown-on-sigterm=failover
            - --appendonly=yes
            - --data-cores=2
            - --maxmemory=1536mb
            - --http-port=9121
            - --http-bind=* -::*
            # Denies remote clients if the secret is empty.
            - --protected-mode=yes
            - --requirepass=$(REDISCLI_AUTH)
            - --masterauth=$(REDISCLI_AUTH)
          env:
            - {name: REDISCLI_AUTH, valueFrom: {secretKeyRef: {name: coreslot, key: password}}}
            # For the temporary files of backup, restore and import, because /tmp is read-only.
            - {name: TMPDIR, value: /data}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            # Kubernetes 1.35 and later copy this label from the machine to the pod. Without it, the zone is empty.
            - {name: ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources: {requests: {cpu: "2", memory: 2Gi}, limits: {memory: 2Gi}}
          livenessProbe: {httpGet: {path: /livez, port: 9121}, timeoutSeconds: 5, failureThreshold: 6}
          # The delay gives DNS caches time to learn a pod's new address before it may become a primary.
          readinessProbe: {httpGet: {path: /readyz, port: 9121}, initialDelaySeconds: 30, timeoutSeconds: 2, periodSeconds: 2}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: coreslot}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: coreslot}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: coreslot-create}
spec:
  # A Job cannot be changed, so it must be gone before the next image is applied.
  ttlSecondsAfterFinished: 30
  template:
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 999, fsGroup: 999, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: create
          image: coreslot
          command: [coreslot, cluster, create, --replicas=1, --wait=600]
          args:
            - coreslot-0.coreslot-nodes:6379
            - coreslot-1.coreslot-nodes:6379
            - coreslot-2.coreslot-nodes:6379
            - coreslot-3.coreslot-nodes:6379
            - coreslot-4.coreslot-nodes:6379
            - coreslot-5.coreslot-nodes:6379
          env:
            - {name: REDISCLI_AUTH, valueFrom: {secretKeyRef: {name: coreslot, key: password}}}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
---
# Makes a pod that has lost its volume a replica again. It never removes a node, moves a slot or forms a cluster.
apiVersion: apps/v1
kind: Deployment
metadata: {name: coreslot-repair}
spec:
  selector: {matchLabels: {app: coreslot-repair}}
  template:
    metadata: {labels: {app: coreslot-repair}}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      securityContext: {runAsNonRoot: true, runAsUser: 999, fsGroup: 999, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: repair
          image: coreslot
          command: [bash, -c]
          args:
            - >-
              while sleep 10; do REDISCLI_AUTH=$(</secret/password)
              coreslot cluster apply --name=$(NAMESPACE)/coreslot --add-only --shards=3 --replicas=1
              coreslot-{0..5}.coreslot-nodes:6379; done
          env: [{name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}]
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources: {requests: {cpu: 10m, memory: 32Mi}}
          volumeMounts: [{name: secret, mountPath: /secret, readOnly: true}]
      volumes: [{name: secret, secret: {secretName: coreslot}}]
