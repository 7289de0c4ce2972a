package monitor

import (
	"net/netip"
	"strings"
	"sync/atomic"

	"holdfast/client/api"
	"holdfast/internal/base/clock"
	"holdfast/internal/network/reach"
)

// requiredHosts tracks the required addresses that are not responding. A required address is one
// that the leader must be able to reach.
type requiredHosts struct {
	silent atomic.Pointer[string]
	clock.Condition
}

func (w *requiredHosts) update(network *reach.Network, must []netip.Addr) {
	var silent []string
	for _, ip := range must {
		if network.State(ip) == reach.Lost {
			silent = append(silent, ip.String())
		}
	}
	text := strings.Join(silent, ", ")
	w.silent.Store(&text)
	w.Observe(text != "")
}

// RequiredFaults reports required addresses that this leader cannot reach. No other node can reach
// them either, or it would have become the leader.
func (m *Monitor) RequiredFaults() []api.Fault {
	var all []api.Fault
	for _, n := range *m.networks.Load() {
		if silent := n.required.silent.Load(); silent != nil && *silent != "" {
			all = append(all, api.Fault{Kind: api.FaultMustAnswer, Node: m.Name, Detail: *silent, For: n.required.Observe(true)})
		}
	}
	return all
}
