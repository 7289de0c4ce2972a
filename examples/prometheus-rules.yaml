# What to be told of, for a Prometheus that scrapes the nodes: the five figures of the book,
# and that they arrive.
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
          summary: "{{ $labels.severity }}: {{ $labels.code }} {{ $labels.volume }} {{ $labels.group }} {{ $labels.node }}. `holdfast status` says what to do."
      - alert: HoldfastSlowWrites
        expr: histogram_quantile(0.99, sum by (le) (rate(holdfast_nfs_operation_duration_seconds_bucket{operation="WRITE"}[5m]))) > 0.5
        for: 10m
        annotations:
          summary: One write in a hundred takes longer than half a second.
      - alert: HoldfastCopyBehind
        expr: min by (volume, replica) (holdfast_replica_in_sync) == 0
        for: 15m
        annotations:
          summary: "{{ $labels.replica }} lacks data of {{ $labels.volume }}."
      - alert: HoldfastDiskFills
        expr: predict_linear(holdfast_disk_usable_bytes[1d], 7 * 86400) <= 0
        for: 1h
        annotations:
          summary: In a week at most clients cannot write any more, if it goes on like this.
      - alert: HoldfastNoMetrics
        expr: up{job="holdfast"} == 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} has no metrics. If the node runs, its log says why."
