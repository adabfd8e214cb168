# Alerts for a Caprock cluster. `critical` alerts should page; `warning` alerts can wait for
# working hours. Cluster metrics are zero on followers, so sums over all masters are correct.
# `runbook` names a section of the manual, relative to /usr/share/doc/caprock or the repository. To
# get a link, put the address of your copy before it in the Alertmanager template. For the HTML
# manual, also replace .md with .html.
#
# The masters decide what a problem is, and publish it in caprock_health_problems. These rules only
# decide how long it may last. The other rules cover what the leader cannot see: masters that do not
# answer, trends over time, and the limits of single processes.
groups:
  - name: caprock
    rules:
      - alert: CaprockNoLeader
        # Also fires when no master responds at all, in which case only `up` has series.
        expr: >-
          count by (cluster) (up{job="caprock-masters"})
          unless on (cluster) caprock_master_elected == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The cluster has no leader
          description: >-
            Running tasks continue, but nothing new starts. `caprock quorum status` shows which
            members are down: restart them with the same command line, until a majority is up.
          runbook: docs/operating/troubleshooting.md#there-is-no-leader

      - alert: CaprockMasterDown
        # A master with a full disk closes its port, so it also triggers this alert.
        expr: up{job="caprock-masters"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Master {{ $labels.instance }} is not responding
          description: >-
            Read the last lines of its log. If its disk is full, free some space and it resumes by
            itself. Otherwise restart it with the same command line.
          runbook: docs/operating/troubleshooting.md#a-master-does-not-start-or-is-not-ready

      - alert: CaprockNoFailureTolerance
        expr: sum without (kind) (caprock_health_problems{kind=~"no_failure_tolerance|spares_unused"})
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: The cluster stops if one more master fails
          description: >-
            `caprock quorum status` shows which members are down or behind. Start or replace them,
            and do not restart any other master until then.
          runbook: docs/operating/troubleshooting.md#:~:text=The%20failure%20tolerance%20is%200

      - alert: CaprockSpareVotes
        expr: sum without (kind) (caprock_health_problems{kind="spare_votes"})
        labels:
          severity: warning
        annotations:
          summary: A spare has taken over the vote of a master
          description: >-
            `caprock quorum status` names the voter that has lost its vote. Start or replace it,
            and the vote returns by itself.
          runbook: docs/operating/members.md#spares

      - alert: CaprockMembersDiffer
        expr: sum without (kind) (caprock_health_problems{kind="state_differs"})
        labels:
          severity: critical
        annotations:
          summary: The state of a master differs from that of the others
          description: >-
            `caprock quorum status` names the member. Save its state for a bug report, and replace
            it before it becomes the leader.
          runbook: docs/operating/troubleshooting.md#:~:text=The%20state%20of%20a%20master%20differs.

      - alert: CaprockOtherEpoch
        expr: sum without (kind) (caprock_health_problems{kind="other_epoch"})
        labels:
          severity: critical
        annotations:
          summary: Masters or agents follow another epoch of the cluster
          description: >-
            The cluster was recovered or restored while other masters still ran. Stop the masters
            of the epoch that should end.
          runbook: docs/operating/backup.md#when-old-masters-return

      - alert: CaprockMasterNotReady
        # Without a leader no master is ready, and CaprockNoLeader reports that.
        expr: >-
          sum without (kind) (caprock_health_problems{kind=~"member_not_ready|no_leader"})
          and on (cluster) caprock_master_elected == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Master {{ $labels.instance }} is running but not ready
          description: >-
            It has no contact with the leader or has not caught up. Its /ready endpoint gives the
            reason. Check that the leader can resolve and reach its address.
          runbook: docs/operating/members.md#health-checks

      - alert: CaprockSnapshotsOverdue
        expr: sum without (kind) (caprock_health_problems{kind="snapshots_overdue"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Master {{ $labels.instance }} has missed a scheduled snapshot
          description: >-
            Search its log for "scheduled snapshot failed", and check the permissions and free space
            of --snapshot-dir. A master that is not ready writes no snapshots.
          runbook: docs/operating/backup.md#scheduled-snapshots

      - alert: CaprockStoreFull
        expr: sum without (kind) (caprock_health_problems{kind="store_full"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The store for workspaces and results is nearly full
          description: >-
            Uploads may be refused, and results may wait in their sandboxes. Run 'caprock job
            clean', raise max-store-size, or free space on the master that `caprock status` names.
          runbook: docs/operating/store.md#monitoring

      - alert: CaprockStoreDataAtRisk
        expr: caprock_health_problems{kind=~"store_few_copies|workspaces_lost|backups_incomplete"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Workspaces or results are lost, or lack copies or backups
          description: >-
            Start the masters that are down, and check the free space of --store-dir. Submit a job
            whose workspace is lost again.
          runbook: docs/operating/store.md#monitoring

      - alert: CaprockBucketUnusable
        expr: sum without (kind) (caprock_health_problems{kind=~"bucket_unusable|bucket_unreadable"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A master cannot use the bucket of the store, or read objects in it
          description: >-
            Tasks that need files from it wait. `caprock status` gives the reason.
          runbook: docs/operating/store.md#a-bucket

      - alert: CaprockStateHalfFull
        expr: >-
          caprock_state_size_bytes / caprock_state_quota_bytes
          and ignoring (kind) caprock_health_problems{kind="state_half_full"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The replicated state has used {{ $value | humanizePercentage }} of its quota
          description: >-
            Run 'caprock client list' to see the largest owners. Kill tasks, cancel jobs, or raise
            --max-state-size if the masters have enough memory.
          runbook: docs/reference/limits.md#the-quota-of-the-state

      - alert: CaprockStateFull
        expr: >-
          caprock_state_size_bytes / caprock_state_quota_bytes
          and ignoring (kind) caprock_health_problems{kind="state_full"}
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The replicated state has nearly reached its quota
          description: >-
            Running tasks continue, but new work of the largest owners may be refused. Run
            'caprock client list', or query caprock_state_owner_bytes, to see them. Kill tasks,
            cancel jobs, or raise --max-state-size if the masters have enough memory.
          runbook: docs/reference/limits.md#the-quota-of-the-state

      - alert: CaprockElectionsInARow
        # One change of leader is routine, and a rolling restart of three masters takes up to three.
        expr: max by (cluster) (changes(caprock_log_term[15m])) > 3
        labels:
          severity: critical
        annotations:
          summary: 'Leader elections in the last 15 minutes: {{ $value }}'
          description: >-
            The leader changes often. Check the masters' logs for why each leader stepped down: a
            slow disk, a machine that stalls, or a network that loses messages between them.
          runbook: docs/operating/troubleshooting.md#:~:text=The%20leader%20changes%20often

      - alert: CaprockLeaderDiskSlow
        # A slow leader steps down if another member is much healthier, so recent leaders count too.
        expr: >-
          caprock_hygiene_fsync_p99_ms and ignoring (kind) caprock_health_problems{kind="slow_disk"}
          and max_over_time(caprock_master_elected[15m]) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: An fsync takes {{ $value | humanize }} ms on master {{ $labels.instance }}
          description: >-
            Every launch waits for it. Look for what else writes to that disk, and compare
            caprock_hygiene_fsync_p99_ms of all masters: if all are slow, they have a common cause.
          runbook: docs/operating/troubleshooting.md#:~:text=this%20leader's%20disk%20is%20slow

      - alert: CaprockOldMesosMasterLeads
        expr: sum by (cluster) (caprock_health_problems{kind="mesos_master_leads"})
        labels:
          severity: critical
        annotations:
          summary: An old Mesos master has taken over in ZooKeeper
          description: >-
            Agents and frameworks that use ZooKeeper have left this cluster. They return once the
            Mesos masters are stopped.
          runbook: docs/mesos/migrating.md#if-an-old-master-comes-back

      - alert: CaprockManyAgentsMissing
        expr: sum by (cluster) (caprock_health_problems{kind="agents_missing"})
        labels:
          severity: critical
        annotations:
          summary: 'Agents that went missing at the same time: {{ $value }}'
          description: >-
            The network between masters and agents has probably failed. Until it is repaired, no
            agent is marked unreachable and no task is reported as lost. Mark agents that will not
            return as gone.
          runbook: docs/operating/troubleshooting.md#:~:text=ALARM%3A%20too%20many%20agents%20are%20missing

      - alert: CaprockAgentMissing
        expr: >-
          sum by (cluster) (caprock_health_problems{kind=~"agents_disconnected|agents_unreachable"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Disconnected or unreachable agents: {{ $value }}'
          description: >-
            `caprock agent list` lists them. Restart them with the same command line to recover
            their tasks. Mark agents that will not return as gone.
          runbook: docs/operating/troubleshooting.md#:~:text=An%20agent%20is%20disconnected

      - alert: CaprockAgentUnhealthy
        expr: sum by (cluster) (caprock_health_problems{kind="agents_unhealthy"})
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Agents that are not offered because of a condition: {{ $value }}'
          description: >-
            `caprock agent list` names each condition, such as a full disk. Their tasks keep
            running, and they are offered again once the cause is gone.
          runbook: docs/operating/agents.md#when-an-agent-cannot-start-tasks

      - alert: CaprockNeedsAttention
        # The cluster's problems that have no alert of their own.
        expr: >-
          sum by (cluster, kind) (
          caprock_health_problems{
            kind=~"member_stalled|member_lacks_key|ca_locked|snapshot_damaged|secrets_unreadable"}
          or caprock_health_problems{kind=~"volumes_unusable|certificates_overdue|agents_unconfined"}
          or caprock_health_problems{kind="reload_refused"}
          or caprock_health_problems{kind=~"certificates_expiring|token_expiring"}
          or caprock_health_problems{kind=~"file_doubtful|setting_kept|agents_limited"}
          or caprock_health_problems{kind=~"mesos_masters_running|issuer_unusable|dns_unavailable"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'The cluster has a problem: {{ $labels.kind }}'
          description: '`caprock status` describes it.'
          runbook: docs/reference/problems.md#problems-of-the-health-verdict

      - alert: CaprockFrameworkWithoutOffers
        # The framework is connected and wants offers, but has received none for half an hour.
        expr: >-
          count by (cluster, framework, framework_id) (caprock_master_framework_role_suppressed == 0)
          and on (cluster, framework_id) caprock_master_framework_subscribed == 1
          unless on (cluster, framework_id)
          increase(caprock_master_framework_events_total{type="offers"}[10m]) > 0
        for: 20m
        labels:
          severity: warning
        annotations:
          summary: Framework {{ $labels.framework }} gets no offers
          description: >-
            `caprock framework explain {{ $labels.framework_id }}` shows the cause and the fix: a
            quota, a full cluster, offers that it holds, or its own filters.
          runbook: docs/mesos/frameworks.md#:~:text=Who%20gets%20what%2C%20and%20why.

      - alert: CaprockJobRunnerDown
        expr: >-
          increase(caprock_jobs_runner_crashes_total[10m]) > 0
          or sum without (kind) (caprock_health_problems{kind="job_runner_down"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The job runner of {{ $labels.instance }} has crashed or is disabled
          description: >-
            Running tasks continue, but while the runner is down no job starts and no failed service
            instance is replaced. The leader's log has the error.
          runbook: docs/operating/troubleshooting.md#the-job-runner-has-crashed

      - alert: CaprockSandboxDiskFull
        # The retention time of finished tasks' sandboxes is 0 while the disk is near
        # --min-free-disk or --min-free-inodes.
        expr: caprock_slave_executor_directory_max_allowed_age_secs == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The disk with the sandboxes of agent {{ $labels.instance }} is nearly full
          description: >-
            Sandboxes of finished tasks are already removed immediately, so running tasks or other
            data fill the disk. Check the agent's --work-dir first, and free some space.
          runbook: docs/operating/troubleshooting.md#:~:text=Tasks%20have%20filled%20the%20disk%20of%20an%20agent.

      - alert: CaprockOpenFilesNearLimit
        expr: caprock_open_files / caprock_open_files_limit > 0.8
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its open files'
          description: >-
            At the limit, clients are refused. Raise the hard limit (`LimitNOFILE=` in a systemd
            unit) and restart the process; look for clients that open connections and keep them.
          runbook: docs/operating/deploying.md#open-files

      - alert: CaprockCertificateEnds
        # The cluster's certificates are renewed 15 days before they expire. 0 means no certificate.
        expr: (caprock_certificate_end_secs > 0) - time() < 7 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          description: >-
            Its log shows why renewal fails. A certificate from your own PKI must be replaced in the
            --tls-cert and --tls-key files.
          runbook: docs/operating/security.md#expired-lost-and-stolen-certificates
