# Alerting rules for Prometheus. They expect a job named spinney that scrapes /metrics on every member.
# See docs/operations/troubleshooting.md.
groups:
  - name: spinney
    rules:
      - alert: SpinneyDown
        expr: up{job="spinney"} == 0
        for: 1m
      - alert: SpinneyNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
      - alert: SpinneyProblems
        expr: spinney_problems > 0
        for: 5m
      - alert: SpinneyWarnings
        expr: spinney_warnings > 0
        for: 15m
      - alert: SpinneyWritesRefused
        expr: sum by (instance, reason) (rate(spinney_writes_refused_total[5m])) > 0
        for: 5m
      - alert: SpinneyDiskAlmostFull
        expr: spinney_disk_free_bytes / spinney_disk_bytes < 0.1
        for: 5m
      - alert: SpinneyTreeAlmostFull
        expr: spinney_tree_bytes / spinney_tree_bytes_max > 0.8
        for: 5m
      - alert: SpinneyMemberBehind
        expr: spinney_member_lag_entries > 10000
        for: 5m
      - alert: SpinneyCertificateExpires
        expr: spinney_certificate_warning_timestamp_seconds < time()
      - alert: SpinneySlowCommits
        expr: histogram_quantile(0.99, rate(spinney_commit_duration_seconds_bucket[5m])) > 0.5
        for: 10m
      - alert: SpinneySettingsRefused
        expr: max by (job) (spinney_settings_replicas_refusing) > 0
        for: 2m
