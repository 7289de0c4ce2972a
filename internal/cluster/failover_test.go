package cluster

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster/config"
)

func groupSpec(name string) config.GroupSpec {
	g := config.NewGroup(name)
	g.Resources = []config.GroupResource{{Systemd: "minio.service"}}
	return g
}

// seen returns runners that are all responding and have a watchdog.
func seen(b *bench) *Runners {
	runners := &Runners{Now: b.now, Nodes: map[uint64]Runner{}, UnknownSilence: time.Hour}
	for _, n := range b.m.State().Nodes {
		runners.Nodes[n.Number] = Runner{
			Since:           b.now.Add(-time.Hour),
			WatchdogTimeout: 10 * time.Second,
			Probes:          map[string]ProbeResult{},
		}
		for _, g := range b.m.State().Failover {
			runners.Nodes[n.Number].Probes[g.Spec.Name] = ProbeResult{List: g.ListRevision}
		}
	}
	return runners
}

// give assigns group x to a node for the first time.
func give(b *bench, node uint64, watchdogTimeout time.Duration) {
	b.t.Helper()
	list := b.m.State().FailoverGroup("x").ListRevision
	b.must(Command{AssignGroup: &AssignGroup{Name: "x", List: list, Node: node, WatchdogTimeout: watchdogTimeout}})
}

// follow executes the plans for the only group until none is left, as if the holder obeyed.
// It returns the reason why nothing more is planned.
func follow(b *bench, runners *Runners) string {
	b.t.Helper()
	for range 10 {
		s := b.m.State()
		plan := s.PlanGroups(runners)[0]
		if plan.Command == nil {
			return plan.Why
		}

		b.must(*plan.Command)
		if g := b.m.State().FailoverGroup("x"); g.Holder != 0 && g.Ending {
			b.must(Command{GroupEnded: &GroupEnded{Name: "x", Epoch: g.Epoch, How: EndingStopped}})
		}
	}

	b.t.Fatal("the plan never ends")
	return ""
}

func TestGroupPlacement(t *testing.T) {
	b := newBench(t)
	two := b.join("2", RoleData)
	b.join("3", RoleWitness)
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: groupSpec("x")}})
	holder := func(want uint64) {
		t.Helper()
		if g := b.m.State().FailoverGroup("x"); g.Holder != want {
			t.Fatalf("node %d holds the group, want %d", g.Holder, want)
		}
	}

	runners := seen(b)
	follow(b, runners)
	holder(1)

	on := true
	b.must(Command{SetNode: &SetNode{Name: "a", Standby: &on}})
	follow(b, runners)
	holder(two)

	off := false
	b.must(Command{SetNode: &SetNode{Name: "a", Standby: &off}})
	spec := groupSpec("x")
	spec.Prefer = []string{"a"}
	b.must(Command{SetGroup: &SetGroup{Spec: spec}})
	why := follow(b, runners)
	if !strings.Contains(why, "failback is manual") {
		t.Errorf("got the reason %q, want that failback is manual", why)
	}
	holder(two)

	spec.Failback.Policy = config.FailbackAuto
	b.must(Command{SetGroup: &SetGroup{Spec: spec}})
	follow(b, runners)
	holder(two) // although node a has been healthy for an hour

	runners.Now = b.now.Add(time.Duration(spec.Failback.After))
	follow(b, runners)
	holder(1)

	spec.Stopped = true
	b.must(Command{SetGroup: &SetGroup{Spec: spec}})
	follow(b, runners)
	holder(0)

	b.refused(CodeConflict, Command{SetGroup: &SetGroup{New: true, Spec: spec}})
	b.must(Command{RemoveGroup: &RemoveGroup{Name: "x"}})
	if b.m.State().FailoverGroup("x") != nil {
		t.Error("a deleted group is still there")
	}
	b.refused(CodeNotFound, Command{RemoveGroup: &RemoveGroup{Name: "x"}})
}

// TestSilentHolder checks that a group stays assigned to an unresponsive node until it can no
// longer be running there.
func TestSilentHolder(t *testing.T) {
	for _, tt := range []struct {
		name    string
		storage string
		reset   time.Duration
		silent  time.Duration
		moves   bool
		why     string
	}{
		{
			"answers", config.StorageExclusive, 10 * time.Second, time.Second, false,
			"there is no reason to move it",
		},
		{
			"has time left", config.StorageExclusive, 10 * time.Second, 19 * time.Second, false,
			"x will be considered stopped there in 1s",
		},
		{"was reset", config.StorageExclusive, 10 * time.Second, 21 * time.Second, true, ""},
		{"has no watchdog", config.StorageExclusive, 0, 24 * time.Hour, false, "holdfast node confirm-off"},
		{"shares its storage", config.StorageShared, 0, 11 * time.Second, true, ""},
		{"stalls", config.StorageShared, 0, 8 * time.Second, false, "for its hold time of 5s"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := newBench(t)
			two := b.join("2", RoleData)
			spec := groupSpec("x")
			spec.Storage = tt.storage
			b.must(Command{SetGroup: &SetGroup{New: true, Spec: spec}})
			give(b, 1, tt.reset)

			runners := seen(b)
			runners.Nodes[1] = Runner{Silence: tt.silent}
			why := follow(b, runners)
			if g := b.m.State().FailoverGroup("x"); (g.Holder == two) != tt.moves || !strings.Contains(why, tt.why) {
				t.Errorf("node %d holds the group because %q; want moved=%v because %q",
					g.Holder, why, tt.moves, tt.why)
			}
		})
	}
}

// TestGroupFailure checks that a failed group is tried on another node, and retried after its
// failures are cleared.
func TestGroupFailure(t *testing.T) {
	b := newBench(t)
	two := b.join("2", RoleData)
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: groupSpec("x")}})
	runners := seen(b)
	fail := func() {
		t.Helper()
		follow(b, runners)
		g := b.m.State().FailoverGroup("x")
		n := runners.Nodes[g.Holder]
		n.Ended = map[string]RunResult{"x": {Epoch: g.Epoch, Failure: "no such device"}}
		runners.Nodes[g.Holder] = n
	}

	fail()
	fail()
	if g := b.m.State().FailoverGroup("x"); g.Holder != two {
		t.Fatalf("after a failure on node 1, node %d holds the group, want %d", g.Holder, two)
	}

	why := follow(b, runners)
	if !strings.Contains(why, "holdfast group retry x") || !strings.Contains(why, "no such device") {
		t.Errorf("got the reason %q, want the failure and the command that retries", why)
	}

	b.must(Command{ClearGroupFailures: &ClearGroupFailures{Name: "x"}})
	follow(b, runners)
	if g := b.m.State().FailoverGroup("x"); g.Holder != 1 {
		t.Errorf("after the failures were cleared, node %d holds the group, want 1", g.Holder)
	}
}

// TestOneHolder checks that late commands have no effect.
func TestOneHolder(t *testing.T) {
	b := newBench(t)
	two := b.join("2", RoleData)
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: groupSpec("x")}})
	give(b, 1, 0)
	b.refused(CodeConflict, Command{AssignGroup: &AssignGroup{Name: "x", Epoch: 1, Node: two}})

	b.must(Command{RemoveGroup: &RemoveGroup{Name: "x"}})
	if b.m.State().FailoverGroup("x") == nil {
		t.Fatal("the group was forgotten while it still runs")
	}

	b.refused(CodeConflict, Command{SetGroup: &SetGroup{Spec: groupSpec("x")}})
	b.refused(CodeConflict, Command{GroupEnded: &GroupEnded{Name: "x", Epoch: 2, How: EndingStopped}})
	b.refused(CodeInvalid, Command{GroupEnded: &GroupEnded{Name: "x", Epoch: 1, How: "maybe"}})
	b.must(Command{GroupEnded: &GroupEnded{Name: "x", Epoch: 1, How: EndingConfirmed}})
}

// TestGroupAddresses checks that a group cannot take an address that is in use, because nodes that
// do not hold the group would remove it.
func TestGroupAddresses(t *testing.T) {
	b := newBench(t)
	with := func(name, addr string) Command {
		spec := groupSpec(name)
		spec.Resources = append(spec.Resources, config.GroupResource{
			Address: config.Prefix(netip.MustParsePrefix(addr)),
		})
		return Command{SetGroup: &SetGroup{New: true, Spec: spec}}
	}

	own := netip.MustParseAddrPort(b.m.State().Nodes[0].Peer).Addr()
	b.refused(CodeConflict, with("x", own.String()+"/24"))
	b.must(with("x", "10.9.0.60/24"))
	b.refused(CodeConflict, with("y", "10.9.0.60/24"))

	for _, v := range []config.VolumeSpec{spec("v", "10.9.0.60/24"), spec("x", "10.9.0.61/24")} {
		b.refused(CodeConflict, Command{AddVolume: &AddVolume{Spec: v}})
	}
	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.9.0.61/24")}})
	b.refused(CodeConflict, with("y", "10.9.0.61/24"))
}

func TestApplyGroups(t *testing.T) {
	b := newBench(t)
	apply := func(remove bool, groups ...config.GroupSpec) Command {
		return Command{
			ApplySpec: &ApplySpec{Base: b.m.State().Revision, Delete: remove, Spec: config.Spec{Groups: groups}},
		}
	}

	b.must(apply(false, groupSpec("x"), groupSpec("y")))
	b.refused(CodeConflict, apply(false, groupSpec("y")))
	b.must(apply(true, groupSpec("y")))
	if s := b.m.State(); s.FailoverGroup("x") != nil || s.FailoverGroup("y") == nil || len(s.Spec().Groups) != 1 {
		t.Errorf("got the groups %+v, want only y", s.Failover)
	}
}

// TestStrays checks that a new or changed group starts only after all of its nodes have reported
// their probe results, because an administrator may have started resources manually.
func TestStrays(t *testing.T) {
	b := newBench(t)
	two := b.join("2", RoleData)
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: groupSpec("x")}})
	plan := func(runners *Runners, node uint64, why string) {
		t.Helper()
		p := b.m.State().PlanGroups(runners)[0]
		got := uint64(0)
		if p.Command != nil && p.Command.AssignGroup != nil {
			got = p.Command.AssignGroup.Node
		}
		if got != node || !strings.Contains(p.Why, why) {
			t.Errorf("for node %d: %s; want node %d: %s", got, p.Why, node, why)
		}
	}
	found := func(runners *Runners, node uint64, f ProbeResult) {
		f.List = b.m.State().FailoverGroup("x").ListRevision
		runners.Nodes[node].Probes["x"] = f
	}

	runners := seen(b)
	plan(runners, 1, "eligible")

	delete(runners.Nodes[two].Probes, "x")
	plan(runners, 0, "node 2 is probing")

	found(runners, two, ProbeResult{ActiveResources: "mount /srv"})
	plan(runners, two, "is already active there")
	found(runners, 1, ProbeResult{ActiveResources: "minio.service", First: 1})
	plan(runners, 0, "node a must first stop the group's resources that are active there (minio.service)")
	found(runners, 1, ProbeResult{ActiveResources: "minio.service", First: 1, Problem: "it is busy"})
	plan(runners, 0, "it is busy")

	delete(runners.Nodes, two)
	plan(runners, 0, "holdfast group set x --nodes")

	spec := groupSpec("x")
	spec.Storage = config.StorageShared
	b.must(Command{SetGroup: &SetGroup{Spec: spec}})
	runners = seen(b)
	delete(runners.Nodes, two)
	plan(runners, 1, "eligible")

	// With different resources, it counts as a new group.
	spec = groupSpec("x")
	b.must(Command{SetGroup: &SetGroup{Spec: spec}})
	give(b, 1, 0)
	runners = seen(b)
	spec.Resources = append(spec.Resources, config.GroupResource{Systemd: "b.service"})
	b.must(Command{SetGroup: &SetGroup{Spec: spec}})
	b.must(Command{GroupEnded: &GroupEnded{Name: "x", Epoch: 1, How: EndingStopped}})
	plan(runners, 0, "is probing")
	b.refused(CodeConflict, Command{AssignGroup: &AssignGroup{Name: "x", Epoch: 1, Node: 1}})
	plan(seen(b), 1, "selected as the target")
}

// TestEpochs checks that a re-created group never reuses an epoch of the earlier group with that
// name.
func TestEpochs(t *testing.T) {
	b := newBench(t)
	for epoch := range uint64(3) {
		b.must(Command{SetGroup: &SetGroup{New: true, Spec: groupSpec("x")}})
		give(b, 1, 0)
		b.must(Command{RemoveGroup: &RemoveGroup{Name: "x"}})
		b.must(Command{GroupEnded: &GroupEnded{Name: "x", Epoch: epoch + 1, How: EndingStopped}})
	}
}

// TestChangedWhileSilent checks that a holder's expiry depends on the storage type at the time of
// assignment, not on the current configuration.
func TestChangedWhileSilent(t *testing.T) {
	b := newBench(t)
	b.join("2", RoleData)
	spec := groupSpec("x")
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: spec}})
	give(b, 1, 10*time.Second)
	spec.Storage = config.StorageShared
	b.must(Command{SetGroup: &SetGroup{Spec: spec}})

	runners := seen(b)
	runners.Nodes[1] = Runner{Silence: 10 * time.Second}
	if p := b.m.State().PlanGroups(runners)[0]; p.Command != nil {
		t.Errorf("got a command (%s), want none before the watchdog has reset the holder", p.Why)
	}
}

// TestRecoveredGroups checks that the groups of abandoned nodes require an administrator's
// confirmation, because those nodes may have a majority and keep granting each other leases.
func TestRecoveredGroups(t *testing.T) {
	b := newBench(t)
	two := b.join("2", RoleData)
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: groupSpec("x")}})
	give(b, two, 10*time.Second)
	b.must(Command{Recover: &Recover{On: 1, Alone: true}})

	runners := seen(b)
	if p := b.m.State().PlanGroups(runners)[0]; p.Command != nil || !strings.Contains(p.Why, "confirm-off") {
		t.Errorf("got the command %+v because %q, want none and a request for confirm-off", p.Command, p.Why)
	}
}

// TestFailureClock checks that a failure expires even if the clock was wrong when it occurred.
func TestFailureClock(t *testing.T) {
	b := newBench(t)
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: groupSpec("x")}})
	give(b, 1, 0)
	b.must(Command{GroupEnded: &GroupEnded{Name: "x", Epoch: 1, How: EndingStopped, Failure: "no such device"}})

	runners := seen(b)
	runners.Now = b.now.Add(-24 * time.Hour)
	if p := b.m.State().PlanGroups(runners)[0]; p.Command == nil {
		t.Errorf("got no command (%s), want another attempt to start the group", p.Why)
	}
}

// TestCopies checks that a group never starts on outdated data, and that only nodes with current
// knowledge can declare a copy up to date.
func TestCopies(t *testing.T) {
	b := newBench(t)
	two := b.join("2", RoleData)
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: groupSpec("x")}})
	give(b, 1, 10*time.Second)
	set := func(c SetCopies) Command {
		c.Name = "x"
		c.Epoch = b.m.State().FailoverGroup("x").Epoch
		return Command{SetCopies: &c}
	}

	b.refused(CodeDenied, set(SetCopies{By: two, Behind: 1}))
	b.must(set(SetCopies{By: 1, Behind: two}))
	first := b.m.State().FailoverGroup("x").LastMark()

	// The copy falls behind again before the report that it had caught up arrives.
	b.must(set(SetCopies{By: 1, Behind: two}))
	b.must(set(SetCopies{CaughtUp: first}))

	b.must(Command{GroupEnded: &GroupEnded{Name: "x", Epoch: 1, How: EndingExpired}})
	runners := seen(b)
	runners.Nodes[1] = Runner{Silence: time.Hour}
	why := follow(b, runners)
	if !strings.Contains(why, "holdfast recover x --on 2") {
		t.Errorf("got the reason %q, want it to suggest `holdfast recover x --on 2`", why)
	}
	b.refused(CodeConflict, Command{
		AssignGroup: &AssignGroup{Name: "x", Epoch: 1, List: b.m.State().FailoverGroup("x").ListRevision, Node: two},
	})

	b.must(set(SetCopies{Accept: two}))
	follow(b, runners)
	if g := b.m.State().FailoverGroup("x"); g.Holder != two {
		t.Errorf("node %d holds the group, want %d, whose copy was accepted", g.Holder, two)
	}

	b.must(set(SetCopies{By: two, Behind: 1}))
	b.must(set(SetCopies{CaughtUp: b.m.State().FailoverGroup("x").LastMark()}))
	if g := b.m.State().FailoverGroup("x"); len(g.Behind) > 0 {
		t.Errorf("the outdated copies are %+v, want none", g.Behind)
	}
}

// TestStrandedGroup checks that a group's only allowed node cannot be removed, because the removal
// would never finish.
func TestStrandedGroup(t *testing.T) {
	b := newBench(t)
	b.join("2", RoleData)
	spec := groupSpec("x")
	spec.Nodes = []string{"2"}
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: spec}})
	b.refused(CodeConflict, Command{RemoveNode: &RemoveNode{Name: "2", Force: true}})

	spec.Nodes = []string{"2", "a"}
	b.must(Command{SetGroup: &SetGroup{Spec: spec}})
	b.must(Command{RemoveNode: &RemoveNode{Name: "2", Force: true}})
}

// TestRunnersNotReporting checks that the message names the command to run when
// holdfast-groups.service has not been started.
func TestRunnersNotReporting(t *testing.T) {
	b := newBench(t)
	b.join("b", RoleData)
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: groupSpec("x")}})

	p := b.m.State().PlanGroups(&Runners{Now: b.now, UnknownSilence: time.Hour})[0]
	const want = "from a and b, where the machine is down or holdfast-groups.service is not running " +
		"(`systemctl enable --now holdfast-groups`)"
	if !p.Stuck || !strings.Contains(p.Why, want) {
		t.Errorf("got stuck=%v because %q, want stuck with %q", p.Stuck, p.Why, want)
	}
}

// A node removes floating addresses that it does not hold, which would cut its second link.
func TestSecondPeerCannotFloat(t *testing.T) {
	b := newBench(t)
	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.50/24")}})
	b.refusedWith(CodeConflict, "needs its own address",
		Command{SetNode: &SetNode{Name: "a", SecondPeer: new("10.0.0.50")}})

	b.must(Command{SetNode: &SetNode{Name: "a", SecondPeer: new("10.0.1.1")}})
	b.refusedWith(CodeConflict, "address of node a", Command{AddVolume: &AddVolume{Spec: spec("w", "10.0.1.1/24")}})

	group := groupSpec("x")
	group.Resources = []config.GroupResource{{Address: config.Prefix(netip.MustParsePrefix("10.0.1.1/24"))}}
	b.refusedWith(CodeConflict, "address of node a", Command{SetGroup: &SetGroup{New: true, Spec: group}})
}

func TestLongFailureReason(t *testing.T) {
	b := newBench(t)
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: groupSpec("x")}})
	give(b, 1, 0)
	failure := strings.Repeat("€", maxFailureBytes)
	b.must(Command{GroupEnded: &GroupEnded{Name: "x", Epoch: 1, How: EndingStopped, Failure: failure}})

	if why := b.m.State().FailoverGroup("x").Failures[0].Why; why != strings.Repeat("€", maxFailureBytes/3) {
		t.Errorf("got the reason %q, want as many whole characters as fit", why)
	}
}
