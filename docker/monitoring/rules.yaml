# Prometheus rules for the alerts in docs/operations/alerts.md. They use the same names and thresholds as the alerts that nodes
# evaluate themselves (pysrc/taskquorum_server/alerts/rules.py), and add `no_majority`, for which no node may be left running. The
# Prometheus job must be called `taskquorum`, as in prometheus.yaml. Test with `promtool test rules rules.test.yaml`.
groups:
  - name: taskquorum
    interval: 5s
    rules:
      - record: taskquorum:voter
        # 1 for each target that votes. A node that is down keeps its last value. A node that has never reported one, such as a
        # node that was already down when Prometheus started, counts as a voter.
        expr: >-
          taskquorum_is_voter{job="taskquorum"}
          or last_over_time(taskquorum:voter[1h]) and up{job="taskquorum"}
          or up{job="taskquorum"} * 0 + 1

      - record: taskquorum:serving
        # 1 while some node responds and has a leader. It stays at 0 if all nodes are down, even after their targets have
        # vanished. The series begins with the cluster's first commit, so that the time before its installation is not an outage.
        expr: >-
          max by (job) (taskquorum_has_leader{job="taskquorum"} or up{job="taskquorum"})
          and on (job) (taskquorum_applied_index > 0 or last_over_time(taskquorum:serving[1h]))
          or last_over_time(taskquorum:serving[1h]) * 0

      - record: taskquorum:last_served_seconds
        # The Unix time at which the cluster last had a leader. The rule repeats its own value, so it outlasts any outage.
        expr: timestamp(taskquorum:serving == 1) or last_over_time(taskquorum:last_served_seconds[1h])

      - alert: no_majority
        # The second half of the expression fires when Prometheus scrapes no node at all.
        expr: >-
          sum by (job) (up and taskquorum:voter == 1) <= sum by (job) (taskquorum:voter) / 2
          or absent(up{job="taskquorum"}) * 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "only {{ $value }} voters respond to Prometheus. Without a majority, the cluster cannot accept writes."
          runbook: docs/operations/troubleshooting.md#a-majority-is-down

      - alert: election_failures
        # A node that is cut off counts failures too, so take the lowest count among the voters that respond. Round the value,
        # because `increase` extrapolates and may report three failures as 3.2.
        expr: >-
          min by (job) (
            round(increase(taskquorum_election_failures_total[5m]))
            and taskquorum_election_failures_total unless taskquorum_is_voter == 0
          ) > 3
        keep_firing_for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} elections failed in 5 min. The nodes cannot agree on a leader."
          runbook: docs/operations/alerts.md#election_failures

      - alert: slow_disk
        expr: max by (job) (taskquorum_alert{name="slow_disk"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "a node's log is on a slow disk. Run `taskquorum cluster status` to see which."
          runbook: docs/operations/alerts.md#slow_disk

      - alert: upgrade_unfinished
        expr: max by (job) (taskquorum_alert{name="upgrade_unfinished"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "a member keeps the cluster at an old machine version. Run `taskquorum cluster status` to see which."
          runbook: docs/operations/alerts.md#upgrade_unfinished

      - alert: cluster_moved
        expr: max by (job) (taskquorum_alert{name="cluster_moved"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "nodes are running at new addresses. Run `taskquorum cluster confirm-move` unless this is a copy."
          runbook: docs/operations/alerts.md#cluster_moved

      - alert: assignment_latency
        # The second half of the expression covers assignments that are never committed.
        expr: >-
          histogram_quantile(0.99, sum by (job, le) (rate(taskquorum_placement_seconds_bucket[1m]))) > 0.5
          or max by (job) (taskquorum_placement_oldest_seconds unless taskquorum_has_leader == 0) > 0.5
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: "assignments take {{ $value | humanizeDuration }} although an agent is free (p99 of 1 min)"
          runbook: docs/operations/alerts.md#assignment_latency

      - alert: node_failures
        # Only running nodes report which nodes are down. The second half of the expression works even when none is left. A node
        # lags briefly in every election, so lagging nodes count only if they have raised the nodes' own alert. A node without a
        # leader may be the one that is cut off, so its view is ignored.
        # A target must miss two scrapes, so that the single misses of a rolling restart do not add up.
        expr: >-
          max by (job) (
            sum by (job, instance) (
              taskquorum_nodes{status="down"}
              or taskquorum_nodes{status="lagging"} and on (job, instance) taskquorum_alert{name="node_failures"} > 0
            ) / sum by (job, instance) (taskquorum_nodes)
            unless on (job, instance) taskquorum_has_leader == 0
          ) > 0.1
          or avg by (job) (up{job="taskquorum"} + up{job="taskquorum"} offset 5s == bool 0) > 0.1
        for: 10s
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the nodes are down"
          runbook: docs/operations/alerts.md#node_failures

      - alert: state_inconsistent
        expr: max by (job) (taskquorum_state_hash_differs + taskquorum_writes_stopped + taskquorum_fenced) > 0
        for: 10s
        keep_firing_for: 30s
        labels: {severity: critical}
        annotations:
          summary: "the replicas have diverged or stopped accepting writes for more than 10 s"
          runbook: docs/operations/alerts.md#state_inconsistent

      - alert: availability
        # Intentional rejections (429 for limits, 507 for a full disk or memory, 503 from a probe) are not failures. At least 10
        # requests are needed. The failures must fall into three intervals of 15 s, so that one election does not fire the alert.
        expr: >-
          1 - sum by (job, instance) (
            increase(taskquorum_http_answers_total{status=~"5..",status!="507",path!~".*/(healthz|readyz)"}[5m])
          ) / (sum by (job, instance) (
            increase(taskquorum_http_answers_total{status!~"429|507",path!~".*/(healthz|readyz)"}[5m])
          ) >= 10) < 0.99
          and on (job, instance) changes((sum by (job, instance) (
            taskquorum_http_answers_total{status=~"5..",status!="507",path!~".*/(healthz|readyz)"}
          ))[5m:15s]) >= 3
        keep_firing_for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} successfully handled only {{ $value | humanizePercentage }} of its requests in 5 min"
          runbook: docs/operations/alerts.md#availability

      - alert: availability
        # Requests that get no response are not counted anywhere, so this rule measures the time in which no node serves. One
        # election or one quick restart can spoil a single evaluation, so two are needed.
        expr: >-
          avg_over_time(taskquorum:serving[5m]) < 0.99
          and count_over_time(taskquorum:serving[5m]) - sum_over_time(taskquorum:serving[5m]) >= 2
        keep_firing_for: 30s
        labels: {severity: critical, scope: cluster}
        annotations:
          summary: "the cluster was able to serve requests for only {{ $value | humanizePercentage }} of the last 5 min"
          runbook: docs/operations/alerts.md#availability

      - alert: disk_full
        expr: min by (job, instance) (taskquorum_disk_free_bytes / taskquorum_disk_size_bytes) < 0.15
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations: &disk
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free"
          runbook: docs/operations/alerts.md#disk_full

      - alert: disk_full
        # Below this threshold, the node rejects submits.
        expr: min by (job, instance) (taskquorum_disk_free_bytes / taskquorum_disk_size_bytes) < 0.05
        keep_firing_for: 30s
        labels: {severity: critical}
        annotations: *disk

      - alert: memory_full
        expr: >-
          max by (job, instance) (taskquorum_backlog_bytes / taskquorum_backlog_capacity_bytes) > 0.7
          or max by (job, instance) (taskquorum_memory_used_bytes / taskquorum_memory_limit_bytes) > 0.9
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory or of its room for unfinished tasks"
          runbook: docs/operations/alerts.md#memory_full

      - alert: memory_full
        expr: max by (job, instance) (taskquorum_backlog_bytes / taskquorum_backlog_capacity_bytes) >= 1
        keep_firing_for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no memory for more unfinished tasks, so submits are rejected"
          runbook: docs/operations/alerts.md#memory_full

      - alert: blobs_missing
        expr: max by (job, instance) (taskquorum_blobs_missing) > 0
        for: 10m
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is missing the files of {{ $value }} blobs"
          runbook: docs/operations/alerts.md#blobs_missing

      - alert: open_files
        # Client connections use the file descriptors that the node's own files leave free. Further connections are refused.
        expr: >-
          max by (job, instance) (taskquorum_open_files / taskquorum_open_files_max) > 0.8
          or max by (job, instance) (taskquorum_http_connections_open / taskquorum_http_connections_max) > 0.8
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its limit on open files or connections"
          runbook: docs/operations/alerts.md#open_files

      - alert: certificate_end
        expr: min by (job, instance, kind) (taskquorum_certificate_end_timestamp_seconds) - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "the certificate ({{ $labels.kind }}) of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/operations/alerts.md#certificate_end

      - alert: tasks_untaken
        expr: max by (job) (taskquorum_tasks_untaken) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} tasks are ready, but no active agent can run them"
          runbook: docs/operations/alerts.md#tasks_untaken

      - alert: schedule_failures
        expr: max by (job) (taskquorum_alert{name="schedule_failures"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "some schedules cannot submit their tasks. Run `taskquorum schedule list` to see why."
          runbook: docs/operations/alerts.md#schedule_failures

      - alert: budget_questions
        expr: max by (job) (taskquorum_alert{name="budget_questions"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "exhausted budgets are waiting for a decision. Run `taskquorum budget list` to see their questions."
          runbook: docs/operations/alerts.md#budget_questions

      - alert: unknown_members
        expr: max by (job, instance) (taskquorum_alert{name="unknown_members"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "--cluster of {{ $labels.instance }} lists nodes that are not members of its cluster"
          runbook: docs/operations/alerts.md#unknown_members

      - alert: node_twin
        expr: max by (job) (taskquorum_alert{name="node_twin"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "two processes are running as the same node, with copies of one data directory. Stop one of them."
          runbook: docs/operations/alerts.md#node_twin

      - alert: log_released
        expr: max by (job) (taskquorum_alert{name="log_released"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "a node is short of disk space, and has deleted log entries that a lagging member needed. Enlarge its disk."
          runbook: docs/operations/alerts.md#log_released

      - alert: fenced
        expr: max by (job) (taskquorum_alert{name="fenced"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "a node's state is damaged, so it serves no requests."
          runbook: docs/operations/alerts.md#other-alerts

      - alert: node_fenced
        expr: max by (job) (taskquorum_alert{name="node_fenced"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "a node reports that the state of another node is damaged."
          runbook: docs/operations/alerts.md#other-alerts

      - alert: state_differs
        expr: max by (job) (taskquorum_alert{name="state_differs"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "the nodes' copies of the state differ."
          runbook: docs/operations/alerts.md#other-alerts

      - alert: writes_stopped
        expr: max by (job) (taskquorum_alert{name="writes_stopped"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "no majority agrees on the state, so the cluster accepts no writes."
          runbook: docs/operations/alerts.md#other-alerts

      - alert: clock_skew
        expr: max by (job) (taskquorum_alert{name="clock_skew"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "a node's clock is off by more than 500 ms. Set up NTP."
          runbook: docs/operations/alerts.md#other-alerts

      - alert: malformed_message
        expr: max by (job) (taskquorum_alert{name="malformed_message"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "a node could not decode a message from another node."
          runbook: docs/operations/alerts.md#other-alerts

      - alert: node
        expr: max by (job) (taskquorum_alert{name="node"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "a node has a problem. Run `taskquorum cluster status` to see it."
          runbook: docs/operations/alerts.md#other-alerts

      - alert: task_failures
        # Metrics have no labels for task types or quotas, so these rules rely on the alerts that the nodes raise themselves.
        expr: max by (job) (taskquorum_alert{name="task_failures"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "some task types keep failing. Run `taskquorum cluster status` to see which."
          runbook: docs/operations/alerts.md#task_failures

      - alert: tasks_parked
        expr: max by (job) (taskquorum_tasks{status="parked"}) > 0
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} tasks are parked and need a manual retry"
          runbook: docs/operations/alerts.md#tasks_parked

      - alert: quota_closed
        expr: max by (job) (taskquorum_alert{name="quota_closed"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "some quotas have been closed for a long time. Run `taskquorum cluster status` to see which."
          runbook: docs/operations/alerts.md#quota_closed

      - alert: policy_failures
        expr: max by (job, instance) (taskquorum_alert{name="policy_failures"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "the scheduling policy has failed on {{ $labels.instance }}. Check that node's log."
          runbook: docs/operations/alerts.md#policy_failures

      - alert: reload_failing
        expr: max by (job, instance) (taskquorum_alert{name="reload_failing"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reload a token, key or certificate file"
          runbook: docs/operations/alerts.md#reload_failing

      - alert: restore_unconfirmed
        expr: max by (job) (taskquorum_alert{name="restore_unconfirmed"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "the restored cluster is on hold until `taskquorum cluster confirm-restore`"
          runbook: docs/operations/alerts.md#restore_unconfirmed

      - alert: retention_too_large
        expr: max by (job) (taskquorum_alert{name="retention_too_large"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "retention allows more finished tasks than fit on a disk"
          runbook: docs/operations/alerts.md#retention_too_large

      - alert: cluster_open
        expr: max by (job) (taskquorum_alert{name="cluster_open"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "strangers can join the cluster"
          runbook: docs/operations/alerts.md#cluster_open

      - alert: tokens_read_log
        expr: max by (job) (taskquorum_alert{name="tokens_read_log"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "tokens from an earlier release can read the Raft log"
          runbook: docs/operations/alerts.md#tokens_read_log

      - alert: webhook_failing
        expr: max by (job, instance) (taskquorum_alert{name="webhook_failing"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot deliver alerts to its webhook"
          runbook: docs/operations/alerts.md#webhook_failing
