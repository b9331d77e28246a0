# Prometheus alerting rules for cleat. They expect the scrape job to be named "cleat"; see docs/alerts.md.
# The targets' labels namespace and cleat_cluster tell clusters apart, so every aggregation keeps them. Both may be absent.
groups:
  - name: cleat
    rules:
      - alert: CleatServerDown
        expr: up{job="cleat"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "cleat server {{ $labels.instance }} is unreachable"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatserverdown
      # Service discovery drops the target of a pod that does not run, so "up" has no 0 for it.
      - alert: CleatServerMissing
        expr: >-
          max by (namespace, cleat_cluster) (gnatsd_varz_jetstream_meta_cluster_size{job="cleat"})
          > count by (namespace, cleat_cluster) (up{job="cleat"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has {{ $value }} servers, but Prometheus knows fewer"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatservermissing
      - alert: CleatQuorumLost
        expr: >-
          avg by (namespace, cleat_cluster) (up{job="cleat"}) <= 0.5
          or (sum by (namespace, cleat_cluster) (up{job="cleat"})
          <= max by (namespace, cleat_cluster) (gnatsd_varz_jetstream_meta_cluster_size{job="cleat"}) / 2
          and min by (namespace, cleat_cluster) (gnatsd_healthz_status{job="cleat"}) == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Half or more of the cleat servers are unreachable
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatquorumlost
      # While other clusters have targets, only the past shows that one is missing. Targets that got new labels are not.
      - alert: CleatNoTargets
        expr: >-
          absent(up{job="cleat"})
          or (group by (namespace, cleat_cluster) (last_over_time(up{job="cleat"}[6h]) unless on (namespace, instance) up{job="cleat"})
          unless on (namespace, cleat_cluster) up{job="cleat"}
          and on () up{job="cleat"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Prometheus knows no cleat server
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatnotargets
      - alert: CleatUnhealthy
        expr: gnatsd_healthz_status == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "cleat server {{ $labels.instance }} fails its health check"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatunhealthy
      - alert: CleatServerImpaired
        expr: cleat_server_impaired == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "cleat server {{ $labels.instance }} is not keeping up"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatserverimpaired
      - alert: CleatLinkBroken
        expr: cleat_server_link_broken == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "cleat server {{ $labels.instance }} cannot reach a running peer"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatlinkbroken
      - alert: CleatReplicaStopped
        expr: raft_groups_stopped > 0
        labels: { severity: critical }
        annotations:
          summary: "A replica on {{ $labels.instance }} has stopped"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatreplicastopped
      - alert: CleatBucketLost
        expr: cleat_streams_lost > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reports a bucket or stream without a reachable replica"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatbucketlost
      - alert: CleatNoLeader
        expr: sum by (namespace, cleat_cluster, op) (rate(kv_ops_total{result=~"unavailable|unknown"}[1m])) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.op }} operations fail because a bucket has no leader"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatnoleader
      - alert: CleatDiskSpaceLow
        expr: storage_disk_free_bytes / storage_disk_size_bytes < 0.15
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Less than 15 % of the disk of {{ $labels.instance }} is free"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatdiskspacelow
      - alert: CleatDiskFull
        expr: storage_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatdiskfull
      - alert: CleatQuotaNearlyFull
        expr: storage_quota_used_ratio{account=""} >= 0.8 or max without (instance, pod, server_id) (storage_quota_used_ratio{account!=""}) >= 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "At least 80 % of the {{ $labels.storage }} storage quota of {{ or $labels.account $labels.instance }} is used"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatquotanearlyfull
      - alert: CleatReloadRejected
        expr: cleat_config_reload_rejected == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejected its new configuration"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatreloadrejected
      - alert: CleatUsersDiffer
        expr: >-
          min by (namespace, cleat_cluster, job, cluster_name, version) (cleat_config_users_digest)
          != max by (namespace, cleat_cluster, job, cluster_name, version) (cleat_config_users_digest)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The servers of cluster {{ $labels.cluster_name }} have different users"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatusersdiffer
      - alert: CleatSlowWrites
        expr: histogram_quantile(0.99, sum by (namespace, cleat_cluster, le) (rate(kv_op_seconds_bucket{op="put"}[5m]))) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The p99 latency of puts is above 250 ms
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatslowwrites
      - alert: CleatSlowDisk
        expr: rate(storage_wal_sync_seconds_total[5m]) / rate(storage_wal_syncs_total[5m]) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "An fsync on {{ $labels.instance }} takes more than 50 ms on average"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatslowdisk
      - alert: CleatReplicaBehind
        expr: >-
          max by (namespace, cleat_cluster, group) (raft_group_applied_index)
          - on (namespace, cleat_cluster, group) group_right () raft_group_applied_index > 10000
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The replica of {{ $labels.group }} on {{ $labels.instance }} is more than 10,000 log entries behind"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatreplicabehind
      - alert: CleatMirrorStopped
        expr: max by (namespace, cleat_cluster, cluster, domain, account, stream_name) (jetstream_stream_copies_stopped) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The mirror or a source of {{ $labels.stream_name }} in account {{ $labels.account }} has stopped copying"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatmirrorstopped
      - alert: CleatSweepOverdue
        expr: cleat_sweep_overdue > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Purged values are still on the disk of {{ $labels.instance }} ({{ $labels.reason }})"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatsweepoverdue
      - alert: CleatClockSkew
        expr: abs(cleat_clock_skew_seconds) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} disagrees with the other servers"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatclockskew
      - alert: CleatCertificateExpiring
        expr: cleat_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The TLS certificate {{ $labels.file }} of {{ $labels.instance }} expires within 14 days, or has expired"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatcertificateexpiring
      - alert: CleatRetentionShortened
        expr: max without (instance, pod, server_id) (kv_bucket_retention_shortened) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The size bound shortens the retention window of bucket {{ $labels.bucket }} in account {{ $labels.account }}"
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatretentionshortened
      - alert: CleatBackupStale
        expr: >-
          min by (namespace, cleat_cluster, target, account) (cleat_backup_age_seconds) > 300
          or (max by (namespace, cleat_cluster, account) (last_over_time(cleat_backup_active{account!=""}[1d]))
          unless max by (namespace, cleat_cluster, account) (cleat_backup_active))
          or max by (namespace, cleat_cluster) (up{job="cleat-backup"}) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The last complete backup is more than 5 minutes old, or an account's backup follower is unreachable
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatbackupstale

      - alert: CleatBackupOverdue
        expr: time() - max by (namespace, cleat_cluster, target, account) (cleat_backup_last_complete_timestamp_seconds) > 26 * 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The last complete scheduled backup is more than 26 hours old
          runbook_url: https://github.com/cleatkv/cleat/blob/main/docs/alerts.md#cleatbackupoverdue
