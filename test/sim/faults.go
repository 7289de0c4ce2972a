package sim

import (
	"cmp"
	"fmt"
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
	return [...]string{
		"kill", "crash", "crash-all", "pause", "isolation", "one-way", "bridge", "split", "cut-clients", "heal",
		"noise", "slow-disk", "sync-error", "write-error", "full-disk", "store-error", "log-rot", "replace",
		"transfer", "wall-clock", "reconnect", "sleep", "members", "object-rot", "meta-rot", "ruin", "old-disk",
		"reboot", "hung-disk", "crawling-disk", "flutter", "cable", "set-back", "no-inodes",
	}[k]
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
	mix := Faults{
		Interval:    pick[time.Duration](rng, 60, 120, 250, 500) * time.Millisecond,
		Drift:       pick[float64](rng, 0, 0.5, 1, 1),
		SlowApply:   pick[float64](rng, 0, 0.001, 0.01),
		RetainBytes: pick[int64](rng, 4<<10, 16<<10, 64<<10),
	}

	// The kinds before faultMembers are all drawn alike. The later ones have rules of their own.
	for k := range faultMembers {
		mix.Weights[k] = pick(rng, 0, 1, 1, 2, 6)
	}
	mix.Weights[faultHeal] = 4 + rng.IntN(8)
	mix.Weights[faultCrashAll] = min(mix.Weights[faultCrashAll], 1)
	mix.Weights[faultClientSleep] = min(mix.Weights[faultClientSleep], 1)

	// These kinds are drawn last so that they do not affect the other draws.
	if rng.chance(0.3) {
		mix.Weights[faultObjectRot] = 1 + rng.IntN(4)
		mix.Weights[faultMetaRot] = 1 + rng.IntN(3)
	}
	mix.Weights[faultReboot] = pick(rng, 0, 0, 1, 2)
	if rng.chance(0.4) {
		mix.Weights[faultHang] = 1 + rng.IntN(4)
		mix.Weights[faultCrawl] = rng.IntN(3)
		mix.Weights[faultFlutter] = rng.IntN(3)
	}
	mix.Weights[faultCable] = pick(rng, 0, 1, 2, 6)
	mix.Weights[faultInodes] = pick(rng, 0, 0, 1, 4)

	mix.BreakSnapshots = pick[float64](rng, 0, 0.1)
	mix.RebuildPause = pick[time.Duration](rng, 0, 50, 500) * time.Millisecond
	mix.EagerCheckpoints = rng.chance(0.25)
	return mix
}

// adaptTo adapts the mix to a kind of cluster.
func (f *Faults) adaptTo(kind Kind, rng stream) {
	if kind == Fixed {
		return
	}

	f.Weights[faultMembers] = pick(rng, 1, 2, 6)
	if kind == Witnessed {
		// Damage appears at the node's next start, when the other replica may be behind, which
		// amounts to a second failure. With two replicas, it is also impossible to tell which is
		// corrupt.
		f.Weights[faultRot] = 0
		f.Weights[faultMetaRot] = 0
	}
}

// fault is one injected fault. It has its own random source, so its number and the seed determine
// it, provided that the cluster is in the same state.
type fault struct {
	world   *World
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
	fault := &fault{world: w, ordinal: w.ordinal, rng: w.stream("fault", uint64(w.ordinal))}
	next := int64(fault.rng.ExpFloat64() * float64(w.faults.Interval))

	if kind, ok := w.faults.drawKind(fault.rng); ok {
		fault.kind = kind
		if w.cfg.strikes(fault) {
			w.inflict(fault)
		}
	}
	w.after(next, w.strike)
}

// drawKind draws a kind of fault by the weights. It returns false if all weights are zero.
func (f *Faults) drawKind(rng stream) (faultKind, bool) {
	total := 0
	for _, weight := range f.Weights {
		total += weight
	}
	if total <= 0 {
		return 0, false
	}

	kind := faultKind(0)
	for left := rng.IntN(total); left >= f.Weights[kind]; kind++ {
		left -= f.Weights[kind]
	}
	return kind, true
}

// inflict injects a fault into a random node, with a bias toward the leader.
func (w *World) inflict(fault *fault) {
	node := pick(fault.rng, w.nodes...)
	atLeader := fault.rng.chance(cmp.Or(w.faults.AtLeader, 0.3))
	if server := w.leader(); server != nil && atLeader {
		node = server.node
	}

	w.strikes = append(w.strikes, Strike{Ordinal: fault.ordinal, Kind: fault.kind.String(), At: time.Duration(w.now)})
	w.note("fault "+fault.kind.String(), uint64(fault.ordinal), node.id)
	switch fault.kind {
	case faultReplace, faultRot, faultMembers, faultObjectRot, faultMetaRot, faultReboot:
	// These are not always possible, and are counted where they take effect.
	default:
		w.stats.Faults[fault.kind]++
	}

	switch fault.kind {
	case faultKill, faultCrash, faultCrashAll:
		fault.down(node)
	case faultPause:
		pause := fault.rng.between(20*msec, 300*msec)
		if fault.rng.chance(cmp.Or(w.faults.Long, 0.3)) {
			pause = fault.rng.between(300*msec, 3*sec)
		}
		node.pausedUntil = max(node.pausedUntil, w.now+pause)
	case faultIsolate, faultOneWay, faultBridge, faultSplit, faultClients, faultHeal, faultNoise:
		fault.partition(node)
	case faultCable:
		node.cable = cable(fault.rng.IntN(int(cables)))
	case faultTransfer:
		fault.transfer()
	case faultHang, faultCrawl, faultFlutter:
		fault.stall(node)
	case faultMembers:
		fault.changeMembers(node)
	case faultWallClock:
		node.wallStep = fault.wallStep()
		old := &node.world.old
		old.minStep = min(old.minStep, node.wallStep)
		old.maxStep = max(old.maxStep, node.wallStep)
	case faultClientDrop, faultClientSleep, faultReboot:
		fault.injectClientFault()
	default:
		fault.injectStorageFault(node)
	}
}

// down kills the node's process or cuts its power, or that of all nodes, and schedules the
// restarts.
func (f *fault) down(node *simNode) {
	world := f.world
	nodes := []*simNode{node}
	if f.kind == faultCrashAll {
		nodes = world.nodes
	}

	if world.faults.Memory && f.kind == faultCrash && f.rng.chance(0.7) {
		if arranged := f.worstCasePowerLoss(node); arranged {
			return
		}
	}

	// With the durability "memory", a power failure of all nodes could lose acknowledged entries,
	// so their processes are only killed.
	keepsPower := f.kind == faultKill || (world.faults.Memory && f.kind == faultCrashAll)
	for _, node := range nodes {
		if keepsPower || !world.mayLosePower(node) {
			if node.up != nil {
				node.stop()
			}
		} else {
			node.crash()
		}

		downtime := f.rng.between(5*msec, 300*msec)
		if f.rng.chance(cmp.Or(world.faults.Long, 0.3)) {
			downtime = f.rng.between(300*msec, 2*sec)
		}
		world.after(downtime, node.start)
	}
}

// partition changes the network's connectivity.
func (f *fault) partition(node *simNode) {
	world := f.world
	net := &f.world.net
	victim := station(node.id)
	severBoth := func(a, b station) {
		net.sever(a, b)
		net.sever(b, a)
	}
	other := pick(f.rng, world.nodes...)

	switch f.kind {
	case faultIsolate:
		for _, other := range world.nodes {
			severBoth(victim, station(other.id))
		}

		clientShare := pick[float64](f.rng, 0, 0.5, 1)
		if world.faults.KeepClients {
			clientShare = 0
		}
		for _, client := range world.clients {
			if f.rng.chance(clientShare) {
				severBoth(victim, client.station())
			}
		}
	case faultOneWay:
		for _, other := range world.nodes {
			if f.rng.chance(0.6) {
				net.sever(victim, station(other.id))
			} else if f.rng.chance(0.2) {
				net.sever(station(other.id), victim)
			}
		}
	case faultBridge:
		severBoth(victim, station(other.id))
	case faultSplit:
		side := make([]bool, len(world.nodes))
		for i := range side {
			side[i] = f.rng.chance(0.5)
		}
		for i, a := range world.nodes {
			for j, b := range world.nodes {
				if side[i] != side[j] {
					net.sever(station(a.id), station(b.id))
				}
			}
		}
	case faultClients:
		for _, client := range world.clients {
			if f.rng.chance(0.5) {
				net.sever(client.station(), victim)
			}
			if f.rng.chance(0.5) {
				net.sever(victim, client.station())
			}
		}
	case faultHeal:
		net.heal()
	case faultNoise:
		net.drop = 0.1 * f.rng.Float64()
		net.dup = 0.05 * f.rng.Float64()
		net.slow = 0.02 * f.rng.Float64()
		net.jitter = pick(f.rng, 0, 400*usec, 3*msec, 20*msec)
	}
}

// transfer tells the leader to hand over, sometimes at a bad moment.
func (f *fault) transfer() {
	world := f.world
	server := world.leader()
	if server == nil {
		return
	}

	to := uint64(0) // lets the leader choose
	if roll := f.rng.IntN(len(world.nodes) + 1); roll > 0 {
		to = world.nodes[roll-1].id
	}
	server.turn(func(member *core.Core, now int64) { _, _ = member.TransferLeader(now, to, "" /* note */) })

	if f.rng.chance(0.3) {
		world.after(f.rng.Int64N(60*msec), func() {
			if world.chaos {
				f.kind = faultIsolate
				f.partition(server.node)
			}
		})
	}
}

// injectClientFault injects a fault into a client.
func (f *fault) injectClientFault() {
	world := f.world
	if len(world.clients) == 0 {
		return
	}

	client := pick(f.rng, world.clients...)
	switch f.kind {
	case faultClientDrop:
		client.drop()
	case faultReboot:
		client.reboot()
	default:
		client.sleep(f.rng.between(sec, 9*sec))
	}
}

// wallStep returns a wall clock error, typical either of synchronized clocks or of unsynchronized
// clocks.
func (f *fault) wallStep() int64 {
	most := pick(f.rng, 2*sec, 100*sec, 3600*sec, 30*365*24*3600*sec)
	return f.rng.between(-most, most)
}

// heal ends all faults.
func (w *World) heal() {
	w.net.heal()
	for _, node := range w.nodes {
		node.pausedUntil = 0
		node.slowDisk = 0
		node.wallStep = 0
		node.hungUntil = 0
		node.crawlUntil = 0

		if node.shared != nil {
			node.shared.relieve()
		} else {
			node.disk.SetFree(-1 /* no limit */)
		}

		node.store.restart()
		w.after(node.rng.between(0, 100*msec), node.start)
	}

	for _, client := range w.clients {
		client.sleeping = false
	}
}

// describe summarizes the state of the nodes.
func (w *World) describe() string {
	var text strings.Builder
	for _, node := range w.nodes {
		if node.up == nil {
			fmt.Fprintf(&text, "node %d is down; ", node.id)
			continue
		}

		status := node.up.raftStatus()
		fmt.Fprintf(&text, "node %d: %v term %d leader %d last %d commit %d applied %d serving %v needs snapshot %v "+
			"recovering %v installing %v phase %v voters %v",
			node.id, status.Role, status.Term, status.Leader, status.Last, status.Commit, status.Applied,
			status.Serving, status.NeedsSnapshot, status.Recovering, status.Installing, node.up.phase(), status.Voters)

		if node.lacksData() {
			fmt.Fprintf(&text, " incomplete %v scarred %v", node.up.incomplete(), node.store.scarred())
		}
		if status.Joint {
			fmt.Fprintf(&text, " outgoing %v", status.Outgoing)
		}
		if node.shared != nil {
			text.WriteString(node.shared.describe())
		}
		text.WriteString("; ")
	}
	return text.String()
}
