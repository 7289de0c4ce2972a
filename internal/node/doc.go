// Package node runs one node of a cluster and wires its components together: the cluster's Raft
// group, a server for each volume of which the node is a member (package volumeserver), their
// shared resources, and the API. It applies the cluster state to this node.
//
// Run opens and starts everything, and reconcile follows the state. A Node connects parts that have
// state of their own, such as its disks, its replicas and its alerts. backend.go has its routes.
package node
