// Package reach decides whether a volume's clients can reach the node that leads it, or whether
// another one is better placed.
//
// The network that clients come by is often not the one that the nodes talk to each other on, so a
// leader with a dead cable towards its clients goes on leading. Each member therefore looks at the
// clients' network (Network): it asks the other members, the gateway and some clients there by ARP
// or neighbour discovery. Those that do not lead also ask the volume's address as a client does
// (Asker). All ping some clients with packets of full size (Paths).
// They tell the leader what they found (View), and the leader compares it with what it
// sees itself (Compare).
//
// Only what a member does reach speaks for it. One whose own cable is dead reaches nobody, so that
// it can say whatever it likes of the leader. Where all see the same, nothing moves.
package reach
