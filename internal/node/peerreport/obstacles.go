package peerreport

import (
	"fmt"
	"strings"

	"holdfast/internal/cluster/config"
)

// Obstacles are why a node could not serve a volume's clients, although its copy of the data is
// whole. It tells its leader (Report.Obstacles), and others go before it.
type Obstacles uint64

// The obstacles. Their values are sent between releases.
const (
	// ObstaclePort: another program has the volume's port.
	ObstaclePort Obstacles = 1 << iota
	// ObstacleNetwork: the node has no interface in the network of the volume's address, or lacks
	// an address that does not move.
	ObstacleNetwork
	// ObstacleCarrier: that interface is down, or has no carrier.
	ObstacleCarrier
	// ObstacleAlone: nobody on that network answers the node.
	ObstacleAlone
	// ObstacleShunned: the node gave up the lead a while ago, as clients did not reach it.
	ObstacleShunned
	// ObstacleStalled: the node gave up the lead a while ago, as it did not answer clients.
	ObstacleStalled
	// ObstacleSlow: the node's disk takes long for each write.
	ObstacleSlow
	// ObstacleFull: the node's disk has less room than the volume's reserve.
	ObstacleFull
	// ObstaclePart: the node does not reach one of the further networks that the volume has
	// addresses in. It counts only where another node reaches them all.
	ObstaclePart

	// ObstaclesPast are those that the node cannot see the end of.
	ObstaclesPast = ObstacleShunned | ObstacleStalled
	// ObstaclesDisk have alerts of their own.
	ObstaclesDisk = ObstacleSlow | ObstacleFull
	// ObstaclesMild put a node behind the others. Clients that have no other are served there.
	ObstaclesMild = ObstaclesPast | ObstaclesDisk | ObstaclePart
)

// Describe says what they are, of the node with that name and one of the volume's addresses.
func (o Obstacles) Describe(node string, at config.Mount) string {
	network := "the clients' network"
	absent := fmt.Sprintf("node %s does not have the address %s", node, at.Addr.Addr())
	if at.Prefix.IsValid() {
		network = "the network " + at.Prefix.Masked().String()
		absent = fmt.Sprintf("node %s has no interface in %s", node, network)
	}
	var all []string
	for _, x := range []struct {
		bit  Obstacles
		text string
	}{
		{ObstaclePort, fmt.Sprintf("another program on node %s has port %d", node, at.Addr.Port())},
		{ObstacleNetwork, absent},
		{ObstacleCarrier, fmt.Sprintf("the interface of node %s towards %s is down or has no carrier", node, network)},
		{ObstacleAlone, fmt.Sprintf("node %s reaches nobody in %s", node, network)},
		{ObstacleShunned, fmt.Sprintf("clients did not reach node %s a while ago", node)},
		{ObstacleStalled, fmt.Sprintf("node %s let clients wait a while ago: look at its disks", node)},
		{ObstacleSlow, fmt.Sprintf("the disk of node %s is slow", node)},
		{ObstacleFull, fmt.Sprintf("the disk of node %s is nearly full", node)},
		{ObstaclePart, fmt.Sprintf("node %s does not reach all networks that the volume has addresses in", node)},
	} {
		if o&x.bit != 0 {
			all = append(all, x.text)
		}
	}
	return strings.Join(all, ", and ")
}
