// Package groups simulates a cluster with failover groups, from one seed.
package groups

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
	"holdfast/internal/storage/vfs/simdisk"
)

// Mutation is a deliberate bug in failover groups.
type Mutation uint8

// The mutations of failover groups.
const (
	// NoMutation leaves the system unchanged.
	NoMutation Mutation = iota
	// HastyLeader lets a new leader treat nodes that have not contacted it yet as unresponsive.
	HastyLeader
	// LateClock measures a permission's duration from its arrival.
	LateClock
	// AnswerAfterLease lets a deposed leader answer.
	AnswerAfterLease
	// FeedAlways feeds the watchdog regardless of what is running.
	FeedAlways
	// ForgetWatchdog does not wait for the watchdog of a lost holder.
	ForgetWatchdog
	// ForgetRuns lets a killed process restart without knowing which groups it had started.
	ForgetRuns
	// TrustStops treats a group that failed to stop as stopped.
	TrustStops
	// BlindFence treats a machine that could not be powered off as off.
	BlindFence
	// NoLook lets machines report, without checking, that no part of a new group is running on
	// them.
	NoLook
	// HoldLonger lets a holder keep a group for longer than the cluster has recorded.
	HoldLonger
	// FullRespite gives the watchdog a respite although a lease is about to expire.
	FullRespite
	// StayUnmanaged lets a holder acknowledge the end of maintenance without acting on it.
	StayUnmanaged
	// ForgetLongLease stops waiting for long leases as soon as shorter ones are granted.
	ForgetLongLease
	mutations
)

func (m Mutation) String() string {
	return [...]string{
		"none", "hasty leader", "late clock", "answer after lease", "feed always", "forget watchdog", "forget runs",
		"trust stops", "blind fence", "no look", "hold longer", "full respite", "stay unmanaged",
		"forget long lease",
	}[m]
}

// World simulates a cluster with failover groups. The cluster's state machine, the arbiter and the
// lease holders are the real implementations. Raft is reduced to its guarantees, which the other
// simulations check. World checks that an exclusive group never runs on two machines at the same
// time, and that all groups run once the cluster is healthy again.
type World struct {
	rand     *rand.Rand
	mutation Mutation
	now      time.Duration
	state    *cluster.Machine
	index    uint64
	machines []*machine
	calls    []call

	arbiter      failover.Arbiter
	term         uint64
	hasWatchdogs bool              // the machines have watchdogs
	timingVaries bool              // machines are starved, and the tick is changed
	leader       int               // the leader's machine, or -1
	leaseEnd     time.Duration     // when a deposed leader's lease ends; 0 unless it is deposed
	nextElection time.Duration     // the earliest start of the next leader
	pending      []cluster.Command // proposed, and not yet committed
	calm         bool              // no more faults are injected
	former       former
	starts       int
	log          []string
}

// machine is one node with its watchdog and its failover group process.
type machine struct {
	number      uint64
	rate        float64 // clock rate
	boot        int
	offUntil    time.Duration
	cutUntil    time.Duration
	pausedUntil time.Duration
	killedUntil time.Duration
	slowUntil   time.Duration // its Raft groups have their slowest timing until then
	nextReport  time.Duration
	fedAt       time.Duration
	armed       bool
	holder      *failover.LeaseHolder
	runs        map[string]bool
	jobs        []job
	stuckUntil  map[string]time.Duration // groups that cannot be stopped, and until when
	hung        map[string]bool          // groups that only a reset can stop
	others      []failover.Other         // as last reported by the cluster
	strays      map[string]time.Duration // when the groups that belong to other machines will have stopped
	upSince     time.Duration
	fences      []*fence
}

// fence is an order for one machine to power off another.
type fence struct {
	failover.Fence
	end    time.Duration
	report failover.FenceReport
}

// job is a start or stop in progress.
type job struct {
	action failover.Action
	end    time.Duration
}

// former is a deposed leader that does not know about its successor.
type former struct {
	arbiter failover.Arbiter
	state   *cluster.State
	until   time.Duration
}

// call is a request in transit to the leader, or a reply in transit back.
type call struct {
	at     time.Duration
	from   *machine
	boot   int
	asked  time.Duration
	leader int
	former bool
	report failover.Report
	answer *failover.Answer
}

const (
	step       = 50 * time.Millisecond
	resetAfter = 10 * time.Second
	// slowestElection is the election timeout that goes with config.MaxLease.
	slowestElection = config.MaxLease * 10 / 9
)

// New creates a simulation that is determined by its seed.
func New(seed uint64, mutation Mutation) *World {
	state, err := cluster.OpenMachine(simdisk.New(seed), "state.json", func(*cluster.State) {})
	if err != nil {
		panic(err)
	}
	world := &World{rand: rand.New(rand.NewPCG(seed, 0xfa11)), mutation: mutation, state: state, leader: -1}
	world.formCluster()
	world.arbiter.Begin(0, 0)

	// Most runs keep the shortest lease, because a longer one hides bugs that need it to expire.
	world.timingVaries = seed%4 == 2

	// Runs have watchdogs, fencing devices, or both.
	const onlyFencing, onlyWatchdogs = 0, 2
	guard := world.rand.IntN(3)
	world.hasWatchdogs = guard != onlyFencing
	if guard != onlyWatchdogs {
		for _, node := range world.machines {
			change := &cluster.SetNode{Name: fmt.Sprintf("n%d", node.number), Fence: &config.Fence{Agent: "fence_sim"}}
			world.commit(cluster.Command{SetNode: change})
		}
	}

	// An administrator has already started some groups manually.
	for _, name := range names {
		if i := world.rand.IntN(6); i < len(world.machines) {
			world.machines[i].runs[name] = true
		}
	}
	world.createGroups()
	return world
}

// formCluster creates three machines, and a cluster that has them as its nodes.
func (w *World) formCluster() {
	node := cluster.Node{Number: 1, Name: "n1", Peer: "10.0.0.1:7420", MaxVersion: clusterversion.Newest}
	timing := config.Timing{Tick: config.Duration(20 * time.Millisecond), Election: 10}
	w.commit(cluster.Command{Init: &cluster.Init{ID: "id", Name: "sim", Node: node, Timing: timing}})

	for number := uint64(1); number <= 3; number++ {
		if number > 1 {
			node.Name = fmt.Sprintf("n%d", number)
			node.Peer = fmt.Sprintf("10.0.0.%d:7420", number)
			token := &cluster.Token{
				ID:      node.Name,
				Hash:    []byte("h"),
				Role:    cluster.RoleData,
				Expires: w.wall().Add(time.Hour),
			}
			w.commit(cluster.Command{AddToken: token})
			w.commit(cluster.Command{AddNode: &cluster.AddNode{Token: node.Name, Hash: []byte("h"), Node: node}})
		}

		w.machines = append(w.machines, &machine{
			number:     number,
			rate:       0.995 + w.rand.Float64()/100,
			holder:     new(failover.LeaseHolder),
			runs:       map[string]bool{},
			hung:       map[string]bool{},
			stuckUntil: map[string]time.Duration{},
			strays:     map[string]time.Duration{},
		})
	}
}

// names lists the groups' names.
var names = []string{"x", "y"}

// createGroups creates the missing groups.
func (w *World) createGroups() {
	for _, name := range names {
		if w.state.State().FailoverGroup(name) == nil {
			w.commit(cluster.Command{SetGroup: &cluster.SetGroup{New: true, Spec: w.spec(name)}})
		}
	}
}

// spec returns a group with a random resource, hold time and preference.
func (w *World) spec(name string) config.GroupSpec {
	spec := config.NewGroup(name)
	spec.Resources = []config.GroupResource{{Systemd: fmt.Sprintf("%s%d.service", name, w.rand.IntN(2))}}
	holdTimes := []time.Duration{0, config.MinHoldTime, 25 * time.Second}
	spec.HoldTime = config.Duration(holdTimes[w.rand.IntN(len(holdTimes))])
	if w.rand.IntN(2) == 0 {
		spec.Prefer = []string{"n1"}
		spec.Failback = config.Failback{Policy: config.FailbackAuto, After: config.Duration(5 * time.Second)}
	}
	return spec
}

func (w *World) wall() time.Time { return time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).Add(w.now) }

func (w *World) commit(cmd cluster.Command) {
	cmd.Time = w.wall()
	cmd.By = "sim"
	entry, err := cmd.Encode()
	if err != nil {
		panic(err)
	}

	w.index++
	if _, err := w.state.Apply(w.index, entry); err != nil {
		panic(err)
	}
}

func (w *World) note(format string, args ...any) {
	w.log = append(w.log, fmt.Sprintf("%8.2f ", w.now.Seconds())+fmt.Sprintf(format, args...))
}

// clock returns the time on the machine's own clock, which drifts.
func (m *machine) clock(now time.Duration) time.Duration {
	return time.Hour + time.Duration(float64(now)*m.rate)
}

func (w *World) between(least, most time.Duration) time.Duration {
	return least + time.Duration(w.rand.Int64N(int64(most-least)))
}

// Run runs the simulation and returns any violation.
func (w *World) Run() error {
	const faultsEnd, runEnd = 4 * time.Minute, 20 * time.Minute
	for ; w.now < runEnd; w.now += step {
		w.calm = w.now > faultsEnd
		w.createGroups()
		if !w.calm {
			w.injectFault()
		} else {
			w.endMaintenance()
		}

		w.lead()
		w.deliver()
		for _, node := range w.machines {
			w.step(node)
		}

		if err := w.check(); err != nil {
			return err
		}
		if w.calm && w.now > faultsEnd+time.Minute && w.allRun() {
			return nil
		}
	}
	return fmt.Errorf("not all groups run after %v without trouble; the last that happened:\n%s",
		runEnd-faultsEnd, w.tail())
}

// tail returns the last lines of the log.
func (w *World) tail() string { return strings.Join(w.log[max(0, len(w.log)-40):], "\n") }

// allRun reports whether every group runs on a machine that is not starting or stopping anything.
func (w *World) allRun() bool {
	if w.hangs() {
		return false
	}

	for _, group := range w.state.State().Failover {
		runsSteadily := func(node *machine) bool { return node.runs[group.Spec.Name] && len(node.jobs) == 0 }
		if !slices.ContainsFunc(w.machines, runsSteadily) {
			return false
		}
	}
	return true
}

// check returns an error if a group runs on several machines.
func (w *World) check() error {
	for _, group := range w.state.State().Failover {
		var on []string
		for _, node := range w.machines {
			if node.runs[group.Spec.Name] {
				on = append(on, fmt.Sprint(node.number))
			}
		}

		if len(on) > 1 {
			return fmt.Errorf("group %s runs on the machines %s at a time:\n%s",
				group.Spec.Name, strings.Join(on, " and "), w.tail())
		}
	}
	return nil
}

// injectFault occasionally injects a fault into the cluster.
func (w *World) injectFault() {
	if w.timingVaries {
		w.changeTiming()
	}
	if w.rand.IntN(int(4*time.Second/step)) > 0 {
		return
	}

	node := w.machines[w.rand.IntN(len(w.machines))]
	name := names[w.rand.IntN(len(names))]
	switch w.rand.IntN(16) {
	case 0:
		w.powerOff(node, "loses its power")
	case 1:
		node.cutUntil = w.now + w.between(time.Second, 40*time.Second)
		w.note("machine %d is cut off until %.2f", node.number, node.cutUntil.Seconds())
	case 2:
		node.pausedUntil = w.now + w.between(time.Second, 40*time.Second)
		w.note("the process on machine %d is stopped until %.2f", node.number, node.pausedUntil.Seconds())
	case 3:
		w.kill(node)
	case 4:
		w.depose()
	case 5:
		node.stuckUntil[name] = w.now + w.between(time.Second, time.Minute)
		w.note("%s cannot be stopped on machine %d until %.2f", name, node.number, node.stuckUntil[name].Seconds())
	case 6:
		if node.runs[name] {
			w.note("%s fails on machine %d", name, node.number)
			node.holder.RecordFailure(name, w.state.State().FailoverGroup(name).Epoch, "its monitor failed")
		}
	case 7:
		standby := w.rand.IntN(2) == 0
		w.commit(cluster.Command{SetNode: &cluster.SetNode{Name: fmt.Sprintf("n%d", node.number), Standby: &standby}})
		w.note("standby of machine %d: %v", node.number, standby)
	case 8:
		w.commit(cluster.Command{EndGroup: &cluster.EndGroup{Name: name, Next: node.number, Why: "moved"}})
		w.note("%s is to move to machine %d", name, node.number)
	case 9:
		w.commit(cluster.Command{SetGroup: &cluster.SetGroup{Spec: w.spec(name)}})
		w.note("%s is changed", name)
	case 10:
		if w.hangs() {
			return
		}
		w.commit(cluster.Command{RemoveGroup: &cluster.RemoveGroup{Name: name}})
		w.note("%s is deleted", name)
	case 11:
		w.suspend()
	case 12:
		w.hang(node, name)
	case 13:
		spec := w.state.State().FailoverGroup(name).Spec
		spec.Unmanaged = !spec.Unmanaged
		w.commit(cluster.Command{SetGroup: &cluster.SetGroup{Spec: spec}})
		w.note("%s is unmanaged: %v", name, spec.Unmanaged)
	case 14:
		w.moveByHand(w.state.State().FailoverGroup(name), node)
	case 15:
		w.stopStrays(w.state.State().FailoverGroup(name))
	}
}

// changeTiming occasionally starves a machine, or changes the tick.
func (w *World) changeTiming() {
	switch w.rand.IntN(int(time.Minute / step)) {
	case 0, 1:
		node := w.machines[w.rand.IntN(len(w.machines))]
		node.slowUntil = w.now + w.between(time.Second, 30*time.Second)
		w.note("machine %d is starved until %.2f", node.number, node.slowUntil.Seconds())
	case 2:
		ticks := []time.Duration{10 * time.Millisecond, 20 * time.Millisecond, 300 * time.Millisecond}
		w.setTick(ticks[w.rand.IntN(len(ticks))])
	}
}

// setTick lets an administrator change the tick.
func (w *World) setTick(tick time.Duration) {
	state := w.state.State()
	spec := state.Spec()
	spec.Tick = config.Duration(tick)
	w.commit(cluster.Command{ApplySpec: &cluster.ApplySpec{Base: state.Revision, Spec: *spec}})
	w.note("the tick is %v", w.state.State().Tick)
}

// electionTimeout returns a machine's present election timeout, which also bounds its leader lease.
func (w *World) electionTimeout(node *machine) time.Duration {
	if node.slowUntil > w.now {
		return slowestElection
	}
	floor := w.state.State().TimingInForce()
	return floor.ElectionTimeout()
}

// moveByHand lets an administrator move an unmanaged group without telling the cluster, once its
// holder has let go of it.
func (w *World) moveByHand(group *cluster.FailoverGroup, to *machine) {
	if !group.Spec.Unmanaged || group.Holder == 0 {
		return
	}
	if to.offUntil > w.now || to.holder.Has(group.Spec.Name) || w.hangs() {
		return
	}

	hasLetGo := func(report failover.GroupReport) bool {
		current := report.Name == group.Spec.Name && report.List == group.ListRevision
		return current && report.Unmanaged && report.State == failover.Running
	}
	if !slices.ContainsFunc(w.machines[group.Holder-1].holder.Report(), hasLetGo) {
		return
	}

	for _, node := range w.machines {
		delete(node.runs, group.Spec.Name)
	}
	to.runs[group.Spec.Name] = true
	w.note("%s is moved to machine %d by hand", group.Spec.Name, to.number)
}

// stopStrays lets an administrator stop what keeps a group from being managed again.
func (w *World) stopStrays(group *cluster.FailoverGroup) {
	if !group.Unmanaged || group.Holder == 0 {
		return
	}
	for _, node := range w.machines {
		if group.Holder != node.number && !node.holder.Has(group.Spec.Name) {
			delete(node.runs, group.Spec.Name)
		}
	}
}

func (w *World) endMaintenance() {
	for _, group := range w.state.State().Failover {
		w.stopStrays(&group)
		if group.Spec.Unmanaged {
			group.Spec.Unmanaged = false
			w.commit(cluster.Command{SetGroup: &cluster.SetGroup{Spec: group.Spec}})
		}
	}
}

// hang makes a group's storage hang permanently on its holder. An administrator would have to
// intervene if that happened to two groups at the same time, or to a deleted group.
func (w *World) hang(node *machine, name string) {
	holds := node.runs[name] && node.holder.Has(name)
	if holds && !w.hangs() && !w.state.State().FailoverGroup(name).Deleted {
		w.note("the storage of %s hangs on machine %d", name, node.number)
		node.hung[name] = true
	}
}

func (w *World) hangs() bool {
	return slices.ContainsFunc(w.machines, func(node *machine) bool { return len(node.hung) > 0 })
}

// suspend pauses everything for a while, including watchdogs, as when the host of all machines is
// suspended.
func (w *World) suspend() {
	duration := w.between(time.Second, time.Minute)
	skipped := duration.Truncate(step)
	w.now += skipped
	for _, node := range w.machines {
		node.fedAt += time.Duration(float64(skipped) * node.rate)
	}
	w.note("all machines have stood still for %v", duration)
}

// powerOff turns a machine off for a while. It comes back with nothing running.
func (w *World) powerOff(node *machine, why string) {
	w.note("machine %d %s", node.number, why)
	node.offUntil = w.now + w.between(time.Second, 40*time.Second)
	node.boot++
	node.upSince = node.offUntil

	node.fences = nil
	node.holder = new(failover.LeaseHolder)
	node.jobs = nil
	node.armed = false
	node.pausedUntil = 0
	node.killedUntil = 0
	node.others = nil
	clear(node.runs)
	clear(node.stuckUntil)
	clear(node.hung)
	clear(node.strays)

	if w.leader >= 0 && w.machines[w.leader] == node {
		w.depose()
	}
}

// kill kills the failover group process. Its groups keep running, and so does the watchdog.
func (w *World) kill(node *machine) {
	w.note("the process on machine %d is killed", node.number)
	node.others = nil
	node.killedUntil = w.now + w.between(100*time.Millisecond, 5*time.Second)
	node.pausedUntil = 0
	node.jobs = nil

	file, err := node.holder.Save()
	if err != nil {
		panic(err)
	}
	node.holder = new(failover.LeaseHolder)
	if w.mutation == ForgetRuns {
		return
	}
	if err := node.holder.Load(file); err != nil {
		panic(err)
	}
}

// depose ends a leader's term. The leader keeps its lease for a while, and the next leader starts
// after that.
func (w *World) depose() {
	if w.leader < 0 || w.leaseEnd > 0 {
		return
	}
	timeout := w.electionTimeout(w.machines[w.leader])
	w.leaseEnd = w.now + w.between(0, timeout)
	w.nextElection = w.leaseEnd + w.between(0, max(2*time.Second, 3*timeout))
}

// lead replaces a leader that is gone, and lets the current one commit and propose.
func (w *World) lead() {
	if w.leader >= 0 && w.leaseEnd == 0 && w.machines[w.leader].cutUntil > w.now {
		w.depose()
	}
	leaseEnded := w.leaseEnd > 0 && w.now >= w.leaseEnd
	if leaseEnded && w.leader >= 0 && w.now >= w.nextElection {
		w.leader = -1
	}

	if w.leader < 0 && w.now >= w.nextElection {
		for _, i := range w.rand.Perm(len(w.machines)) {
			if node := w.machines[i]; node.offUntil <= w.now && node.cutUntil <= w.now {
				w.beginTerm(i)
				break
			}
		}
	}
	if w.leader < 0 || w.leaseEnd > 0 {
		return
	}

	for _, cmd := range w.pending {
		w.commit(cmd)
	}
	w.pending = nil

	if w.now%(200*time.Millisecond) == 0 {
		resized := w.planLease()
		planned := w.arbiter.Plan(w.state.State(), w.now, w.wall())
		w.pending = slices.Concat(resized, planned)
		for _, cmd := range w.pending {
			b, _ := cmd.Encode()
			w.note("proposed: %s", b)
		}
	}
}

// planLease returns the leader's command, if any, that changes the length of the leases.
func (w *World) planLease() []cluster.Command {
	state := w.state.State()
	if lease := state.GroupLease; w.mutation == ForgetLongLease && lease.Former != 0 {
		forget := &cluster.SetGroupLease{Revision: lease.Revision, Length: lease.Length, FormerEnded: true}
		return []cluster.Command{{SetGroupLease: forget}}
	}
	return w.arbiter.PlanLease(state, w.now, w.electionTimeout(w.machines[w.leader]))
}

// beginTerm makes the machine with the given index the leader.
func (w *World) beginTerm(leader int) {
	// Each of the previous leader's proposals is either in the new leader's log or lost.
	for _, cmd := range w.pending {
		if w.rand.IntN(2) == 0 {
			w.commit(cmd)
		}
	}
	w.pending = nil
	w.leader = leader
	w.leaseEnd = 0

	began := w.now
	if w.mutation == HastyLeader {
		began -= time.Minute
	}
	if w.mutation == AnswerAfterLease {
		w.former = former{arbiter: w.arbiter, state: w.state.State(), until: w.now + time.Minute}
	}

	w.term++
	w.arbiter.Begin(w.term, began)

	// A hasty leader plans through the time that it claims to have led. Otherwise it would detect
	// that it had been paused.
	for ; began < w.now; began += time.Second {
		w.arbiter.Plan(&cluster.State{}, began, w.wall())
	}
	w.note("machine %d leads", w.machines[leader].number)
}

// deliver delivers requests to the leader, and replies back.
func (w *World) deliver() {
	calls := w.calls
	w.calls = nil

	for _, call := range calls {
		if call.at > w.now {
			w.calls = append(w.calls, call)
			continue
		}
		if call.boot != call.from.boot || call.from.cutUntil > w.now {
			continue
		}

		hasLease := w.leaseEnd == 0 || w.now < w.leaseEnd
		switch {
		case call.answer != nil:
			w.deliverAnswer(call)
		case call.former:
			answer := w.former.arbiter.HandleRequest(w.former.state, call.from.number, w.now, call.report)
			call.answer = &answer
			w.calls = append(w.calls, call)
		case call.leader == w.leader && hasLease:
			answer := w.arbiter.HandleRequest(w.state.State(), call.from.number, w.now, call.report)
			w.arbiter.SetDependents(call.from.number, nil)
			call.answer = &answer
			call.at = w.now + w.delay()
			w.calls = append(w.calls, call)
		}
	}
}

// deliverAnswer passes a reply to the process that has asked. A paused process reads it when it
// resumes, and a killed one never does.
func (w *World) deliverAnswer(reply call) {
	node := reply.from
	if node.pausedUntil > w.now {
		w.calls = append(w.calls, reply)
		return
	}
	if node.killedUntil > w.now {
		return
	}

	asked := reply.asked
	if w.mutation == LateClock {
		asked = node.clock(w.now)
	}
	for i := range reply.answer.Groups {
		w.mutate(node, &reply.answer.Groups[i])
	}

	node.holder.HandleAnswer(asked, *reply.answer)
	if reply.answer.For > 0 {
		node.others = reply.answer.Others
		w.orderFences(node, reply.answer.Fences)
	}
}

// mutate applies the mutation to an order that a machine has received.
func (w *World) mutate(node *machine, order *failover.Order) {
	switch w.mutation {
	case HoldLonger:
		order.Extension += 20 * time.Second
	case StayUnmanaged:
		wasUnmanaged := func(r failover.GroupReport) bool { return r.Epoch == order.Epoch && r.Unmanaged }
		order.Unmanaged = order.Unmanaged || slices.ContainsFunc(node.holder.Report(), wasUnmanaged)
	}
}

// delay returns a message's transit time, which is usually short but occasionally seconds.
func (w *World) delay() time.Duration {
	if !w.calm && w.rand.IntN(10) == 0 {
		return w.between(0, 8*time.Second)
	}
	return w.between(0, 50*time.Millisecond)
}

// step advances a machine by one time step.
func (w *World) step(node *machine) {
	if node.offUntil > w.now {
		return
	}
	now := node.clock(w.now)
	if node.armed && now-node.fedAt > resetAfter {
		w.powerOff(node, "is reset by its watchdog")
		return
	}
	if node.pausedUntil > w.now || node.killedUntil > w.now {
		return
	}

	w.executeFences(node)
	if w.hasWatchdogs {
		w.feedWatchdog(node, now)
	}
	w.finishJobs(node, now)
	w.stopOthersGroups(node)
	w.beginJobs(node, now)

	if node.nextReport <= w.now {
		node.nextReport = w.now + time.Second
		w.sendReport(node, now)
	}
}

// feedWatchdog feeds a machine's watchdog, if its lease holder allows that.
func (w *World) feedWatchdog(node *machine, now time.Duration) {
	if !node.holder.MayFeed(now) && w.mutation != FeedAlways {
		return
	}

	node.holder.WatchdogTimeout = resetAfter
	node.armed = true
	node.fedAt = now + node.holder.Respite(now)

	switch w.mutation {
	case FullRespite:
		node.fedAt = now + node.holder.Respite(0)
	case ForgetWatchdog:
		node.holder.WatchdogTimeout = 1
	}
}

// beginJobs begins the starts and stops that a machine's lease holder asks for. Each replaces its
// group's job in progress.
func (w *World) beginJobs(node *machine, now time.Duration) {
	for _, action := range node.holder.Next(now) {
		name := action.Order.Spec.Name
		node.dropJob(name)
		node.jobs = append(node.jobs, job{action: action, end: w.now + w.between(0, 8*time.Second)})

		if action.Start && !action.Order.Unmanaged {
			w.starts++
			w.note("machine %d starts %s, epoch %d", node.number, name, action.Order.Epoch)
			node.runs[name] = true
		}
	}
}

func (m *machine) dropJob(group string) {
	m.jobs = slices.DeleteFunc(m.jobs, func(j job) bool { return j.action.Order.Spec.Name == group })
}

// sendReport sends the state of a machine to the leader.
func (w *World) sendReport(node *machine, now time.Duration) {
	report := failover.Report{
		Boot:   fmt.Sprint(node.boot),
		Reset:  node.holder.WatchdogTimeout,
		Groups: node.holder.Report(),
		Probes: w.probe(node),
		Up:     10*time.Minute + w.now - node.upSince,

		ElectionTimeout: w.electionTimeout(node),
	}
	for i := range report.Groups {
		group := &report.Groups[i]
		group.Hangs = node.hung[group.Name]
		if recorded := w.state.State().FailoverGroup(group.Name); w.mutation == StayUnmanaged && recorded != nil {
			group.Unmanaged = recorded.Unmanaged
		}
	}
	for _, order := range node.fences {
		report.Fences = append(report.Fences, order.report)
	}

	w.calls = append(w.calls, call{
		at:     w.now + w.delay(),
		from:   node,
		boot:   node.boot,
		asked:  now,
		leader: w.leader,
		former: w.now < w.former.until && node.number == 1,
		report: report,
	})
}

// probe reports which groups are running on a machine that does not hold them.
func (w *World) probe(node *machine) []failover.ProbeReport {
	var all []failover.ProbeReport
	for _, other := range node.others {
		probe := failover.ProbeReport{Name: other.Spec.Name, List: other.List}
		if node.runs[probe.Name] && w.mutation != NoLook {
			probe.Runs = probe.Name
		}
		if !node.holder.Has(probe.Name) {
			all = append(all, probe)
		}
	}
	return all
}

// orderFences tells a machine to power off other machines.
func (w *World) orderFences(node *machine, fences []failover.Fence) {
	for _, order := range fences {
		// Without an ID, the machine only rechecks the device.
		if order.Order == "" {
			for _, known := range node.fences {
				if known.Node == order.Node {
					known.report.Problem = ""
				}
			}
			continue
		}

		if slices.ContainsFunc(node.fences, func(known *fence) bool { return known.Order == order.Order }) {
			continue
		}
		w.note("machine %d begins to turn machine %d off", node.number, order.Node)
		node.fences = append(node.fences, &fence{
			Fence:  order,
			end:    w.now + w.between(0, 5*time.Second),
			report: failover.FenceReport{Node: order.Node},
		})
	}
}

// executeFences powers off the machines whose fencing is due.
func (w *World) executeFences(node *machine) {
	for _, order := range node.fences {
		if order.end > w.now || order.report.Order != "" {
			continue
		}

		works := w.calm || w.rand.IntN(3) > 0
		if target := w.machines[order.Node-1]; works && target.offUntil <= w.now {
			w.powerOff(target, fmt.Sprintf("is turned off by machine %d", node.number))
		}

		order.report.Order = order.Order
		order.report.Done = works || w.mutation == BlindFence
		if !works {
			order.report.Problem = "no route to host"
		}
	}
}

// stopOthersGroups stops the groups that belong to other machines.
func (w *World) stopOthersGroups(node *machine) {
	for _, other := range node.others {
		name := other.Spec.Name
		switch end := node.strays[name]; {
		case !other.Held || !node.runs[name] || node.holder.Has(name):
			delete(node.strays, name)
		case end == 0:
			node.strays[name] = w.now + w.between(0, 8*time.Second)
		case end <= w.now && node.stuckUntil[name] <= w.now:
			w.note("machine %d has stopped %s, which belongs to another", node.number, name)
			delete(node.runs, name)
			delete(node.strays, name)
		}
	}
}

// finishJobs completes a machine's finished jobs.
func (w *World) finishJobs(node *machine, now time.Duration) {
	for _, job := range slices.Clone(node.jobs) {
		if job.end > w.now {
			continue
		}
		order := job.action.Order
		name := order.Spec.Name
		node.dropJob(name)

		stopFails := node.stuckUntil[name] > w.now
		admitsFailure := stopFails && w.mutation != TrustStops
		switch {
		case job.action.Start:
			node.holder.RecordStart(&order)
		case node.hung[name] || admitsFailure:
			node.holder.RecordStop(name, order.Epoch, now, "the device is busy")
		case stopFails:
			// TrustStops reports success, although the group still runs.
			node.holder.RecordStop(name, order.Epoch, now, "")
		default:
			w.note("machine %d has stopped %s", node.number, name)
			delete(node.runs, name)
			node.holder.RecordStop(name, order.Epoch, now, "")
		}
	}
}
