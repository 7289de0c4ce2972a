// Package node runs one node of a cluster and wires its components together: the cluster's Raft
// group, a server for each volume of which the node is a member (package volumeserver), their
// shared resources, and the API. It applies the cluster state to this node.
//
// Run opens and starts everything, and reconcile follows the state. backend.go has the routes.
// Whatever decides something or has state of its own belongs in a package below this one.
package node
