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
              description: >-
                The cluster continues as long as a majority runs. Start the member. If its data is
                lost, replace it.
              runbook: docs/runbooks/member-down.md
          - exp_labels: {severity: warning, job: five-quorate, instance: d}
            exp_annotations:
              summary: d cannot be scraped
              description: >-
                The cluster continues as long as a majority runs. Start the member. If its data is
                lost, replace it.
              runbook: docs/runbooks/member-down.md
      - eval_time: 5m
        alertname: QuorateQuorumAtRisk
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate}
            exp_annotations:
              summary: quorate cannot lose another member
              description: >-
                A member is down, and reads and writes stop if another one fails. Start or replace
                that member at once. Do not restart the healthy members.
              runbook: docs/runbooks/member-down.md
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
              description: >-
                The member refuses writes and linearizable reads. Most members are down or cannot
                reach each other. Start the missing members, and check the peer ports.
              runbook: docs/runbooks/no-leader.md
      - eval_time: 25m
        alertname: QuorateLeaderChanges
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a saw 15 leader changes in 15 minutes
              description: >-
                The network or a disk is too slow for the election timeout. Check their latency. If
                it cannot be lowered, raise --election-timeout.
              runbook: docs/runbooks/leader-changes.md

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
              description: >-
                Every write waits for the disk. Move other load off the disk, or use a faster one.
              runbook: docs/runbooks/slow-disk.md
      - eval_time: 25m
        alertname: QuorateFailedProposals
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Writes through a fail
              description: >-
                Writes find no leader, or most members do not answer in time. Look for elections,
                and for members that are down or slow.
              runbook: docs/runbooks/leader-changes.md
      - eval_time: 25m
        alertname: QuorateQuotaNearlyUsed
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a uses 90% of its quota
              description: >-
                At 100 % of the quota, the cluster refuses writes. Compact the history, delete keys,
                or raise --quota-backend-bytes.
              runbook: docs/runbooks/nospace.md
      - eval_time: 1m
        alertname: QuorateAlarm
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, server_id: 1f, alarm_type: NOSPACE}
            exp_annotations:
              summary: Alarm NOSPACE of member 1f
              description: >-
                NOSPACE refuses writes until there is room again and you run `quorate ctl alarm
                disarm`. CORRUPT stops the cluster.
              runbook: docs/runbooks/nospace.md
      - eval_time: 25m
        alertname: QuorateFewDescriptorsLeft
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a}
            exp_annotations:
              summary: a uses 90% of its file descriptors
              description: >-
                Without free descriptors, the member refuses connections. Raise the hard limit, or
                find the client that leaks connections.
              runbook: docs/runbooks/overload.md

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
              description: >-
                Later writes cannot be restored. Check the quorum, and look for failed uploads in
                the log. Times of 0 and in the future do not count.
              runbook: docs/runbooks/backup-failures.md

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
              description: >-
                New writes cannot be restored. Check the URL, the credentials and the CAs of the
                backup storage. If a snapshot needs over an hour, lengthen the `for` of this rule.
              runbook: docs/runbooks/backup-failures.md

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
              description: >-
                Restores take longer and the backup grows until a snapshot succeeds. Look for failed
                snapshots in the log. Keep the threshold of this rule at twice
                --backup-snapshot-interval.
              runbook: docs/runbooks/backup-failures.md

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
              description: >-
                Each new chain costs a snapshot and may leave a gap. The backup storage is slow or
                loses files, or the member lags. The label `reason` of quorate_backup_chains_total
                says which. For buffer_full, raise --backup-buffer-bytes or use faster storage.
              runbook: docs/runbooks/backup-failures.md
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
              description: >-
                A healthy majority continues without the member. Check the disk and the kernel's
                log.
              runbook: docs/runbooks/slow-disk.md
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
              description: >-
                If another member fails, every write waits for this disk. Move other load off the
                disk, or replace it.
              runbook: docs/runbooks/slow-disk.md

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
              summary: The leaders of quorate transferred leadership 3 or more times in an hour
              description: >-
                Disks or links fail repeatedly. The label `reason` of quorate_leader_handovers_total
                says which. Give an unreliable member --leader-priority=0.
              runbook: docs/runbooks/leader-changes.md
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
              description: >-
                The member has repaired itself, and has all data again. Check its disk or volume.
                After three repairs in a day, it stays down.
              runbook: docs/runbooks/lost-disk.md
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
              description: >-
                The cluster lacks this member until its repair ends. `quorate ctl doctor` and the
                member's log say what it waits for.
              runbook: docs/runbooks/lost-disk.md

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
              summary: leaders has several leaders, cluster IDs or timelines
              description: >-
                Each side may accept writes and grant the same locks. Run `quorate ctl doctor` with
                all endpoints to see the sides. Delete no data before you have read the runbook.
              runbook: docs/runbooks/split-brain.md
          - exp_labels: {severity: critical, job: histories}
            exp_annotations:
              summary: histories has several leaders, cluster IDs or timelines
              description: >-
                Each side may accept writes and grant the same locks. Run `quorate ctl doctor` with
                all endpoints to see the sides. Delete no data before you have read the runbook.
              runbook: docs/runbooks/split-brain.md
          - exp_labels: {severity: critical, job: ids}
            exp_annotations:
              summary: ids has several leaders, cluster IDs or timelines
              description: >-
                Each side may accept writes and grant the same locks. Run `quorate ctl doctor` with
                all endpoints to see the sides. Delete no data before you have read the runbook.
              runbook: docs/runbooks/split-brain.md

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

  - name: the data is corrupt, and uploads fail on one member of a cluster and on all of another
    interval: 1m
    input_series:
      - series: etcd_debugging_server_alarms{instance="a", server_id="1f", alarm_type="CORRUPT"}
        values: 1x10
      - series: quorate_backup_uploads_failing{job="one-quorate", instance="a"}
        values: 1x10
      - series: quorate_backup_uploads_failing{job="one-quorate", instance="b"}
        values: 0x10
      - series: quorate_backup_uploads_failing{job="all-quorate", instance="c"}
        values: 1x10
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateAlarm
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, server_id: 1f, alarm_type: CORRUPT}
            exp_annotations:
              summary: Alarm CORRUPT of member 1f
              description: >-
                NOSPACE refuses writes until there is room again and you run `quorate ctl alarm
                disarm`. CORRUPT stops the cluster.
              runbook: docs/runbooks/corrupt.md
      - eval_time: 5m
        alertname: QuorateBackupUploadsFail
        exp_alerts:
          - exp_labels: {severity: critical, job: all-quorate}
            exp_annotations:
              summary: No member of all-quorate can upload to the backup
              description: >-
                New writes cannot be restored. The members' logs have the answer of the backup
                storage.
              runbook: docs/runbooks/backup-failures.md

  - name: a member has trouble with the backup storage and its audit log, and another has none
    interval: 1m
    input_series:
      - series: quorate_backup_problems{job="quorate", instance="a", kind="gap"}
        values: 1x60
      - series: quorate_backup_problems{job="quorate", instance="b", kind="gap"}
        values: 0x60
      - series: quorate_backup_failures_total{job="quorate", instance="a", operation="list"}
        values: 0+1x60
      - series: quorate_backup_failures_total{job="quorate", instance="b", operation="list"}
        values: 3x60
      - series: quorate_backup_clock_skew_seconds{job="quorate", instance="a"}
        values: -5x60
      - series: quorate_backup_clock_skew_seconds{job="quorate", instance="b"}
        values: 0x60
      - series: quorate_audit_lost_lines_total{job="quorate", instance="a"}
        values: 0+1x60
      - series: quorate_audit_lost_lines_total{job="quorate", instance="b"}
        values: 3x60
      - series: quorate_audit_delay_seconds{job="quorate", instance="a"}
        values: 31x60
      - series: quorate_audit_delay_seconds{job="quorate", instance="b"}
        values: 30x60
    alert_rule_test:
      - eval_time: 40m
        alertname: QuorateBackupProblem
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, kind: gap}
            exp_annotations:
              summary: "The backup of quorate has a problem: gap"
              description: >-
                Run `quorate utl backup verify` for the details. A gap stays until it leaves the
                retention.
              runbook: docs/runbooks/backup-failures.md
      - eval_time: 40m
        alertname: QuorateBackupNotChecked
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a, operation: list}
            exp_annotations:
              summary: a cannot list the backup
              description: >-
                The member neither deletes expired files nor notices gaps and lost files. Give it
                the permission to list the backup storage.
              runbook: docs/runbooks/backup-failures.md
      - eval_time: 40m
        alertname: QuorateBackupClockSkew
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a}
            exp_annotations:
              summary: The clocks of a and of the backup storage differ
              description: >-
                Restores by time refuse this member's chain. Synchronize the clocks of the member
                and the backup storage.
              runbook: docs/runbooks/backup-failures.md
      - eval_time: 40m
        alertname: QuorateAuditLinesLost
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a}
            exp_annotations:
              summary: The audit log of a has a gap
              description: >-
                Calls were served without a record. The output is full, fails, or is slower than the
                calls. Check the output, and whether a client floods the member.
              runbook: docs/runbooks/audit-failures.md
      - eval_time: 40m
        alertname: QuorateAuditLogStalled
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a}
            exp_annotations:
              summary: a cannot write its audit log
              description: >-
                The output hangs or fails. Calls continue, and their lines are lost once the buffer
                is full. Free the output's disk, or restart its reader.
              runbook: docs/runbooks/audit-failures.md

  - name: memory, certificates and releases
    interval: 1m
    input_series:
      - series: quorate_memory_pressure{job="quorate", instance="a"}
        values: 0x10 1 0x10
      - series: quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="a", file="m1.pem"}
        values: 1000000x30
      - series: quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="a", file="ca.pem"}
        values: 9000000x30
      - series: quorate_build_info{job="quorate", instance="a", version="1"}
        values: 1x1500
      - series: quorate_build_info{job="quorate", instance="b", version="2"}
        values: 1x1500
    alert_rule_test:
      - eval_time: 12m
        alertname: QuorateShortOfMemory
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: a}
            exp_annotations:
              summary: a refuses writes for lack of memory
              description: >-
                Raise the memory limit, or stop the client that leaks keys, leases or watchers.
              runbook: docs/runbooks/memory.md
      - eval_time: 20m
        alertname: QuorateCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: a, file: m1.pem}
            exp_annotations:
              summary: m1.pem on a expires within three weeks
              description: >-
                Connections close when a certificate or its CA expires. Renew the certificate.
              runbook: docs/runbooks/expired-certificate.md
      - eval_time: 1h
        alertname: QuorateMixedReleases
      - eval_time: 24h10m
        alertname: QuorateMixedReleases
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations:
              summary: The members of quorate have run different releases for a day
              description: >-
                An upgrade is unfinished. `quorate ctl doctor` shows the release of each member.
              runbook: docs/runbooks/unfinished-upgrade.md

  - name: a prefix near a limit alerts once, not for each member
    interval: 1m
    input_series:
      - series: quorate_prefix_bytes{instance="a", prefix="/t/a/"}
        values: 75x10
      - series: quorate_prefix_limit_bytes{instance="a", prefix="/t/a/"}
        values: 100x10
      - series: quorate_prefix_bytes{instance="b", prefix="/t/a/"}
        values: 74x10
      - series: quorate_prefix_limit_bytes{instance="b", prefix="/t/a/"}
        values: 100x10
      - series: quorate_prefix_keys{instance="a", prefix="/t/b/"}
        values: 89x10
      - series: quorate_prefix_limit_keys{instance="a", prefix="/t/b/"}
        values: 100x10
    alert_rule_test:
      - eval_time: 6m
        alertname: QuoratePrefixNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, prefix: /t/a/}
            exp_annotations:
              summary: /t/a/ uses 75% of a limit
              description: >-
                At 80 % of its bytes or at all of its keys, the prefix takes no new keys. Delete
                keys, compact the history, or raise the limit.
              runbook: docs/runbooks/full-prefix.md
