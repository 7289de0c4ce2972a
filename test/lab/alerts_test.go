//go:build faults

package lab

import (
	"context"
	"testing"
	"time"

	"holdfast/test/alerttest"
)

// TestAlertsOnKernelFaults causes the faults that nodes in virtual time cannot have: those of a
// block device, and those that are found with ARP or pings. A client writes throughout.
func TestAlertsOnKernelFaults(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c := formCluster(t, l, ClusterOptions{
		Roles: DataNodes(3), DiskBytes: servedDisk, TwoNetworks: true, Tick: DefaultTick,
	})
	writer, err := l.StartWriter(t.Context(), c.Export())
	if err != nil {
		t.Fatal(err)
	}

	// inject begins a fault in the healthy cluster, and ends it with the subtest.
	inject := func(t *testing.T, fault begin) alerttest.Source {
		t.Helper()
		awaitWrites(t, writer, time.Now())
		s := setScene(t, c)

		heal, err := fault(t.Context(), s)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := heal(); err != nil {
				t.Error(err)
			}
		})
		return alerttest.OfNode(t.Context(), s.asked.api)
	}

	t.Run("hanging disk", func(t *testing.T) {
		alerttest.ExpectAlert(t, inject(t, freeze(next)), "replica-behind")
	})
	t.Run("slow disk", func(t *testing.T) {
		alerttest.ExpectAlert(t, inject(t, crawl(next)), "disk-slow")
	})

	// The next two faults affect all nodes, or a failover would end them.
	t.Run("small MTU", func(t *testing.T) {
		largePackets := drop(func(s *scene) []Drop {
			return both(s.leader.Name, "", Drop{Above: 1400}, s.next.Name, s.asked.Name)
		})
		alerttest.ExpectAlert(t, inject(t, afterPings(largePackets)), "client-path")
	})
	t.Run("firewall", func(t *testing.T) {
		status := inject(t, firewall(leader, next, asked))
		alerttest.ExpectAlert(t, status, "address-unanswered", "holdfast move")
	})

	t.Run("lost required host", func(t *testing.T) {
		alerttest.ExpectAlert(t, inject(t, loseRequiredHost), "must-answer")
	})
	t.Run("duplicate address", func(t *testing.T) {
		alerttest.ExpectAlert(t, inject(t, rival), "address-shared")
	})

	// This comes last, because the node is avoided for a while.
	t.Run("firewall against a client", func(t *testing.T) {
		status := inject(t, afterPings(firewallFor("ip saddr "+writerAddr, leader)))
		alerttest.ExpectAlert(t, status, "clients-silent")
	})
}

// loseRequiredHost adds a machine that the volume's leader must reach, and unplugs it.
func loseRequiredHost(ctx context.Context, s *scene) (func() error, error) {
	const name, address = "must", "10.94.0.77"
	if _, err := s.net.AddNode(name, address); err != nil {
		return nil, err
	}

	_, err := s.asked.Holdfast(ctx, "volume", "set", clusterVolume, "--must-answer", address)
	if err != nil {
		return nil, err
	}
	return func() error { return s.net.LinkUp(name) }, s.net.LinkDown(name)
}
