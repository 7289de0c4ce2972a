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
func (m *Monitor) describe(o placement.Reasons) string {
	name, mounts := m.Name, m.server.Configured().Mounts()
	var all []string
	for _, at := range mounts[1:] {
		if text := m.Unreachable(at); text != "" {
			all = append(all, text)
			o &^= placement.Partial
		}
	}
	if o != 0 {
		all = append(all, o.Describe(name, mounts[0]))
	}
	return strings.Join(all, ", and ")
}

// Faults returns this replica's faults, for the status.
func (m *Monitor) Faults() []api.Fault {
	o := m.Obstacles() &^ placement.Minor
	if m.server.IsServing() {
		o &^= placement.Mild // the status of each address covers the additional networks
		if m.clientsHeard.Load() || len(m.server.Clients()) == 0 {
			o &^= placement.Isolated // without clients, silence is not a fault
		}
	}
	if o == 0 {
		return nil
	}
	name := m.Name
	f := api.Fault{Kind: api.FaultCannotServe, Node: name, Detail: m.describe(o), For: time.Duration(m.Clock.MonotonicNS() - m.since.Load())}
	if clients := m.suspicion.silentClients(); o == placement.Shunned && len(clients) > 0 {
		f.Kind, f.Detail = api.FaultClientsSilent, api.List(clients)
	}
	if o&placement.PortTaken != 0 {
		f.Detail = m.portOwner.get(f.Detail, func() string { return PortTaken(name, m.server.Configured().MountAddr()) })
	}
	return []api.Fault{f}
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
		c.text, c.expires, c.searching = text, time.Now().Add(ownerMaxAge), false
	}
	return cmp.Or(c.text, fallback)
}

func (m *Monitor) notePath(fault string) {
	m.path.Store(&fault)
	m.pathLasts.Observe(fault != "")
}

// PathFaults reports network faults between this leader and its clients.
func (m *Monitor) PathFaults() []api.Fault {
	if fault := m.path.Load(); fault != nil && *fault != "" {
		return []api.Fault{{Kind: api.FaultClientPath, Node: m.Name, Detail: *fault, For: m.pathLasts.Observe(true)}}
	}
	return nil
}

// PortTaken describes which program is using a port on this node.
func PortTaken(node string, at netip.AddrPort) string {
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
