package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/internal/raft/core"
)

// faultKind is a kind of fault.
type faultKind int

const (
	faultKill        faultKind = iota // the process dies but the host stays up
	faultCrash                        // a node loses power
	faultCrashAll                     // all nodes lose power
	faultPause                        // a process is paused
	faultIsolate                      // a node cannot reach any other
	faultOneWay                       // a link works in one direction
	faultBridge                       // two nodes reach each other only through a third
	faultSplit                        // the nodes are split into two partitions
	faultClients                      // clients cannot reach a node
	faultHeal                         // the network works again
	faultNoise                        // messages are lost, duplicated or delayed
	faultSlowDisk                     // writes are slow
	faultSyncError                    // a sync fails
	faultWriteError                   // a write fails
	faultFull                         // the disk is full
	faultStoreError                   // the store's disk fails
	faultRot                          // bits of the log flip
	faultReplace                      // a node gets an empty disk
	faultTransfer                     // leadership is handed over
	faultWallClock                    // the wall clock steps
	faultClientDrop                   // a client loses its connection
	faultClientSleep                  // a client is silent beyond its lease
	faultMembers                      // a node is added, removed or replaced
	faultObjectRot                    // file data is damaged, on any number of nodes
	faultMetaRot                      // a metadata block becomes unreadable
	faultRuin                         // most members lose their disks, once
	faultOldDisk                      // a disk returns after the node has continued without it
	faultReboot                       // a client's machine reboots
	faultHang                         // a disk hangs without reporting errors
	faultCrawl                        // every write and every apply is slow
	faultFlutter                      // a process is paused repeatedly
	faultCable                        // a node is cut off from the clients' network
	faultRollback                     // a node is rolled back to an earlier state
	faultInodes                       // no files can be created on a disk
	faultKinds
)

func (k faultKind) String() string {
	return [...]string{"kill", "crash", "crash-all", "pause", "isolation", "one-way", "bridge", "split", "cut-clients", "heal", "noise",
		"slow-disk", "sync-error", "write-error", "full-disk", "store-error", "log-rot", "replace", "transfer", "wall-clock", "reconnect", "sleep", "members", "object-rot", "meta-rot", "ruin", "old-disk", "reboot", "hung-disk", "crawling-disk", "flutter", "cable", "set-back", "no-inodes"}[k]
}

// FaultNames returns the names of the kinds of fault, in the order of Stats.Faults.
func FaultNames() []string {
	var names []string
	for k := range faultKinds {
		names = append(names, k.String())
	}
	return names
}

// Faults specifies how often each kind of fault occurs.
type Faults struct {
	// Interval is the mean time between two faults.
	Interval time.Duration
	// Weights holds the relative frequency of each kind of fault.
	Weights [faultKinds]int
	// Drift is the fraction of the allowed clock drift to use, from 0 to 1.
	Drift float64
	// SlowApply is the probability that an apply is slow.
	SlowApply float64
	// AtLeader is the probability that a fault hits the leader instead of the randomly chosen node.
	// Zero means 0.3.
	AtLeader float64
	// Long is the probability that a pause or outage lasts longer than an election. Zero means 0.3.
	Long float64
	// Noticed is the probability that a lost disk is noticed immediately, so that the node is
	// replaced before it returns without its files. Zero means 0.6.
	Noticed float64
	// Rollback is the probability that a node's state at startup is saved for a later rollback.
	// Zero means 0.03.
	Rollback float64
	// BreakSnapshots is the probability that a snapshot is interrupted at each of its chunks.
	BreakSnapshots float64
	// RebuildPause is the longest pause between two steps of a rebuild. A long pause keeps replicas
	// incomplete, as a large volume does.
	RebuildPause time.Duration
	// EagerCheckpoints makes checkpoints ten times as frequent, so that even a short absence calls
	// for a snapshot.
	EagerCheckpoints bool
	// KeepClients lets clients reach a node that is isolated from the other nodes.
	KeepClients bool
	// Memory gives the volume the durability "memory". Blackout ends such a run with a power
	// failure of the majority.
	Memory, Blackout bool
	// RetainBytes is the amount of log kept for lagging replicas. A small value causes many
	// snapshots.
	RetainBytes int64
}

// randomFaults draws a mix of faults in which some kinds are frequent and others are absent.
func randomFaults(rng stream) Faults {
	f := Faults{
		Interval:    time.Duration([]int64{60, 120, 250, 500}[rng.IntN(4)]) * time.Millisecond,
		Drift:       []float64{0, 0.5, 1, 1}[rng.IntN(4)],
		SlowApply:   []float64{0, 0.001, 0.01}[rng.IntN(3)],
		RetainBytes: []int64{4 << 10, 16 << 10, 64 << 10}[rng.IntN(3)],
	}
	for k := range faultMembers {
		f.Weights[k] = []int{0, 1, 1, 2, 6}[rng.IntN(5)]
	}
	f.Weights[faultHeal] = 4 + rng.IntN(8)
	f.Weights[faultCrashAll] = min(f.Weights[faultCrashAll], 1)
	f.Weights[faultClientSleep] = min(f.Weights[faultClientSleep], 1)
	// These kinds are drawn last so that they do not affect the other draws.
	if rng.chance(0.3) {
		f.Weights[faultObjectRot], f.Weights[faultMetaRot] = 1+rng.IntN(4), 1+rng.IntN(3)
	}
	f.Weights[faultReboot] = []int{0, 0, 1, 2}[rng.IntN(4)]
	if rng.chance(0.4) {
		f.Weights[faultHang], f.Weights[faultCrawl], f.Weights[faultFlutter] = 1+rng.IntN(4), rng.IntN(3), rng.IntN(3)
	}
	f.Weights[faultCable] = []int{0, 1, 2, 6}[rng.IntN(4)]
	f.Weights[faultInodes] = []int{0, 0, 1, 4}[rng.IntN(4)]
	f.BreakSnapshots = []float64{0, 0.1}[rng.IntN(2)]
	f.RebuildPause = []time.Duration{0, 50, 500}[rng.IntN(3)] * time.Millisecond
	f.EagerCheckpoints = rng.chance(0.25)
	return f
}

// adaptTo adapts the mix to a kind of cluster.
func (f *Faults) adaptTo(kind Kind, rng stream) {
	if kind == Fixed {
		return
	}
	f.Weights[faultMembers] = []int{1, 2, 6}[rng.IntN(3)]
	if kind == Witnessed {
		// Damage appears at the node's next start, when the other replica may be behind, which
		// amounts to a second failure. With two replicas, it is also impossible to tell which is
		// corrupt.
		f.Weights[faultRot], f.Weights[faultMetaRot] = 0, 0
	}
}

// fault is one injected fault. It has its own random source, so its number and the seed determine
// it, provided that the cluster is in the same state.
type fault struct {
	w       *World
	ordinal int
	kind    faultKind
	rng     stream
}

// Strike records an injected fault.
type Strike struct {
	// Ordinal is the fault's number in the run, from 1; see Config.Only.
	Ordinal int
	// Kind is one of FaultNames.
	Kind string
	// At is the simulated time since the start of the run.
	At time.Duration
}

// Strikes returns the injected faults in order.
func (w *World) Strikes() []Strike { return w.strikes }

// strike injects faults repeatedly.
func (w *World) strike() {
	if !w.chaos {
		return
	}
	if left := w.idleRemaining(idleFaults); left > 0 {
		w.after(left, w.strike)
		return
	}
	w.ordinal++
	f := &fault{w: w, ordinal: w.ordinal, rng: w.stream("fault", uint64(w.ordinal))}
	next := int64(f.rng.ExpFloat64() * float64(w.faults.Interval))
	total := 0
	for _, weight := range w.faults.Weights {
		total += weight
	}
	if total > 0 {
		at := f.rng.IntN(total)
		for k, weight := range w.faults.Weights {
			at -= weight
			if at < 0 {
				f.kind = faultKind(k)
				break
			}
		}
		if w.cfg.strikes(f) {
			w.inflict(f)
		}
	}
	w.after(next, w.strike)
}

// inflict injects a fault into a random node, with a bias toward the leader.
func (w *World) inflict(f *fault) {
	n := w.nodes[f.rng.IntN(len(w.nodes))]
	atLeader := f.rng.chance(or(w.faults.AtLeader, 0.3))
	if l := w.leader(); l != nil && atLeader {
		n = l.n
	}
	w.strikes = append(w.strikes, Strike{f.ordinal, f.kind.String(), time.Duration(w.now)})
	w.note("fault "+f.kind.String(), uint64(f.ordinal), n.id)
	if !slices.Contains([]faultKind{faultReplace, faultRot, faultMembers, faultObjectRot, faultMetaRot, faultReboot}, f.kind) {
		w.stats.Faults[f.kind]++
	}
	switch f.kind {
	case faultKill, faultCrash, faultCrashAll:
		f.down(n)
	case faultPause:
		d := f.rng.between(20*msec, 300*msec)
		if f.rng.chance(or(w.faults.Long, 0.3)) {
			d = f.rng.between(300*msec, 3*sec)
		}
		n.pausedUntil = max(n.pausedUntil, w.now+d)
	case faultIsolate, faultOneWay, faultBridge, faultSplit, faultClients, faultHeal, faultNoise:
		f.partition(n)
	case faultCable:
		n.cable = cable(f.rng.IntN(int(cables)))
	case faultTransfer:
		f.transfer()
	case faultHang, faultCrawl, faultFlutter:
		f.stall(n)
	case faultMembers:
		f.changeMembers(n)
	case faultWallClock:
		n.wallStep = f.wallStep()
	case faultClientDrop, faultClientSleep, faultReboot:
		f.injectClientFault()
	default:
		f.injectStorageFault(n)
	}
}

// or returns v, or otherwise if v is 0.
func or(v, otherwise float64) float64 {
	if v == 0 {
		return otherwise
	}
	return v
}

// down stops processes.
func (f *fault) down(n *node) {
	w := f.w
	nodes := []*node{n}
	if f.kind == faultCrashAll {
		nodes = w.nodes
	}
	if w.faults.Memory && f.kind == faultCrash && f.rng.chance(0.7) && f.worstCasePowerLoss(n) {
		return
	}
	for _, n := range nodes {
		if f.kind == faultKill || (w.faults.Memory && f.kind == faultCrashAll) || !w.mayLosePower(n) {
			if n.up != nil {
				n.stop()
			}
		} else {
			n.crash()
		}
		d := f.rng.between(5*msec, 300*msec)
		if f.rng.chance(or(w.faults.Long, 0.3)) {
			d = f.rng.between(300*msec, 2*sec)
		}
		w.after(d, n.start)
	}
}

// partition changes the network's connectivity.
func (f *fault) partition(n *node) {
	w, net := f.w, &f.w.net
	me := station(n.id)
	both := func(a, b station) { net.sever(a, b); net.sever(b, a) }
	other := w.nodes[f.rng.IntN(len(w.nodes))]
	switch f.kind {
	case faultIsolate:
		for _, o := range w.nodes {
			both(me, station(o.id))
		}
		some := []float64{0, 0.5, 1}[f.rng.IntN(3)]
		if w.faults.KeepClients {
			some = 0
		}
		for _, c := range w.clients {
			if f.rng.chance(some) {
				both(me, c.station())
			}
		}
	case faultOneWay:
		for _, o := range w.nodes {
			if f.rng.chance(0.6) {
				net.sever(me, station(o.id))
			} else if f.rng.chance(0.2) {
				net.sever(station(o.id), me)
			}
		}
	case faultBridge:
		both(me, station(other.id))
	case faultSplit:
		side := make([]bool, len(w.nodes))
		for i := range side {
			side[i] = f.rng.chance(0.5)
		}
		for i, a := range w.nodes {
			for j, b := range w.nodes {
				if side[i] != side[j] {
					net.sever(station(a.id), station(b.id))
				}
			}
		}
	case faultClients:
		for _, c := range w.clients {
			if f.rng.chance(0.5) {
				net.sever(c.station(), me)
			}
			if f.rng.chance(0.5) {
				net.sever(me, c.station())
			}
		}
	case faultHeal:
		net.heal()
	case faultNoise:
		net.drop, net.dup, net.slow = 0.1*f.rng.Float64(), 0.05*f.rng.Float64(), 0.02*f.rng.Float64()
		net.jitter = []int64{0, 400 * usec, 3 * msec, 20 * msec}[f.rng.IntN(4)]
	}
}

// transfer tells the leader to hand over, sometimes at a bad moment.
func (f *fault) transfer() {
	w := f.w
	l := w.leader()
	if l == nil {
		return
	}
	to := uint64(0)
	if k := f.rng.IntN(len(w.nodes) + 1); k > 0 {
		to = w.nodes[k-1].id
	}
	l.turn(func(member *core.Core, now int64) { _, _ = member.TransferLeader(now, to, "") })
	if f.rng.chance(0.3) {
		w.after(f.rng.Int64N(60*msec), func() {
			if w.chaos {
				f.kind = faultIsolate
				f.partition(l.n)
			}
		})
	}
}

// injectClientFault injects a fault into a client.
func (f *fault) injectClientFault() {
	w := f.w
	if len(w.clients) == 0 {
		return
	}
	c := w.clients[f.rng.IntN(len(w.clients))]
	switch f.kind {
	case faultClientDrop:
		c.drop()
	case faultReboot:
		c.reboot()
	default:
		c.sleep(f.rng.between(sec, 9*sec))
	}
}

// wallStep returns a wall clock error, typical either of synchronized clocks or of unsynchronized
// clocks.
func (f *fault) wallStep() int64 {
	most := []int64{2 * sec, 100 * sec, 3600 * sec, 30 * 365 * 24 * 3600 * sec}[f.rng.IntN(4)]
	return f.rng.between(-most, most)
}

// heal ends all faults.
func (w *World) heal() {
	w.net.heal()
	for _, n := range w.nodes {
		n.pausedUntil = 0
		n.slowDisk = 0
		n.wallStep = 0
		n.hungUntil = 0
		n.crawlUntil = 0
		if n.shared != nil {
			n.shared.relieve()
		} else {
			n.disk.SetFree(-1)
		}
		n.store.restart()
		w.after(n.rng.between(0, 100*msec), n.start)
	}
	for _, c := range w.clients {
		c.sleeping = false
	}
}

// describe summarizes the state of the nodes.
func (w *World) describe() string {
	var b strings.Builder
	for _, n := range w.nodes {
		if n.up == nil {
			fmt.Fprintf(&b, "node %d is down; ", n.id)
			continue
		}
		st := n.up.manual.Core.Status(n.clock())
		fmt.Fprintf(&b, "node %d: %v term %d leader %d last %d commit %d applied %d serving %v needs snapshot %v recovering %v installing %v phase %v voters %v",
			n.id, st.Role, st.Term, st.Leader, st.Last, st.Commit, st.Applied, st.Serving, st.NeedsSnapshot, st.Recovering, st.Installing, n.up.phase(), st.Voters)
		if n.lacksData() {
			fmt.Fprintf(&b, " incomplete %v scarred %v", n.up.incomplete(), n.store.scarred())
		}
		if st.Joint {
			fmt.Fprintf(&b, " outgoing %v", st.Outgoing)
		}
		if n.shared != nil {
			b.WriteString(n.shared.describe())
		}
		b.WriteString("; ")
	}
	return b.String()
}
