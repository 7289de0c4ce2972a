// Package reach decides whether a volume's clients can reach its leader, or whether another node is
// better placed.
//
// Clients often use a different network than the nodes use among themselves, so a leader with a
// dead link to its clients would remain leader. Each member therefore monitors the client network
// (Network) by probing the other members, the gateway and some clients with ARP or neighbor
// discovery. Followers also probe the volume's address as a client would (Prober). All members ping
// some clients with full-size packets (Paths). The members report their results to the leader
// (View), which compares them with its own (Compare).
//
// Only the machines that a member does reach count in its favor. A member whose own link is dead
// reaches no machine, so its reports about the leader carry no weight. If all members see the same,
// leadership does not move.
package reach
