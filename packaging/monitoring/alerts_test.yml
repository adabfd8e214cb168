# Run with: promtool test rules packaging/monitoring/alerts_test.yml
# Each test injects one problem, and checks exactly which alerts fire before and after it.
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster, whose leader changes once
    interval: 15s
    input_series:
      - {series: 'up{job="caprock-masters", instance="a"}', values: '1x240'}
      - {series: 'up{job="caprock-masters", instance="b"}', values: '1x240'}
      - {series: 'up{job="caprock-masters", instance="c"}', values: '1x240'}
      - {series: 'caprock_master_elected{instance="a"}', values: '1x120 0x120'}
      - {series: 'caprock_master_elected{instance="b"}', values: '0x120 1x120'}
      - {series: 'caprock_log_term{instance="a"}', values: '2x120 3x120'}
      - {series: 'caprock_hygiene_fsync_p99_ms{instance="a"}', values: '5x240'}
      - {series: 'caprock_slave_executor_directory_max_allowed_age_secs{instance="d"}', values: '60x240'}
      - {series: 'caprock_open_files{instance="a"}', values: '700x240'}
      - {series: 'caprock_open_files_limit{instance="a"}', values: '1000x240'}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 10m, exp_samples: []}
      - {expr: 'ALERTS', eval_time: 31m, exp_samples: []}
      - {expr: 'ALERTS', eval_time: 59m, exp_samples: []}

  - name: nobody leads although all answer; another cluster has a leader
    interval: 15s
    input_series:
      - {series: 'up{job="caprock-masters", instance="a", cluster="x"}', values: '1x40'}
      - {series: 'up{job="caprock-masters", instance="b", cluster="y"}', values: '1x40'}
      - {series: 'caprock_master_elected{instance="a", cluster="x"}', values: '1x20 0x20'}
      - {series: 'caprock_master_elected{instance="b", cluster="y"}', values: '1x40'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 6m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockNoLeader", alertstate="firing", cluster="x", severity="critical"}
            value: 1

  - name: the state grows to its quota, and only the leader reports it
    interval: 1m
    input_series:
      - {series: 'caprock_master_elected{instance="a"}', values: '1x30'}
      - {series: 'caprock_master_elected{instance="b"}', values: '0x30'}
      - {series: 'caprock_state_size_bytes{instance="a"}', values: '49x9 50x9 90x9'}
      - {series: 'caprock_state_size_bytes{instance="b"}', values: '49x9 50x9 90x9'}
      - {series: 'caprock_state_quota_bytes{instance="a"}', values: '100x30'}
      - {series: 'caprock_state_quota_bytes{instance="b"}', values: '100x30'}
      - {series: 'caprock_health_problems{kind="state_full", instance="a"}', values: '_x20 1x9'}
      - {series: 'caprock_health_problems{kind="state_half_full", instance="a"}', values: '_x10 1x19'}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 17m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockStateHalfFull", alertstate="firing", instance="a",
              severity="warning"}
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 23m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockStateFull", alertstate="firing", instance="a",
              severity="critical"}
            value: 1
          - labels: >-
              ALERTS{alertname="CaprockStateHalfFull", alertstate="firing", instance="a",
              severity="warning"}
            value: 1

  - name: one job runner crashes once, one is disabled, and one is healthy
    interval: 1m
    input_series:
      - {series: 'caprock_jobs_runner_crashes_total{instance="a"}', values: '0x4 1x30'}
      - {series: 'caprock_health_problems{kind="job_runner_down", instance="b"}', values: '_x5 1x5 stale'}
      - {series: 'caprock_jobs_runner_crashes_total{instance="c"}', values: '0x35'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="CaprockJobRunnerDown"}', eval_time: 4m, exp_samples: []}
      - expr: ALERTS{alertname="CaprockJobRunnerDown", alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockJobRunnerDown", alertstate="firing", instance="a",
              severity="critical"}
            value: 1
          - labels: >-
              ALERTS{alertname="CaprockJobRunnerDown", alertstate="firing", instance="b",
              severity="critical"}
            value: 1
      - {expr: 'ALERTS{alertname="CaprockJobRunnerDown"}', eval_time: 20m, exp_samples: []}

  - name: no master answers
    interval: 15s
    input_series:
      - {series: 'up{job="caprock-masters", instance="a"}', values: '1x20 0x20'}
      - {series: 'caprock_master_elected{instance="a"}', values: '1x20 stale'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="CaprockMasterDown"}', value: 1}
          - {labels: '{alertname="CaprockNoLeader"}', value: 1}

  - name: four elections within 15 minutes, but not three
    interval: 1m
    input_series:
      - {series: 'caprock_log_term{instance="a"}', values: '2 3 4 5x10 6x20'}
      - {series: 'caprock_log_term{instance="b"}', values: '2 3 4 5x10 6x20'}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 13m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 14m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockElectionsInARow", alertstate="firing", severity="critical"}
            value: 1
      - {expr: 'ALERTS', eval_time: 20m, exp_samples: []}

  - name: slow disks, of a leader that has handed over and of a follower that never led
    interval: 15s
    input_series:
      - {series: 'caprock_master_elected{instance="a"}', values: '1x22 0x100'}
      - {series: 'caprock_master_elected{instance="b"}', values: '0x122'}
      - {series: 'caprock_hygiene_fsync_p99_ms{instance="a"}', values: '5x20 800x100'}
      - {series: 'caprock_hygiene_fsync_p99_ms{instance="b"}', values: '800x122'}
      - {series: 'caprock_health_problems{kind="slow_disk", instance="a"}', values: '_x21 1x100'}
      - {series: 'caprock_health_problems{kind="slow_disk", instance="b"}', values: '1x122'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 6m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockLeaderDiskSlow", alertstate="firing", instance="a",
              severity="critical"}
            value: 1

  - name: an old Mesos master takes over
    interval: 15s
    input_series:
      - {series: 'caprock_health_problems{kind="mesos_master_leads", instance="a"}', values: '_x21 1x20'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="CaprockOldMesosMasterLeads"}', value: 1}]

  - name: one agent is away, then many
    interval: 15s
    input_series:
      - {series: 'caprock_health_problems{kind="agents_missing", instance="a"}', values: '_x41 12x40'}
      - {series: 'caprock_health_problems{kind="agents_disconnected", instance="a"}', values: '_ 1x39 12x40'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="CaprockAgentMissing"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="CaprockAgentMissing"}', value: 1}
          - {labels: '{alertname="CaprockManyAgentsMissing"}', value: 1}

  - name: an agent has a condition briefly, then for long
    interval: 1m
    input_series:
      - {series: 'caprock_health_problems{kind="agents_unhealthy", instance="a"}', values: '1x5 stale _x4 1x20'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 15m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="CaprockAgentUnhealthy"}', value: 1}]

  - name: of five frameworks without offers, one wants some, is connected and has waited half an hour
    interval: 1m
    input_series:
      - {series: 'caprock_master_framework_subscribed{framework="starved", framework_id="1"}', values: '1x60'}
      - {series: 'caprock_master_framework_subscribed{framework="content", framework_id="2"}', values: '1x60'}
      - {series: 'caprock_master_framework_subscribed{framework="away", framework_id="3"}', values: '0x60'}
      - {series: 'caprock_master_framework_subscribed{framework="served", framework_id="4"}', values: '1x60'}
      - {series: 'caprock_master_framework_subscribed{framework="late", framework_id="5"}', values: '_x30 1x30'}
      - series: 'caprock_master_framework_role_suppressed{framework="starved", framework_id="1", role="a"}'
        values: '0x60'
      - series: 'caprock_master_framework_role_suppressed{framework="starved", framework_id="1", role="b"}'
        values: '1x60'
      - series: 'caprock_master_framework_role_suppressed{framework="content", framework_id="2", role="a"}'
        values: '1x60'
      - series: 'caprock_master_framework_role_suppressed{framework="away", framework_id="3", role="a"}'
        values: '0x60'
      - series: 'caprock_master_framework_role_suppressed{framework="served", framework_id="4", role="a"}'
        values: '0x60'
      - series: 'caprock_master_framework_role_suppressed{framework="late", framework_id="5", role="a"}'
        values: '_x30 0x30'
      # It received offers for ten minutes.
      - series: 'caprock_master_framework_events_total{framework="starved", framework_id="1", type="offers"}'
        values: '0+1x10 10x50'
      - series: 'caprock_master_framework_events_total{framework="starved", framework_id="1", type="heartbeat"}'
        values: '0+4x60'
      - series: 'caprock_master_framework_events_total{framework="served", framework_id="4", type="offers"}'
        values: '0+1x60'
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 38m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 42m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockFrameworkWithoutOffers", alertstate="firing", framework="starved",
              framework_id="1", severity="warning"}
            value: 1

  - name: a follower is cut off
    interval: 1m
    input_series:
      - {series: 'caprock_master_elected{instance="a", cluster="x"}', values: '1x20'}
      - {series: 'caprock_health_problems{kind="no_failure_tolerance", instance="a", cluster="x"}', values: '_x3 1x18'}
      - {series: 'caprock_master_elected{instance="b", cluster="x"}', values: '0x20'}
      - {series: 'caprock_health_problems{kind="no_leader", instance="b", cluster="x"}', values: '_x3 1x18'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 7m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 14m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockNoFailureTolerance", alertstate="firing", instance="a",
              cluster="x", severity="critical"}
            value: 1
          - labels: >-
              ALERTS{alertname="CaprockMasterNotReady", alertstate="firing", instance="b",
              cluster="x", severity="warning"}
            value: 1

  - name: a spare takes over, and the vote returns
    interval: 1m
    input_series:
      - {series: 'caprock_master_elected{instance="a"}', values: '1x20'}
      - series: 'caprock_health_problems{kind="spare_votes", instance="a"}'
        values: '_x5 1x5 stale'
    promql_expr_test:
      - {expr: 'ALERTS{alertname="CaprockSpareVotes"}', eval_time: 3m, exp_samples: []}
      - expr: ALERTS{alertname="CaprockSpareVotes"}
        eval_time: 7m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockSpareVotes", alertstate="firing", instance="a",
              severity="warning"}
            value: 1
      - {expr: 'ALERTS{alertname="CaprockSpareVotes"}', eval_time: 13m, exp_samples: []}

  - name: the leader finds a member whose state differs
    interval: 1m
    input_series:
      - {series: 'caprock_master_elected{instance="a"}', values: '1x10'}
      - {series: 'caprock_master_elected{instance="b"}', values: '0x10'}
      - {series: 'caprock_health_problems{kind="state_differs", instance="a"}', values: '_x5 1x5'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="CaprockMembersDiffer"}', eval_time: 3m, exp_samples: []}
      - expr: ALERTS{alertname="CaprockMembersDiffer"}
        eval_time: 7m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockMembersDiffer", alertstate="firing", instance="a",
              severity="critical"}
            value: 1

  - name: agents follow another epoch
    interval: 1m
    input_series:
      - {series: 'caprock_master_elected{instance="a"}', values: '1x10'}
      - {series: 'caprock_health_problems{kind="other_epoch", instance="a"}', values: '_x5 1x5'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="CaprockOtherEpoch"}', eval_time: 3m, exp_samples: []}
      - expr: ALERTS{alertname="CaprockOtherEpoch"}
        eval_time: 7m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockOtherEpoch", alertstate="firing", instance="a",
              severity="critical"}
            value: 1

  - name: the store fills while its bucket fails, and a new master copies chunks
    interval: 1m
    input_series:
      - {series: 'caprock_health_problems{kind="store_full", instance="a"}', values: '1x20'}
      - {series: 'caprock_health_problems{kind="bucket_unusable", instance="a"}', values: '3x20'}
      - {series: 'caprock_health_problems{kind="store_few_copies", instance="a"}', values: '2x20'}
      - {series: 'caprock_health_problems{kind="store_chunks_missing", instance="a"}', values: '9x20'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: sum by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="CaprockStoreFull"}', value: 1}
          - {labels: '{alertname="CaprockStoreDataAtRisk"}', value: 1}
          - {labels: '{alertname="CaprockBucketUnusable"}', value: 1}

  - name: scheduled snapshots stop on one master
    interval: 1m
    input_series:
      - {series: 'caprock_health_problems{kind="snapshots_overdue", instance="a"}', values: '_x21 1x39'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 34m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 37m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockSnapshotsOverdue", alertstate="firing", instance="a",
              severity="warning"}
            value: 1

  - name: the disk of an agent fills, and the open files of another run out
    interval: 15s
    input_series:
      - series: 'caprock_slave_executor_directory_max_allowed_age_secs{instance="d"}'
        values: '600-60x10 0x60'
      - {series: 'caprock_open_files{instance="e"}', values: '790x10 810x60'}
      - {series: 'caprock_open_files_limit{instance="e"}', values: '1000x70'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 7m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockSandboxDiskFull", alertstate="firing", instance="d",
              severity="critical"}
            value: 1
          - labels: >-
              ALERTS{alertname="CaprockOpenFilesNearLimit", alertstate="firing", instance="e",
              severity="critical"}
            value: 1

  - name: one certificate ends tomorrow, one in 20 days, and one process has none
    interval: 1m
    input_series:
      - {series: 'caprock_certificate_end_secs{instance="a"}', values: '86400x10'}
      - {series: 'caprock_certificate_end_secs{instance="b"}', values: '1728000x10'}
      - {series: 'caprock_certificate_end_secs{instance="c"}', values: '0x10'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockCertificateEnds", alertstate="firing", instance="a",
              severity="warning"}
            value: 1

  - name: a secret cannot be decrypted, and a failed job is left to its owner
    interval: 1m
    input_series:
      - {series: 'caprock_health_problems{kind="secrets_unreadable", instance="a"}', values: '1x20'}
      - {series: 'caprock_health_problems{kind="job_failed", instance="a"}', values: '1x20'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 14m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 16m
        exp_samples:
          - labels: >-
              ALERTS{alertname="CaprockNeedsAttention", alertstate="firing",
              kind="secrets_unreadable", severity="warning"}
            value: 1
