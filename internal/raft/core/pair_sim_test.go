package core_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
	"holdfast/internal/failover/pair"
	"holdfast/internal/raft/core"
	"holdfast/internal/storage/vfs/simdisk"
)

var pairSeeds = flag.Uint64("sim.pairs", 10, "how many histories of two machines are tried")

// mutation is one way to break a pair on purpose.
type mutation string

const (
	unconfirmed  mutation = "goes on without the confirmation"
	justBooted   mutation = "fences right after booting"
	forgetsLoss  mutation = "keeps its vouchers when it has lost its key"
	keepsKeyless mutation = "keeps its groups when it has lost its key"
	keepsEarly   mutation = "keeps its groups as if leader leases never grew"
)

// fixedLeaseMember is the member of the mutation keepsEarly.
type fixedLeaseMember struct{ core.SimMember }

func (m fixedLeaseMember) PairStatus() core.PairStatus {
	status := m.SimMember.PairStatus()
	status.UnservedFor = status.SilentFor - core.DefaultTiming().Lease
	return status
}

const (
	moment   = 20 * time.Millisecond
	watchdog = 10 * time.Second
)

// world simulates two machines with the cluster's own Raft group, a volume and a failover group.
// Raft, package pair, the arbiter and the lease holders are the real implementations. In addition
// to the checks of each Raft group, the failover group must never run on both machines at the same
// time.
type world struct {
	testing.TB
	rng       *rand.Rand
	mutation  mutation
	now       time.Duration
	calm      bool
	unchecked bool
	starves   bool // see starve
	device    config.Fence
	groups    []core.SimGroup
	machines  [2]*machine
	state     *cluster.Machine
	later     map[time.Duration][]func()
	went      map[pair.Reason]int
	log       []string

	// leaderless is the time until which only the messages of the cluster's Raft group are lost.
	leaderless time.Duration
}

type machine struct {
	id      uint64
	other   *machine
	members []core.SimMember
	// Each field is the time at which the fault ends. While the machine is slow, only the volume's
	// messages are lost.
	down, mute, slow, paused, hung time.Duration

	// These fields last as long as the node's process. node is nil while the process is down.
	node    *pair.Node
	leaving bool
	// closed is the time at which the volume's member can be opened again, or 0 if it is open.
	closed  time.Duration
	arbiter failover.Arbiter
	term    uint64

	// These fields last until the machine loses power.
	boot    int
	tenant  failover.LeaseHolder
	runs    bool
	report  pair.Report
	fencing bool
	check   string // the last pair.Order.Check

	// runnerStopped means that nothing operates the fencing device, or checks the key.
	runnerStopped bool

	key bool // on the shared disk
}

// finding is a detected violation, which stops the simulation.
type finding string

func (w *world) Fatalf(format string, args ...any) {
	if !w.unchecked {
		panic(finding(fmt.Sprintf(format, args...)))
	}
}

func newWorld(t *testing.T, seed uint64, mutation mutation) *world {
	sim := &world{
		TB:       t,
		rng:      rand.New(rand.NewPCG(seed, 2)),
		mutation: mutation,
		starves:  seed%4 == 0,
		later:    map[time.Duration][]func(){},
		went:     map[pair.Reason]int{},
	}
	devices := []config.Fence{{Agent: "fence_sim"}, {Agent: config.FenceByDisk, With: []string{"device=/dev/sim"}}}
	sim.device = devices[seed%2]
	sim.groups = []core.SimGroup{core.NewSimGroup(sim, 2*seed), core.NewSimGroup(sim, 2*seed+1)}

	a, b := &machine{id: 1}, &machine{id: 2}
	a.other = b
	b.other = a
	sim.machines = [2]*machine{a, b}
	for _, g := range sim.groups {
		a.members = append(a.members, g.Member(1))
		b.members = append(b.members, g.Member(2))
	}

	var err error
	if sim.state, err = cluster.OpenMachine(simdisk.New(seed), "state.json", func(*cluster.State) {}); err != nil {
		t.Fatal(err)
	}

	group := config.NewGroup("g")
	group.Resources = []config.GroupResource{{Systemd: "g.service"}}
	nodeA := cluster.Node{Number: 1, Name: "a", Peer: "a:1", MaxVersion: clusterversion.Newest}
	nodeB := cluster.Node{Name: "b", Peer: "b:1", MaxVersion: clusterversion.Newest}
	token := cluster.Token{ID: "b", Hash: []byte("h"), Role: cluster.RoleData, Expires: sim.wall().Add(time.Hour)}
	sim.commit(
		cluster.Command{Init: &cluster.Init{ID: "id", Name: "sim", Node: nodeA}},
		cluster.Command{AddToken: &token},
		cluster.Command{AddNode: &cluster.AddNode{Token: "b", Hash: []byte("h"), Node: nodeB}},
		cluster.Command{SetGroup: &cluster.SetGroup{New: true, Spec: group}},
	)
	return sim
}

func (w *world) wall() time.Time { return time.Unix(1e9, 0).Add(w.now) }

func (w *world) commit(commands ...cluster.Command) {
	for _, cmd := range commands {
		cmd.Time = w.wall()
		entry, err := cmd.Encode()
		if err != nil {
			w.Fatal(err)
		}
		if _, err := w.state.Apply(w.state.Applied()+1, entry); err != nil {
			w.Fatal(err)
		}
	}
}

func (w *world) note(host *machine, what ...any) {
	w.log = append(w.log, fmt.Sprintln(w.now, "machine", host.id, what))
}

// upTo returns a random, positive number of moments that does not exceed duration.
func (w *world) upTo(duration time.Duration) time.Duration {
	return moment * time.Duration(1+w.rng.Int64N(int64(duration/moment)))
}

// soon runs f after a delay that is usually short and occasionally much longer.
func (w *world) soon(oneIn int, f func()) {
	at := w.now + moment
	if !w.calm && w.rng.IntN(oneIn) == 0 {
		at += w.upTo(12 * time.Second)
	}
	w.later[at] = append(w.later[at], f)
}

func (w *world) awake(host *machine) bool { return host.node != nil && host.paused <= w.now }

func (w *world) view(host *machine) *pair.View {
	// Half of the time, both nodes fence simultaneously.
	bothFirst := !w.calm && w.now/time.Minute%2 == 1
	members := map[uint32]pair.Member{0: host.members[0], 1: host.members[1]}
	if w.mutation == keepsEarly {
		members[0] = fixedLeaseMember{host.members[0]}
	}

	var unusable []uint32
	if host.closed != 0 {
		delete(members, 1)
		unusable = []uint32{1}
	}

	return &pair.View{
		Now:         w.now,
		Device:      w.device,
		Devices:     "both",
		GroupLease:  w.state.State().BaseLease(),
		FencesFirst: host.id == 2 || bothFirst,
		Members:     members,
		Unusable:    unusable,
	}
}

func (w *world) kill(host *machine) {
	host.node = nil
	host.leaving = false
	host.closed = 0
	host.term = 0
	host.paused = 0
	host.down = max(host.down, w.now+w.upTo(10*time.Second))
	for _, member := range host.members {
		member.Crash()
		member.Pause(0)
	}
}

func (w *world) powerOff(host *machine) {
	w.note(host, "is off")
	w.kill(host)
	host.boot++
	host.tenant = failover.LeaseHolder{}
	host.runs = false
	host.report = pair.Report{}
	host.fencing = false
}

// trouble injects a random fault.
func (w *world) trouble() {
	host := w.machines[w.rng.IntN(2)]
	duration := w.upTo(40 * time.Second)

	switch kind := w.rng.IntN(13); {
	case kind == 0:
		w.powerOff(host)
	case kind == 1:
		w.note(host, "loses its node")
		w.kill(host)
	case kind <= 3:
		w.note(host, "is cut off for", duration)
		host.mute = w.now + duration
		host.other.mute = w.now + duration
	case kind == 4:
		w.note(host, "is not heard for", duration)
		host.mute = w.now + duration
	case kind == 5:
		w.note(host, "is slow for", duration)
		host.slow = w.now + duration
	case kind == 9:
		w.note(host, "has a disk that hangs for", duration)
		host.hung = w.now + duration
	case kind == 10:
		w.note(host, "has no cluster leader for", duration)
		w.leaderless = w.now + duration
	case !w.awake(host):
		// The remaining faults need a running node.
	case kind == 6:
		w.note(host, "stands still for", duration/3)
		host.paused = w.now + duration/3
		pause := func() {
			for _, member := range host.members {
				member.Pause(duration / 3)
			}
		}
		pause()

		// Only a second pause lengthens the leases.
		again := (host.paused + time.Second).Truncate(time.Second)
		w.later[again] = append(w.later[again], func() {
			if w.awake(host) {
				w.note(host, "stands still again")
				host.paused = w.now + duration/3
				pause()
			}
		})
	case kind == 7:
		w.leave(host)
	case kind >= 11:
		w.closeCopy(host, w.upTo(3*time.Second))
	default:
		// An administrator turns the other machine off, and confirms that a little later.
		w.powerOff(host.other)
		host.other.down += 5 * time.Second
		w.later[w.now+4*time.Second] = append(w.later[w.now+4*time.Second], func() {
			if !w.awake(host) {
				return
			}
			if err := host.node.Confirm(w.view(host)); err == nil {
				w.wentOn(host, pair.Confirmed)
			}
		})
	}
}

// closeCopy makes a machine's copy of the volume unusable for a while.
func (w *world) closeCopy(host *machine, duration time.Duration) {
	w.note(host, "cannot use its copy for", duration)
	host.closed = w.now + duration
	host.members[1].Crash()
}

func (w *world) leave(host *machine) {
	w.note(host, "leaves")
	host.leaving = true
	host.node.Leave()
}

// wentOn records that a machine continues alone, unless why is 0.
func (w *world) wentOn(host *machine, why pair.Reason) {
	if why != 0 {
		w.note(host, "goes on alone, for reason", why)
		w.went[why]++
	}
}

// ask makes one node query the other.
func (w *world) ask(host *machine) {
	node := host.node
	asked := w.now
	if host.mute > w.now {
		return
	}

	w.soon(100, func() {
		if !w.awake(host.other) {
			return
		}
		answer := host.other.node.Answer(w.view(host.other), node.Question())
		if host.other.mute > w.now {
			return
		}

		w.soon(100, func() {
			if w.awake(host) && host.node == node {
				why := node.HandleResponse(w.view(host), asked, answer)
				w.wentOn(host, why)
			}
		})
	})
}

// register gives a machine a key on the disk, if it needs one.
func (w *world) register(host *machine) {
	disk := &host.report.Disk
	noticesLoss := !host.key && w.mutation != forgetsLoss
	if disk.Registration == "" || noticesLoss {
		*disk = pair.Disk{
			Registration: w.now.String(),
			Key:          fmt.Sprint(host.id),
			Others:       []string{fmt.Sprint(host.other.id)},
		}
	}
	host.key = true
	host.report.Checked = host.check
}

// work operates a machine's fencing device. A command sent to a power switch takes effect even if
// the sender is off by then.
func (w *world) work(host *machine) {
	if host.runnerStopped {
		return
	}

	power := w.device.PowersOff()
	staysKeyless := w.mutation == keepsKeyless && host.mute > w.now
	checksKey := !power && !host.fencing && w.rng.IntN(10) == 0
	if checksKey && !staysKeyless {
		w.register(host)
	}

	orders, why := host.node.HandleReport(w.view(host), host.report)
	w.wentOn(host, why)
	host.check = orders.Check
	host.report.Off = host.report.Off && (orders.StayOff || host.fencing)
	mayKeep := power || host.key || w.mutation == keepsKeyless
	if orders.Keep > 0 && mayKeep {
		w.checkNoLeader()
		host.tenant.KeepLeases(w.now, orders.Keep)
	}
	if orders.KeepSoon {
		host.tenant.DelayStops(w.now)
	}
	if orders.Fence == "" || orders.Fence == host.report.Order || host.fencing {
		return
	}

	host.fencing = true
	boot := host.boot
	w.soon(3, func() {
		deviceWorks := w.calm || w.rng.IntN(4) > 0
		holdsKey := host.key && host.boot == boot
		done := deviceWorks && (power || holdsKey)
		w.note(host, "fences:", done)
		if done && power {
			w.powerOff(host.other)
		} else if done {
			host.other.key = false
		}

		w.soon(3, func() {
			if host.boot == boot {
				host.fencing = false
				host.report.Order = orders.Fence
				host.report.Done = done || w.mutation == unconfirmed
				if done && power {
					host.report.Off = true
				}
			}
		})
	})
}

// checkNoLeader is called when a machine keeps its group. An arbiter that is at work would not
// know of that lease.
func (w *world) checkNoLeader() {
	if w.mutation != "" && w.mutation != keepsEarly {
		return // the other mutations must be found by the harm that they do later
	}
	for _, host := range w.machines {
		if host.members[0].ServingTerm() != 0 {
			w.Fatalf("a group is kept although machine %d has the leader lease", host.id)
		}
	}
}

// arbitrate performs the cluster leader's duties for failover groups.
func (w *world) arbitrate(leader *machine) {
	term := leader.members[0].ServingTerm()
	if term == 0 {
		return
	}
	if leader.term != term {
		leader.term = term
		leader.arbiter.Begin(term, w.now)
	}

	if leader.node.Status(w.view(leader)).Off {
		leader.arbiter.RecordPowerOff(leader.other.id, w.now)
	}

	for _, host := range w.machines {
		if host != leader {
			reachable := w.awake(host) && max(host.mute, leader.mute) <= w.now
			if !reachable || leader.node.Status(w.view(leader)).Off {
				continue
			}
		}

		host.tenant.WatchdogTimeout = watchdog
		looked := []failover.ProbeReport{{Name: "g", List: w.state.State().Failover[0].ListRevision}}
		report := failover.Report{
			Boot:   fmt.Sprint(host.boot),
			Reset:  watchdog,
			Groups: host.tenant.Report(),
			Probes: looked,
		}
		answer := leader.arbiter.HandleRequest(w.state.State(), host.id, w.now, report)
		host.tenant.HandleAnswer(w.now, answer)
	}

	w.commit(leader.arbiter.PlanLease(w.state.State(), w.now, leader.members[0].ElectionTimeout())...)
	w.commit(leader.arbiter.Plan(w.state.State(), w.now, w.wall())...)
}

// iteration runs one simulation step of a machine.
func (w *world) iteration(host *machine) {
	if host.leaving && w.rng.IntN(50) == 0 {
		w.kill(host)
	}

	keptOff := host.other.report.Off && w.awake(host.other)
	if host.node == nil && max(host.down, host.hung) <= w.now && !keptOff {
		w.note(host, "starts its node")
		host.node = pair.New(fmt.Sprint(host.id, w.now), w.now)
		for _, member := range host.members {
			member.Start()
		}
		w.work(host)
		if w.mutation == justBooted && host.boot > 0 {
			host.members[0].Presume()
			host.members[1].Presume()
		}
	}

	if host.closed != 0 && host.closed <= w.now {
		host.closed = 0
		host.members[1].Start()
	}

	mute := host.mute > w.now || host.leaving || host.other.leaving
	for _, member := range host.members {
		member.Hang(host.hung > w.now)
	}
	host.members[0].Mute(mute || w.leaderless > w.now)
	host.members[1].Mute(mute || host.slow > w.now)

	for _, a := range host.tenant.Next(w.now) {
		w.note(host, "runs the group:", a.Start)
		host.runs = a.Start
		if a.Start {
			host.tenant.RecordStart(&a.Order)
		} else {
			host.tenant.RecordStop("g", a.Order.Epoch, w.now, "")
		}
	}

	if w.awake(host) && w.now%(10*moment) == 0 {
		w.ask(host)
		w.work(host)
		w.arbitrate(host)
		if !host.leaving && host.node.Status(w.view(host)).Blocking {
			w.leave(host)
		}
	}
}

func (w *world) run(duration time.Duration) {
	for end := w.now + duration; w.now < end; {
		w.now += moment
		if !w.calm && w.rng.IntN(int(10*time.Second/moment)) == 0 {
			w.trouble()
		}

		for _, f := range w.later[w.now] {
			f()
		}
		delete(w.later, w.now)

		for _, host := range w.machines {
			w.iteration(host)
		}
		for _, g := range w.groups {
			g.Run(moment)
		}

		if w.machines[0].runs && w.machines[1].runs {
			w.Fatalf("the group runs twice")
		}
	}
}

func (w *world) await(what string, limit time.Duration, reached func() bool) {
	end := w.now + limit
	for !reached() {
		if w.now > end {
			w.Fatalf("waited %v until %s", limit, what)
		}
		w.run(moment)
	}
}

// all reports whether the machine's node runs, with all its members in the given state.
func (m *machine) all(state core.PairState) bool {
	differs := func(member core.SimMember) bool { return member.PairStatus().State != state }
	return m.node != nil && !slices.ContainsFunc(m.members, differs)
}

func (m *machine) serves() bool {
	alone := m.runs && m.all(core.PairAlone)
	return alone && m.members[0].ServingTerm() != 0 && m.members[1].ServingTerm() != 0
}

// starve makes the leases grow to their longest, in some of the worlds.
func (w *world) starve() {
	if !w.starves {
		return
	}
	for _, host := range w.machines {
		host.members[0].Pause(2 * time.Second)
	}
	w.run(4 * time.Second)
}

// history injects and heals faults. Afterwards the pair must be complete again and survive the loss
// of a node.
func (w *world) history() (found finding) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case finding:
			found = p
		default:
			found = finding(fmt.Sprint("panic: ", p))
		}
	}()

	host := w.machines[w.rng.IntN(2)]
	whole := func() bool {
		groupRuns := host.runs || host.other.runs
		return host.all(core.PairReady) && host.other.all(core.PairReady) && groupRuns
	}

	w.calm = true
	w.await("the pair is made", time.Minute, whole)
	w.starve()

	w.calm = false
	host.mute = w.now + 30*time.Second
	host.other.mute = w.now + 30*time.Second
	w.run(3 * time.Minute)
	w.calm = true
	w.run(time.Minute)
	w.await("the pair is whole again", time.Minute, whole)

	host.other.hung = w.now + time.Hour
	w.await("one serves without the other's disk", 50*time.Second, host.serves)
	host.other.hung = 0
	w.await("the disk is back", time.Minute, whole)

	w.closeCopy(host.other, time.Hour)
	w.await("one serves without the other's copy", 30*time.Second, func() bool {
		return host.members[1].ServingTerm() != 0 && host.members[1].PairStatus().State == core.PairAlone
	})
	host.other.closed = w.now
	w.await("the copy is back", time.Minute, whole)

	host = w.machines[w.rng.IntN(2)]
	w.run(5 * time.Second)
	w.starve()
	ran := host.runs
	w.powerOff(host.other)
	host.other.down += time.Hour
	w.await("one serves alone", 30*time.Second, func() bool {
		if ran && !host.runs {
			w.Fatalf("the machine that is left has stopped its group")
		}
		return host.serves()
	})

	w.run(time.Second)
	w.powerOff(host)
	w.run(30 * time.Second)
	if host.runs || !host.all(core.PairWaits) {
		w.Fatalf("a machine that has booted does not wait")
	}

	if err := host.node.Confirm(w.view(host)); err != nil {
		w.Fatalf("%v", err)
	}
	w.await("it serves on a person's word", 5*time.Second, host.serves)

	host.other.down = 0
	w.await("the other is back", time.Minute, whole)
	for _, g := range w.groups {
		g.Settle()
	}
	return ""
}

func TestPairSimulation(t *testing.T) {
	went := map[pair.Reason]int{}
	for seed := range *pairSeeds {
		w := newWorld(t, seed, "")
		if found := w.history(); found != "" {
			t.Fatalf("seed %d, at %v: %s\n%s", seed, w.now, found, strings.Join(w.log[max(0, len(w.log)-30):], ""))
		}
		for why, n := range w.went {
			went[why] += n
		}
	}

	t.Log("went on alone, by reason:", went)
	if len(went) < int(pair.LostCopy) {
		t.Errorf("%d reasons to go on alone have come up, want all %d", len(went), int(pair.LostCopy))
	}
}

// TestPairMutationsAreFound requires each mutation to cause a failure that the checks detect.
func TestPairMutationsAreFound(t *testing.T) {
	harm := regexp.MustCompile("both serve|both lead|was acknowledged|another entry|runs twice|is kept")
	// Each search starts at a seed that was known to succeed, which only saves time.
	firstSeeds := map[mutation]uint64{unconfirmed: 4, justBooted: 4, forgetsLoss: 7, keepsKeyless: 7, keepsEarly: 67}
	for mutation, first := range firstSeeds {
		t.Run(string(mutation), func(t *testing.T) {
			for seed := first; seed < first+100; seed++ {
				if found := newWorld(t, seed, mutation).history(); harm.MatchString(string(found)) {
					t.Logf("seed %d: %s", seed, found)
					return
				}
			}
			t.Error("none of 100 seeds found the mutation")
		})
	}
}

// TestPairLockedOutUnawares has the winner of a fencing race lose its copy, before the loser has
// noticed that its key is gone. The loser lacks acknowledged writes.
func TestPairLockedOutUnawares(t *testing.T) {
	w := newWorld(t, 1 /* seed, for a shared disk */, "")
	loser, winner := w.machines[0], w.machines[1]
	w.calm = true
	w.await("the pair is made", time.Minute, func() bool {
		return loser.all(core.PairReady) && winner.all(core.PairReady)
	})

	loser.runnerStopped = true
	loser.mute = w.now + time.Hour
	winner.mute = w.now + time.Hour
	w.await("one is alone", time.Minute, func() bool { return winner.all(core.PairAlone) })
	w.run(5 * time.Second)

	w.closeCopy(winner, time.Hour)
	loser.mute = 0
	winner.mute = 0
	for _, stopped := range []bool{true, false} {
		loser.runnerStopped = stopped
		w.run(20 * time.Second)
		if state := loser.members[1].PairStatus().State; state == core.PairAlone {
			t.Fatalf("the machine that was locked out has continued alone (runner stopped: %t)", stopped)
		}
	}
}

// TestPairSplit has an administrator declare both machines off. When they reconnect, neither may
// accept the other's log, even after a restart.
func TestPairSplit(t *testing.T) {
	sim := newWorld(t, 0, "")
	sim.calm = true
	sim.unchecked = true
	sim.run(5 * time.Second)

	for _, host := range sim.machines {
		host.mute = sim.now + 10*time.Second
		host.fencing = true
	}
	sim.run(5 * time.Second)
	for _, host := range sim.machines {
		if err := host.node.Confirm(sim.view(host)); err != nil {
			t.Fatal(err)
		}
	}

	a := sim.machines[0]
	b := sim.machines[1]
	for _, want := range []core.PairState{core.PairAlone, core.PairWaits} {
		sim.run(15 * time.Second)
		status := a.node.Status(sim.view(a))
		apart := a.all(want) && len(status.Split) == 2 && b.members[1].ServingTerm() != 0
		stoppedServing := want == core.PairAlone && a.members[1].ServingTerm() == 0
		if !apart || stoppedServing {
			t.Fatalf("the first machine has the status %+v, want the state %v, both groups split, "+
				"and service by each machine that is alone", status, want)
		}
		sim.kill(a)
	}
}

// TestPairWithoutLeader checks that the group keeps running, and that no machine is fenced, while
// the nodes are in contact but the cluster has no leader.
func TestPairWithoutLeader(t *testing.T) {
	w := newWorld(t, 0, "")
	w.calm = true
	w.run(5 * time.Second)
	w.log = nil

	w.leaderless = w.now + 30*time.Second
	w.run(time.Minute)
	runs := w.machines[0].runs || w.machines[1].runs
	if !runs || len(w.log) > 0 {
		t.Errorf("the group runs: %v, want it to run without any event:\n%s", runs, strings.Join(w.log, ""))
	}
}

// TestPairBothDisksHang checks that neither node leaves, because the other could not continue.
func TestPairBothDisksHang(t *testing.T) {
	w := newWorld(t, 0, "")
	w.calm = true
	w.run(5 * time.Second)

	w.machines[0].hung = w.now + 40*time.Second
	w.machines[1].hung = w.now + 42*time.Second
	w.run(time.Minute)
	if log := strings.Join(w.log, ""); strings.Contains(log, "leaves") {
		t.Errorf("a node left, want both to stay:\n%s", log)
	}
}
