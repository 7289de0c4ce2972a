package node_test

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
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/network/identity"
	"holdfast/test/nodetest"
)

// TestTakeover stops the leader twice. An event must record each takeover and its reason.
func TestTakeover(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		for range 2 {
			was := c.Leader()
			c.MustStop(was)
			c.Nodes = slices.DeleteFunc(c.Nodes, func(n *nodetest.Node) bool { return n == was })
			want := "node " + was.Name + " is stopping"
			var e []event.Event
			nodetest.Await(t, func() bool {
				var err error
				e, err = c.Nodes[0].API().Events(c.Context(), 0, false)
				return err == nil && slices.ContainsFunc(e, func(ev event.Event) bool {
					return ev.Kind == event.Move && ev.Node == c.Leader().Name && strings.Contains(ev.Text, want)
				})
			}, func() string { return fmt.Sprintf("%q is not in %+v", want, e) })
			c.Nodes = append(c.Nodes, was)
			c.Start(was)
			c.InSync(3)
		}
	})
}

// TestMoveToStandby checks that a move is refused if the target node would transfer the volume away
// again.
func TestMoveToStandby(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		on, off := true, false
		to := c.Other(c.Leader()).Name
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: to, Standby: &on}})
		var refused *api.Error
		if r, err := c.Nodes[0].API().MoveVolume(c.Context(), "v", to); !errors.As(err, &refused) || refused.Status != http.StatusConflict {
			t.Errorf("a move to a node in standby: %+v, %v", r, err)
		}
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: to, Standby: &off}})
		if r, err := c.Nodes[0].API().MoveVolume(c.Context(), "v", to); err != nil || r.To != to {
			t.Errorf("a move to a node that may lead: %+v, %v", r, err)
		}
	})
}

// TestMoveToDamagedCopy checks that move, the status and explain agree about a copy that is in sync
// but marked as damaged.
func TestMoveToDamagedCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleWitness}}).startAll()
		b := c.Other(c.Leader())
		c.MustStop(b)
		mark := filepath.Join(b.Dir, "volumes", "v-1", "damage.json")
		if err := os.WriteFile(mark, []byte(`{"since":"2026-01-01T00:00:00Z","what":"a test"}`), 0o600); err != nil {
			t.Fatal(err)
		}
		c.Start(b)
		a := c.Other(b)
		want := "the copy on node " + b.Name + " is damaged"
		var s api.Status
		nodetest.Await(t, func() bool {
			s, _ = a.API().Status(c.Context(), false)
			v := s.Volume("v")
			return v != nil && v.Serving && v.Leader == a.Name && report.Objections(v) == want && v.Safety == api.SafetyNone
		}, func() string { return fmt.Sprintf("the status is %+v", s) })
		if hurt := report.HurtByStandby(&s, a.Name); len(hurt) != 1 {
			t.Errorf("a standby would hurt %v", hurt)
		}
		for _, to := range []string{b.Name, ""} {
			if r, err := a.API().MoveVolume(c.Context(), "v", to); err == nil {
				t.Errorf("a move to %q: %+v", to, r)
			}
		}
		if _, v, err := c.View(a); err != nil || report.Objections(&v) == "" {
			t.Errorf("no reason is given: %+v, %v", v, err)
		}
	})
}

// TestNewAddress restarts a node at a new address. The other nodes cannot reach it, so it must
// notify them of the address.
func TestNewAddress(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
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
		c.InSync(3)
		if s, err := c.Leader().API().State(c.Context()); err != nil || s.NodeNamed(n.Name).Peer != n.Peer {
			t.Errorf("the address is %+v, %v", s.NodeNamed(n.Name), err)
		}
	})
}

// TestMaintenanceEnds checks that a maintenance window is no longer reported once it has passed.
func TestMaintenanceEnds(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
		status := func() api.Status {
			s, err := c.Nodes[0].API().Status(c.Context(), true)
			if err != nil {
				t.Fatal(err)
			}
			return s
		}
		c.MustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: true, Until: time.Now().Add(time.Hour), Why: "new switches"}})
		if s := status(); !strings.Contains(s.Maintenance, "new switches") {
			t.Errorf("maintenance is %q", s.Maintenance)
		}
		c.MustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: true, Until: time.Now().Add(time.Second), Why: "new switches"}})
		nodetest.Await(t, func() bool { return status().Maintenance == "" }, func() string { return "it is maintenance still" })
	})
}
