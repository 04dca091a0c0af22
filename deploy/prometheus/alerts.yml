# Alert rules for Prometheus. docs/monitoring.md says what to do about each.
# Several servers report the same tasks. `max by` lets each alert fire once.
groups:
  - name: shardlift
    rules:
      - alert: ShardliftTaskFailed
        expr: max by (project, cluster) (shardlift_task_info{state="failed"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The task of {{ $labels.cluster }} has failed"
          description: "Read the cause on the page or with `shardlift task list {{ $labels.cluster }}`, remove it, and retry."
      - alert: ShardliftUpgradeReturned
        expr: |
          max by (project, cluster) (shardlift_task_info{state="returned"}) == 1
          unless max by (project, cluster) (shardlift_task_info{state="returned"} offset 1d)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The upgrade of {{ $labels.cluster }} has failed, and all nodes run their old version again"
          description: "No write is lost. Read the cause on the page or with `shardlift status {{ $labels.cluster }}`."
      - alert: ShardliftFilesKeptTooLong
        expr: time() - max by (project, cluster) (shardlift_kept_since_timestamp_seconds) > 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }} has kept files for a rollback for a week"
          description: "They need more and more disk space. `shardlift task finalize {{ $labels.cluster }}` frees them."
      - alert: ShardliftTaskStalled
        expr: |
          time() - max by (project, cluster) (shardlift_task_last_progress_timestamp_seconds) > 1800
          and max by (project, cluster) (shardlift_task_info{state="running"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Nothing has moved on {{ $labels.cluster }} for half an hour"
          description: "The page says what the current node waits for."
      - alert: ShardliftWaitsForPerson
        expr: max by (project, cluster) (shardlift_task_info{state=~"waits_for_approval|waits_for_person|paused"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The upgrade of {{ $labels.cluster }} waits for a person"
          description: "Approve or resume it on the page, or abort it."
      - alert: ShardliftSettingLeftBehind
        expr: max by (project, cluster, setting) (shardlift_setting_held) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.setting }} of {{ $labels.cluster }} is not restored"
          description: "Shardlift restores it as soon as the cluster answers. Check that `shardlift serve` runs."
      - alert: ShardliftMixedVersionsTooLong
        expr: |
          max by (project, cluster) (shardlift_task_nodes{state="done"}) > 0
          and sum by (project, cluster) (shardlift_task_nodes{state=~"waiting|running|failed"}) > 0
          and max by (project, cluster) (shardlift_task_info{kind="upgrading"}) == 1
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }} has run two versions for a day"
          description: "Finish its upgrade. Mixed versions are meant for hours."
      - alert: ShardliftWindowEndsBeforeTask
        expr: |
          max by (project, cluster) (shardlift_task_remaining_seconds)
          > max by (project, cluster) (shardlift_window_closes_seconds)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The upgrade of {{ $labels.cluster }} will not end in this maintenance window"
          description: "It then waits for the next one, with two versions. Extend the window, or let it wait."
      - alert: ShardliftDown
        expr: up{job="shardlift"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Shardlift does not answer at {{ $labels.instance }}"
          description: "Unless another server or worker runs, upgrades pause. They continue when `shardlift serve` runs again."
