# Alerting rules for a Prometheus that scrapes all nodes in the job "holdfast".
# docs/how-to/collect-metrics.md explains the expressions.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastClientsWait
        expr: min(holdfast_clients_served) == 0 or absent(holdfast_clients_served)
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "Clients get no answer. Run `holdfast status` on any node."
      # The label `severity` is Holdfast's own: attention, reduced, at risk, down or cut off.
      - alert: HoldfastNeedsYou
        expr: max by (code, severity, volume, group, node) (holdfast_alerts) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.severity }}: {{ $labels.code }} {{ $labels.volume }} {{ $labels.group }} {{ $labels.node }}. `holdfast status` shows the remedy."
      - alert: HoldfastSlowWrites
        expr: histogram_quantile(0.99, sum by (le) (rate(holdfast_nfs_operation_duration_seconds_bucket{operation="WRITE"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One write in a hundred takes longer than half a second."
      # The label `resource` is cpu, memory, disk or network.
      - alert: HoldfastResourceScarce
        expr: avg_over_time(holdfast_resource_scarce[15m]) > 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is limited by its {{ $labels.resource }}. `holdfast status` shows the evidence."
      - alert: HoldfastCopyBehind
        expr: min by (volume, replica) (holdfast_replica_in_sync) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.replica }} is behind on volume {{ $labels.volume }}."
      - alert: HoldfastDiskCorrupts
        expr: increase(holdfast_repaired_bytes_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Damaged data was repaired from other copies. Check the disk."
      - alert: HoldfastDiskFills
        expr: predict_linear(holdfast_disk_usable_bytes[1d], 7 * 86400) <= 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "At the current rate, the disk will be full within a week."
      - alert: HoldfastFastPartFills
        expr: predict_linear(holdfast_fast_part_usable_bytes[1d], 7 * 86400) <= 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "At the current rate, the fast part of a disk will be full within a week."
      - alert: HoldfastNoMetrics
        expr: up{job="holdfast"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not serving metrics. If the node is running, check its log."
