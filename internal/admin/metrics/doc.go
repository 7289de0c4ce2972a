// Package metrics exports a node's metrics to Prometheus. They cover client requests and their
// latency, as well as the information about volumes, replicas, disks and alerts that `holdfast
// status` shows.
//
// Names and units follow https://prometheus.io/docs/practices/naming/. The number of label values
// is bounded: protocols, operations and statuses are fixed by the protocol specifications, and all
// other values come from the configuration. There are no per-client or per-file metrics.
package metrics
