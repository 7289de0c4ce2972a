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
// Each run of a node's process is a source of numbered steps, which hold the totals of the volumes
// that it served. After each step, every data node pulls the steps that it lacks from the others,
// including those that they have from third nodes. The history therefore outlives any one node, and
// a rolling restart. Nodes exchange the age of a source, never a time of day, so their clocks need
// not agree.
package activity
