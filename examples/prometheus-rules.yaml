# Alerting rules for a Prometheus that scrapes the nodes: the five expressions in
# docs/reference/metrics.md, and a check that the metrics arrive.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastClientsWait
        expr: min(holdfast_clients_served) == 0 or absent(holdfast_clients_served)
        for: 10s
        annotations:
          summary: Clients get no answer. Run `holdfast status` on any node.
      - alert: HoldfastNeedsYou
        expr: max by (code, severity, volume, group, node) (holdfast_alerts) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.severity }}: {{ $labels.code }} {{ $labels.volume }} {{ $labels.group }} {{ $labels.node }}. `holdfast status` shows the remedy."
      - alert: HoldfastSlowWrites
        expr: histogram_quantile(0.99, sum by (le) (rate(holdfast_nfs_operation_duration_seconds_bucket{operation="WRITE"}[5m]))) > 0.5
        for: 10m
        annotations:
          summary: One write in a hundred takes longer than half a second.
      - alert: HoldfastCopyBehind
        expr: min by (volume, replica) (holdfast_replica_in_sync) == 0
        for: 15m
        annotations:
          summary: "{{ $labels.replica }} is behind on volume {{ $labels.volume }}."
      - alert: HoldfastDiskFills
        expr: predict_linear(holdfast_disk_usable_bytes[1d], 7 * 86400) <= 0
        for: 1h
        annotations:
          summary: At the current rate, the disk will be full within a week.
      - alert: HoldfastNoMetrics
        expr: up{job="holdfast"} == 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} is not serving metrics. If the node is running, check its log."
