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
)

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
	device    config.Fence
	groups    []core.SimGroup
	machines  [2]*machine
	state     *cluster.Machine
	later     map[time.Duration][]func()
	went      map[pair.Reason]int
	log       []string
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
	arbiter failover.Arbiter
	term    uint64

	// These fields last until the machine loses power.
	boot    int
	tenant  failover.LeaseHolder
	runs    bool
	report  pair.Report
	fencing bool

	key bool // on the shared disk
}

// finding is a detected violation, which stops the simulation.
type finding string

func (w *world) Fatalf(format string, args ...any) {
	if !w.unchecked {
		panic(finding(fmt.Sprintf(format, args...)))
	}
}

func newWorld(t *testing.T, seed uint64, m mutation) *world {
	w := &world{TB: t, rng: rand.New(rand.NewPCG(seed, 2)), mutation: m, later: map[time.Duration][]func(){}, went: map[pair.Reason]int{}}
	w.device = []config.Fence{{Agent: "fence_sim"}, {Agent: config.FenceByDisk, With: []string{"device=/dev/sim"}}}[seed%2]
	w.groups = []core.SimGroup{core.NewSimGroup(w, 2*seed), core.NewSimGroup(w, 2*seed+1)}
	a, b := &machine{id: 1}, &machine{id: 2}
	a.other, b.other, w.machines = b, a, [2]*machine{a, b}
	for _, g := range w.groups {
		a.members, b.members = append(a.members, g.Member(1)), append(b.members, g.Member(2))
	}
	var err error
	if w.state, err = cluster.OpenMachine(simdisk.New(seed), "state.json", func(*cluster.State) {}); err != nil {
		t.Fatal(err)
	}
	group := config.NewGroup("g")
	group.Resources = []config.GroupResource{{Systemd: "g.service"}}
	w.commit(
		cluster.Command{Init: &cluster.Init{ID: "id", Name: "sim", Node: cluster.Node{Number: 1, Name: "a", Peer: "a:1", MaxVersion: clusterversion.Newest}}},
		cluster.Command{AddToken: &cluster.Token{ID: "b", Hash: []byte("h"), Role: cluster.RoleData, Expires: w.wall().Add(time.Hour)}},
		cluster.Command{AddNode: &cluster.AddNode{Token: "b", Hash: []byte("h"), Node: cluster.Node{Name: "b", Peer: "b:1", MaxVersion: clusterversion.Newest}}},
		cluster.Command{SetGroup: &cluster.SetGroup{New: true, Spec: group}},
	)
	return w
}

func (w *world) wall() time.Time { return time.Unix(1e9, 0).Add(w.now) }

func (w *world) commit(commands ...cluster.Command) {
	for _, cmd := range commands {
		cmd.Time = w.wall()
		entry, err := cmd.Encode()
		if err == nil {
			_, err = w.state.Apply(w.state.Applied()+1, entry)
		}
		if err != nil {
			w.Fatal(err)
		}
	}
}

func (w *world) note(m *machine, what ...any) {
	w.log = append(w.log, fmt.Sprintln(w.now, "machine", m.id, what))
}

func (w *world) upTo(d time.Duration) time.Duration {
	return moment * time.Duration(1+w.rng.Int64N(int64(d/moment)))
}

// soon runs f after a delay that is usually short and occasionally much longer.
func (w *world) soon(oneIn int, f func()) {
	at := w.now + moment
	if !w.calm && w.rng.IntN(oneIn) == 0 {
		at += w.upTo(12 * time.Second)
	}
	w.later[at] = append(w.later[at], f)
}

func (w *world) awake(m *machine) bool { return m.node != nil && m.paused <= w.now }

func (w *world) view(m *machine) *pair.View {
	return &pair.View{
		Now: w.now, Device: w.device, Devices: "both", Hold: w.state.State().BaseLease(), Lease: core.DefaultTiming().Lease,
		First:   m.id == 2 || (!w.calm && w.now/time.Minute%2 == 1), // half of the time both nodes fence simultaneously
		Members: map[uint32]pair.Member{0: m.members[0], 1: m.members[1]},
	}
}

func (w *world) kill(m *machine) {
	m.node, m.leaving, m.term, m.paused, m.down = nil, false, 0, 0, max(m.down, w.now+w.upTo(10*time.Second))
	for _, member := range m.members {
		member.Crash()
		member.Pause(0)
	}
}

func (w *world) powerOff(m *machine) {
	w.note(m, "is off")
	w.kill(m)
	m.boot = m.boot + 1
	m.tenant = failover.LeaseHolder{}
	m.runs = false
	m.report = pair.Report{}
	m.fencing = false
}

func (w *world) trouble() {
	m, d := w.machines[w.rng.IntN(2)], w.upTo(40*time.Second)
	switch kind := w.rng.IntN(10); {
	case kind == 0:
		w.powerOff(m)
	case kind == 1:
		w.note(m, "loses its node")
		w.kill(m)
	case kind <= 3:
		w.note(m, "is cut off for", d)
		m.mute, m.other.mute = w.now+d, w.now+d
	case kind == 4:
		w.note(m, "is not heard for", d)
		m.mute = w.now + d
	case kind == 5:
		w.note(m, "is slow for", d)
		m.slow = w.now + d
	case kind == 9:
		w.note(m, "has a disk that hangs for", d)
		m.hung = w.now + d
	case !w.awake(m):
	case kind == 6:
		w.note(m, "stands still for", d/3)
		m.paused = w.now + d/3
		for _, member := range m.members {
			member.Pause(d / 3)
		}
	case kind == 7:
		w.leave(m)
	default:
		w.powerOff(m.other)
		m.other.down += 5 * time.Second
		w.later[w.now+4*time.Second] = append(w.later[w.now+4*time.Second], func() {
			if w.awake(m) && m.node.Confirm(w.view(m)) == nil {
				w.wentOn(m, pair.Confirmed)
			}
		})
	}
}

func (w *world) leave(m *machine) {
	w.note(m, "leaves")
	m.leaving = true
	m.node.Leave()
}

func (w *world) wentOn(m *machine, why pair.Reason) {
	if why != 0 {
		w.note(m, "goes on alone, for reason", why)
		w.went[why]++
	}
}

// ask makes one node query the other.
func (w *world) ask(m *machine) {
	node, asked := m.node, w.now
	if m.mute > w.now {
		return
	}
	w.soon(100, func() {
		if !w.awake(m.other) {
			return
		}
		if word := m.other.node.Answer(w.view(m.other), node.Question()); m.other.mute <= w.now {
			w.soon(100, func() {
				if w.awake(m) && m.node == node {
					w.wentOn(m, node.HandleResponse(w.view(m), asked, word))
				}
			})
		}
	})
}

// register gives a machine a key on the disk, if it needs one.
func (w *world) register(m *machine) {
	disk := &m.report.Disk
	if disk.Registration == "" || (!m.key && w.mutation != forgetsLoss) {
		*disk = pair.Disk{Registration: w.now.String(), Key: fmt.Sprint(m.id), Others: []string{fmt.Sprint(m.other.id)}}
	}
	m.key = true
}

// work operates a machine's fencing device. A command sent to a power switch takes effect even if
// the sender is off by then.
func (w *world) work(m *machine) {
	power := w.device.PowersOff()
	if !power && !m.fencing && w.rng.IntN(10) == 0 && (w.mutation != keepsKeyless || m.mute <= w.now) {
		w.register(m)
	}
	o, went := m.node.HandleReport(w.view(m), m.report)
	w.wentOn(m, went)
	m.report.Off = m.report.Off && (o.StayOff || m.fencing)
	if o.Keep > 0 && (power || m.key || w.mutation == keepsKeyless) {
		m.tenant.Keep(w.now, o.Keep)
	}
	if o.Fence == "" || o.Fence == m.report.Order || m.fencing {
		return
	}
	m.fencing = true
	boot := m.boot
	w.soon(3, func() {
		done := (w.calm || w.rng.IntN(4) > 0) && (power || (m.key && m.boot == boot))
		w.note(m, "fences:", done)
		if done && power {
			w.powerOff(m.other)
		} else if done {
			m.other.key = false
		}
		w.soon(3, func() {
			if m.boot == boot {
				m.fencing = false
				m.report.Order = o.Fence
				m.report.Done = done || w.mutation == unconfirmed
				m.report.Off = m.report.Off || (done && power)
			}
		})
	})
}

// arbitrate performs the cluster leader's duties for failover groups.
func (w *world) arbitrate(l *machine) {
	term := l.members[0].ServingTerm()
	if term == 0 {
		return
	}
	if l.term != term {
		l.term = term
		l.arbiter.Begin(term, w.now)
	}
	if l.node.Status(w.view(l)).Off {
		l.arbiter.TurnedOff(l.other.id, w.now)
	}
	for _, m := range w.machines {
		if m != l && (!w.awake(m) || max(m.mute, l.mute) > w.now || l.node.Status(w.view(l)).Off) {
			continue
		}
		m.tenant.Reset = watchdog
		looked := []failover.ProbeReport{{Name: "g", List: w.state.State().Failover[0].ListRevision}}
		m.tenant.HandleAnswer(w.now, l.arbiter.Ask(w.state.State(), m.id, w.now, failover.Report{Boot: fmt.Sprint(m.boot), Reset: watchdog, Groups: m.tenant.Report(), Probes: looked}))
	}
	w.commit(l.arbiter.Plan(w.state.State(), w.now, w.wall())...)
}

// iteration runs one simulation step of a machine.
func (w *world) iteration(m *machine) {
	if m.leaving && w.rng.IntN(50) == 0 {
		w.kill(m)
	}
	if m.node == nil && max(m.down, m.hung) <= w.now && !(m.other.report.Off && w.awake(m.other)) {
		w.note(m, "starts its node")
		m.node = pair.New(fmt.Sprint(m.id, w.now), w.now)
		for _, member := range m.members {
			member.Start()
		}
		w.work(m)
		if w.mutation == justBooted && m.boot > 0 {
			m.members[0].Presume()
			m.members[1].Presume()
		}
	}
	mute := m.mute > w.now || m.leaving || m.other.leaving
	for _, member := range m.members {
		member.Hang(m.hung > w.now)
	}
	m.members[0].Mute(mute)
	m.members[1].Mute(mute || m.slow > w.now)
	for _, a := range m.tenant.Next(w.now) {
		w.note(m, "runs the group:", a.Start)
		m.runs = a.Start
		if a.Start {
			m.tenant.Started(&a.Order)
		} else {
			m.tenant.Stopped("g", a.Order.Epoch, w.now, "")
		}
	}
	if w.awake(m) && w.now%(10*moment) == 0 {
		w.ask(m)
		w.work(m)
		w.arbitrate(m)
		if !m.leaving && m.node.Status(w.view(m)).Blocking {
			w.leave(m)
		}
	}
}

func (w *world) run(d time.Duration) {
	for end := w.now + d; w.now < end; {
		w.now += moment
		if !w.calm && w.rng.IntN(int(10*time.Second/moment)) == 0 {
			w.trouble()
		}
		for _, f := range w.later[w.now] {
			f()
		}
		delete(w.later, w.now)
		for _, m := range w.machines {
			w.iteration(m)
		}
		for _, g := range w.groups {
			g.Run(moment)
		}
		if w.machines[0].runs && w.machines[1].runs {
			w.Fatalf("the group runs twice")
		}
	}
}

func (w *world) await(what string, limit time.Duration, is func() bool) {
	for end := w.now + limit; !is(); w.run(moment) {
		if w.now > end {
			w.Fatalf("waited %v until %s", limit, what)
		}
	}
}

func (m *machine) all(state core.PairState) bool {
	return m.node != nil && !slices.ContainsFunc(m.members, func(s core.SimMember) bool { return s.PairStatus().State != state })
}

func (m *machine) serves() bool {
	return m.runs && m.all(core.PairAlone) && m.members[0].ServingTerm() != 0 && m.members[1].ServingTerm() != 0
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
	m := w.machines[w.rng.IntN(2)]
	whole := func() bool {
		return m.all(core.PairReady) && m.other.all(core.PairReady) && (m.runs || m.other.runs)
	}
	w.calm = true
	w.await("the pair is made", time.Minute, whole)
	w.calm = false
	m.mute, m.other.mute = w.now+30*time.Second, w.now+30*time.Second
	w.run(3 * time.Minute)
	w.calm = true
	w.run(time.Minute)
	w.await("the pair is whole again", time.Minute, whole)

	m.other.hung = w.now + time.Hour
	w.await("one serves without the other's disk", 50*time.Second, m.serves)
	m.other.hung = 0
	w.await("the disk is back", time.Minute, whole)

	m = w.machines[w.rng.IntN(2)]
	w.run(5 * time.Second)
	ran := m.runs
	w.powerOff(m.other)
	m.other.down += time.Hour
	w.await("one serves alone", 30*time.Second, func() bool {
		if ran && !m.runs {
			w.Fatalf("the machine that is left has stopped its group")
		}
		return m.serves()
	})
	w.run(time.Second)
	w.powerOff(m)
	w.run(30 * time.Second)
	if m.runs || !m.all(core.PairWaits) {
		w.Fatalf("a machine that has booted does not wait")
	}
	if err := m.node.Confirm(w.view(m)); err != nil {
		w.Fatalf("%v", err)
	}
	w.await("it serves on a person's word", 5*time.Second, m.serves)
	m.other.down = 0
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
	if len(went) < int(pair.Confirmed) {
		t.Error("not every reason has come up")
	}
}

// TestPairMutationsAreFound requires each mutation to cause a failure that the checks detect.
func TestPairMutationsAreFound(t *testing.T) {
	harm := regexp.MustCompile("both serve|both lead|was acknowledged|another entry|runs twice")
	for _, m := range []mutation{unconfirmed, justBooted, forgetsLoss, keepsKeyless} {
		t.Run(string(m), func(t *testing.T) {
			for seed := range uint64(100) {
				if found := newWorld(t, seed, m).history(); harm.MatchString(string(found)) {
					t.Logf("seed %d: %s", seed, found)
					return
				}
			}
			t.Error("100 seeds did not find it")
		})
	}
}

// TestPairSplit has an administrator declare both machines off. When they reconnect, neither may
// accept the other's log, even after a restart.
func TestPairSplit(t *testing.T) {
	w := newWorld(t, 0, "")
	w.calm = true
	w.unchecked = true
	w.run(5 * time.Second)
	for _, m := range w.machines {
		m.mute = w.now + 10*time.Second
		m.fencing = true
	}
	w.run(5 * time.Second)
	for _, m := range w.machines {
		if err := m.node.Confirm(w.view(m)); err != nil {
			t.Fatal(err)
		}
	}
	a, b := w.machines[0], w.machines[1]
	for _, want := range []core.PairState{core.PairAlone, core.PairWaits} {
		w.run(15 * time.Second)
		if st := a.node.Status(w.view(a)); !a.all(want) || len(st.Split) != 2 || b.members[1].ServingTerm() == 0 || (want == core.PairAlone && a.members[1].ServingTerm() == 0) {
			t.Fatalf("the two do not stay apart: %+v", st)
		}
		w.kill(a)
	}
}

// TestPairBothDisksHang checks that neither node leaves, because the other could not continue.
func TestPairBothDisksHang(t *testing.T) {
	w := newWorld(t, 0, "")
	w.calm = true
	w.run(5 * time.Second)
	w.machines[0].hung, w.machines[1].hung = w.now+40*time.Second, w.now+42*time.Second
	w.run(time.Minute)
	if log := strings.Join(w.log, ""); strings.Contains(log, "leaves") {
		t.Error(log)
	}
}
