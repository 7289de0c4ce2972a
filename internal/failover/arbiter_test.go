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
	spec := config.NewGroup("x")
	state := &cluster.State{
		Nodes: []cluster.Node{
			{Number: 1, Name: "a", Role: cluster.RoleData},
			{Number: 2, Name: "b", Role: cluster.RoleData},
		},
		Failover: []cluster.FailoverGroup{{Spec: spec, Holder: 1, Epoch: 3}},
	}
	var arbiter Arbiter
	arbiter.Begin(1, 0)

	order := func(now time.Duration, boot string) Order {
		t.Helper()
		answer := arbiter.HandleRequest(state, 1, now, Report{Boot: boot})
		if len(answer.Groups) != 1 {
			t.Fatalf("got the answer %+v, want an order for one group", answer)
		}
		return answer.Groups[0]
	}
	if order(time.Second, "1").Over {
		t.Error("the holder's order is over before any confirmation, want it to run the group")
	}

	now := time.Second
	silence := func(d time.Duration) {
		for end := now + d; now < end; now += time.Second {
			arbiter.Plan(state, now, time.Time{})
		}
	}
	silence(state.BaseLease())
	if arbiter.Confirm(state, "x", 3, now) {
		t.Error("Confirm was accepted for a machine that has just answered, want a refusal")
	}

	silence(time.Minute)
	if !arbiter.Confirm(state, "x", 3, now) {
		t.Error("Confirm was refused after a minute of silence, want it accepted")
	}
	if !order(now, "2").Over {
		t.Error("the machine that was confirmed off may still run the group, want its order to be over")
	}
}

// TestLeaderStall checks that no machine is considered unresponsive while the leader itself is
// stalled.
func TestLeaderStall(t *testing.T) {
	state := &cluster.State{
		Nodes: []cluster.Node{{Number: 1, Name: "a", Role: cluster.RoleData}},
		Failover: []cluster.FailoverGroup{
			{Spec: config.NewGroup("x"), Holder: 1, Epoch: 3, WatchdogTimeout: 10 * time.Second},
		},
	}

	for _, asked := range []bool{false, true} {
		var arbiter Arbiter
		arbiter.Begin(1, time.Hour)
		if asked {
			arbiter.HandleRequest(state, 1, time.Hour, Report{Boot: "1"})
		}

		if commands := arbiter.Plan(state, 2*time.Hour, time.Time{}); len(commands) > 0 {
			t.Errorf("after a stall (holder asked before: %v): got the ending %+v, want no command",
				asked, commands[0].GroupEnded)
		}
	}
}

// TestFence checks that an unresponsive holder is fenced, and that its group is reassigned only
// after the fencing of that boot is confirmed.
func TestFence(t *testing.T) {
	const second = time.Second
	spec := config.NewGroup("x")
	device := config.Fence{Agent: "fence_ipmilan"}
	state := &cluster.State{
		Nodes: []cluster.Node{
			{Number: 1, Name: "a", Role: cluster.RoleData, Fence: device},
			{Number: 2, Name: "b", Role: cluster.RoleData},
			{Number: 3, Name: "c", Role: cluster.RoleData},
		},
		Failover: []cluster.FailoverGroup{{Spec: spec, Holder: 1, Epoch: 3}},
	}
	var arbiter Arbiter
	now := 10 * time.Minute
	arbiter.Begin(7, now)
	uptime := time.Hour

	// asks sends a node's report, and returns the order that it gets to fence node a, if any.
	asks := func(node uint64, boot string, fences ...FenceReport) string {
		t.Helper()
		for _, f := range arbiter.HandleRequest(state, node, now, Report{
			Boot:   boot,
			Up:     uptime,
			Fences: fences,
		}).Fences {
			if f.Node == 1 {
				return f.Order
			}
		}
		return ""
	}

	plan := func() *cluster.GroupEnded {
		t.Helper()
		for _, c := range arbiter.Plan(state, now, time.Time{}) {
			return c.GroupEnded
		}
		return nil
	}

	// pass lets more than a lease pass, during which only nodes b and c report.
	pass := func() {
		for end := now + state.BaseLease() + second; now < end; now += second {
			asks(2, "1")
			asks(3, "1")
		}
	}

	asks(1, "1")

	// All remaining machines have just booted.
	uptime = time.Minute
	pass()
	plan()
	if asks(2, "1") != "" {
		t.Error("a machine that has just booted got an order to fence, want none")
	}

	uptime = time.Hour
	asks(2, "1")
	plan()
	first := asks(2, "1")
	if first == "" {
		t.Fatal("node b got no order to fence the silent holder")
	}
	if order := asks(3, "1"); order != "" {
		t.Fatalf("node c got the order %q while node b is fencing, want none", order)
	}

	// Fencing fails there, so the order goes to another machine.
	asks(2, "1", FenceReport{Node: 1, Order: first, Problem: "no route to host"})
	if ended := plan(); ended != nil {
		t.Errorf("after failed fencing: got the ending %+v, want none", ended)
	}
	why := state.PlanGroups(arbiter.Observe(state, now, time.Time{}))[0].Why
	if want := "node c is fencing it"; !strings.Contains(why, want) {
		t.Errorf("after failed fencing: got the plan %q, want %q", why, want)
	}
	again := asks(3, "1")

	// The machine comes back. The earlier power-off proves nothing about its current state.
	asks(1, "2")
	asks(3, "1", FenceReport{Node: 1, Order: again, Done: true})
	if ended := plan(); ended != nil {
		t.Fatalf("after the fencing of an earlier boot: got the ending %+v, want none", ended)
	}
	if !arbiter.devices(state, 3)[0].StayOff {
		t.Error("StayOff is false while node a holds the group, want true so that it is not fenced while it boots")
	}

	// The machine falls silent again, and this time its current boot is fenced.
	pass()
	plan()
	third := asks(2, "1")
	asks(2, "1", FenceReport{Node: 1, Order: third, Done: true})
	if lease := arbiter.HandleRequest(state, 1, now, Report{Boot: "2"}).For; lease != 0 {
		t.Errorf("a late report from the fenced boot got a lease of %v, want none", lease)
	}
	if ended := plan(); ended == nil || ended.How != cluster.EndingFenced {
		t.Errorf("after the fencing: got the ending %+v, want %v", ended, cluster.EndingFenced)
	}

	state.Failover[0].Holder = 0
	if arbiter.devices(state, 3)[0].StayOff {
		t.Error("StayOff is true after node a has lost the group, want false")
	}
}

// TestFound covers a group that was started manually. It starts nowhere else while that machine
// cannot hold it, or may not know that it holds it.
func TestFound(t *testing.T) {
	state := &cluster.State{
		Nodes: []cluster.Node{
			{Number: 1, Name: "a", Role: cluster.RoleData},
			{Number: 2, Name: "b", Role: cluster.RoleData},
		},
		Failover: []cluster.FailoverGroup{{Spec: config.NewGroup("x"), ListRevision: 1}},
	}
	var arbiter Arbiter
	var now time.Duration
	arbiter.Begin(1, now)
	arbiter.HandleRequest(state, 2, now, Report{Probes: []ProbeReport{{Name: "x", List: 1}}})
	after := func(r Report) []cluster.Command {
		arbiter.HandleRequest(state, 1, now, r)
		return arbiter.Plan(state, now, time.Time{})
	}

	unfit := ProbeReport{Name: "x", List: 1, Runs: "mount", UnfitReason: "a monitor fails"}
	if commands := after(Report{Probes: []ProbeReport{unfit}}); len(commands) > 0 {
		t.Fatalf("while the group runs on the unfit node a: got the assignment %+v, want no command",
			commands[0].AssignGroup)
	}

	commands := after(Report{Probes: []ProbeReport{{Name: "x", List: 1, Runs: "mount"}}})
	group := &state.Failover[0]
	group.Holder = commands[0].AssignGroup.Node
	group.Found = commands[0].AssignGroup.Found
	group.Epoch = 1
	group.WatchdogTimeout = time.Second

	// Node a falls silent before it has learned of the assignment.
	for ; now < time.Minute; now += time.Second {
		if commands := arbiter.Plan(state, now, time.Time{}); len(commands) > 0 {
			t.Fatalf("before node a acknowledges the group: got the ending %+v, want no command",
				commands[0].GroupEnded)
		}
	}

	commands = after(Report{Groups: []GroupReport{{Name: "x", Epoch: 1, List: group.ListRevision}}})
	if len(commands) != 1 || !commands[0].AssignGroup.Acknowledged {
		t.Errorf("after node a reports the group: got %+v, want one acknowledged assignment", commands)
	}
}
