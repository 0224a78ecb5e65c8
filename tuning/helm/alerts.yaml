# The last two rules need kube-state-metrics.
groups:
  - name: coreslot-RELEASE
    rules:
      - alert: CoreslotClusterDown
        expr: >-
          redis_cluster_state{job="NAMESPACE/RELEASE"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The node rejects commands. Run coreslot cluster check.
      - alert: CoreslotNodeDown
        expr: >-
          up{job="NAMESPACE/RELEASE"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The node cannot be scraped. Check its pod and metrics.secret.
      - alert: CoreslotStuck
        expr: >-
          coreslot_stuck{job="NAMESPACE/RELEASE"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Commands are held. See the hold_ fields of INFO coreslot.
      - alert: CoreslotDiskFailing
        expr: >-
          redis_aof_last_write_status{job="NAMESPACE/RELEASE"} == 0 or redis_rdb_last_bgsave_status{job="NAMESPACE/RELEASE"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Disk writes fail. Check the volume.
      - alert: CoreslotReplicaDisconnected
        expr: >-
          redis_master_link_up{job="NAMESPACE/RELEASE"} == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The replica is not in sync. Check its log.
      - alert: CoreslotReplicaDiverged
        expr: >-
          coreslot_replica_diverged{job="NAMESPACE/RELEASE"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The replica could not apply a write. Check its log.
      - alert: CoreslotWritesDiscarded
        expr: >-
          increase(coreslot_rollbacks_total{job="NAMESPACE/RELEASE"}[1h]) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: The node has discarded writes that no other node has. See its rollback files.
      - alert: CoreslotMemoryFull
        expr: >-
          redis_memory_used_bytes{job="NAMESPACE/RELEASE"} > 0.9 * (redis_memory_max_bytes{job="NAMESPACE/RELEASE"} > 0)
          and on (instance) redis_instance_info{job="NAMESPACE/RELEASE",maxmemory_policy="noeviction"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Writes will soon be rejected. Raise maxmemory or shards.
      - alert: CoreslotCertificate
        expr: >-
          coreslot_tls_cert_problem{job="NAMESPACE/RELEASE"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A certificate expires soon, or is unusable. Update the TLS Secret.
      - alert: CoreslotKeeperWaiting
        expr: >-
          kube_deployment_status_replicas_available{namespace="NAMESPACE",deployment="RELEASE-keeper"} == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The cluster does not match its values. See the keeper's log.
      - alert: CoreslotBackupMissed
        expr: >-
          kube_cronjob_status_last_schedule_time{namespace="NAMESPACE",cronjob="RELEASE-backup"}
          unless kube_cronjob_status_last_successful_time >= kube_cronjob_status_last_schedule_time
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: The last backup has not succeeded. See its job's log.
