# Prometheus alert rules. See docs/production.md for how to respond to each alert.
# Multiple servers report the same tasks, so the rules use `max by` to fire only once.
groups:
  - name: shardlift
    rules:
      - alert: ShardliftTaskFailed
        expr: max by (project, cluster) (shardlift_task_info{state="failed"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A task failed on {{ $labels.cluster }}"
          description: "Find the cause with `shardlift task list {{ $labels.cluster }}`, fix it, and retry the task."
      - alert: ShardliftUpgradeReturned
        expr: |
          max by (project, cluster) (shardlift_task_info{state="returned"}) == 1
          unless max by (project, cluster) (shardlift_task_info{state="returned"} offset 1d)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The upgrade of {{ $labels.cluster }} failed and was rolled back"
          description: "No writes were lost. Find the cause with `shardlift status {{ $labels.cluster }}`."
      - alert: ShardliftFilesKeptTooLong
        expr: time() - max by (project, cluster) (shardlift_kept_since_timestamp_seconds) > 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The rollback data of {{ $labels.cluster }} is more than a week old"
          description: "It grows over time. To delete it, run `shardlift task finalize {{ $labels.cluster }}`."
      - alert: ShardliftTaskStalled
        expr: |
          time() - max by (project, cluster) (shardlift_task_last_progress_timestamp_seconds) > 1800
          and max by (project, cluster) (shardlift_task_info{state="running"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The task on {{ $labels.cluster }} has made no progress for 30 minutes"
          description: "Check in the web UI what the current node is waiting for."
      - alert: ShardliftWaitsForPerson
        expr: max by (project, cluster) (shardlift_task_info{state=~"waits_for_approval|waits_for_person|paused"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The task on {{ $labels.cluster }} is waiting for an operator"
          description: "Approve, resume or abort the task in the web UI, or complete the manual work on the host."
      - alert: ShardliftSettingLeftBehind
        expr: max by (project, cluster, setting) (shardlift_setting_held) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.setting }} has not been restored on {{ $labels.cluster }}"
          description: "Shardlift restores it when the cluster is reachable. Check that `shardlift serve` is running."
      - alert: ShardliftMixedVersionsTooLong
        expr: |
          max by (project, cluster) (shardlift_task_nodes{state="done"}) > 0
          and sum by (project, cluster) (shardlift_task_nodes{state=~"waiting|running|failed"}) > 0
          and max by (project, cluster) (shardlift_task_info{kind="upgrading"}) == 1
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }} has been running mixed versions for 24 hours"
          description: "Finish the upgrade. A cluster should run mixed versions for hours, not days."
      - alert: ShardliftWindowEndsBeforeTask
        expr: |
          max by (project, cluster) (shardlift_task_remaining_seconds)
          > max by (project, cluster) (shardlift_window_closes_seconds)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The task on {{ $labels.cluster }} is not expected to finish in this maintenance window"
          description: "Extend the window, or let the task wait for the next one, possibly with mixed versions."
      - alert: ShardliftDown
        expr: up{job="shardlift"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Shardlift is unreachable at {{ $labels.instance }}"
          description: "Unless another server or worker is running, tasks pause until `shardlift serve` is restarted."
