// Package examples contains starter configuration files for a cluster, a node and the surrounding
// software. The tests use all of them.
package examples

import _ "embed"

// Cluster is a file for `holdfast config apply` with the common keys, and comments.
//
//go:embed cluster.yaml
var Cluster string

// Node is a node's own file with the common keys, and comments.
//
//go:embed node.yaml
var Node string
