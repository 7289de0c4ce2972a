// Package activity measures the load of a cluster: the clients, users, exports and files that cause
// it now, and the history of each volume and node. It also limits the log of slow requests. Nothing
// here is replicated by Raft, and serving clients never waits for it.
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
// Every ten seconds, a node adds the totals of its machine and of the volumes that it has led to a
// Frame in each of four tiers, whose slots last from ten seconds to an hour. Latencies are kept as
// histograms, so that they can be added. A query adds up the frames of all nodes in each slot.
//
// Every data node keeps the frames of all nodes, in memory and in a file. A node sends its own to
// the others after each step, and fetches what it lacks whenever it regains contact. Of two
// versions of a frame, the one with more steps replaces the other, so frames can arrive repeatedly
// and in any order. A witness keeps and receives nothing: it reports a fixed set of numbers, from
// which the data nodes make its frames.
//
// Slots are numbered by a sharedClock, which a minority of wrong clocks does not affect. Results
// are converted to the clock of the node that responds.
//
// # The forecast
//
// Once an hour, each data node derives the trend of its disks and of all volumes from the hourly
// tier. The status only divides the free space by that trend.
package activity
