package monitor

import (
	"net/netip"
	"testing"
	"testing/synctest"

	"holdfast/client/api"
	"holdfast/internal/server/placement"
	"holdfast/test/alerttest"
)

// TestSilentClients follows a node that has stepped down because a NAT gateway stopped forwarding.
func TestSilentClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gateway := netip.MustParseAddrPort("10.0.0.7:700")
		other := netip.MustParseAddrPort("10.0.0.8:700")
		server := runMonitor(t, "127.0.0.1:2049")
		expect := func(when string, want api.FaultKind, connected netip.AddrPort) api.Fault {
			t.Helper()
			server.set(func(f *facts) {
				f.past = placement.Shunned
				f.clients = []netip.AddrPort{connected}
			})

			var got api.Fault
			if faults := server.Faults(); len(faults) > 0 {
				got = faults[0]
			}
			if got.Kind != want || server.Hindered() != (want != "") {
				t.Errorf("%s: got the fault %+v and the obstacles %v; want the kind %q, hindered: %v",
					when, got, server.Obstacles(), want, want != "")
			}
			return got
		}

		expect("with other evidence against the node", api.FaultCannotServe, other)

		server.set(func(f *facts) { f.past = 0 })
		server.suspicion.set([]netip.Addr{gateway.Addr()})
		fault := expect("while the next leader may have the client", api.FaultClientsSilent, gateway)
		if fault.Detail != "10.0.0.7" {
			t.Errorf("the fault names %q, want 10.0.0.7", fault.Detail)
		}
		status := alerttest.OfFaults(func(string) []api.Fault { return server.Faults() })
		alerttest.ExpectAlert(t, status, "clients-silent", "NAT gateways")

		expect("when the next leader lacks it too", "", other)
		expect("after the gateway's repair", "", gateway)
	})
}
