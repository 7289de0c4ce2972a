// Package metrics exports a node's metrics to Prometheus. They cover client requests and their
// latency, and the data of `holdfast status` on volumes, replicas, disks and alerts.
//
// Names and units follow https://prometheus.io/docs/practices/naming/. Label values are bounded:
// protocols, operations and statuses by the protocols, and the rest by the configuration. There are
// no per-client or per-file metrics.
package metrics
