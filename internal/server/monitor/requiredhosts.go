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
	silenceText atomic.Pointer[string]
	clock.Condition
}

// update records which of the required addresses do not respond, and since when any has not.
func (r *requiredHosts) update(network *reach.Network, required []netip.Addr) {
	var silent []string
	for _, ip := range required {
		if network.State(ip) == reach.Lost {
			silent = append(silent, ip.String())
		}
	}

	text := strings.Join(silent, ", ")
	r.silenceText.Store(&text)
	r.Observe(text != "")
}

// RequiredFaults reports required addresses that this leader cannot reach. No other node can reach
// them either, or it would have become the leader.
func (m *Monitor) RequiredFaults() []api.Fault {
	var all []api.Fault
	for _, network := range *m.networks.Load() {
		if silent := network.required.silenceText.Load(); silent != nil && *silent != "" {
			lasted := network.required.Observe(true /* holds */)
			all = append(all, api.Fault{Kind: api.FaultMustAnswer, Node: m.Name, Detail: *silent, For: lasted})
		}
	}
	return all
}
