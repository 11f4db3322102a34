# Prometheus alert rules for trimaran. Scrape each cluster as a separate job whose name contains "trimaran".
# Load all groups: the Raft and PostgreSQL rules apply only to members that use that backend.
groups:
  - name: trimaran
    rules:
      - alert: TrimaranClusterDown
        expr: (max by (job) (up{job=~".*trimaran.*"}) or absent(up{job=~".*trimaran.*"}) - 1) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No member of {{ $labels.job }} can be scraped.
          description: Check the members' logs. A starting member serves no metrics until it reaches a quorum or its database.
      - alert: TrimaranMemberDown
        expr: up{job=~".*trimaran.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.instance }} cannot be scraped.
          description: Check that it is running, and read its log.
      - alert: TrimaranWritesStalled
        expr: trimaran_writes_stalled{job=~".*trimaran.*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Writes on {{ $labels.instance }} do not commit.
          description: Look for disk_stalled and writes_stalled in its log. Typical causes are a hung disk or a missing synchronous standby.
      - alert: TrimaranAlarmActive
        expr: max by (job, alarm_type) (etcd_debugging_server_alarms{job=~".*trimaran.*"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} rejects writes because of a {{ $labels.alarm_type }} alarm."
          description: For NOSPACE, find what fills the store (trimaran usage), and delete keys or raise the quota; if the members keep all history, also compact, and disarm the alarm. For CORRUPT, keep every member's data, and see the manual's page on disaster recovery.
      - alert: TrimaranMembersNotCompared
        expr: trimaran_comparison_incomplete_seconds{job=~".*trimaran.*"} > 900
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot confirm that the members have the same data."
          description: members_not_compared in its log names the members. Start or reconnect them.
      - alert: TrimaranMemberRepaired
        # A repair at the start happens before the first scrape, so the counter never shows an increase.
        expr: trimaran_repairs_total{job=~".*trimaran.*"} > 0 unless trimaran_repairs_total == trimaran_repairs_total offset 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged data."
          description: Check its disk and memory. state_damaged in its log gives the cause.
      - alert: TrimaranQuotaNearlyFull
        expr: >-
          (etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*trimaran.*"} - trimaran_droppable_history_bytes
          or etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*trimaran.*"})
          / (etcd_server_quota_backend_bytes{job=~".*trimaran.*"} > 0) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota."
          description: Delete keys (see trimaran usage), compact if the member keeps all history, or raise --quota-backend-bytes.
      - alert: TrimaranRequestsFailing
        expr: >-
          sum by (job, instance) (rate(grpc_server_handled_total{job=~".*trimaran.*", grpc_type="unary",
          grpc_code=~"Unknown|Internal|Unavailable|DataLoss|DeadlineExceeded|ResourceExhausted"}[5m]))
          / sum by (job, instance) (rate(grpc_server_handled_total{job=~".*trimaran.*", grpc_type="unary"}[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail."
          description: The dashboard shows the status codes. ResourceExhausted means that a limit or the quota was reached.
      - alert: TrimaranFrequentLeaderChanges
        expr: max by (job) (increase(etcd_server_leader_changes_seen_total{job=~".*trimaran.*"}[15m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The leader of {{ $labels.job }} changes frequently.
          description: Look for restarts, CPU throttling, and a slow disk, network or database.
      - alert: TrimaranEventLoopSlow
        expr: histogram_quantile(0.99, rate(trimaran_loop_lateness_seconds_bucket{job=~".*trimaran.*"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Timers on {{ $labels.instance }} run {{ $value | humanizeDuration }} late.
          description: The member is overloaded or short of CPU, which can cause elections.
      - alert: TrimaranFileDescriptorsLow
        expr: os_fd_used{job=~".*trimaran.*"} / os_fd_limit{job=~".*trimaran.*"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          description: Raise the limit, or find the client that leaks connections.

  # These apply only to members with tasks. Continuous backup (--backup-url) is one.
  - name: trimaran-tasks
    rules:
      - alert: TrimaranBackupBehind
        # Raise the threshold if --backup-interval is longer than a few minutes.
        # The second part also works if the leader's clock is ahead.
        expr: >-
          time() - max by (job) (trimaran_backup_newest_timestamp_seconds{job=~".*trimaran.*"}) > 300
          or min by (job) (trimaran_backup_lag_seconds{job=~".*trimaran.*"}) > 300
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: The backup of {{ $labels.job }} lacks the changes of the last 5 minutes or more.
          description: The leader's log gives the cause. Check the destination, its credentials, and that a policy allows the user task:backup.
      - alert: TrimaranBackupNotRunning
        expr: max by (job) (trimaran_backup_active{job=~".*trimaran.*"}) == 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: No member of {{ $labels.job }} is running the backup.
          description: Only the leader runs it, so every member needs --backup-url. Look for task_failed in the leader's log.
      - alert: TrimaranBackupFailing
        # A failed snapshot or deletion is retried only every 10 minutes, and does not stop the changes from being archived.
        expr: sum by (job) (increase(trimaran_backup_failures_total{job=~".*trimaran.*"}[20m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The backup of {{ $labels.job }} keeps failing.
          description: Look for backup_failed in the leader's log. Without new snapshots and deletions, the archive keeps growing.
      - alert: TrimaranBackupGap
        # A new member may count a gap before its first scrape, which increase() would miss.
        expr: >-
          sum by (job) (
          (trimaran_backup_gaps_total{job=~".*trimaran.*"} unless trimaran_backup_gaps_total{job=~".*trimaran.*"} offset 1h)
          or increase(trimaran_backup_gaps_total{job=~".*trimaran.*"}[1h])
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: The backup of {{ $labels.job }} has a new gap, whose points in time cannot be restored.
          description: It continues from a new full snapshot. Run trimaran backup status to see what can be restored.
      - alert: TrimaranTaskFailing
        expr: increase(trimaran_task_failures_total{job=~".*trimaran.*"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The task {{ $labels.task }} keeps failing on {{ $labels.instance }}.
          description: The task_failed event in its log gives the cause.
      - alert: TrimaranTaskStalling
        expr: increase(trimaran_task_stalls_total{job=~".*trimaran.*"}[10m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The task {{ $labels.task }} keeps blocking {{ $labels.instance }}.
          description: This delays requests and can cause elections. Look for task_stalled and task_blocking in its log.

  - name: trimaran-raft
    rules:
      - alert: TrimaranQuorumLost
        expr: >-
          max by (job) (etcd_server_has_leader
          and on (job, instance) trimaran_order_info{job=~".*trimaran.*", order="raft"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader, so writes and linearizable reads fail."
          description: Bring a majority of the members back, or recover the cluster from one member.
      - alert: TrimaranMemberWithoutLeader
        expr: >-
          (etcd_server_has_leader and on (job, instance) trimaran_order_info{job=~".*trimaran.*", order="raft"}) == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.instance }} has no leader.
          description: Check its connections to the other members.
      - alert: TrimaranPeerUnreachable
        expr: >-
          min by (job, Remote) (etcd_network_active_peers
          and on (job, instance) trimaran_order_info{job=~".*trimaran.*", order="raft"}) == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.Remote }} of {{ $labels.job }} is unreachable from another member.
          description: The cluster tolerates fewer failures until this member is repaired or removed.
      - alert: TrimaranMemberLagging
        expr: trimaran_raft_lag_entries{job=~".*trimaran.*"} > 5000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.To }} is {{ $value | humanize }} log entries behind the leader.
          description: Check its disk and network.
      - alert: TrimaranDiskSlow
        expr: >-
          (histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))
          and on (job, instance) trimaran_order_info{job=~".*trimaran.*", order="raft"}) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Log writes on {{ $labels.instance }} take {{ $value | humanizeDuration }} (99th percentile).
          description: Move the data, or the log (--wal-dir), to a faster or less busy disk.
      - alert: TrimaranPeerNetworkSlow
        expr: >-
          histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*trimaran.*"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Round trips from {{ $labels.instance }} to {{ $labels.To }} take {{ $value | humanizeDuration }} (99th percentile).
          description: Check the network, or raise --heartbeat-interval and --election-timeout.

  # One member is enough over PostgreSQL, so there is no quorum alert.
  - name: trimaran-postgresql
    rules:
      - alert: TrimaranDatabaseUnreachable
        expr: >-
          (etcd_server_has_leader and on (job, instance) trimaran_order_info{job=~".*trimaran.*", order="postgresql"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Member {{ $labels.instance }} cannot use its database.
          description: The order_not_reached event in its log gives the cause.
      - alert: TrimaranDatabaseErrors
        expr: rate(trimaran_shared_log_failures_total{job=~".*trimaran.*"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Database calls from {{ $labels.instance }} keep failing.
          description: The order_not_reached event in its log gives the cause.
      - alert: TrimaranDatabaseSlow
        expr: histogram_quantile(0.99, rate(trimaran_shared_log_append_seconds_bucket{job=~".*trimaran.*"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Commits from {{ $labels.instance }} take {{ $value | humanizeDuration }} (99th percentile).
          description: Check the load on the database, its disks and its synchronous standbys.
      - alert: TrimaranNoRedundancy
        expr: count by (job) (trimaran_order_info{job=~".*trimaran.*", order="postgresql"}) < 2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Only one member of {{ $labels.job }} is running.
          description: Clients are served, but have no member to fail over to.
