// Package metrics tells a Prometheus server how a node fares: what clients ask for and how long it
// takes, and what `holdfast status` knows of volumes, replicas, disks and alerts.
//
// Names and units follow https://prometheus.io/docs/practices/naming/. Values of labels are
// bounded: protocols, operations and statuses by the protocols, the rest by what is configured.
// Nothing is told of single clients or files.
package metrics
