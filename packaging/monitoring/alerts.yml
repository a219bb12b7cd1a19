# Prometheus alert rules. Each cluster must be one job whose name contains "quorate".
groups:
  - name: quorate
    rules:
      - alert: QuorateMemberDown
        expr: up{job=~".*quorate.*"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is down."
          description: "Start the member. The last line of its log explains why it stopped."
      - alert: QuorateNoQuorum
        expr: count by (job) (up{job=~".*quorate.*"}) unless on (job) etcd_server_has_leader{job=~".*quorate.*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No member of {{ $labels.job }} has a leader."
          description: "Start the members that are down. If they are permanently lost, see docs/disaster-recovery.md."
      - alert: QuorateMemberIsolated
        expr: etcd_server_has_leader{job=~".*quorate.*"} == 0 and on (job) etcd_server_has_leader{job=~".*quorate.*"} == 1
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no leader, but other members have one."
          description: "Check the network and the certificates between the peer ports."
      - alert: QuorateLeaderChanges
        expr: max by (job) (increase(etcd_server_leader_changes_seen_total{job=~".*quorate.*"}[15m])) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }} changes often."
          description: "Check for slow disks, packet loss and CPU saturation."
      - alert: QuorateMemberBehind
        expr: etcd_server_proposals_applied_total{job=~".*quorate.*"} < on (job) group_left max by (job) (etcd_server_proposals_committed_total{job=~".*quorate.*"} offset 2m)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is more than two minutes behind."
          description: "Check the member's disk and network."
      - alert: QuorateSlowSyncs
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*quorate.*"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 WAL sync latency of {{ $labels.instance }} exceeds 250 ms."
          description: "Move the data directory to a faster or dedicated disk."
      - alert: QuorateWritesFail
        expr: rate(etcd_server_proposals_failed_total{job=~".*quorate.*"}[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Writes on {{ $labels.instance }} are being rejected or are timing out."
          description: "Check for overload, a full disk or a lost leader."
      - alert: QuorateQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_bytes{job=~".*quorate.*"} / (etcd_server_quota_backend_bytes{job=~".*quorate.*"} > 0) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of its quota."
          description: "Delete keys and compact, or raise --quota-backend-bytes."
      - alert: QuorateDiskFull
        expr: quorate_disk_full{job=~".*quorate.*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
          description: "Free disk space. See 'A full disk' in docs/troubleshooting.md."
      - alert: QuorateMemberStalled
        expr: quorate_stalled{job=~".*quorate.*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} makes no progress in {{ $labels.component }}."
          description: "Check its disk and its log. See 'A stalled member' in docs/troubleshooting.md."
      - alert: QuorateAlarm
        expr: max by (job, alarm_type) (etcd_debugging_server_alarms{job=~".*quorate.*"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has an active {{ $labels.alarm_type }} alarm."
          description: "Run quorate doctor cluster."
      - alert: QuorateDiskCorruption
        expr: increase(quorate_store_records_repaired_total{job=~".*quorate.*"}[1h]) + increase(quorate_store_corrupt_files_total{job=~".*quorate.*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has repaired corrupt data."
          description: "Replace its disk."
      - alert: QuorateRecordsLost
        expr: quorate_store_records_lost_total{job=~".*quorate.*"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has corrupt data that no other member can repair."
          description: "See 'Disk corruption' in docs/troubleshooting.md."
      - alert: QuorateApplyPaused
        expr: quorate_apply_paused_index{job=~".*quorate.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot apply a log entry and serves no requests."
          description: "See 'Apply is paused' in docs/troubleshooting.md."
      - alert: QuorateCheckpointsFailing
        expr: quorate_store_checkpoint_failing{job=~".*quorate.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot take checkpoints and will stop accepting writes."
          description: "See 'Other contained panics' in docs/troubleshooting.md."
      - alert: QuoratePanicContained
        expr: increase(quorate_panics_contained_total{job=~".*quorate.*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has contained a panic in the task {{ $labels.task }}."
          description: "This is a bug. Report it with the panic message from the member's log."
      - alert: QuorateFewOpenFilesLeft
        expr: process_open_fds{job=~".*quorate.*"} / process_max_fds{job=~".*quorate.*"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running out of file descriptors."
          description: "Raise LimitNOFILE, or find the client that leaks connections."
      - alert: QuorateVersionsDiffer
        expr: count by (job) (count by (job, version) (quorate_build_info{job=~".*quorate.*"})) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Members of {{ $labels.job }} run different versions."
          description: "Finish the rolling upgrade."
      - alert: QuorateNoRecentBackup
        expr: time() - max by (job) (max_over_time(quorate_backup_last_timestamp_seconds{job=~".*quorate.*"}[26h])) > 26 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "No backup of {{ $labels.job }} has been taken for more than a day."
          description: "Take a backup, and check why quorate-backup.timer did not."
      - alert: QuorateEventsParked
        expr: max by (job, stream, group) (quorate_persistent_subscription_events_parked{job=~".*quorate.*"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The persistent subscription {{ $labels.group }} of {{ $labels.stream }} has parked events."
          description: "Fix its consumers, then replay the parked events."
      - alert: QuoratePersistentSubscriptionHasNoConsumers
        expr: max by (job, stream, group) (quorate_persistent_subscription_events_behind{job=~".*quorate.*"} > 0 and quorate_persistent_subscription_consumers{job=~".*quorate.*"} == 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The persistent subscription {{ $labels.group }} of {{ $labels.stream }} has pending events but no consumers."
          description: "Start a consumer, or delete the subscription."
      - alert: QuorateProjectionFaulted
        expr: max by (job, projection) (quorate_projection_faulted{job=~".*quorate.*"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The projection {{ $labels.projection }} is faulted."
          description: "GET /projection/NAME shows the reason. Fix the projection, then enable it."
      - alert: QuorateHistoryBehind
        expr: max by (job) (quorate_colonies_history_backlog{job=~".*quorate.*"}) > 100000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The export of Colonies history from {{ $labels.job }} to PostgreSQL is behind."
          description: "Check the database. The leader's log contains the error that it returned."
      - alert: QuorateCertificateExpiresSoon
        expr: quorate_certificate_expiry_timestamp_seconds{job=~".*quorate.*"} - time() < 14 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of the {{ $labels.port }} port of {{ $labels.instance }} expires within 14 days or has expired."
          description: "Replace the certificate files. The member reloads them without a restart."
