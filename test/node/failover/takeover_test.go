package failover

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/network/identity"
	"holdfast/test/nodetest"
)

// TestTakeover stops the leader twice. An event must record each takeover and its reason.
func TestTakeover(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		for range 2 {
			former := c.Leader()
			c.MustStop(former)
			c.Nodes = slices.DeleteFunc(c.Nodes, func(n *nodetest.Node) bool { return n == former })

			want := "node " + former.Name + " is stopping"
			var events []event.Event
			nodetest.Await(t, func() bool {
				var err error
				events, err = c.Nodes[0].API().Events(c.Context(), 0, false)
				return err == nil && slices.ContainsFunc(events, func(ev event.Event) bool {
					return ev.Kind == event.Move && ev.Node == c.Leader().Name && strings.Contains(ev.Text, want)
				})
			}, func() string { return fmt.Sprintf("%q is not in %+v", want, events) })

			c.Nodes = append(c.Nodes, former)
			c.Start(former)
			c.AwaitInSync(3)
		}
	})
}

// TestMoveToStandby checks that a move is refused if the target node would transfer the volume away
// again.
func TestMoveToStandby(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		to := c.Other(c.Leader()).Name

		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: to, Standby: new(true)}})
		moved, err := c.Nodes[0].API().MoveVolume(c.Context(), "v", to)
		var refused *api.Error
		if !errors.As(err, &refused) || refused.Status != http.StatusConflict {
			t.Errorf("a move to a node in standby: got %+v, %v, want status 409", moved, err)
		}

		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: to, Standby: new(false)}})
		moved, err = c.Nodes[0].API().MoveVolume(c.Context(), "v", to)
		if err != nil || moved.To != to {
			t.Errorf("a move to a node that may lead: got %+v, %v, want a move to %s", moved, err, to)
		}
	})
}

// TestMoveToDamagedCopy checks that move, the status and explain agree about a copy that is in sync
// but marked as damaged.
func TestMoveToDamagedCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		damaged := c.Other(c.Leader())
		c.MustStop(damaged)
		mark := filepath.Join(damaged.Dir, "volumes", "v-1", "damage.json")
		if err := os.WriteFile(mark, []byte(`{"since":"2026-01-01T00:00:00Z","what":"a test"}`), 0o600); err != nil {
			t.Fatal(err)
		}
		c.Start(damaged)

		intact := c.Other(damaged)
		want := "the copy on node " + damaged.Name + " is damaged"
		var status api.Status
		nodetest.Await(t, func() bool {
			status, _ = intact.API().Status(c.Context(), false)
			v := status.Volume("v")
			served := v != nil && v.Serving && v.Leader == intact.Name
			return served && redundancy.Objections(v) == want && v.Safety == api.SafetyNone
		}, func() string {
			return fmt.Sprintf("the status is %+v, want node %s serving without safety because %s",
				status, intact.Name, want)
		})

		if hurt := report.HurtByStandby(&status, intact.Name); len(hurt) != 1 {
			t.Errorf("a standby of the leader would hurt %v, want one volume", hurt)
		}
		for _, to := range []string{damaged.Name, ""} {
			if r, err := intact.API().MoveVolume(c.Context(), "v", to); err == nil {
				t.Errorf("a move to %q: got %+v, want a refusal", to, r)
			}
		}
		if _, v, err := c.View(intact); err != nil || redundancy.Objections(&v) == "" {
			t.Errorf("the leader says %+v, %v, want an objection to a move", v, err)
		}
	})
}

// TestNewAddress restarts a node at a new address. The other nodes cannot reach it, so it must
// notify them of the address.
func TestNewAddress(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		n := c.Other(c.Leader())
		c.MustStop(n)

		id, err := identity.Load(identity.Dir(n.Dir))
		if err != nil {
			t.Fatal(err)
		}
		n.Machine = c.NewMachine(77)
		n.Peer = c.Network + ".77:7420"
		id.PeerAddress = n.Peer
		if err := id.Save(identity.Dir(n.Dir)); err != nil {
			t.Fatal(err)
		}
		n.Configure()

		c.Start(n)
		c.AwaitInSync(3)
		if s, err := c.Leader().API().State(c.Context()); err != nil || s.NodeNamed(n.Name).Peer != n.Peer {
			t.Errorf("the cluster records %+v, %v, want the address %s", s.NodeNamed(n.Name), err, n.Peer)
		}
	})
}

// TestMaintenanceEnds checks that a maintenance window is no longer reported once it has passed.
func TestMaintenanceEnds(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		status := func() api.Status {
			s, err := c.Nodes[0].API().Status(c.Context(), true)
			if err != nil {
				t.Fatal(err)
			}
			return s
		}

		maintainFor := func(duration time.Duration) {
			t.Helper()
			window := cluster.SetMaintenance{On: true, Until: time.Now().Add(duration), Why: "new switches"}
			c.MustDo(cluster.Command{SetMaintenance: &window})
		}

		maintainFor(time.Hour)
		if s := status(); !strings.Contains(s.Maintenance, "new switches") {
			t.Errorf("maintenance is %q, want the reason \"new switches\"", s.Maintenance)
		}

		maintainFor(time.Second)
		nodetest.Await(t, func() bool {
			return status().Maintenance == ""
		}, func() string { return "the status still reports maintenance" })
	})
}
