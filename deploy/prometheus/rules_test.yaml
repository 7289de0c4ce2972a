# For `promtool test rules`: the conditions that take too long to bring about in a real cluster.
rule_files: [rules.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'holdfast_nfs_operation_duration_seconds_bucket{operation="WRITE",le="0.5"}', values: 0+100x30 3090+90x30}
      - {series: 'holdfast_nfs_operation_duration_seconds_bucket{operation="WRITE",le="1"}', values: 0+100x61}
      - {series: 'holdfast_nfs_operation_duration_seconds_bucket{operation="WRITE",le="+Inf"}', values: 0+100x61}
      - {series: 'holdfast_repaired_bytes_total{instance="a"}', values: 0x30 4096x30}
      - {series: 'holdfast_disk_usable_bytes{instance="a"}', values: 1000000-1000x90}
      - {series: 'holdfast_disk_usable_bytes{instance="b"}', values: 1000000-10x90}
      - {series: 'holdfast_resource_scarce{instance="a",resource="cpu"}', values: 0x30 1x30}
      - {series: 'holdfast_resource_scarce{instance="a",resource="disk"}', values: 0x40 1x3 0x16}
    alert_rule_test:
      - eval_time: 60m
        alertname: HoldfastResourceScarce
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, resource: cpu}
            exp_annotations: {summary: "a is limited by its cpu. `holdfast status` shows the evidence."}
      - {eval_time: 30m, alertname: HoldfastSlowWrites}
      - eval_time: 60m
        alertname: HoldfastSlowWrites
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: One write in a hundred takes longer than half a second.}
      - {eval_time: 30m, alertname: HoldfastDiskCorrupts}
      - eval_time: 35m
        alertname: HoldfastDiskCorrupts
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: Damaged data was repaired from other copies. Check the disk.}
      - eval_time: 90m
        alertname: HoldfastDiskFills
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "At the current rate, the disk will be full within a week."}
