# Alert rules for Prometheus. A job is one cluster, and has "quorate" in its name.
groups:
  - name: quorate
    rules:
      - alert: QuorateMemberDown
        expr: up{job=~".*quorate.*"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          description: "Start it; its last line of log says why it stopped."
      - alert: QuorateNoQuorum
        expr: count by (job) (up{job=~".*quorate.*"}) unless on (job) etcd_server_has_leader{job=~".*quorate.*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No member of {{ $labels.job }} has a leader."
          description: "Start the members that are down. If they are lost: 'When a majority is lost' in docs/operations.md."
      - alert: QuorateMemberCutOff
        expr: etcd_server_has_leader{job=~".*quorate.*"} == 0 and on (job) etcd_server_has_leader{job=~".*quorate.*"} == 1
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no leader, and others have one."
          description: "See to the network and the certificates between the peer ports."
      - alert: QuorateLeaderChanges
        expr: max by (job) (increase(etcd_server_leader_changes_seen_total{job=~".*quorate.*"}[15m])) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }} changes often."
          description: "Look for slow disks, lost packets and busy processors."
      - alert: QuorateMemberBehind
        expr: etcd_server_proposals_applied_total{job=~".*quorate.*"} < on (job) group_left max by (job) (etcd_server_proposals_committed_total{job=~".*quorate.*"} offset 2m)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is more than two minutes behind."
          description: "See to its disk and its network."
      - alert: QuorateSlowSyncs
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*quorate.*"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Syncs of {{ $labels.instance }} take more than 250 ms."
          description: "Give the data folder a faster disk, or one of its own."
      - alert: QuorateWritesFail
        expr: rate(etcd_server_proposals_failed_total{job=~".*quorate.*"}[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses writes or gives them up."
          description: "Look for overload, a full disk or a lost leader."
      - alert: QuorateQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_bytes{job=~".*quorate.*"} / (etcd_server_quota_backend_bytes{job=~".*quorate.*"} > 0) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of its quota."
          description: "Delete and compact, or raise --quota-backend-bytes."
      - alert: QuorateDiskFull
        expr: quorate_disk_full{job=~".*quorate.*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
          description: "'A full disk' in docs/operations.md says how to empty it."
      - alert: QuorateAlarm
        expr: max by (job, alarm_type) (etcd_debugging_server_alarms{job=~".*quorate.*"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has the alarm {{ $labels.alarm_type }}."
          description: "Run quorate doctor cluster."
      - alert: QuorateDiskDamaged
        expr: increase(quorate_store_records_mended_total{job=~".*quorate.*"}[1h]) + increase(quorate_store_files_condemned_total{job=~".*quorate.*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has mended damaged data."
          description: "Replace its disk."
      - alert: QuorateRecordsLost
        expr: quorate_store_records_lost_total{job=~".*quorate.*"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged data that no other member has."
          description: "'Damaged disks' in docs/operations.md says what to do."
      - alert: QuorateFewOpenFilesLeft
        expr: process_open_fds{job=~".*quorate.*"} / process_max_fds{job=~".*quorate.*"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs out of open files."
          description: "Raise LimitNOFILE, or find the client that leaks connections."
      - alert: QuorateVersionsDiffer
        expr: count by (job) (count by (job, version) (quorate_build_info{job=~".*quorate.*"})) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Members of {{ $labels.job }} run different versions."
          description: "Finish the upgrade."
      - alert: QuorateNoRecentBackup
        expr: time() - max by (job) (max_over_time(quorate_backup_last_timestamp_seconds{job=~".*quorate.*"}[26h])) > 26 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "No backup of {{ $labels.job }} was taken for a day."
          description: "Take one, and see why quorate-backup.timer did not."
      - alert: QuorateEventsParked
        expr: max by (job, stream, group) (quorate_group_events_parked{job=~".*quorate.*"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The group {{ $labels.group }} of {{ $labels.stream }} has parked events."
          description: "Mend its consumers, then replay them."
      - alert: QuorateGroupUnattended
        expr: max by (job, stream, group) (quorate_group_events_behind{job=~".*quorate.*"} > 0 and quorate_group_consumers{job=~".*quorate.*"} == 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Events of {{ $labels.stream }} wait for the group {{ $labels.group }}, which has no consumers."
          description: "Start one, or delete the group."
      - alert: QuorateProjectionFaulted
        expr: max by (job, projection) (quorate_projection_faulted{job=~".*quorate.*"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The projection {{ $labels.projection }} is faulted."
          description: "GET /projection/NAME says why. Mend it, then enable it."
      - alert: QuorateHistoryBehind
        expr: max by (job) (quorate_colonies_history_backlog{job=~".*quorate.*"}) > 100000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The history of {{ $labels.job }} does not reach PostgreSQL."
          description: "See to the database; the leader's log says what it answered."
      - alert: QuorateCertificateEndsSoon
        expr: quorate_certificate_expiry_timestamp_seconds{job=~".*quorate.*"} - time() < 14 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of the {{ $labels.port }} port of {{ $labels.instance }} ends within 14 days, or has ended."
          description: "Replace its files; the member reads them without a restart."
