package monitor

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/doctor"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
	"holdfast/internal/server/placement"
)

// describe returns a description of this node's obstacles.
func (m *Monitor) describe(obstacles placement.Reasons) string {
	mounts := m.server.Configured().Mounts()

	// The text about an additional network is more precise than that of Partial, and replaces it.
	var all []string
	for _, mount := range mounts[1:] {
		if text := m.WhyUnreachable(mount); text != "" {
			all = append(all, text)
			obstacles &^= placement.Partial
		}
	}

	if obstacles != 0 {
		all = append(all, obstacles.Describe(m.Name, mounts[0]))
	}
	return strings.Join(all, ", and ")
}

const (
	// pastFailures are the obstacles whose cause may have ended without this node's knowledge.
	pastFailures = placement.Stalled | placement.Shunned
	// blameTime is how long they count as faults. After that, they only make other nodes the
	// better choice.
	blameTime = time.Minute
)

// Faults returns this replica's faults, for the status.
func (m *Monitor) Faults() []api.Fault {
	// A full or slow disk, or a lack of CPU, does not keep a node from serving.
	obstacles := m.Obstacles() &^ placement.Tolerable
	if m.Clock.MonotonicNS()-m.failedAtNS.Load() >= int64(blameTime) {
		obstacles &^= pastFailures
	}
	if m.server.IsServing() {
		// This node serves despite any mild obstacles. The status of each address covers the
		// additional networks.
		obstacles &^= placement.Mild

		// Silent neighbors are not a fault if clients get through, or if there are no clients.
		if m.clientsHeard.Load() || len(m.server.Clients()) == 0 {
			obstacles &^= placement.Isolated
		}
	}
	if obstacles == 0 {
		return nil
	}

	fault := api.Fault{
		Kind:   api.FaultCannotServe,
		Node:   m.Name,
		Detail: m.describe(obstacles),
		For:    time.Duration(m.Clock.MonotonicNS() - m.obstaclesSinceNS.Load()),
	}

	// If silent clients are the only evidence, the fault may be on their side; see suspicion.
	silentClients := m.suspicion.silentClients()
	if obstacles == placement.Shunned && len(silentClients) > 0 {
		fault.Kind = api.FaultClientsSilent
		fault.Detail = api.List(silentClients)
	}
	if obstacles&placement.PortTaken != 0 {
		findOwner := func() string { return DescribePortOwner(m.Name, m.server.Configured().MountAddr()) }
		fault.Detail = m.portOwner.get(fault.Detail, findOwner)
	}
	return []api.Fault{fault}
}

// ownerMaxAge is how long the status reuses the name of the program that has the volume's port.
const ownerMaxAge = 10 * time.Second

// ownerCache limits the searches for a port's owner. Each reads the descriptors of all processes
// and cannot be canceled, so on a busy machine they would pile up until the node stops responding.
type ownerCache struct {
	mu        sync.Mutex
	text      string
	expires   time.Time
	searching bool
}

// get returns a recent result of search. While another call searches, it returns the previous
// result, or else fallback.
func (c *ownerCache) get(fallback string, search func() string) string {
	c.mu.Lock()
	defer c.mu.Unlock()

	if !c.searching && !time.Now().Before(c.expires) {
		c.searching = true
		c.mu.Unlock()

		text := search()

		c.mu.Lock()
		c.text = text
		c.expires = time.Now().Add(ownerMaxAge)
		c.searching = false
	}
	return cmp.Or(c.text, fallback)
}

// notePath records the network fault between this leader and its clients, or "" if there is none.
func (m *Monitor) notePath(fault string) {
	m.pathFaultText.Store(&fault)
	m.pathLasts.Observe(fault != "")
}

// PathFaults reports network faults between this leader and its clients.
func (m *Monitor) PathFaults() []api.Fault {
	fault := m.pathFaultText.Load()
	if fault == nil || *fault == "" {
		return nil
	}

	lasted := m.pathLasts.Observe(true /* holds */)
	return []api.Fault{{Kind: api.FaultClientPath, Node: m.Name, Detail: *fault, For: lasted}}
}

// DescribePortOwner describes which program is using a port on this node.
func DescribePortOwner(node string, at netip.AddrPort) string {
	owner := doctor.PortOwner(at)
	if owner == "" {
		owner = "another program"
	}
	return fmt.Sprintf("%s on node %s is using port %d: stop it there", owner, node, at.Port())
}

// ForeignAddrs returns the volume's fixed mount addresses that do not belong to this machine. It
// returns none for a volume with a node port, because its clients mount through that port.
func ForeignAddrs(ctx context.Context, spec *config.VolumeSpec) []netip.AddrPort {
	if spec.Address.Floats() || spec.NodePort != 0 {
		return nil
	}

	own, err := platform.Addrs(ctx)
	if err != nil {
		return nil // the machine's addresses are unknown
	}
	return slices.DeleteFunc(spec.MountAddrs(), func(at netip.AddrPort) bool { return address.Has(own, at.Addr()) })
}
