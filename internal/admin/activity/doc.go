// Package activity measures the load of a cluster: the clients, users, exports and files that cause
// it now, and each volume's load during the last hour. It also limits the log of slow requests.
// Nothing here is replicated by Raft or stored on disk.
//
// # The busiest sources
//
// The node that serves a volume counts each reply in the volume's Meter, which has a table for each
// list. The tables are replaced every five seconds, and a query reads the current and the previous
// ones. A table grows while the node's budget allows it, and then keeps only the heaviest keys. Any
// data node answers for the cluster by adding up the rows of all data nodes.
//
// # The history
//
// Each node keeps the totals of the volumes that it has served, in steps of ten seconds. A query
// adds up the steps of all data nodes, so the history follows a volume that moves, but has a gap
// for a node that is down or was restarted. Nodes exchange the age of a step, never a time of day,
// so their clocks need not agree.
package activity
