package peerreport

import (
	"fmt"
	"strings"

	"holdfast/internal/cluster/config"
)

// Obstacles is a set of conditions that hinder a node from serving a volume's clients even though
// its replica is intact. The node reports them to its leader (Report.Obstacles), and other nodes
// are then preferred.
type Obstacles uint64

// The obstacles. Their values must not change, because nodes that run different releases exchange
// them.
const (
	// ObstaclePort means that another program is using the volume's port.
	ObstaclePort Obstacles = 1 << iota
	// ObstacleNetwork means that the node has no interface on the network of the volume's address,
	// or is missing a fixed address.
	ObstacleNetwork
	// ObstacleCarrier means that the interface is down or has no carrier.
	ObstacleCarrier
	// ObstacleAlone means that no host on the network responds to the node.
	ObstacleAlone
	// ObstacleShunned means that the node recently stepped down because clients could not reach it.
	ObstacleShunned
	// ObstacleStalled means that the node recently stepped down because it was not responding to
	// clients.
	ObstacleStalled
	// ObstacleSlow means that the node's disk has high write latency.
	ObstacleSlow
	// ObstacleFull means that the node's disk has less free space than the volume's reserve.
	ObstacleFull
	// ObstaclePart means that the node cannot reach one of the volume's additional networks. It
	// counts only if another node reaches all of them.
	ObstaclePart
	// ObstacleAgent means that the node cannot run the resource agent of the volume's address, or
	// that the agent recently kept failing there.
	ObstacleAgent

	// ObstaclesPast are the obstacles that result from past failures. The node cannot detect when
	// they have cleared.
	ObstaclesPast = ObstacleShunned | ObstacleStalled
	// ObstaclesDisk are the disk obstacles, which have their own alerts.
	ObstaclesDisk = ObstacleSlow | ObstacleFull
	// ObstaclesMild are the obstacles that only lower a node's preference. The node still serves
	// clients if no other node can.
	ObstaclesMild = ObstaclesPast | ObstaclesDisk | ObstaclePart | ObstacleAgent
)

// Describe describes the obstacles for the named node and one of the volume's addresses.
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
		{ObstaclePort, fmt.Sprintf("another program on node %s is using port %d", node, at.Addr.Port())},
		{ObstacleNetwork, absent},
		{ObstacleCarrier, fmt.Sprintf("the interface of node %s to %s is down or has no carrier", node, network)},
		{ObstacleAlone, fmt.Sprintf("node %s cannot reach any host in %s", node, network)},
		{ObstacleShunned, fmt.Sprintf("clients recently could not reach node %s", node)},
		{ObstacleStalled, fmt.Sprintf("node %s recently kept clients waiting: check its disks", node)},
		{ObstacleSlow, fmt.Sprintf("the disk of node %s is slow", node)},
		{ObstacleFull, fmt.Sprintf("the disk of node %s is full or nearly full", node)},
		{ObstaclePart, fmt.Sprintf("node %s cannot reach all networks in which the volume has addresses", node)},
		{ObstacleAgent, fmt.Sprintf("node %s cannot publish the address: check holdfast-groups.service and `holdfast doctor` there", node)},
	} {
		if o&x.bit != 0 {
			all = append(all, x.text)
		}
	}
	return strings.Join(all, ", and ")
}
