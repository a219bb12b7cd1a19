# Each rule has one job that must trigger it and one near miss that must not. Time starts at 0.
rule_files: [../../packaging/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="quorate-ill",instance="m1"}', values: 1x10 0x80}
      - {series: 'up{job="quorate-well",instance="m1"}', values: 1x88 0 0}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateMemberDown",alertstate="firing"})', eval_time: 90m,
         exp_samples: &ill [{labels: '{job="quorate-ill"}', value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'up{job="quorate-ill",instance="m1"}', values: 1x90}
      - {series: 'up{job="quorate-ill",instance="m2"}', values: 0x90}
      - {series: 'etcd_server_has_leader{job="quorate-ill",instance="m1"}', values: 1x10 0x80}
      - {series: 'up{job="quorate-well",instance="m1"}', values: 1x90}
      - {series: 'up{job="quorate-well",instance="m2"}', values: 0x90}
      - {series: 'etcd_server_has_leader{job="quorate-well",instance="m1"}', values: 1x90}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateNoQuorum",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="quorate-ill",instance="m1"}', values: 0x90}
      - {series: 'etcd_server_has_leader{job="quorate-ill",instance="m2"}', values: 1x90}
      - {series: 'etcd_server_has_leader{job="quorate-well",instance="m1"}', values: 0x90}
      - {series: 'etcd_server_has_leader{job="quorate-well",instance="m2"}', values: 0x90}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateMemberIsolated",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{job="quorate-ill",instance="m1"}', values: 1+1x90}
      - {series: 'etcd_server_leader_changes_seen_total{job="quorate-well",instance="m1"}', values: 1x78 2 3 4x9}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateLeaderChanges",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_applied_total{job="quorate-ill",instance="m1"}', values: 0+50x90}
      - {series: 'etcd_server_proposals_committed_total{job="quorate-ill",instance="m2"}', values: 0+100x90}
      - {series: 'etcd_server_proposals_applied_total{job="quorate-well",instance="m1"}', values: 0+900000x90}
      - {series: 'etcd_server_proposals_committed_total{job="quorate-well",instance="m2"}', values: 400000+900000x90}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateMemberBehind",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate-ill",instance="m1",le="0.128"}', values: 0+900x90}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate-ill",instance="m1",le="1.024"}', values: 0+1000x90}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate-ill",instance="m1",le="+Inf"}', values: 0+1000x90}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate-well",instance="m1",le="0.128"}', values: 0+995x90}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate-well",instance="m1",le="1.024"}', values: 0+1000x90}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate-well",instance="m1",le="+Inf"}', values: 0+1000x90}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateSlowSyncs",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_failed_total{job="quorate-ill",instance="m1"}', values: 0+120x90}
      - {series: 'etcd_server_proposals_failed_total{job="quorate-well",instance="m1"}', values: 0x80 9000x9}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateWritesFail",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="quorate-ill",instance="m1"}', values: 85x90}
      - {series: 'etcd_server_quota_backend_bytes{job="quorate-ill",instance="m1"}', values: 100x90}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="quorate-well",instance="m1"}', values: 85x90}
      - {series: 'etcd_server_quota_backend_bytes{job="quorate-well",instance="m1"}', values: 0x90}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateQuotaNearlyUsed",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_disk_full{job="quorate-ill",instance="m1"}', values: 0x80 1x9}
      - {series: 'quorate_disk_full{job="quorate-well",instance="m1"}', values: 1x80 0x9}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateDiskFull",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_stalled{job="quorate-ill",instance="m1",component="wal"}', values: 0x80 1x9}
      - {series: 'quorate_stalled{job="quorate-well",instance="m1",component="wal"}', values: 1x80 0x9}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateMemberStalled",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'etcd_debugging_server_alarms{job="quorate-ill",instance="m1",alarm_type="NOSPACE"}', values: 1x90}
      - {series: 'etcd_debugging_server_alarms{job="quorate-well",instance="m1",alarm_type="NOSPACE"}', values: 1x88 stale}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateAlarm",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_store_records_repaired_total{job="quorate-ill",instance="m1"}', values: 0x80 1x9}
      - {series: 'quorate_store_corrupt_files_total{job="quorate-ill",instance="m1"}', values: 0x90}
      - {series: 'quorate_store_records_repaired_total{job="quorate-well",instance="m1"}', values: 0x9 1x80}
      - {series: 'quorate_store_corrupt_files_total{job="quorate-well",instance="m1"}', values: 0x90}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateDiskCorruption",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_store_records_lost_total{job="quorate-ill",instance="m1"}', values: 0x9 1x80}
      - {series: 'quorate_store_records_lost_total{job="quorate-well",instance="m1"}', values: 0x90}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateRecordsLost",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_apply_paused_index{job="quorate-ill",instance="m1"}', values: 0x80 7x9}
      - {series: 'quorate_apply_paused_index{job="quorate-well",instance="m1"}', values: 7x80 0x9}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateApplyPaused",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_store_checkpoint_failing{job="quorate-ill",instance="m1"}', values: 0x80 1x9}
      - {series: 'quorate_store_checkpoint_failing{job="quorate-well",instance="m1"}', values: 1x80 0x9}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateCheckpointsFailing",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_panics_contained_total{job="quorate-ill",instance="m1",task="command"}', values: 0x80 1x9}
      - {series: 'quorate_panics_contained_total{job="quorate-well",instance="m1",task="command"}', values: 0x9 1x80}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuoratePanicContained",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'process_open_fds{job="quorate-ill",instance="m1"}', values: 850x90}
      - {series: 'process_max_fds{job="quorate-ill",instance="m1"}', values: 1000x90}
      - {series: 'process_open_fds{job="quorate-well",instance="m1"}', values: 750x90}
      - {series: 'process_max_fds{job="quorate-well",instance="m1"}', values: 1000x90}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateFewOpenFilesLeft",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_build_info{job="quorate-ill",instance="m1",version="1"}', values: 1x90}
      - {series: 'quorate_build_info{job="quorate-ill",instance="m2",version="2"}', values: 1x90}
      - {series: 'quorate_build_info{job="quorate-well",instance="m1",version="1"}', values: 1x90}
      - {series: 'quorate_build_info{job="quorate-well",instance="m2",version="1"}', values: 1x90}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateVersionsDiffer",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_backup_last_timestamp_seconds{job="quorate-ill",instance="m1"}', values: -100000x90}
      - {series: 'quorate_backup_last_timestamp_seconds{job="quorate-well",instance="m1"}', values: 60x5 -100000x85}
      - {series: 'quorate_backup_last_timestamp_seconds{job="quorate-well",instance="m2"}', values: -100000x90}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateNoRecentBackup",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_persistent_subscription_events_parked{job="quorate-ill",instance="m1",stream="s",group="g"}', values: 2x90}
      - {series: 'quorate_persistent_subscription_events_parked{job="quorate-well",instance="m1",stream="s",group="g"}', values: 2x80 0x9}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateEventsParked",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_persistent_subscription_events_behind{job="quorate-ill",instance="m1",stream="s",group="g"}', values: 5x90}
      - {series: 'quorate_persistent_subscription_consumers{job="quorate-ill",instance="m1",stream="s",group="g"}', values: 0x90}
      - {series: 'quorate_persistent_subscription_events_behind{job="quorate-well",instance="m1",stream="s",group="g"}', values: 5x90}
      - {series: 'quorate_persistent_subscription_consumers{job="quorate-well",instance="m1",stream="s",group="g"}', values: 1x90}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuoratePersistentSubscriptionHasNoConsumers",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_projection_faulted{job="quorate-ill",instance="m1",projection="p"}', values: 1x90}
      - {series: 'quorate_projection_faulted{job="quorate-well",instance="m1",projection="p"}', values: 1x80 0x9}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateProjectionFaulted",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_colonies_history_backlog{job="quorate-ill",instance="m1"}', values: 0+5000x90}
      - {series: 'quorate_colonies_history_backlog{job="quorate-well",instance="m1"}', values: 500x90}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateHistoryBehind",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
  - interval: 1m
    input_series:
      - {series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate-ill",instance="m1",port="peer"}', values: 1210000x90}
      - {series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate-well",instance="m1",port="peer"}', values: 1220000x90}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="QuorateCertificateExpiresSoon",alertstate="firing"})', eval_time: 90m, exp_samples: *ill}
