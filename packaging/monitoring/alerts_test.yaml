# Each alert: when it fires, and a state close to it in which it does not.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: one of three members is down, then back
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="a"}
        values: 1x20
      - series: up{job="quorate", instance="b"}
        values: 1x20
      - series: up{job="quorate", instance="c"}
        values: 0x10 1x10
      - series: up{job="one-quorate", instance="alone"}
        values: 1x20
      - series: up{job="five-quorate", instance="d"}
        values: 0x20
      - series: up{job="five-quorate", instance="e"}
        values: 1x20
      - series: up{job="five-quorate", instance="f"}
        values: 1x20
      - series: up{job="five-quorate", instance="g"}
        values: 1x20
      - series: up{job="five-quorate", instance="h"}
        values: 1x20
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateMemberDown
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: c}
            exp_annotations:
              summary: c cannot be scraped
              description: The cluster goes on without it as long as most members run.
          - exp_labels: {severity: warning, job: five-quorate, instance: d}
            exp_annotations:
              summary: d cannot be scraped
              description: The cluster goes on without it as long as most members run.
      - eval_time: 5m
        alertname: QuorateQuorumAtRisk
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate}
            exp_annotations:
              summary: quorate cannot lose another member
              description: Start the members that are down, or replace them.
      - eval_time: 15m
        alertname: QuorateQuorumAtRisk
        exp_alerts: []

  - name: one of two proxies is down
    interval: 1m
    input_series:
      - series: up{job="quorate-proxy", instance="a"}
        values: 1x10
      - series: up{job="quorate-proxy", instance="b"}
        values: 0x10
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateQuorumAtRisk
        exp_alerts: []

  - name: no leader, and an election that took a moment
    interval: 1m
    input_series:
      - series: etcd_server_has_leader{instance="a"}
        values: 1 0x10
      - series: etcd_server_has_leader{instance="b"}
        values: 1 1 1 0 1x10
      - series: etcd_server_leader_changes_seen_total{instance="a"}
        values: 0+1x30
      - series: etcd_server_leader_changes_seen_total{instance="b"}
        values: 0x10 1x20
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: a has no leader
              description: It refuses writes and linearizable reads. Most members are down or cannot reach each other.
      - eval_time: 25m
        alertname: QuorateLeaderChanges
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a saw 15 leader changes in 15 minutes
              description: The network between the members or a disk is too slow for the election timeout.

  - name: a slow disk, failing writes and little room
    interval: 1m
    input_series:
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{instance="a", le="0.128"}
        values: 0+10x30
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{instance="a", le="0.256"}
        values: 0+100x30
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{instance="a", le="+Inf"}
        values: 0+100x30
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{instance="b", le="0.001"}
        values: 0+100x30
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{instance="b", le="+Inf"}
        values: 0+100x30
      - series: etcd_server_proposals_failed_total{instance="a"}
        values: 0+60x30
      - series: etcd_server_proposals_failed_total{instance="b"}
        values: 0 1x29
      - series: quorate_store_live_bytes{instance="a"}
        values: 900x30
      - series: quorate_store_live_bytes{instance="b"}
        values: 700x30
      - series: etcd_server_quota_backend_bytes{instance="a"}
        values: 1000x30
      - series: etcd_server_quota_backend_bytes{instance="b"}
        values: 1000x30
      - series: etcd_debugging_server_alarms{instance="a", server_id="1f", alarm_type="NOSPACE"}
        values: 1x30
      - series: process_open_fds{job="quorate", instance="a"}
        values: 900x30
      - series: process_max_fds{job="quorate", instance="a"}
        values: 1000x30
      - series: process_open_fds{job="another", instance="a"}
        values: 900x30
      - series: process_max_fds{job="another", instance="a"}
        values: 1000x30
    alert_rule_test:
      - eval_time: 25m
        alertname: QuorateSlowFsync
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: One fsync in a hundred of a takes over 254.6ms
              description: Every write waits for the disk. Something else uses it, or it is too slow.
      - eval_time: 25m
        alertname: QuorateFailedProposals
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Writes through a fail
              description: They find no leader, or most members do not answer in time.
      - eval_time: 25m
        alertname: QuorateQuotaNearlyUsed
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a uses 90% of its quota
              description: At 100 % the cluster refuses writes. Compact the history, delete keys, or raise --quota-backend-bytes.
      - eval_time: 1m
        alertname: QuorateAlarm
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, server_id: 1f, alarm_type: NOSPACE}
            exp_annotations:
              summary: Alarm NOSPACE of member 1f
              description: NOSPACE refuses writes until there is room again and `alarm disarm`; CORRUPT stops the cluster.
      - eval_time: 25m
        alertname: QuorateFewDescriptorsLeft
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a}
            exp_annotations:
              summary: a uses 90% of its file descriptors
              description: Without free ones it refuses connections. Raise the limit or close idle clients.

  - name: one member stops confirming its backup, then the last one
    interval: 1m
    input_series:
      - series: quorate_backup_confirmed_timestamp_seconds{job="quorate", instance="a"}
        values: 60x40
      - series: quorate_backup_confirmed_timestamp_seconds{job="quorate", instance="b"}
        values: 0+60x20 1200x19
      - series: quorate_backup_confirmed_timestamp_seconds{job="quorate-other", instance="c"}
        values: 0+60x40
    alert_rule_test:
      - eval_time: 25m
        alertname: QuorateBackupStale
        exp_alerts: []
      - eval_time: 27m
        alertname: QuorateBackupStale
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate}
            exp_annotations:
              summary: The backup of quorate is over 5 minutes old
              description: Later writes cannot be restored. Uploads fail, or the cluster has no quorum.

  - name: no first snapshot, even after a restart; in another cluster one member has it
    interval: 1m
    input_series:
      - series: quorate_backup_confirmed_timestamp_seconds{job="quorate", instance="a"}
        values: 0x30 stale _ 0x40
      - series: quorate_backup_confirmed_timestamp_seconds{job="quorate-other", instance="b"}
        values: 0x70
      - series: quorate_backup_confirmed_timestamp_seconds{job="quorate-other", instance="c"}
        values: 0+60x70
    alert_rule_test:
      - eval_time: 59m
        alertname: QuorateBackupNotStarted
        exp_alerts: []
      - eval_time: 61m
        alertname: QuorateBackupNotStarted
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate}
            exp_annotations:
              summary: No member of quorate has uploaded a snapshot since its start
              description: New writes cannot be restored. Check the URL, the credentials and the CAs of the store.

  - name: the newest snapshot gets old; another cluster has not had its first
    interval: 5m
    input_series:
      - series: quorate_backup_snapshot_timestamp_seconds{job="quorate", instance="a"}
        values: 60x600
      - series: quorate_backup_snapshot_timestamp_seconds{job="quorate", instance="b"}
        values: 3600x600
      - series: quorate_backup_snapshot_timestamp_seconds{job="quorate-other", instance="c"}
        values: 0x600
    alert_rule_test:
      - eval_time: 49h
        alertname: QuorateBackupSnapshotOld
        exp_alerts: []
      - eval_time: 49h10m
        alertname: QuorateBackupSnapshotOld
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations:
              summary: The newest snapshot of quorate is over 48 hours old
              description: Restores take longer and the backup grows until a snapshot succeeds.

  - name: three chains of one member break, and two of another that also restarts
    interval: 1m
    input_series:
      - series: quorate_backup_chains_total{job="quorate", instance="a", reason="buffer_full"}
        values: 0x9 1x9 2x80
      - series: quorate_backup_chains_total{job="quorate", instance="a", reason="leader_snapshot"}
        values: 0x29 1x70
      - series: quorate_backup_chains_total{job="quorate", instance="b", reason="buffer_full"}
        values: 0x9 1x9 2x80
      - series: quorate_backup_chains_total{job="quorate", instance="b", reason="start"}
        values: 0 1 0 1 0 1x90
    alert_rule_test:
      - eval_time: 29m
        alertname: QuorateBackupChainBreaks
        exp_alerts: []
      - eval_time: 36m
        alertname: QuorateBackupChainBreaks
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a}
            exp_annotations:
              summary: a began 3 or more backup chains in an hour
              description: Each costs a snapshot and may leave a gap. The store is slow or loses files, or the member lags.
      - eval_time: 80m
        alertname: QuorateBackupChainBreaks
        exp_alerts: []

  - name: nothing fires without backup, or if a lone member restarts and its snapshot takes 40 minutes
    interval: 1m
    input_series:
      - series: up{job="quorate-plain", instance="b"}
        values: 1x90
      - series: quorate_backup_confirmed_timestamp_seconds{job="quorate", instance="a"}
        values: 0+60x10 stale 0x39 3050+60x40
      - series: quorate_backup_snapshot_timestamp_seconds{job="quorate", instance="a"}
        values: 1x10 stale 0x39 720x40
      - series: quorate_backup_chains_total{job="quorate", instance="a", reason="start"}
        values: 1x10 stale 0 1x79
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[90m])
        eval_time: 90m
        exp_samples: []

  - name: uploads fail after a restart; a clock that is ahead hides nothing; a gap; listings fail
    interval: 1m
    input_series:
      - series: quorate_backup_uploads_failing{job="quorate", instance="a"}
        values: 0 0 stale 1x40
      - series: quorate_backup_uploads_failing{job="quorate-other", instance="b"}
        values: 1x40
      - series: quorate_backup_uploads_failing{job="quorate-other", instance="c"}
        values: 0x40
      - series: quorate_backup_confirmed_timestamp_seconds{job="quorate-other", instance="b"}
        values: 86400x40
      - series: quorate_backup_confirmed_timestamp_seconds{job="quorate-other", instance="c"}
        values: 60x40
      - series: quorate_backup_clock_skew_seconds{job="quorate-other", instance="b"}
        values: 86400x40
      - series: quorate_backup_problems{job="quorate", instance="a", kind="gap"}
        values: 1x40
      - series: quorate_backup_problems{job="quorate", instance="a", kind="damage"}
        values: 0x30 1x10
      - series: quorate_backup_failures_total{job="quorate", instance="a", operation="list"}
        values: 0+0.2x40
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="QuorateBackupUploadsFail", job="quorate"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="QuorateBackupUploadsFail"}', value: 1}
          - {labels: '{alertname="QuorateBackupStale"}', value: 1}
          - {labels: '{alertname="QuorateBackupClockSkew"}', value: 1}
          - {labels: '{alertname="QuorateBackupProblem"}', value: 1}
          - {labels: '{alertname="QuorateBackupNotChecked"}', value: 1}

  - name: a member stalls and exits
    interval: 1m
    input_series:
      - series: quorate_member_health{job="quorate", instance="a", state="stalled"}
        values: 0x4 1 stale
      - series: quorate_member_health{job="quorate", instance="b", state="healthy"}
        values: 1x20
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateMemberStalled
        exp_alerts: []
      - eval_time: 8m
        alertname: QuorateMemberStalled
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: a, state: stalled}
            exp_annotations:
              summary: The disk of a has stalled
              description: A healthy majority goes on without the member. Check the disk and the kernel's log.
      - eval_time: 12m
        alertname: QuorateMemberStalled
        exp_alerts: []

  - name: one member stays slow, and another recovers
    interval: 1m
    input_series:
      - series: quorate_member_health{job="quorate", instance="a", state="slow"}
        values: 1x20
      - series: quorate_member_health{job="quorate", instance="b", state="slow"}
        values: 1x5 0x15
    alert_rule_test:
      - eval_time: 9m
        alertname: QuorateMemberSlow
        exp_alerts: []
      - eval_time: 11m
        alertname: QuorateMemberSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a, state: slow}
            exp_annotations:
              summary: The disk of a is far slower than the others'
              description: If another member fails, every write waits for this disk.

  - name: the hand-overs of all members add up
    interval: 1m
    input_series:
      - series: quorate_leader_handovers_total{job="quorate", instance="a", reason="stalled"}
        values: 0x9 1x19 2x70
      - series: quorate_leader_handovers_total{job="quorate", instance="b", reason="slow"}
        values: 0x19 1x80
    alert_rule_test:
      - eval_time: 29m
        alertname: QuorateLeaderHandovers
        exp_alerts: []
      - eval_time: 31m
        alertname: QuorateLeaderHandovers
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations:
              summary: The leaders of quorate handed over 3 or more times in an hour
              description: Disks or links fail repeatedly. The label reason of the metric says which.
      - eval_time: 75m
        alertname: QuorateLeaderHandovers
        exp_alerts: []

  - name: a repair is reported for a day, and an ordered replacement is not
    interval: 1m
    input_series:
      - series: quorate_repair_timestamp_seconds{job="quorate", instance="a", age="0", cause="database"}
        values: 60x1500
      - series: quorate_repair_timestamp_seconds{job="quorate", instance="b", age="0", cause="removal"}
        values: 60x1500
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateMemberRepaired
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a, age: "0", cause: database}
            exp_annotations:
              summary: a had lost its database, and has repaired itself
              description: It has all data again. Check its disk. After three repairs in a day, it stays down.
      - eval_time: 1450m
        alertname: QuorateMemberRepaired
        exp_alerts: []

  - name: a repair does not end
    interval: 1m
    input_series:
      - series: quorate_repair_in_progress{job="quorate", instance="a"}
        values: 1x70
    alert_rule_test:
      - eval_time: 59m
        alertname: QuorateRepairTakesLong
        exp_alerts: []
      - eval_time: 61m
        alertname: QuorateRepairTakesLong
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: a}
            exp_annotations:
              summary: a has been repairing itself for an hour
              description: The cluster lacks this member meanwhile. Its log says what it waits for.

  - name: splits, beside an election, proxies and a member that knows only a part of its history
    interval: 1m
    input_series:
      - series: etcd_server_is_leader{job="leaders", instance="a"}
        values: 1x5
      - series: etcd_server_is_leader{job="leaders", instance="b"}
        values: 1x5
      - series: quorate_cluster_info{job="histories", instance="a", part="origin", value="1"}
        values: 1x5
      - series: quorate_cluster_info{job="histories", instance="b", part="origin", value="2"}
        values: 1x5
      - series: quorate_cluster_info{job="ids", instance="a", part="id", value="1"}
        values: 1x5
      - series: quorate_cluster_info{job="ids-replica", instance="b", part="id", value="2"}
        values: 1x5
      - series: etcd_server_is_leader{job="sound", instance="a"}
        values: 1x5
      - series: etcd_server_is_leader{job="sound", instance="b"}
        values: 0x3 1 1
      - series: etcd_server_is_leader{job="sound-proxy", instance="c"}
        values: 1x5
      - series: etcd_server_is_leader{job="sound-proxy", instance="d"}
        values: 1x5
      - series: quorate_cluster_info{job="sound", instance="a", part="id", value="7"}
        values: 1x5
      - series: quorate_cluster_info{job="sound", instance="b", part="id", value="7"}
        values: 1x5
      - series: quorate_cluster_info{job="sound", instance="a", part="origin", value="1"}
        values: 1x5
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateSplit
        exp_alerts:
          - exp_labels: {severity: critical, job: leaders}
            exp_annotations:
              summary: leaders has several leaders, cluster IDs or histories
              description: Each side may take writes and give out the same locks. Run `quorate ctl doctor` with all endpoints.
          - exp_labels: {severity: critical, job: histories}
            exp_annotations:
              summary: histories has several leaders, cluster IDs or histories
              description: Each side may take writes and give out the same locks. Run `quorate ctl doctor` with all endpoints.
          - exp_labels: {severity: critical, job: ids}
            exp_annotations:
              summary: ids has several leaders, cluster IDs or histories
              description: Each side may take writes and give out the same locks. Run `quorate ctl doctor` with all endpoints.

  - name: the output of an audit log hangs, and later its buffer is full
    interval: 1m
    input_series:
      - series: quorate_audit_delay_seconds{job="quorate", instance="a"}
        values: 0+60x10
      - series: quorate_audit_lost_lines_total{job="quorate", instance="a"}
        values: 0x5 7x4
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="QuorateAuditLogStalled"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="QuorateAuditLogStalled"}', value: 1}
          - {labels: '{alertname="QuorateAuditLinesLost"}', value: 1}
