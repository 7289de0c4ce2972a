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
	mutations
)

func (m Mutation) String() string {
	return [...]string{"none", "hasty leader", "late clock", "answer after lease", "feed always", "forget watchdog", "forget runs", "trust stops", "blind fence", "no look", "hold longer", "full respite", "stay unmanaged"}[m]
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
	hasWatchdogs bool // the machines have watchdogs
	leader       int  // the leader's machine, or -1
	lost         time.Duration
	next         time.Duration
	pending      []cluster.Command
	calm         bool
	former       former
	starts       int
	log          []string
}

// machine is one node with its watchdog and its failover group process.
type machine struct {
	number uint64
	rate   float64 // clock rate
	boot   int
	off    time.Duration // powered off until this time
	cut    time.Duration
	paused time.Duration
	killed time.Duration
	ask    time.Duration
	fed    time.Duration
	armed  bool
	tenant *failover.LeaseHolder
	runs   map[string]bool
	jobs   []job
	bad    map[string]time.Duration // groups that cannot be stopped, and until when
	hung   map[string]bool          // groups that only a reset can stop
	others []failover.Other         // as last reported by the cluster
	strays map[string]time.Duration // when the groups that belong to other machines will have stopped
	up     time.Duration            // up since this time
	fences []*fence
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
	lease      = 200 * time.Millisecond
)

// New creates a simulation that is determined by its seed.
func New(seed uint64, m Mutation) *World {
	f := &World{rand: rand.New(rand.NewPCG(seed, 0xfa11)), mutation: m, leader: -1}
	var err error
	if f.state, err = cluster.OpenMachine(simdisk.New(seed), "state.json", func(*cluster.State) {}); err != nil {
		panic(err)
	}
	node := cluster.Node{Number: 1, Name: "n1", Peer: "10.0.0.1:7420", MaxVersion: clusterversion.Newest}
	f.commit(cluster.Command{Init: &cluster.Init{ID: "id", Name: "sim", Node: node, Timing: config.Timing{Tick: config.Duration(20 * time.Millisecond), Election: 10}}})
	for i := range 3 {
		n := uint64(i + 1)
		if i > 0 {
			node.Name, node.Peer = fmt.Sprintf("n%d", n), fmt.Sprintf("10.0.0.%d:7420", n)
			f.commit(cluster.Command{AddToken: &cluster.Token{ID: node.Name, Hash: []byte("h"), Role: cluster.RoleData, Expires: f.wall().Add(time.Hour)}})
			f.commit(cluster.Command{AddNode: &cluster.AddNode{Token: node.Name, Hash: []byte("h"), Node: node}})
		}
		f.machines = append(f.machines, &machine{number: n, rate: 0.995 + f.rand.Float64()/100, tenant: new(failover.LeaseHolder), runs: map[string]bool{}, hung: map[string]bool{}, bad: map[string]time.Duration{}, strays: map[string]time.Duration{}})
	}
	f.arbiter.Begin(0, 0)
	// Runs have watchdogs, fencing devices, or both.
	guard := f.rand.IntN(3)
	f.hasWatchdogs = guard > 0
	for _, m := range f.machines {
		if guard < 2 {
			f.commit(cluster.Command{SetNode: &cluster.SetNode{Name: fmt.Sprintf("n%d", m.number), Fence: &config.Fence{Agent: "fence_sim"}}})
		}
	}
	for _, name := range names {
		// An administrator has already started some groups manually.
		if i := f.rand.IntN(6); i < len(f.machines) {
			f.machines[i].runs[name] = true
		}
	}
	f.make()
	return f
}

// names lists the groups' names.
var names = []string{"x", "y"}

// make creates the missing groups.
func (f *World) make() {
	for _, name := range names {
		if f.state.State().FailoverGroup(name) == nil {
			f.commit(cluster.Command{SetGroup: &cluster.SetGroup{New: true, Spec: f.spec(name)}})
		}
	}
}

func (f *World) spec(name string) config.GroupSpec {
	g := config.NewGroup(name)
	g.Resources = []config.GroupResource{{Systemd: fmt.Sprintf("%s%d.service", name, f.rand.IntN(2))}}
	g.HoldTime = config.Duration([]time.Duration{0, config.MinHoldTime, 25 * time.Second}[f.rand.IntN(3)])
	if f.rand.IntN(2) == 0 {
		g.Prefer = []string{"n1"}
		g.Failback = config.Failback{Policy: config.FailbackAuto, After: config.Duration(5 * time.Second)}
	}
	return g
}

func (f *World) wall() time.Time { return time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).Add(f.now) }

func (f *World) commit(cmd cluster.Command) {
	cmd.Time = f.wall()
	cmd.By = "sim"
	entry, err := cmd.Encode()
	if err != nil {
		panic(err)
	}
	f.index++
	if _, err := f.state.Apply(f.index, entry); err != nil {
		panic(err)
	}
}

func (f *World) note(format string, args ...any) {
	f.log = append(f.log, fmt.Sprintf("%8.2f ", f.now.Seconds())+fmt.Sprintf(format, args...))
}

func (m *machine) clock(now time.Duration) time.Duration {
	return time.Hour + time.Duration(float64(now)*m.rate)
}

func (f *World) between(least, most time.Duration) time.Duration {
	return least + time.Duration(f.rand.Int64N(int64(most-least)))
}

// Run runs the simulation and returns any violation.
func (f *World) Run() error {
	const faults, all = 4 * time.Minute, 20 * time.Minute
	for ; f.now < all; f.now += step {
		f.calm = f.now > faults
		f.make()
		if !f.calm {
			f.injectFault()
		} else {
			f.endMaintenance()
		}
		f.lead()
		f.deliver()
		for _, m := range f.machines {
			f.step(m)
		}
		if err := f.check(); err != nil {
			return err
		}
		if f.calm && f.now > faults+time.Minute && f.allRun() {
			return nil
		}
	}
	return fmt.Errorf("not all groups run after %v without trouble; the last that happened:\n%s", all-faults, f.tail())
}

func (f *World) tail() string { return strings.Join(f.log[max(0, len(f.log)-40):], "\n") }

func (f *World) allRun() bool {
	return !f.hangs() && !slices.ContainsFunc(f.state.State().Failover, func(g cluster.FailoverGroup) bool {
		return !slices.ContainsFunc(f.machines, func(m *machine) bool { return m.runs[g.Spec.Name] && len(m.jobs) == 0 })
	})
}

func (f *World) check() error {
	for _, g := range f.state.State().Failover {
		var on []string
		for _, m := range f.machines {
			if m.runs[g.Spec.Name] {
				on = append(on, fmt.Sprint(m.number))
			}
		}
		if len(on) > 1 {
			return fmt.Errorf("group %s runs on the machines %s at a time:\n%s", g.Spec.Name, strings.Join(on, " and "), f.tail())
		}
	}
	return nil
}

// injectFault occasionally injects a fault into the cluster.
func (f *World) injectFault() {
	if f.rand.IntN(int(4*time.Second/step)) > 0 {
		return
	}
	m, g := f.machines[f.rand.IntN(len(f.machines))], names[f.rand.IntN(2)]
	switch f.rand.IntN(16) {
	case 0:
		f.powerOff(m, "loses its power")
	case 1:
		m.cut = f.now + f.between(time.Second, 40*time.Second)
		f.note("machine %d is cut off until %.2f", m.number, m.cut.Seconds())
	case 2:
		m.paused = f.now + f.between(time.Second, 40*time.Second)
		f.note("the process on machine %d is stopped until %.2f", m.number, m.paused.Seconds())
	case 3:
		f.kill(m)
	case 4:
		f.depose()
	case 5:
		m.bad[g] = f.now + f.between(time.Second, time.Minute)
		f.note("%s cannot be stopped on machine %d until %.2f", g, m.number, m.bad[g].Seconds())
	case 6:
		if r := f.state.State().FailoverGroup(g); m.runs[g] {
			f.note("%s fails on machine %d", g, m.number)
			m.tenant.Failed(g, r.Epoch, "its monitor failed")
		}
	case 7:
		standby := f.rand.IntN(2) == 0
		f.commit(cluster.Command{SetNode: &cluster.SetNode{Name: fmt.Sprintf("n%d", m.number), Standby: &standby}})
		f.note("standby of machine %d: %v", m.number, standby)
	case 8:
		f.commit(cluster.Command{EndGroup: &cluster.EndGroup{Name: g, Next: m.number, Why: "moved"}})
		f.note("%s is to move to machine %d", g, m.number)
	case 9:
		f.commit(cluster.Command{SetGroup: &cluster.SetGroup{Spec: f.spec(g)}})
		f.note("%s is changed", g)
	case 10:
		if f.hangs() {
			return
		}
		f.commit(cluster.Command{RemoveGroup: &cluster.RemoveGroup{Name: g}})
		f.note("%s is deleted", g)
	case 11:
		f.suspend()
	case 12:
		f.hang(m, g)
	case 13:
		spec := f.state.State().FailoverGroup(g).Spec
		spec.Unmanaged = !spec.Unmanaged
		f.commit(cluster.Command{SetGroup: &cluster.SetGroup{Spec: spec}})
		f.note("%s is unmanaged: %v", g, spec.Unmanaged)
	case 14:
		f.moveByHand(f.state.State().FailoverGroup(g), m)
	case 15:
		f.stopStrays(f.state.State().FailoverGroup(g))
	}
}

// moveByHand lets an administrator move an unmanaged group without telling the cluster, once its
// holder has let go of it.
func (f *World) moveByHand(g *cluster.FailoverGroup, to *machine) {
	if !g.Spec.Unmanaged || g.Holder == 0 || to.off > f.now || to.tenant.Has(g.Spec.Name) || f.hangs() {
		return
	}
	if !slices.ContainsFunc(f.machines[g.Holder-1].tenant.Report(), func(r failover.GroupReport) bool {
		return r.Name == g.Spec.Name && r.List == g.ListRevision && r.Unmanaged && r.State == failover.Running
	}) {
		return
	}
	for _, m := range f.machines {
		delete(m.runs, g.Spec.Name)
	}
	to.runs[g.Spec.Name] = true
	f.note("%s is moved to machine %d by hand", g.Spec.Name, to.number)
}

// stopStrays lets an administrator stop what keeps a group from being managed again.
func (f *World) stopStrays(g *cluster.FailoverGroup) {
	for _, m := range f.machines {
		if g.Unmanaged && g.Holder != 0 && g.Holder != m.number && !m.tenant.Has(g.Spec.Name) {
			delete(m.runs, g.Spec.Name)
		}
	}
}

func (f *World) endMaintenance() {
	for _, g := range f.state.State().Failover {
		f.stopStrays(&g)
		if g.Spec.Unmanaged {
			g.Spec.Unmanaged = false
			f.commit(cluster.Command{SetGroup: &cluster.SetGroup{Spec: g.Spec}})
		}
	}
}

// hang makes a group's storage hang permanently on its holder. An administrator would have to
// intervene if that happened to two groups at the same time, or to a deleted group.
func (f *World) hang(m *machine, g string) {
	if m.runs[g] && m.tenant.Has(g) && !f.hangs() && !f.state.State().FailoverGroup(g).Deleted {
		f.note("the storage of %s hangs on machine %d", g, m.number)
		m.hung[g] = true
	}
}

func (f *World) hangs() bool {
	return slices.ContainsFunc(f.machines, func(m *machine) bool { return len(m.hung) > 0 })
}

// suspend pauses everything for a while, including watchdogs, as when the host of all machines is
// suspended.
func (f *World) suspend() {
	d := f.between(time.Second, time.Minute)
	f.now += d - d%step
	for _, m := range f.machines {
		m.fed += time.Duration(float64(d-d%step) * m.rate)
	}
	f.note("all machines have stood still for %v", d)
}

func (f *World) powerOff(m *machine, why string) {
	f.note("machine %d %s", m.number, why)
	m.off = f.now + f.between(time.Second, 40*time.Second)
	m.boot = m.boot + 1
	m.up = m.off
	m.fences = nil
	m.tenant = new(failover.LeaseHolder)
	m.jobs = nil
	m.armed = false
	m.paused = 0
	m.killed = 0
	m.others = nil
	clear(m.runs)
	clear(m.bad)
	clear(m.hung)
	clear(m.strays)
	if f.leader >= 0 && f.machines[f.leader] == m {
		f.depose()
	}
}

// kill kills the failover group process. Its groups keep running, and so does the watchdog.
func (f *World) kill(m *machine) {
	f.note("the process on machine %d is killed", m.number)
	m.others = nil
	m.killed = f.now + f.between(100*time.Millisecond, 5*time.Second)
	m.paused = 0
	m.jobs = nil
	file, err := m.tenant.Save()
	if err != nil {
		panic(err)
	}
	m.tenant = new(failover.LeaseHolder)
	if f.mutation == ForgetRuns {
		return
	}
	if err := m.tenant.Load(file); err != nil {
		panic(err)
	}
}

// depose ends a leader's term. The leader keeps its lease for a while, and the next leader starts
// after that.
func (f *World) depose() {
	if f.leader < 0 || f.lost > 0 {
		return
	}
	f.lost = f.now + f.between(0, lease)
	f.next = f.lost + f.between(0, 2*time.Second)
}

func (f *World) lead() {
	if f.leader >= 0 && f.lost == 0 && f.machines[f.leader].cut > f.now {
		f.depose()
	}
	if f.lost > 0 && f.now >= f.lost && f.leader >= 0 && f.now >= f.next {
		f.leader = -1
	}
	if f.leader < 0 && f.now >= f.next {
		for _, i := range f.rand.Perm(len(f.machines)) {
			if m := f.machines[i]; m.off <= f.now && m.cut <= f.now {
				// Each of the previous leader's proposals is either in the new leader's log or
				// lost.
				for _, cmd := range f.pending {
					if f.rand.IntN(2) == 0 {
						f.commit(cmd)
					}
				}
				f.pending = nil
				f.leader = i
				f.lost = 0
				began := f.now
				if f.mutation == HastyLeader {
					began -= time.Minute
				}
				if f.mutation == AnswerAfterLease {
					f.former = former{f.arbiter, f.state.State(), f.now + time.Minute}
				}
				f.term++
				f.arbiter.Begin(f.term, began)
				for ; began < f.now; began += time.Second { // otherwise it would detect that it had been paused
					f.arbiter.Plan(&cluster.State{}, began, f.wall())
				}
				f.note("machine %d leads", m.number)
				break
			}
		}
	}
	if f.leader < 0 || f.lost > 0 {
		return
	}
	for _, cmd := range f.pending {
		f.commit(cmd)
	}
	f.pending = nil
	if f.now%(200*time.Millisecond) == 0 {
		f.pending = f.arbiter.Plan(f.state.State(), f.now, f.wall())
		for _, cmd := range f.pending {
			b, _ := cmd.Encode()
			f.note("proposed: %s", b)
		}
	}
}

// deliver delivers requests to the leader, and replies back.
func (f *World) deliver() {
	calls := f.calls
	f.calls = nil
	for _, c := range calls {
		switch {
		case c.at > f.now:
			f.calls = append(f.calls, c)
		case c.boot != c.from.boot || c.from.cut > f.now:
		case c.answer != nil:
			if c.from.killed > f.now || c.from.paused > f.now {
				if c.from.paused > f.now {
					f.calls = append(f.calls, c) // it is read when the process resumes
				}
				continue
			}
			asked := c.asked
			if f.mutation == LateClock {
				asked = c.from.clock(f.now)
			}
			for i := range c.answer.Groups {
				f.mutate(c.from, &c.answer.Groups[i])
			}
			c.from.tenant.HandleAnswer(asked, *c.answer)
			if c.answer.For > 0 {
				c.from.others = c.answer.Others
				f.order(c.from, c.answer.Fences)
			}
		case c.former:
			a := f.former.arbiter.Ask(f.former.state, c.from.number, f.now, c.report)
			c.answer = &a
			f.calls = append(f.calls, c)
		case c.leader == f.leader && (f.lost == 0 || f.now < f.lost):
			a := f.arbiter.Ask(f.state.State(), c.from.number, f.now, c.report)
			f.arbiter.SetDependents(c.from.number, nil)
			c.answer, c.at = &a, f.now+f.delay()
			f.calls = append(f.calls, c)
		}
	}
}

// mutate applies the mutation to an order that a machine has received.
func (f *World) mutate(m *machine, o *failover.Order) {
	switch f.mutation {
	case HoldLonger:
		o.Extension += 20 * time.Second
	case StayUnmanaged:
		o.Unmanaged = o.Unmanaged || slices.ContainsFunc(m.tenant.Report(), func(r failover.GroupReport) bool { return r.Epoch == o.Epoch && r.Unmanaged })
	}
}

// delay returns a message's transit time, which is usually short but occasionally seconds.
func (f *World) delay() time.Duration {
	if !f.calm && f.rand.IntN(10) == 0 {
		return f.between(0, 8*time.Second)
	}
	return f.between(0, 50*time.Millisecond)
}

// step advances a machine by one time step.
func (f *World) step(m *machine) {
	if m.off > f.now {
		return
	}
	now := m.clock(f.now)
	if m.armed && now-m.fed > resetAfter {
		f.powerOff(m, "is reset by its watchdog")
		return
	}
	if m.paused > f.now || m.killed > f.now {
		return
	}
	f.executeFences(m)
	if f.hasWatchdogs && (m.tenant.MayFeed(now) || f.mutation == FeedAlways) {
		m.tenant.Reset = resetAfter
		m.armed, m.fed = true, now+m.tenant.Respite(now)
		if f.mutation == FullRespite {
			m.fed = now + m.tenant.Respite(0)
		}
		if f.mutation == ForgetWatchdog {
			m.tenant.Reset = 1
		}
	}
	f.work(m, now)
	f.clean(m)
	for _, a := range m.tenant.Next(now) {
		name := a.Order.Spec.Name
		m.jobs = slices.DeleteFunc(m.jobs, func(j job) bool { return j.action.Order.Spec.Name == name })
		m.jobs = append(m.jobs, job{a, f.now + f.between(0, 8*time.Second)})
		if a.Start && !a.Order.Unmanaged {
			f.starts++
			f.note("machine %d starts %s, epoch %d", m.number, name, a.Order.Epoch)
			m.runs[name] = true
		}
	}
	if m.ask <= f.now {
		m.ask = f.now + time.Second
		r := failover.Report{Boot: fmt.Sprint(m.boot), Reset: m.tenant.Reset, Groups: m.tenant.Report(), Probes: f.probe(m), Up: 10*time.Minute + f.now - m.up}
		for i := range r.Groups {
			r.Groups[i].Hangs = m.hung[r.Groups[i].Name]
			if g := f.state.State().FailoverGroup(r.Groups[i].Name); f.mutation == StayUnmanaged && g != nil {
				r.Groups[i].Unmanaged = g.Unmanaged
			}
		}
		for _, o := range m.fences {
			r.Fences = append(r.Fences, o.report)
		}
		f.calls = append(f.calls, call{at: f.now + f.delay(), from: m, boot: m.boot, asked: now, leader: f.leader, former: f.now < f.former.until && m.number == 1, report: r})
	}
}

// probe reports which groups are running on a machine that does not hold them.
func (f *World) probe(m *machine) []failover.ProbeReport {
	var all []failover.ProbeReport
	for _, o := range m.others {
		l := failover.ProbeReport{Name: o.Spec.Name, List: o.List}
		if m.runs[l.Name] && f.mutation != NoLook {
			l.Runs = l.Name
		}
		if !m.tenant.Has(l.Name) {
			all = append(all, l)
		}
	}
	return all
}

// order tells a machine to power off other machines.
func (f *World) order(m *machine, fences []failover.Fence) {
	for _, o := range fences {
		for _, was := range m.fences {
			if o.Order == "" && was.Node == o.Node {
				was.report.Problem = "" // it has rechecked the device
			}
		}
		if o.Order != "" && !slices.ContainsFunc(m.fences, func(was *fence) bool { return was.Order == o.Order }) {
			f.note("machine %d begins to turn machine %d off", m.number, o.Node)
			m.fences = append(m.fences, &fence{Fence: o, end: f.now + f.between(0, 5*time.Second), report: failover.FenceReport{Node: o.Node}})
		}
	}
}

// executeFences powers off the machines whose fencing is due.
func (f *World) executeFences(m *machine) {
	for _, o := range m.fences {
		if o.end > f.now || o.report.Order != "" {
			continue
		}
		works := f.calm || f.rand.IntN(3) > 0
		if target := f.machines[o.Node-1]; works && target.off <= f.now {
			f.powerOff(target, fmt.Sprintf("is turned off by machine %d", m.number))
		}
		o.report.Order = o.Order
		o.report.Done = works || f.mutation == BlindFence
		if !works {
			o.report.Problem = "no route to host"
		}
	}
}

// clean stops the groups that belong to other machines.
func (f *World) clean(m *machine) {
	for _, o := range m.others {
		name := o.Spec.Name
		switch end := m.strays[name]; {
		case !o.Held || !m.runs[name] || m.tenant.Has(name):
			delete(m.strays, name)
		case end == 0:
			m.strays[name] = f.now + f.between(0, 8*time.Second)
		case end <= f.now && m.bad[name] <= f.now:
			f.note("machine %d has stopped %s, which belongs to another", m.number, name)
			delete(m.runs, name)
			delete(m.strays, name)
		}
	}
}

// work completes a machine's finished jobs.
func (f *World) work(m *machine, now time.Duration) {
	for _, j := range slices.Clone(m.jobs) {
		if j.end > f.now {
			continue
		}
		o := j.action.Order
		m.jobs = slices.DeleteFunc(m.jobs, func(k job) bool { return k.action.Order.Spec.Name == o.Spec.Name })
		switch {
		case j.action.Start:
			m.tenant.Started(&o)
		case m.hung[o.Spec.Name], m.bad[o.Spec.Name] > f.now && f.mutation != TrustStops:
			m.tenant.Stopped(o.Spec.Name, o.Epoch, now, "the device is busy")
		case m.bad[o.Spec.Name] > f.now:
			m.tenant.Stopped(o.Spec.Name, o.Epoch, now, "")
		default:
			f.note("machine %d has stopped %s", m.number, o.Spec.Name)
			delete(m.runs, o.Spec.Name)
			m.tenant.Stopped(o.Spec.Name, o.Epoch, now, "")
		}
	}
}
