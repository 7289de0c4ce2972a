// Package node runs one node of a cluster and wires its components together: the cluster's Raft
// group, a server for each volume of which the node is a member (package volumeserver), their
// shared resources, and the API. It applies the cluster state to this node.
//
// Run opens and starts everything, reconcile follows the state, and Node implements
// publicapi.Leaders.
package node
