// Package reach decides whether a volume's clients can reach its leader, or whether another node is
// better placed.
//
// Clients often use a different network than the nodes use among themselves, so Raft alone would
// not replace a leader whose link to its clients is dead. Each member therefore monitors the client
// network (Network) by probing the other members, the gateway and some clients with ARP or neighbor
// discovery. Followers also probe the volume's address as a client would (Prober). All members ping
// some clients with full-size packets (Paths). The members report their results to the leader
// (View), which compares them with its own (Compare).
//
// A member is ranked only by the machines that it can reach. A member whose own link is dead
// reaches none, so its reports about the leader carry no weight. If all members have the same
// results, leadership does not move.
package reach
