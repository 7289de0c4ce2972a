package node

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

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
)

// TestTakeover stops the leader twice. An event must record each takeover and its reason.
func TestTakeover(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	for range 2 {
		was := c.leader()
		c.mustStop(was)
		c.nodes = slices.DeleteFunc(c.nodes, func(n *testNode) bool { return n == was })
		want := "node " + was.name + " is stopping"
		var e api.Explanation
		await(t, testTimeout, func() bool {
			var err error
			e, err = c.nodes[0].api().Explain(c.context(), "v")
			return err == nil && slices.ContainsFunc(e.Events, func(ev cluster.Event) bool {
				return ev.Kind == cluster.EventMove && ev.Node == e.Leader && strings.Contains(ev.Text, want)
			})
		}, func() string { return fmt.Sprintf("%q is not in %+v", want, e) })
		if e.Since.IsZero() {
			t.Error("the start time of the current leadership is not reported")
		}
		c.nodes = append(c.nodes, was)
		c.start(was)
		c.inSync(3)
	}
}

// TestMoveToStandby checks that a move is refused if the target node would transfer the volume away
// again.
func TestMoveToStandby(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	on, off := true, false
	to := c.other(c.leader()).name
	c.mustDo(cluster.Command{SetNode: &cluster.SetNode{Name: to, Standby: &on}})
	var refused *api.Error
	if r, err := c.nodes[0].api().MoveVolume(c.context(), "v", to); !errors.As(err, &refused) || refused.Status != http.StatusConflict {
		t.Errorf("a move to a node in standby: %+v, %v", r, err)
	}
	c.mustDo(cluster.Command{SetNode: &cluster.SetNode{Name: to, Standby: &off}})
	if r, err := c.nodes[0].api().MoveVolume(c.context(), "v", to); err != nil || r.To != to {
		t.Errorf("a move to a node that may lead: %+v, %v", r, err)
	}
}

// TestMoveToDamagedCopy checks that move, the status and explain agree about a copy that is in sync
// but marked as damaged.
func TestMoveToDamagedCopy(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleWitness}}).startAll()
	b := c.other(c.leader())
	c.mustStop(b)
	mark := filepath.Join(b.dir, "volumes", "v-1", "damage.json")
	if err := os.WriteFile(mark, []byte(`{"since":"2026-01-01T00:00:00Z","what":"a test"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	c.start(b)
	a, want := c.other(b), "the copy on node "+b.name+" is damaged"
	var s api.Status
	await(t, testTimeout, func() bool {
		s, _ = a.api().Status(c.context(), false)
		v := s.Volume("v")
		return v != nil && v.Serving && v.Leader == a.name && report.Objections(v) == want && v.Safety == api.SafetyNone
	}, func() string { return fmt.Sprintf("the status is %+v", s) })
	if hurt := report.HurtByStandby(&s, a.name); len(hurt) != 1 {
		t.Errorf("a standby would hurt %v", hurt)
	}
	for _, to := range []string{b.name, ""} {
		if r, err := a.api().MoveVolume(c.context(), "v", to); err == nil {
			t.Errorf("a move to %q: %+v", to, r)
		}
	}
	if e, err := a.api().Explain(c.context(), "v"); err != nil || len(e.Successors) != 1 || len(e.Successors[0].Reasons) == 0 {
		t.Errorf("explain: %+v, %v", e, err)
	}
}

// TestNewAddress restarts a node at a new address. The other nodes cannot reach it, so it must
// notify them of the address.
func TestNewAddress(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	n := c.other(c.leader())
	c.mustStop(n)
	id, err := identity.Load(identity.Dir(n.dir))
	if err != nil {
		t.Fatal(err)
	}
	old := n.peer
	n.peer = c.network + ".77:7420"
	id.PeerAddress = n.peer
	if err := id.Save(identity.Dir(n.dir)); err != nil {
		t.Fatal(err)
	}
	file, err := os.ReadFile(n.file)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(n.file, []byte(strings.ReplaceAll(string(file), old, n.peer)), 0o600); err != nil {
		t.Fatal(err)
	}
	c.start(n)
	c.inSync(3)
	if s, err := c.leader().api().State(c.context()); err != nil || s.NodeNamed(n.name).Peer != n.peer {
		t.Errorf("the address is %+v, %v", s.NodeNamed(n.name), err)
	}
}

// TestMaintenanceEnds checks that a maintenance window is no longer reported once it has passed.
func TestMaintenanceEnds(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData}}).startAll()
	status := func() api.Status {
		s, err := c.nodes[0].api().Status(c.context(), true)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	c.mustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: true, Until: time.Now().Add(time.Hour), Why: "new switches"}})
	if s := status(); !strings.Contains(s.Maintenance, "new switches") {
		t.Errorf("maintenance is %q", s.Maintenance)
	}
	c.mustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: true, Until: time.Now().Add(time.Second), Why: "new switches"}})
	await(t, testTimeout, func() bool { return status().Maintenance == "" }, func() string { return "it is maintenance still" })
}
