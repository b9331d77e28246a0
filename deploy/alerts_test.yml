# promtool test rules deploy/alerts_test.yml: each scenario fires exactly the listed alerts.
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: a healthy cluster
    interval: 30s
    input_series:
      - { series: 'up{job="cleat",instance="a"}', values: '1x40' }
      - { series: 'up{job="cleat",instance="b"}', values: '1x40' }
      - { series: 'up{job="cleat",instance="c"}', values: '1x40' }
      - { series: 'gnatsd_healthz_status{instance="a"}', values: '0x40' }
      - { series: 'storage_disk_free_bytes{instance="a"}', values: '50x40' }
      - { series: 'storage_disk_size_bytes{instance="a"}', values: '100x40' }
      - { series: 'storage_disk_full{instance="a"}', values: '0x40' }
      - { series: 'cleat_sweep_overdue{instance="a",reason="disk_full"}', values: '0x40' }
      - { series: 'cleat_clock_skew_seconds{instance="a"}', values: '0x40' }
      - { series: 'cleat_streams_lost{instance="a"}', values: '0x40' }
      - { series: 'raft_groups_stopped{instance="a"}', values: '0x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
  - name: one server of three is down
    interval: 30s
    input_series:
      - { series: 'up{job="cleat",instance="a"}', values: '1 0x40' }
      - { series: 'up{job="cleat",instance="b"}', values: '1x40' }
      - { series: 'up{job="cleat",instance="c"}', values: '1x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatServerDown"}', value: 1 }
  - name: a target has vanished
    interval: 30s
    input_series:
      - { series: 'up{job="cleat",instance="a"}', values: '1x40' }
      - { series: 'up{job="cleat",instance="b"}', values: '1x40' }
      - { series: 'up{job="cleat",instance="c"}', values: '1 stale' }
      - { series: 'gnatsd_varz_jetstream_meta_cluster_size{job="cleat",instance="a"}', values: '3x40' }
      - { series: 'gnatsd_healthz_status{job="cleat",instance="a"}', values: '0x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatServerMissing"}', value: 1 }
  - name: two targets have vanished
    interval: 30s
    input_series:
      - { series: 'up{job="cleat",instance="a"}', values: '1x40' }
      - { series: 'up{job="cleat",instance="b"}', values: '1 stale' }
      - { series: 'up{job="cleat",instance="c"}', values: '1 stale' }
      - { series: 'gnatsd_varz_jetstream_meta_cluster_size{job="cleat",instance="a"}', values: '3x40' }
      - { series: 'gnatsd_healthz_status{job="cleat",instance="a"}', values: '0 1x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatServerMissing"}', value: 1 }
          - { labels: '{alertname="CleatQuorumLost"}', value: 1 }
          - { labels: '{alertname="CleatUnhealthy"}', value: 1 }
  - name: the target of a removed server has vanished
    interval: 30s
    input_series:
      - { series: 'up{job="cleat",instance="a"}', values: '1x40' }
      - { series: 'up{job="cleat",instance="b"}', values: '1x40' }
      - { series: 'up{job="cleat",instance="c"}', values: '1 stale' }
      - { series: 'gnatsd_varz_jetstream_meta_cluster_size{job="cleat",instance="a"}', values: '3 2x40' }
      - { series: 'gnatsd_healthz_status{job="cleat",instance="a"}', values: '0x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
  - name: a slow server with a broken link
    interval: 30s
    input_series:
      - { series: 'up{job="cleat",instance="a"}', values: '1x40' }
      - { series: 'cleat_server_impaired{instance="a"}', values: '0 1x40' }
      - { series: 'cleat_server_link_broken{instance="a"}', values: '0 1x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatLinkBroken"}', value: 1 }
          - { labels: '{alertname="CleatServerImpaired"}', value: 1 }
  - name: an account and a server are near their quotas
    interval: 30s
    input_series:
      - { series: 'storage_quota_used_ratio{instance="a",account="A"}', values: '0.9x40' }
      - { series: 'storage_quota_used_ratio{instance="b",account="A"}', values: '0.9x40' }
      - { series: 'storage_quota_used_ratio{instance="a",account="B"}', values: '0.7x40' }
      - { series: 'storage_quota_used_ratio{instance="a"}', values: '0.8x40' }
      - { series: 'up{job="cleat",instance="a"}', values: '1x40' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatQuotaNearlyFull"}', value: 2 }
  - name: all servers are down
    interval: 30s
    input_series:
      - { series: 'up{job="cleat",instance="a"}', values: '1 0x40' }
      - { series: 'up{job="cleat",instance="b"}', values: '1 0x40' }
      - { series: 'up{job="cleat",instance="c"}', values: '1 0x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatQuorumLost"}', value: 1 }
          - { labels: '{alertname="CleatServerDown"}', value: 1 }
  - name: service discovery finds no server
    interval: 30s
    input_series:
      - { series: 'up{job="other"}', values: '1x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatNoTargets"}', value: 1 }
  - name: a disk is full
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x40' }
      - { series: 'storage_disk_free_bytes', values: '1x40' }
      - { series: 'storage_disk_size_bytes', values: '100x40' }
      - { series: 'storage_disk_full', values: '1x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatDiskFull"}', value: 1 }
          - { labels: '{alertname="CleatDiskSpaceLow"}', value: 1 }
  - name: a reload was rejected
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x10' }
      - { series: 'cleat_config_reload_rejected', values: '1x10' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="CleatReloadRejected"}', value: 1 }
  - name: users differ within one cluster, but only between versions in another
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x20' }
      - { series: 'cleat_config_users_digest{instance="a",cluster_name="prod",version="1"}', values: '7x20' }
      - { series: 'cleat_config_users_digest{instance="b",cluster_name="prod",version="1"}', values: '8x20' }
      - { series: 'cleat_config_users_digest{instance="c",cluster_name="test",version="1"}', values: '5x20' }
      - { series: 'cleat_config_users_digest{instance="d",cluster_name="test",version="2"}', values: '6x20' }
    promql_expr_test:
      - expr: group by (alertname, cluster_name) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="CleatUsersDiffer",cluster_name="prod"}', value: 1 }
  - name: a replica has stopped and a bucket is lost
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x40' }
      - { series: 'gnatsd_healthz_status', values: '1x40' }
      - { series: 'raft_groups_stopped', values: '1x40' }
      - { series: 'cleat_streams_lost', values: '1x40' }
      - { series: 'kv_ops_total{op="put",result="unavailable"}', values: '0+5x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatBucketLost"}', value: 1 }
          - { labels: '{alertname="CleatNoLeader"}', value: 1 }
          - { labels: '{alertname="CleatReplicaStopped"}', value: 1 }
          - { labels: '{alertname="CleatUnhealthy"}', value: 1 }
  - name: a disk is slow
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x40' }
      - { series: 'storage_wal_sync_seconds_total', values: '0+10x40' }
      - { series: 'storage_wal_syncs_total', values: '0+20x40' }
      - { series: 'kv_op_seconds_bucket{op="put",le="0.1"}', values: '0x40' }
      - { series: 'kv_op_seconds_bucket{op="put",le="1"}', values: '0+20x40' }
      - { series: 'kv_op_seconds_bucket{op="put",le="+Inf"}', values: '0+20x40' }
      - { series: 'raft_group_applied_index{group="g",instance="a"}', values: '50000x40' }
      - { series: 'raft_group_applied_index{group="g",instance="b"}', values: '1x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatReplicaBehind"}', value: 1 }
          - { labels: '{alertname="CleatSlowDisk"}', value: 1 }
          - { labels: '{alertname="CleatSlowWrites"}', value: 1 }
  - name: a sweep is overdue
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x40' }
      - { series: 'cleat_sweep_overdue{reason="disk_full"}', values: '1x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatSweepOverdue"}', value: 1 }
  - name: a clock is behind
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x40' }
      - { series: 'cleat_clock_skew_seconds', values: '-30x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatClockSkew"}', value: 1 }
  - name: a mirror stops
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x40' }
      - { series: 'jetstream_stream_copies_stopped{stream_name="KV_m"}', values: '1x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatMirrorStopped"}', value: 1 }
  - name: the backup falls behind
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x40' }
      - { series: 'up{job="cleat-backup"}', values: '1x40' }
      - { series: 'cleat_backup_age_seconds{target="t"}', values: '0+30x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatBackupStale"}', value: 1 }
  - name: the backup of one account lags, and that of another has ended
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x40' }
      - { series: 'up{job="cleat-backup"}', values: '1x40' }
      - { series: 'cleat_backup_age_seconds{target="t",account="APP"}', values: '5x40' }
      - { series: 'cleat_backup_active{target="t",account="APP"}', values: '1x40' }
      - { series: 'cleat_backup_age_seconds{target="t",account="SHOP"}', values: '0+30x40' }
      - { series: 'cleat_backup_active{target="t",account="HR"}', values: '1x5 stale' }
    promql_expr_test:
      - expr: group by (alertname, account) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatBackupStale",account="SHOP"}', value: 1 }
          - { labels: '{alertname="CleatBackupStale",account="HR"}', value: 1 }
  - name: a scheduled backup is overdue
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x40' }
      - { series: 'cleat_backup_last_complete_timestamp_seconds{target="late"}', values: '-100000x40' }
      - { series: 'cleat_backup_last_complete_timestamp_seconds{target="recent"}', values: '-80000x40' }
    promql_expr_test:
      - expr: group by (alertname, target) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatBackupOverdue",target="late"}', value: 1 }
  - name: all backup followers are down
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x40' }
      - { series: 'up{job="cleat-backup"}', values: '0x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatBackupStale"}', value: 1 }
  - name: one of two backup followers is down
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x40' }
      - { series: 'up{job="cleat-backup",instance="a"}', values: '0x40' }
      - { series: 'up{job="cleat-backup",instance="b"}', values: '1x40' }
      - { series: 'cleat_backup_age_seconds{target="t",instance="b"}', values: '5x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
  - name: a certificate expires soon
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x40' }
      - { series: 'cleat_tls_certificate_expiry_timestamp_seconds{file="soon"}', values: '200000x40' }
      - { series: 'cleat_tls_certificate_expiry_timestamp_seconds{file="later"}', values: '9000000x40' }
    promql_expr_test:
      - expr: group by (alertname, file) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatCertificateExpiring",file="soon"}', value: 1 }
  - name: the size bound shortens a retention window
    interval: 30s
    input_series:
      - { series: 'up{job="cleat"}', values: '1x40' }
      - { series: 'kv_bucket_retention_shortened{bucket="busy",server_id="a"}', values: '1x40' }
      - { series: 'kv_bucket_retention_shortened{bucket="busy",server_id="b"}', values: '1x40' }
      - { series: 'kv_bucket_retention_shortened{bucket="quiet",server_id="a"}', values: '0x40' }
    promql_expr_test:
      - expr: count by (alertname, bucket) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatRetentionShortened",bucket="busy"}', value: 1 }
  - name: two clusters, of which one loses all its targets
    interval: 30s
    input_series:
      - { series: 'up{job="cleat",namespace="prod",instance="a"}', values: '1x4 stale' }
      - { series: 'up{job="cleat",namespace="staging",instance="a"}', values: '1x40' }
    promql_expr_test:
      - expr: group by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="CleatNoTargets",namespace="prod"}', value: 1 }
  - name: two clusters, of which one gets its label
    interval: 30s
    input_series:
      - { series: 'up{job="cleat",instance="a"}', values: '1x4 stale' }
      - { series: 'up{job="cleat",instance="a",cleat_cluster="prod"}', values: '_x5 1x35' }
      - { series: 'up{job="cleat",instance="b",cleat_cluster="staging"}', values: '1x40' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
