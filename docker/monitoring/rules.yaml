# The alerts of docs/alerts.md for Prometheus: the names and thresholds that every node judges by itself too
# (pysrc/taskquorum_server/alerts/rules.py), and `no_majority`, which no node is left to tell. Tested by `promtool test rules rules.test.yaml`.
# The job is called `taskquorum`, as in prometheus.yaml.
groups:
  - name: taskquorum
    interval: 5s
    rules:
      - alert: no_majority
        # The second half sees that no node is asked at all.
        expr: >-
          sum by (job) (up{job="taskquorum"}) <= count by (job) (up{job="taskquorum"}) / 2
          or absent(up{job="taskquorum"}) * 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "only {{ $value }} nodes answer Prometheus: no majority, so nothing is written"
          runbook: docs/troubleshooting.md#a-majority-is-down

      - alert: election_failures
        # `increase` extrapolates: three failures may come out as 3.2.
        expr: max by (job) (round(increase(taskquorum_election_failures_total[5m]))) > 3
        keep_firing_for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} elections failed in 5 min: the nodes cannot agree on a leader"
          runbook: docs/alerts.md#election_failures

      - alert: assignment_latency
        # The second half sees what is not committed at all.
        expr: >-
          histogram_quantile(0.99, sum by (job, le) (rate(taskquorum_placement_seconds_bucket[1m]))) > 0.5
          or max by (job) (taskquorum_placement_oldest_seconds) > 0.5
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: "assignments take {{ $value | humanizeDuration }} although an agent is free (p99 of 1 min)"
          runbook: docs/alerts.md#assignment_latency

      - alert: node_failures
        # Only living nodes say who is down: the second half goes on when none is left.
        expr: >-
          max by (job) (
            sum by (job, instance) (taskquorum_nodes{status="down"}) / sum by (job, instance) (taskquorum_nodes)
          ) > 0.1
          or avg by (job) (up{job="taskquorum"} == bool 0) > 0.1
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the nodes are down"
          runbook: docs/alerts.md#node_failures

      - alert: state_inconsistent
        expr: max by (job) (taskquorum_state_hash_differs + taskquorum_writes_stopped + taskquorum_fenced) > 0
        for: 10s
        keep_firing_for: 30s
        labels: {severity: critical}
        annotations:
          summary: "for more than 10 s the replicas have differed or taken no writes"
          runbook: docs/alerts.md#state_inconsistent

      - alert: availability
        # Limits (429) and a full disk (507) refuse on purpose, and a probe's 503 is an answer. Fewer than 10 requests say nothing.
        expr: >-
          1 - sum by (job, instance) (
            increase(taskquorum_http_answers_total{status=~"5..",status!="507",path!~".*/(healthz|readyz)"}[5m])
          ) / (sum by (job, instance) (
            increase(taskquorum_http_answers_total{status!~"429|507",path!~".*/(healthz|readyz)"}[5m])
          ) >= 10) < 0.99
        keep_firing_for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} answered only {{ $value | humanizePercentage }} of its requests in 5 min"
          runbook: docs/alerts.md#availability

      - alert: disk_full
        expr: min by (job, instance) (taskquorum_disk_free_bytes / taskquorum_disk_size_bytes) < 0.15
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations: &disk
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free"
          runbook: docs/alerts.md#disk_full

      - alert: disk_full
        # From here on the node refuses submits.
        expr: min by (job, instance) (taskquorum_disk_free_bytes / taskquorum_disk_size_bytes) < 0.05
        keep_firing_for: 30s
        labels: {severity: critical}
        annotations: *disk

      - alert: blobs_missing
        expr: max by (job, instance) (taskquorum_blobs_missing) > 0
        for: 10m
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks the files of {{ $value }} blobs"
          runbook: docs/alerts.md#blobs_missing

      - alert: open_files
        # Clients get what the node's own files leave, and are refused beyond it.
        expr: >-
          max by (job, instance) (taskquorum_open_files / taskquorum_open_files_max) > 0.8
          or max by (job, instance) (taskquorum_http_connections_open / taskquorum_http_connections_max) > 0.8
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its files or connections"
          runbook: docs/alerts.md#open_files

      - alert: certificate_end
        expr: min by (job, instance, kind) (taskquorum_certificate_end_seconds) - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "the certificate ({{ $labels.kind }}) of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          runbook: docs/alerts.md#certificate_end

      - alert: tasks_untaken
        expr: max by (job) (taskquorum_tasks_untaken) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} ready tasks wait, and no living agent can take them"
          runbook: docs/alerts.md#tasks_untaken

      - alert: schedule_failures
        expr: max by (job) (taskquorum_alert{name="schedule_failures"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "schedules submit nothing: `taskquorum schedule list` says why"
          runbook: docs/alerts.md#schedule_failures

      - alert: budget_questions
        expr: max by (job) (taskquorum_alert{name="budget_questions"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "exhausted budgets wait for an answer: `taskquorum budget list` shows their questions"
          runbook: docs/alerts.md#budget_questions

      - alert: unknown_members
        expr: max by (job, instance) (taskquorum_alert{name="unknown_members"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "--cluster of {{ $labels.instance }} names nodes that its cluster does not have"
          runbook: docs/alerts.md#unknown_members

      - alert: node_twin
        expr: max by (job) (taskquorum_alert{name="node_twin"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "a node runs twice, with copies of one data directory"
          runbook: docs/alerts.md#node_twin
