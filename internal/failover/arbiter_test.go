package failover

import (
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// TestConfirm checks that a machine does not run its group if it comes back just as an
// administrator confirms that it is off.
func TestConfirm(t *testing.T) {
	g := config.NewGroup("x")
	s := &cluster.State{
		Nodes:    []cluster.Node{{Number: 1, Name: "a", Role: cluster.RoleData}, {Number: 2, Name: "b", Role: cluster.RoleData}},
		Failover: []cluster.FailoverGroup{{Spec: g, Holder: 1, Epoch: 3}},
	}
	var a Arbiter
	a.Begin(1, 0)
	order := func(now time.Duration, boot string) Order {
		t.Helper()
		answer := a.Ask(s, 1, now, Report{Boot: boot})
		if len(answer.Groups) != 1 {
			t.Fatalf("%+v", answer)
		}
		return answer.Groups[0]
	}
	if order(time.Second, "1").Over {
		t.Error("its holder may not run it")
	}
	now := time.Second
	silence := func(d time.Duration) {
		for end := now + d; now < end; now += time.Second {
			a.Plan(s, now, time.Time{})
		}
	}
	silence(s.BaseLease())
	if a.Confirm(s, "x", 3, now) {
		t.Error("a machine is off that has just answered")
	}
	silence(time.Minute)
	if !a.Confirm(s, "x", 3, now) {
		t.Error("a person is not believed")
	}
	if !order(now, "2").Over {
		t.Error("the machine runs what may start elsewhere at any moment")
	}
}

// TestLeaderStall checks that no machine is considered unresponsive while the leader itself is
// stalled.
func TestLeaderStall(t *testing.T) {
	s := &cluster.State{
		Nodes:    []cluster.Node{{Number: 1, Name: "a", Role: cluster.RoleData}},
		Failover: []cluster.FailoverGroup{{Spec: config.NewGroup("x"), Holder: 1, Epoch: 3, WatchdogTimeout: 10 * time.Second}},
	}
	for _, asked := range []bool{false, true} {
		var a Arbiter
		a.Begin(1, time.Hour)
		if asked {
			a.Ask(s, 1, time.Hour, Report{Boot: "1"})
		}
		if c := a.Plan(s, 2*time.Hour, time.Time{}); len(c) > 0 {
			t.Errorf("asked before: %v; it may still run: %+v", asked, c[0].GroupEnded)
		}
	}
}

// TestFence checks that an unresponsive holder is fenced, and that its group is reassigned only
// after the fencing of that boot is confirmed.
func TestFence(t *testing.T) {
	const second = time.Second
	g := config.NewGroup("x")
	device := config.Fence{Agent: "fence_ipmilan"}
	s := &cluster.State{
		Nodes:    []cluster.Node{{Number: 1, Name: "a", Role: cluster.RoleData, Fence: device}, {Number: 2, Name: "b", Role: cluster.RoleData}, {Number: 3, Name: "c", Role: cluster.RoleData}},
		Failover: []cluster.FailoverGroup{{Spec: g, Holder: 1, Epoch: 3}},
	}
	var a Arbiter
	now := 10 * time.Minute
	a.Begin(7, now)
	up := time.Hour
	asks := func(node uint64, boot string, fences ...FenceReport) string {
		t.Helper()
		for _, f := range a.Ask(s, node, now, Report{Boot: boot, Up: up, Fences: fences}).Fences {
			if f.Node == 1 {
				return f.Order
			}
		}
		return ""
	}
	plan := func() *cluster.GroupEnded {
		t.Helper()
		for _, c := range a.Plan(s, now, time.Time{}) {
			return c.GroupEnded
		}
		return nil
	}
	pass := func() {
		for end := now + s.BaseLease() + second; now < end; now += second {
			asks(2, "1")
			asks(3, "1")
		}
	}
	asks(1, "1")
	// All remaining machines have just booted.
	up = time.Minute
	pass()
	plan()
	if asks(2, "1") != "" {
		t.Error("a machine that has just booted turns others off")
	}
	up = time.Hour
	asks(2, "1")
	plan()
	first := asks(2, "1")
	if first == "" || asks(3, "1") != "" {
		t.Fatalf("one other machine is to turn it off: %q", first)
	}
	// Fencing fails there, so the order goes to another machine.
	asks(2, "1", FenceReport{Node: 1, Order: first, Problem: "no route to host"})
	if plan() != nil || !strings.Contains(s.PlanGroups(a.Observe(s, now, time.Time{}))[0].Why, "node c is fencing it") {
		t.Errorf("%+v", s.PlanGroups(a.Observe(s, now, time.Time{}))[0])
	}
	again := asks(3, "1")
	// The machine comes back. The earlier power-off proves nothing about its current state.
	asks(1, "2")
	asks(3, "1", FenceReport{Node: 1, Order: again, Done: true})
	if e := plan(); e != nil {
		t.Fatalf("it may run there: %+v", e)
	}
	if !a.devices(s, 3)[0].StayOff {
		t.Error("it is turned on, to be turned off again while it boots")
	}
	pass()
	plan()
	third := asks(2, "1")
	asks(2, "1", FenceReport{Node: 1, Order: third, Done: true})
	if a.Ask(s, 1, now, Report{Boot: "2"}).For != 0 {
		t.Error("what it asked before it was off has an answer")
	}
	if e := plan(); e == nil || e.How != cluster.EndingFenced {
		t.Errorf("%+v", e)
	}
	s.Failover[0].Holder = 0
	if a.devices(s, 3)[0].StayOff {
		t.Error("it is left off")
	}
}

// TestFound covers a group that was started manually. It starts nowhere else while that machine
// cannot hold it, or may not know that it holds it.
func TestFound(t *testing.T) {
	s := &cluster.State{
		Nodes:    []cluster.Node{{Number: 1, Name: "a", Role: cluster.RoleData}, {Number: 2, Name: "b", Role: cluster.RoleData}},
		Failover: []cluster.FailoverGroup{{Spec: config.NewGroup("x"), ListRevision: 1}},
	}
	var a Arbiter
	var now time.Duration
	a.Begin(1, now)
	a.Ask(s, 2, now, Report{Probes: []ProbeReport{{Name: "x", List: 1}}})
	after := func(r Report) []cluster.Command {
		a.Ask(s, 1, now, r)
		return a.Plan(s, now, time.Time{})
	}
	if c := after(Report{Probes: []ProbeReport{{Name: "x", List: 1, Runs: "mount", UnfitReason: "a monitor fails"}}}); len(c) > 0 {
		t.Fatalf("it runs on a: %+v", c[0].AssignGroup)
	}
	c := after(Report{Probes: []ProbeReport{{Name: "x", List: 1, Runs: "mount"}}})
	g := &s.Failover[0]
	g.Holder = c[0].AssignGroup.Node
	g.Found = c[0].AssignGroup.Found
	g.Epoch = 1
	g.WatchdogTimeout = time.Second
	for ; now < time.Minute; now += time.Second {
		if c := a.Plan(s, now, time.Time{}); len(c) > 0 {
			t.Fatalf("it still runs on a: %+v", c[0].GroupEnded)
		}
	}
	if c := after(Report{Groups: []GroupReport{{Name: "x", Epoch: 1, List: g.ListRevision}}}); len(c) != 1 || !c[0].AssignGroup.Acknowledged {
		t.Errorf("the watchdog does not count yet: %+v", c)
	}
}
