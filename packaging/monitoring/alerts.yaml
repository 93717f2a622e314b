# Prometheus alert rules for clusters of Quorate. They expect that a cluster's members are scraped as one job whose name
# contains `quorate` or `etcd`. `alerts_test.yaml` shows when each fires: promtool test rules alerts_test.yaml
# The annotation `runbook` is a path in the repository. The packages install docs/ as /usr/share/doc/quorate/.
groups:
  - name: quorate
    rules:
      - alert: QuorateMemberDown
        expr: up{job=~".*(quorate|etcd).*"} == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: >-
            The cluster continues as long as a majority runs. Start the member. If its data is lost,
            replace it.
          runbook: docs/runbooks/member-down.md

      - alert: QuorateQuorumAtRisk
        # Of 2n+1 members, n+1 are left: reads and writes stop with the next one. A lone member cannot be at more risk.
        # Proxies have no quorum.
        expr: |
          count by (job) (up{job=~".*(quorate|etcd).*", job!~".*-(proxy|replica)"}) > 1
          and sum by (job) (up{job=~".*(quorate|etcd).*"})
            <= floor(count by (job) (up{job=~".*(quorate|etcd).*"}) / 2) + 1
          and sum by (job) (up{job=~".*(quorate|etcd).*"})
            < count by (job) (up{job=~".*(quorate|etcd).*"})
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} cannot lose another member"
          description: >-
            A member is down, and reads and writes stop if another one fails. Start or replace that
            member at once. Do not restart the healthy members.
          runbook: docs/runbooks/member-down.md

      - alert: QuorateNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: >-
            The member refuses writes and linearizable reads. Most members are down or cannot reach
            each other. Start the missing members, and check the peer ports.
          runbook: docs/runbooks/no-leader.md

      - alert: QuorateSplit
        # Replicas count for the job of their voters. Proxies repeat the metrics of a member.
        expr: |
          sum by (job) (etcd_server_is_leader{job!~".*-proxy"}) > 1
          or max by (job) (count by (job, part) (count by (job, part, value) (
            label_replace(quorate_cluster_info{job!~".*-proxy"}, "job", "$1", "job", "(.*)-replica")
          ))) > 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has several leaders, cluster IDs or timelines"
          description: >-
            Each side may accept writes and grant the same locks. Run `quorate ctl doctor` with all
            endpoints to see the sides. Delete no data before you have read the runbook.
          runbook: docs/runbooks/split-brain.md

      - alert: QuorateLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total[15m]) > 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value | printf \"%.0f\" }} leader changes in 15 minutes"
          description: >-
            The network or a disk is too slow for the election timeout. Check their latency. If it
            cannot be lowered, raise --election-timeout.
          runbook: docs/runbooks/leader-changes.md

      - alert: QuorateSlowFsync
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "One fsync in a hundred of {{ $labels.instance }} takes over {{ $value | humanizeDuration }}"
          description: >-
            Every write waits for the disk. Move other load off the disk, or use a faster one.
          runbook: docs/runbooks/slow-disk.md

      - alert: QuorateMemberStalled
        # The range keeps the alert up after the member has exited because of the stall.
        expr: max_over_time(quorate_member_health{state="stalled"}[5m]) == 1
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} has stalled"
          description: >-
            A healthy majority continues without the member. Check the disk and the kernel's log.
          runbook: docs/runbooks/slow-disk.md

      - alert: QuorateMemberSlow
        expr: quorate_member_health{state="slow"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is far slower than the others'"
          description: >-
            If another member fails, every write waits for this disk. Move other load off the disk,
            or replace it.
          runbook: docs/runbooks/slow-disk.md

      - alert: QuorateLeaderHandovers
        # Each member counts only its own.
        expr: sum by (job) (increase(quorate_leader_handovers_total[1h])) >= 3
        labels:
          severity: warning
        annotations:
          summary: "The leaders of {{ $labels.job }} transferred leadership 3 or more times in an hour"
          description: >-
            Disks or links fail repeatedly. The label `reason` of quorate_leader_handovers_total
            says which. Give an unreliable member --leader-priority=0.
          runbook: docs/runbooks/leader-changes.md

      - alert: QuorateMemberRepaired
        expr: time() - quorate_repair_timestamp_seconds{age="0", cause!="removal"} < 86400
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} had lost its {{ $labels.cause }}, and has repaired itself"
          description: >-
            The member has repaired itself, and has all data again. Check its disk or volume. After
            three repairs in a day, it stays down.
          runbook: docs/runbooks/lost-disk.md

      - alert: QuorateRepairTakesLong
        expr: quorate_repair_in_progress == 1
        for: 1h
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has been repairing itself for an hour"
          description: >-
            The cluster lacks this member until its repair ends. `quorate ctl doctor` and the
            member's log say what it waits for.
          runbook: docs/runbooks/lost-disk.md

      - alert: QuorateFailedProposals
        expr: rate(etcd_server_proposals_failed_total[5m]) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Writes through {{ $labels.instance }} fail"
          description: >-
            Writes find no leader, or most members do not answer in time. Look for elections, and
            for members that are down or slow.
          runbook: docs/runbooks/leader-changes.md

      - alert: QuorateQuotaNearlyUsed
        expr: quorate_store_live_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"
          description: >-
            At 100 % of the quota, the cluster refuses writes. Compact the history, delete keys, or
            raise --quota-backend-bytes.
          runbook: docs/runbooks/nospace.md

      - alert: QuoratePrefixNearlyFull
        expr: >-
          max without (instance, pod) (quorate_prefix_bytes / quorate_prefix_limit_bytes) >= 0.7
          or max without (instance, pod) (quorate_prefix_keys / quorate_prefix_limit_keys) >= 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.prefix }} uses {{ $value | humanizePercentage }} of a limit"
          description: >-
            At 80 % of its bytes or at all of its keys, the prefix takes no new keys. Delete keys,
            compact the history, or raise the limit.
          runbook: docs/runbooks/full-prefix.md

      - alert: QuorateAlarm
        expr: etcd_debugging_server_alarms > 0
        labels:
          severity: critical
        annotations:
          summary: "Alarm {{ $labels.alarm_type }} of member {{ $labels.server_id }}"
          description: >-
            NOSPACE refuses writes until there is room again and you run `quorate ctl alarm disarm`.
            CORRUPT stops the cluster.
          runbook: >-
            {{ if eq $labels.alarm_type "NOSPACE" }}docs/runbooks/nospace.md{{ else
            }}docs/runbooks/corrupt.md{{ end }}

      - alert: QuorateShortOfMemory
        expr: max_over_time(quorate_memory_pressure[2m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses writes for lack of memory"
          description: >-
            Raise the memory limit, or stop the client that leaks keys, leases or watchers.
          runbook: docs/runbooks/memory.md

      - alert: QuorateCertificateExpires
        expr: quorate_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires within three weeks"
          description: >-
            Connections close when a certificate or its CA expires. Renew the certificate.
          runbook: docs/runbooks/expired-certificate.md

      - alert: QuorateMixedReleases
        expr: count by (job) (count by (job, version) (quorate_build_info{job!~".*-proxy"})) > 1
        for: 24h
        labels:
          severity: warning
        annotations:
          summary: "The members of {{ $labels.job }} have run different releases for a day"
          description: >-
            An upgrade is unfinished. `quorate ctl doctor` shows the release of each member.
          runbook: docs/runbooks/unfinished-upgrade.md

      - alert: QuorateFewDescriptorsLeft
        expr: process_open_fds{job=~".*(quorate|etcd).*"} / process_max_fds{job=~".*(quorate|etcd).*"} > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors"
          description: >-
            Without free descriptors, the member refuses connections. Raise the hard limit, or find
            the client that leaks connections.
          runbook: docs/runbooks/overload.md

      - alert: QuorateBackupStale
        # A member reports 0 from its start until its first snapshot is uploaded. The next rule covers that.
        # A member whose clock is ahead must not hide the others.
        expr: time() - max by (job) (quorate_backup_confirmed_timestamp_seconds > 0 < time() + 60) > 300
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The backup of {{ $labels.job }} is over 5 minutes old"
          description: >-
            Later writes cannot be restored. Check the quorum, and look for failed uploads in the
            log. Times of 0 and in the future do not count.
          runbook: docs/runbooks/backup-failures.md

      - alert: QuorateBackupNotStarted
        # The first snapshot of a large store takes many minutes. The range keeps restarts from resetting the hour.
        expr: max by (job) (last_over_time(quorate_backup_confirmed_timestamp_seconds[10m])) == 0
        for: 1h
        labels:
          severity: critical
        annotations:
          summary: "No member of {{ $labels.job }} has uploaded a snapshot since its start"
          description: >-
            New writes cannot be restored. Check the URL, the credentials and the CAs of the backup
            storage. If a snapshot needs over an hour, lengthen the `for` of this rule.
          runbook: docs/runbooks/backup-failures.md

      - alert: QuorateBackupUploadsFail
        # Also right after a restart with wrong credentials, when no member has a confirmed time.
        expr: min by (job) (last_over_time(quorate_backup_uploads_failing[2m])) == 1
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "No member of {{ $labels.job }} can upload to the backup"
          description: >-
            New writes cannot be restored. The members' logs have the answer of the backup storage.
          runbook: docs/runbooks/backup-failures.md

      - alert: QuorateBackupProblem
        # A member lists again 5 minutes after a new finding.
        expr: max by (job, kind) (quorate_backup_problems) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The backup of {{ $labels.job }} has a problem: {{ $labels.kind }}"
          description: >-
            Run `quorate utl backup verify` for the details. A gap stays until it leaves the
            retention.
          runbook: docs/runbooks/backup-failures.md

      - alert: QuorateBackupNotChecked
        # A member repeats a listing that has failed every 5 minutes.
        expr: increase(quorate_backup_failures_total{operation="list"}[15m]) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot list the backup"
          description: >-
            The member neither deletes expired files nor notices gaps and lost files. Give it the
            permission to list the backup storage.
          runbook: docs/runbooks/backup-failures.md

      - alert: QuorateBackupClockSkew
        expr: quorate_backup_clock_skew_seconds != 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The clocks of {{ $labels.instance }} and of the backup storage differ"
          description: >-
            Restores by time refuse this member's chain. Synchronize the clocks of the member and
            the backup storage.
          runbook: docs/runbooks/backup-failures.md

      - alert: QuorateBackupSnapshotOld
        # 48 hours: twice the default of --backup-snapshot-interval.
        expr: time() - max by (job) (quorate_backup_snapshot_timestamp_seconds > 0) > 172800
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The newest snapshot of {{ $labels.job }} is over 48 hours old"
          description: >-
            Restores take longer and the backup grows until a snapshot succeeds. Look for failed
            snapshots in the log. Keep the threshold of this rule at twice
            --backup-snapshot-interval.
          runbook: docs/runbooks/backup-failures.md

      - alert: QuorateBackupChainBreaks
        # Every start begins a chain, which is no fault.
        expr: sum without (reason) (increase(quorate_backup_chains_total{reason!="start"}[1h])) >= 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} began 3 or more backup chains in an hour"
          description: >-
            Each new chain costs a snapshot and may leave a gap. The backup storage is slow or loses
            files, or the member lags. The label `reason` of quorate_backup_chains_total says which.
            For buffer_full, raise --backup-buffer-bytes or use faster storage.
          runbook: docs/runbooks/backup-failures.md

      - alert: QuorateAuditLinesLost
        expr: increase(quorate_audit_lost_lines_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The audit log of {{ $labels.instance }} has a gap"
          description: >-
            Calls were served without a record. The output is full, fails, or is slower than the
            calls. Check the output, and whether a client floods the member.
          runbook: docs/runbooks/audit-failures.md

      - alert: QuorateAuditLogStalled
        expr: quorate_audit_delay_seconds > 30
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log"
          description: >-
            The output hangs or fails. Calls continue, and their lines are lost once the buffer is
            full. Free the output's disk, or restart its reader.
          runbook: docs/runbooks/audit-failures.md
