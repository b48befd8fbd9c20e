# promtool test rules docker/monitoring/rules.test.yaml
# Each rule is tested at its threshold (silent), beyond it (fires), and after recovery (clears).
rule_files: [rules.yaml]
evaluation_interval: 5s
tests:
  - name: three failed elections in five minutes are none too many, a fourth is; an hour later it is over
    interval: 5s
    input_series:
      - {series: 'taskquorum_election_failures_total{job="taskquorum",instance="a"}', values: "0x5 1x5 2x5 3x5 4x100"}
    alert_rule_test:
      - {eval_time: 1m55s, alertname: election_failures}
      - eval_time: 2m10s
        alertname: election_failures
        exp_alerts:
          - exp_labels: {job: taskquorum, severity: critical}
            exp_annotations:
              summary: "4 elections failed in 5 min. The nodes cannot agree on a leader."
              runbook: docs/operations/alerts.md#election_failures
      - {eval_time: 9m, alertname: election_failures}

  - name: one assignment in a hundred may take longer than 500 ms
    interval: 5s
    input_series:
      - {series: 'taskquorum_placement_seconds_bucket{job="quick",le="0.5"}', values: "0+199x40"}
      - {series: 'taskquorum_placement_seconds_bucket{job="quick",le="1.0"}', values: "0+200x40"}
      - {series: 'taskquorum_placement_seconds_bucket{job="quick",le="+Inf"}', values: "0+200x40"}
      - {series: 'taskquorum_placement_seconds_bucket{job="slow",le="0.5"}', values: "0+98x24 2352x60"}
      - {series: 'taskquorum_placement_seconds_bucket{job="slow",le="1.0"}', values: "0+100x24 2400x60"}
      - {series: 'taskquorum_placement_seconds_bucket{job="slow",le="+Inf"}', values: "0+100x24 2400x60"}
    alert_rule_test:
      - eval_time: 1m
        alertname: assignment_latency
        exp_alerts:
          - exp_labels: {job: slow, severity: warning}
            exp_annotations:
              summary: "assignments take 750ms although an agent is free (p99 of 1 min)"
              runbook: docs/operations/alerts.md#assignment_latency
      - {eval_time: 5m, alertname: assignment_latency}

  - name: an assignment that is never committed is seen while it waits
    interval: 5s
    input_series:
      - {series: 'taskquorum_placement_oldest_seconds{job="taskquorum"}', values: "0.5x5 2x5 0x20"}
    alert_rule_test:
      - {eval_time: 25s, alertname: assignment_latency}
      - eval_time: 40s
        alertname: assignment_latency
        exp_alerts:
          - exp_labels: {job: taskquorum, severity: warning}
            exp_annotations:
              summary: "assignments take 2s although an agent is free (p99 of 1 min)"
              runbook: docs/operations/alerts.md#assignment_latency
      - {eval_time: 2m, alertname: assignment_latency}

  - name: one node of ten may be down, one of three may not
    interval: 5s
    input_series:
      - {series: 'taskquorum_nodes{job="ten",instance="a",status="down"}', values: "1x40"}
      - {series: 'taskquorum_nodes{job="ten",instance="a",status="healthy"}', values: "9x40"}
      - {series: 'taskquorum_nodes{job="three",instance="a",status="down"}', values: "0 1x5 0x40"}
      - {series: 'taskquorum_nodes{job="three",instance="a",status="healthy"}', values: "3 2x5 3x40"}
    alert_rule_test:
      - eval_time: 20s
        alertname: node_failures
        exp_alerts:
          - exp_labels: {job: three, severity: warning}
            exp_annotations: {summary: "33.33% of the nodes are down", runbook: docs/operations/alerts.md#node_failures}
      - {eval_time: 2m, alertname: node_failures}

  - name: replicas may differ for ten seconds
    interval: 5s
    input_series:
      - {series: 'taskquorum_state_hash_differs{job="taskquorum",instance="a"}', values: "0 1x5 0x40"}
      - {series: 'taskquorum_writes_stopped{job="taskquorum",instance="a"}', values: "0x46"}
      - {series: 'taskquorum_fenced{job="taskquorum",instance="a"}', values: "0x46"}
    alert_rule_test:
      - {eval_time: 10s, alertname: state_inconsistent}
      - eval_time: 20s
        alertname: state_inconsistent
        exp_alerts:
          - exp_labels: {job: taskquorum, severity: critical}
            exp_annotations:
              summary: "the replicas have diverged or stopped accepting writes for more than 10 s"
              runbook: docs/operations/alerts.md#state_inconsistent
      - {eval_time: 2m, alertname: state_inconsistent}

  - name: one failure in a hundred is allowed; refusals on purpose and probes do not count, nor do a handful of requests
    interval: 5s
    input_series:
      - {series: 'taskquorum_http_answers_total{job="t",instance="good",path="/x",status="200"}', values: "0+99x100"}
      - {series: 'taskquorum_http_answers_total{job="t",instance="good",path="/x",status="503"}', values: "0+1x100"}
      - {series: 'taskquorum_http_answers_total{job="t",instance="good",path="/x",status="507"}', values: "0+50x100"}
      - {series: 'taskquorum_http_answers_total{job="t",instance="good",path="/api/v1/readyz",status="503"}', values: "0+50x100"}
      - {series: 'taskquorum_http_answers_total{job="t",instance="bad",path="/x",status="200"}', values: "0+98x12 1176x100"}
      - {series: 'taskquorum_http_answers_total{job="t",instance="bad",path="/x",status="503"}', values: "0+2x12 24x100"}
      - {series: 'taskquorum_http_answers_total{job="t",instance="idle",path="/x",status="503"}', values: "0 4x100"}
      - {series: 'taskquorum_http_answers_total{job="t",instance="election",path="/x",status="503"}', values: "0x2 20 40x100"}
    alert_rule_test:
      - eval_time: 1m
        alertname: availability
        exp_alerts:
          - exp_labels: {job: t, instance: bad, severity: critical}
            exp_annotations:
              summary: "bad successfully handled only 98% of its requests in 5 min"
              runbook: docs/operations/alerts.md#availability
      - {eval_time: 7m, alertname: availability}

  - name: with two of three nodes down, and with all, there is no majority; with one down there is, and with no target nobody knows
    interval: 5s
    input_series:
      - {series: 'up{job="taskquorum",instance="a"}', values: "1x24 1x24 0x48 _x24"}
      - {series: 'up{job="taskquorum",instance="b"}', values: "1x24 0x24 0x48 _x24"}
      - {series: 'up{job="taskquorum",instance="c"}', values: "1x24 1x24 0x48 _x24"}
      - {series: 'taskquorum_nodes{job="taskquorum",instance="a",status="down"}', values: "0x24 1x24 stale"}
      - {series: 'taskquorum_nodes{job="taskquorum",instance="a",status="healthy"}', values: "3x24 2x24 stale"}
    alert_rule_test:
      - {eval_time: 4m, alertname: no_majority}
      - eval_time: 5m
        alertname: no_majority
        exp_alerts: &lost
          - exp_labels: {job: taskquorum, severity: critical}
            exp_annotations:
              summary: "only 0 voters respond to Prometheus. Without a majority, the cluster cannot accept writes."
              runbook: docs/operations/troubleshooting.md#a-majority-is-down
      - {eval_time: 9m30s, alertname: no_majority, exp_alerts: *lost}
      - eval_time: 7m
        alertname: node_failures
        exp_alerts:
          - exp_labels: {job: taskquorum, severity: warning}
            exp_annotations: {summary: "100% of the nodes are down", runbook: docs/operations/alerts.md#node_failures}

  - name: the view of a follower that is cut off is not the cluster's
    interval: 5s
    input_series:
      - {series: 'taskquorum_election_failures_total{job="taskquorum",instance="a"}', values: "0x20"}
      - {series: 'taskquorum_election_failures_total{job="taskquorum",instance="c"}', values: "0+5x20"}
      - {series: 'taskquorum_nodes{job="taskquorum",instance="a",status="down"}', values: "1x20"}
      - {series: 'taskquorum_nodes{job="taskquorum",instance="a",status="healthy"}', values: "2x20"}
      - {series: 'taskquorum_nodes{job="taskquorum",instance="c",status="down"}', values: "2x20"}
      - {series: 'taskquorum_nodes{job="taskquorum",instance="c",status="healthy"}', values: "1x20"}
      - {series: 'taskquorum_has_leader{job="taskquorum",instance="a"}', values: "1x20"}
      - {series: 'taskquorum_has_leader{job="taskquorum",instance="c"}', values: "0x20"}
    alert_rule_test:
      - {eval_time: 1m, alertname: election_failures}
      - eval_time: 1m
        alertname: node_failures
        exp_alerts:
          - exp_labels: {job: taskquorum, severity: warning}
            exp_annotations:
              summary: "33.33% of the nodes are down"
              runbook: docs/operations/alerts.md#node_failures

  - name: a rolling restart in which each node misses one scrape is no failure
    interval: 5s
    input_series:
      - {series: 'up{job="taskquorum",instance="a"}', values: "1x3 0 1x12"}
      - {series: 'up{job="taskquorum",instance="b"}', values: "1x4 0 1x11"}
      - {series: 'up{job="taskquorum",instance="c"}', values: "1x5 0 1x10"}
    alert_rule_test:
      - {eval_time: 35s, alertname: node_failures}
      - {eval_time: 45s, alertname: node_failures}

  - name: observers neither make nor break a majority, even while they are down
    interval: 5s
    input_series:
      - {series: 'up{job="taskquorum",instance="a"}', values: "1x60"}
      - {series: 'up{job="taskquorum",instance="b"}', values: "1x30 0x29"}
      - {series: 'up{job="taskquorum",instance="c"}', values: "1 0x59"}
      - {series: 'up{job="taskquorum",instance="x"}', values: "1 0x29 1x29"}
      - {series: 'up{job="taskquorum",instance="y"}', values: "1 0x29 1x29"}
      - {series: 'taskquorum_is_voter{job="taskquorum",instance="a"}', values: "1x60"}
      - {series: 'taskquorum_is_voter{job="taskquorum",instance="b"}', values: "1x30 stale"}
      - {series: 'taskquorum_is_voter{job="taskquorum",instance="c"}', values: "1 stale"}
      - {series: 'taskquorum_is_voter{job="taskquorum",instance="x"}', values: "0 stale _x28 0x29"}
      - {series: 'taskquorum_is_voter{job="taskquorum",instance="y"}', values: "0 stale _x28 0x29"}
    alert_rule_test:
      - {eval_time: 2m, alertname: no_majority}
      - eval_time: 4m
        alertname: no_majority
        exp_alerts:
          - exp_labels: {job: taskquorum, severity: critical}
            exp_annotations:
              summary: "only 1 voters respond to Prometheus. Without a majority, the cluster cannot accept writes."
              runbook: docs/operations/troubleshooting.md#a-majority-is-down

  - name: time without service counts, except before the first start and for one missed scrape
    interval: 5s
    input_series:
      - {series: 'up{job="taskquorum",instance="a"}', values: "0x9 1x9 0 1x78 0x2 1x99"}
      - {series: 'taskquorum_applied_index{job="taskquorum",instance="a"}', values: "_x10 7x9 stale 7x78 stale _x2 7x99"}
    alert_rule_test:
      - {eval_time: 45s, alertname: availability}
      - {eval_time: 2m, alertname: availability}
      - eval_time: 9m
        alertname: availability
        exp_alerts:
          - exp_labels: {job: taskquorum, severity: critical, scope: cluster}
            exp_annotations:
              summary: "the cluster was able to serve requests for only 95.08% of the last 5 min"
              runbook: docs/operations/alerts.md#availability
      - {eval_time: 15m, alertname: availability}

  - name: memory is a warning above 70 % of the backlog's capacity or 90 % of the limit, and critical at full capacity
    interval: 5s
    input_series:
      - {series: 'taskquorum_backlog_bytes{job="taskquorum",instance="a"}', values: "70x11 71x11 100x11 0x35"}
      - {series: 'taskquorum_backlog_capacity_bytes{job="taskquorum",instance="a"}', values: "100x71"}
      - {series: 'taskquorum_memory_used_bytes{job="taskquorum",instance="a"}', values: "90x47 91x11 50x11"}
      - {series: 'taskquorum_memory_limit_bytes{job="taskquorum",instance="a"}', values: "100x71"}
    alert_rule_test:
      - {eval_time: 50s, alertname: memory_full}
      - eval_time: 1m30s
        alertname: memory_full
        exp_alerts:
          - exp_labels: {job: taskquorum, instance: a, severity: warning}
            exp_annotations:
              summary: "a uses 71% of its memory or of its room for unfinished tasks"
              runbook: docs/operations/alerts.md#memory_full
      - eval_time: 2m30s
        alertname: memory_full
        exp_alerts:
          - exp_labels: {job: taskquorum, instance: a, severity: warning}
            exp_annotations:
              summary: "a uses 100% of its memory or of its room for unfinished tasks"
              runbook: docs/operations/alerts.md#memory_full
          - exp_labels: {job: taskquorum, instance: a, severity: critical}
            exp_annotations:
              summary: "a has no memory for more unfinished tasks, so submits are rejected"
              runbook: docs/operations/alerts.md#memory_full
      - {eval_time: 3m50s, alertname: memory_full}
      - eval_time: 4m30s
        alertname: memory_full
        exp_alerts:
          - exp_labels: {job: taskquorum, instance: a, severity: warning}
            exp_annotations:
              summary: "a uses 91% of its memory or of its room for unfinished tasks"
              runbook: docs/operations/alerts.md#memory_full
      - {eval_time: 5m50s, alertname: memory_full}

  - name: a disk is judged by its free share, once as a warning and once where submits are refused
    interval: 5s
    input_series:
      - {series: 'taskquorum_disk_size_bytes{job="t",instance="a"}', values: "100x60"}
      - {series: 'taskquorum_disk_free_bytes{job="t",instance="a"}', values: "15x12 14x12 4x12 50x24"}
    alert_rule_test:
      - {eval_time: 50s, alertname: disk_full}
      - eval_time: 1m30s
        alertname: disk_full
        exp_alerts:
          - exp_labels: {job: t, instance: a, severity: warning}
            exp_annotations: {summary: "14% of the disk of a is free", runbook: docs/operations/alerts.md#disk_full}
      - eval_time: 2m30s
        alertname: disk_full
        exp_alerts:
          - exp_labels: {job: t, instance: a, severity: warning}
            exp_annotations: {summary: "4% of the disk of a is free", runbook: docs/operations/alerts.md#disk_full}
          - exp_labels: {job: t, instance: a, severity: critical}
            exp_annotations: {summary: "4% of the disk of a is free", runbook: docs/operations/alerts.md#disk_full}
      - {eval_time: 4m30s, alertname: disk_full}

  - name: clients that take most of a node's connections are told of, and so is a process that has most of its files open
    interval: 5s
    input_series:
      - {series: 'taskquorum_open_files{job="t",instance="a"}', values: "300x12 500x12 900x12"}
      - {series: 'taskquorum_open_files_max{job="t",instance="a"}', values: "1000x36"}
      - {series: 'taskquorum_http_connections_open{job="t",instance="a"}', values: "10x12 210x24"}
      - {series: 'taskquorum_http_connections_max{job="t",instance="a"}', values: "250x36"}
    alert_rule_test:
      - {eval_time: 50s, alertname: open_files}
      - eval_time: 1m30s
        alertname: open_files
        exp_alerts:
          - exp_labels: {job: t, instance: a, severity: warning}
            exp_annotations:
              summary: "a uses 84% of its limit on open files or connections"
              runbook: docs/operations/alerts.md#open_files
      - eval_time: 2m30s
        alertname: open_files
        exp_alerts:
          - exp_labels: {job: t, instance: a, severity: warning}
            exp_annotations:
              summary: "a uses 90% of its limit on open files or connections"
              runbook: docs/operations/alerts.md#open_files

  - name: a certificate is told of thirty days before its end
    interval: 5s
    input_series:
      - {series: 'taskquorum_certificate_end_timestamp_seconds{job="t",instance="a",kind="node"}', values: "2592060x40"}
    alert_rule_test:
      - {eval_time: 55s, alertname: certificate_end}
      - eval_time: 2m
        alertname: certificate_end
        exp_alerts:
          - exp_labels: {job: t, instance: a, kind: node, severity: warning}
            exp_annotations:
              summary: "the certificate (node) of a expires in 29d 23h 59m 0s"
              runbook: docs/operations/alerts.md#certificate_end

  - name: tasks that nobody can take are told of after a minute
    interval: 5s
    input_series:
      - {series: 'taskquorum_tasks_untaken{job="t",instance="a"}', values: "0x12 7x48"}
      - {series: 'taskquorum_tasks_untaken{job="t",instance="b"}', values: "0x60"}
    alert_rule_test:
      - {eval_time: 1m50s, alertname: tasks_untaken}
      - eval_time: 2m30s
        alertname: tasks_untaken
        exp_alerts:
          - exp_labels: {job: t, severity: warning}
            exp_annotations:
              summary: "7 tasks are ready, but no active agent can run them"
              runbook: docs/operations/alerts.md#tasks_untaken

  - name: a budget's question is one alert, however many nodes see it
    interval: 5s
    input_series:
      - {series: 'taskquorum_alert{job="t",instance="a",name="budget_questions"}', values: "0x5 1x5 0x5"}
      - {series: 'taskquorum_alert{job="t",instance="b",name="budget_questions"}', values: "0x5 1x5 0x5"}
    alert_rule_test:
      - {eval_time: 20s, alertname: budget_questions}
      - eval_time: 40s
        alertname: budget_questions
        exp_alerts:
          - exp_labels: {job: t, severity: warning}
            exp_annotations:
              summary: "exhausted budgets are waiting for a decision. Run `taskquorum budget list` to see their questions."
              runbook: docs/operations/alerts.md#budget_questions
      - {eval_time: 1m10s, alertname: budget_questions}

  - name: a node that fetches its blobs in time is no alert
    interval: 1m
    input_series:
      - {series: 'taskquorum_blobs_missing{job="t",instance="a"}', values: "9x8 0x8"}
      - {series: 'taskquorum_blobs_missing{job="t",instance="b"}', values: "2x17"}
    alert_rule_test:
      - {eval_time: 8m, alertname: blobs_missing}
      - eval_time: 11m
        alertname: blobs_missing
        exp_alerts:
          - exp_labels: {job: t, instance: b, severity: warning}
            exp_annotations:
              summary: "b is missing the files of 2 blobs"
              runbook: docs/operations/alerts.md#blobs_missing

  - name: task_failures fires and clears
    interval: 5s
    input_series:
      - {series: 'taskquorum_alert{job="t",instance="a",name="task_failures"}', values: "0x5 1x5 0x15"}
    alert_rule_test:
      - {eval_time: 20s, alertname: task_failures}
      - eval_time: 40s
        alertname: task_failures
        exp_alerts:
          - exp_labels: {job: t, severity: warning}
            exp_annotations:
              summary: "some task types keep failing. Run `taskquorum cluster status` to see which."
              runbook: docs/operations/alerts.md#task_failures
      - {eval_time: 2m, alertname: task_failures}

  - name: tasks_parked fires and clears
    interval: 5s
    input_series:
      - {series: 'taskquorum_tasks{job="t",instance="a",status="parked"}', values: "0x5 2x5 0x15"}
    alert_rule_test:
      - {eval_time: 20s, alertname: tasks_parked}
      - eval_time: 40s
        alertname: tasks_parked
        exp_alerts:
          - exp_labels: {job: t, severity: warning}
            exp_annotations:
              summary: "2 tasks are parked and need a manual retry"
              runbook: docs/operations/alerts.md#tasks_parked
      - {eval_time: 2m, alertname: tasks_parked}

  - name: quota_closed fires and clears
    interval: 5s
    input_series:
      - {series: 'taskquorum_alert{job="t",instance="a",name="quota_closed"}', values: "0x5 1x5 0x15"}
    alert_rule_test:
      - {eval_time: 20s, alertname: quota_closed}
      - eval_time: 40s
        alertname: quota_closed
        exp_alerts:
          - exp_labels: {job: t, severity: warning}
            exp_annotations:
              summary: "some quotas have been closed for a long time. Run `taskquorum cluster status` to see which."
              runbook: docs/operations/alerts.md#quota_closed
      - {eval_time: 2m, alertname: quota_closed}

  - name: policy_failures fires and clears
    interval: 5s
    input_series:
      - {series: 'taskquorum_alert{job="t",instance="a",name="policy_failures"}', values: "0x5 1x5 0x15"}
    alert_rule_test:
      - {eval_time: 20s, alertname: policy_failures}
      - eval_time: 40s
        alertname: policy_failures
        exp_alerts:
          - exp_labels: {job: t, instance: a, severity: critical}
            exp_annotations:
              summary: "the scheduling policy has failed on a. Check that node's log."
              runbook: docs/operations/alerts.md#policy_failures
      - {eval_time: 2m, alertname: policy_failures}

  - name: reload_failing fires and clears
    interval: 5s
    input_series:
      - {series: 'taskquorum_alert{job="t",instance="a",name="reload_failing"}', values: "0x5 1x5 0x15"}
    alert_rule_test:
      - {eval_time: 20s, alertname: reload_failing}
      - eval_time: 40s
        alertname: reload_failing
        exp_alerts:
          - exp_labels: {job: t, instance: a, severity: warning}
            exp_annotations:
              summary: "a cannot reload a token, key or certificate file"
              runbook: docs/operations/alerts.md#reload_failing
      - {eval_time: 2m, alertname: reload_failing}

  - name: restore_unconfirmed fires and clears
    interval: 5s
    input_series:
      - {series: 'taskquorum_alert{job="t",instance="a",name="restore_unconfirmed"}', values: "0x5 1x5 0x15"}
    alert_rule_test:
      - {eval_time: 20s, alertname: restore_unconfirmed}
      - eval_time: 40s
        alertname: restore_unconfirmed
        exp_alerts:
          - exp_labels: {job: t, severity: critical}
            exp_annotations:
              summary: "the restored cluster is on hold until `taskquorum cluster confirm-restore`"
              runbook: docs/operations/alerts.md#restore_unconfirmed
      - {eval_time: 2m, alertname: restore_unconfirmed}

  - name: retention_too_large fires and clears
    interval: 5s
    input_series:
      - {series: 'taskquorum_alert{job="t",instance="a",name="retention_too_large"}', values: "0x5 1x5 0x15"}
    alert_rule_test:
      - {eval_time: 20s, alertname: retention_too_large}
      - eval_time: 40s
        alertname: retention_too_large
        exp_alerts:
          - exp_labels: {job: t, severity: warning}
            exp_annotations:
              summary: "retention allows more finished tasks than fit on a disk"
              runbook: docs/operations/alerts.md#retention_too_large
      - {eval_time: 2m, alertname: retention_too_large}

  - name: cluster_open fires and clears
    interval: 5s
    input_series:
      - {series: 'taskquorum_alert{job="t",instance="a",name="cluster_open"}', values: "0x5 1x5 0x15"}
    alert_rule_test:
      - {eval_time: 20s, alertname: cluster_open}
      - eval_time: 40s
        alertname: cluster_open
        exp_alerts:
          - exp_labels: {job: t, severity: critical}
            exp_annotations:
              summary: "strangers can join the cluster"
              runbook: docs/operations/alerts.md#cluster_open
      - {eval_time: 2m, alertname: cluster_open}

  - name: tokens_read_log fires and clears
    interval: 5s
    input_series:
      - {series: 'taskquorum_alert{job="t",instance="a",name="tokens_read_log"}', values: "0x5 1x5 0x15"}
    alert_rule_test:
      - {eval_time: 20s, alertname: tokens_read_log}
      - eval_time: 40s
        alertname: tokens_read_log
        exp_alerts:
          - exp_labels: {job: t, severity: warning}
            exp_annotations:
              summary: "tokens from an earlier release can read the Raft log"
              runbook: docs/operations/alerts.md#tokens_read_log
      - {eval_time: 2m, alertname: tokens_read_log}

  - name: webhook_failing fires and clears
    interval: 5s
    input_series:
      - {series: 'taskquorum_alert{job="t",instance="a",name="webhook_failing"}', values: "0x5 1x5 0x15"}
    alert_rule_test:
      - {eval_time: 20s, alertname: webhook_failing}
      - eval_time: 40s
        alertname: webhook_failing
        exp_alerts:
          - exp_labels: {job: t, instance: a, severity: warning}
            exp_annotations:
              summary: "a cannot deliver alerts to its webhook"
              runbook: docs/operations/alerts.md#webhook_failing
      - {eval_time: 2m, alertname: webhook_failing}
