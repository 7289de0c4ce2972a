package monitor

import (
	"net/netip"
	"strings"
	"sync/atomic"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/clock"
	"holdfast/internal/network/reach"
)

// requiredHosts knows which of the addresses that the leader must reach do not answer.
type requiredHosts struct {
	silent atomic.Pointer[string]
	clock.Lasting
}

func (w *requiredHosts) look(network *reach.Network, must []netip.Addr) {
	var silent []string
	for _, ip := range must {
		if network.State(ip) == reach.Lost {
			silent = append(silent, ip.String())
		}
	}
	text := strings.Join(silent, ", ")
	w.silent.Store(&text)
	w.Note(text != "")
}

// RequiredFaults tells of addresses that this node, which leads, must reach and does not: where
// another one reached them it would lead.
func (m *Monitor) RequiredFaults() []api.Fault {
	var all []api.Fault
	for _, n := range *m.networks.Load() {
		if silent := n.required.silent.Load(); silent != nil && *silent != "" {
			all = append(all, api.Fault{Kind: api.FaultMustAnswer, Node: m.Name, Detail: *silent, For: n.required.Note(true)})
		}
	}
	return all
}
