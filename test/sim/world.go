package sim

import (
	"container/heap"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"
	"runtime/debug"
	"time"

	"holdfast/internal/base/invariants"
)

// Units of simulated time, in ns.
const (
	usec = int64(time.Microsecond)
	msec = int64(time.Millisecond)
	sec  = int64(time.Second)
)

// Config describes a run. For every field except Seed, the zero value selects a default.
type Config struct {
	// Seed determines the run.
	Seed uint64
	// Nodes is the cluster size, from 1 to 5. If it is 0, the seed chooses, usually 3.
	Nodes int
	// Volumes is the number of volumes that share the machines' disks. If it is 0, the seed
	// chooses, usually 1.
	Volumes int
	// Kind is the kind of cluster.
	Kind Kind
	// Duration is how long clients work and faults are injected, in simulated time.
	Duration time.Duration
	// Faults specifies how often each kind of fault occurs. If it is nil, the seed chooses a mix.
	Faults *Faults
	// Mutation breaks the system on purpose. A mutation that is rarely exposed supplies its own mix
	// of faults.
	Mutation Mutation
	// Ruin removes the disks of most members at some point. If it is false, the seed decides
	// whether that happens.
	Ruin bool
	// Endure is how many times a node is stopped, while clients work, once the cluster has
	// recovered from the faults.
	Endure int
	// Only lists the numbers of the faults to inject (see Strike). Nil means all faults.
	Only []int
	// Off lists the disabled kinds of fault; see FaultNames.
	Off []string
	// Processes lists the enabled processes, numbered consecutively with three per client. Nil
	// means all processes.
	Processes []int
	// Lease is the NFSv4 lease time. If it is 0, the seed chooses, unless Mutation or Faults is
	// set.
	Lease time.Duration
	// Operations is the maximum number of operations per process. Zero means no limit.
	Operations int
	// Log receives one line per event. It may be nil.
	Log io.Writer
}

// Stats counts the events in a run.
type Stats struct {
	Events        uint64
	Simulated     time.Duration
	Calls         int // answered
	Retries       int // retransmitted calls
	Entries       uint64
	Leaders       int
	Snapshots     int
	Passed        int // entries that one follower has passed on to another
	Unknown       int // histories that the checker gave up on
	Checks        int // comparisons of all replicas
	Resumed       int // snapshots that continued an interrupted one
	Defragmented  int // blocks that a replica has defragmented
	Packed        int // writes that a replica left in a pack
	Folds         int // proposed
	Fetched       int // blocks received from another replica
	ReadRepairs   int // reads that met a damaged or missing block
	Unrepaired    int // such reads that failed because the intact copies did not answer
	LostAppends   int // void runs in which an append outlived the last copy of its block
	Unreadable    int // calls that a node with corrupt metadata could not answer while no other node could take over
	Aside         int // transfers started by a leader with corrupt metadata
	Moved         int // transfers to a member with better client connectivity
	Stalled       int // times that a leader stepped down because clients were stalled on it
	Endured       int // times that a node was stopped in a healthy cluster
	Expired       int // sessions that clients lost by being silent
	Cached        int // reads served from a client's cache under a delegation
	HeldRenewals  int // prompted renewals whose replies came late
	RecallWaits   int // requests that waited for the return of delegations
	Unlogged      int // opens of notes that a leader granted without the log
	Offered       int // delegations that a leader granted without the log
	Closes        int // CLOSEs of new notes that a leader answered without the log
	Repeated      int // requests that NFSv4.0 clients sent again under a new XID
	Commands      int // of the administrator that succeeded
	Rollbacks     int
	Restores      int // of single files and directories
	Replaced      int // restores that moved another file aside
	Shared        int // ticks of the administrator while a subdirectory was exported
	Transfers     int // to a mirror, that were finished
	Compared      int // snapshots and clones that were read and compared with the model
	SnapshotReads int // by clients
	Clones        int // of blocks, by clients
	Refused       int // calls that found no space on a shared disk
	FullWaits     int // times that a process waited for space on a shared disk
	FullStarts    int // starts that used the ballast
	Flushes       int // of buffered entries
	Lost          int // times that a blackout cost acknowledged entries
	Outdated      int // starts that a node refused because its disk was outdated
	Void          int // runs that ended because too many replicas were corrupt for any guarantee to apply
	Faults        [faultKinds]int
	Histories     int
	Operations    int
}

// World is one run.
type World struct {
	// slack is the most by which a lengthened timing can have delayed a change of leader, in ns.
	// slackSeenAt is when a replica last had that timing.
	slack, slackSeenAt int64

	cfg       Config
	faults    Faults
	cascading cascading
	now       int64 // true time in ns since the start
	queue     eventQueue
	seq       uint64
	digest    uint64
	err       error
	class     string // class of err
	checks    checks
	regrow    bool   // a replica was discarded and must be rebuilt
	limit     uint64 // maximum number of events; 0 means no limit
	stats     Stats
	old       oldFiles
	takeovers []uint64        // applied index at which each leader after the first took over
	vague     map[uint32]bool // calls whose replies give a file's size without consulting the delegation holder

	nodes         []*simNode // members, including those about to join or leave
	all           []*simNode // every node that has ever existed
	byID          map[uint64]*simNode
	first         []uint64 // members of the first configuration
	numbers       uint64   // the last node ID assigned
	wantedMembers []uint64 // the target membership; nil if no change is wanted
	net           network
	clients       []*simClient
	oracle        oracle
	chaos         bool // faults are being injected
	working       bool // clients are starting new calls
	began         int64
	ordinal       int  // of the last fault
	idlePeriods   bool // see idleRemaining
	strikes       []Strike
	// ruinAfter is when most disks are lost, in ns after the clients started, or 0 for never.
	// ruined lists the nodes that lost their disks, and is nil until then.
	ruinAfter  int64
	ruined     map[*simNode]bool
	blackedOut bool // a blackout has begun
	service    watch
	damagedAt  int64  // when a fault last damaged file data
	intruder   stream // random source for intruders
	// admin is nil unless the run has snapshots, which it can only if administered is set.
	admin        *administrator
	administered bool
	inherits     bool // the volume has a predecessor
	// rack is the machines that the volume shares with other volumes, or nil. number is the
	// volume's number in the rack, and turn yields to the other volumes.
	rack   *rack
	number int
	turn   func() bool
}

type event struct {
	at  int64
	seq uint64
	fn  func()
}

// eventQueue is a heap ordered by time and then by creation order.
type eventQueue []event

func (q eventQueue) Len() int { return len(q) }
func (q eventQueue) Less(i, j int) bool {
	if q[i].at != q[j].at {
		return q[i].at < q[j].at
	}
	return q[i].seq < q[j].seq
}
func (q eventQueue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *eventQueue) Push(x any)   { *q = append(*q, x.(event)) }
func (q *eventQueue) Pop() any {
	old := *q
	e := old[len(old)-1]
	old[len(old)-1] = event{} // lets the closure be collected
	*q = old[:len(old)-1]
	return e
}

// New prepares a run.
func New(cfg Config) *World {
	drawVolumes(&cfg)
	if cfg.Volumes > 1 {
		return newRack(cfg)
	}

	world := &World{cfg: cfg}
	world.init()
	return world
}

// init draws everything that the configuration leaves to the seed, and creates the nodes.
func (w *World) init() {
	cfg := w.cfg
	if w.cfg.Duration == 0 {
		w.cfg.Duration = 6 * time.Second
		if mix := cfg.Mutation.faults(); mix != nil && mix.Blackout {
			w.cfg.Duration = time.Second // only the end matters
		}
	}

	w.idlePeriods = w.drawsFaults() && w.stream("lulls").chance(idleChance)
	w.administered = w.drawsFaults()
	w.byID = map[uint64]*simNode{}
	w.vague = map[uint32]bool{}

	kindRNG := w.drawKind() // depends on whether the number of nodes was specified
	if w.cfg.Nodes == 0 {
		w.cfg.Nodes = pick(w.stream("nodes"), 3, 3, 3, 3, 2, 5, 1, 3)
	}

	if w.cfg.Faults == nil {
		w.cfg.Faults = cfg.Mutation.faults()
	}
	if w.cfg.Faults != nil {
		w.faults = *w.cfg.Faults
	} else {
		w.faults = randomFaults(w.stream("faults"))
		w.faults.adaptTo(w.cfg.Kind, kindRNG)
	}

	w.oracle.init(w)
	w.drawRuin()
	w.drawMemory()
	w.drawLease()
	w.drawAdministrator()
	if w.admin != nil || w.faults.Weights[faultObjectRot]+w.faults.Weights[faultMetaRot] > 0 {
		w.oracle.beginReference()
	}
	w.inherits = w.drawPredecessor()

	w.cascading = newCascading(w)
	w.net.init(w)
	w.intruder = w.stream("intruder")
	w.populate()
}

// drawsFaults reports whether the run has neither a mutation nor a prescribed mix of faults.
func (w *World) drawsFaults() bool { return w.cfg.Mutation == NoMutation && w.cfg.Faults == nil }

// Err returns the first violation of a guarantee, or nil.
func (w *World) Err() error {
	if w.err == errVoid {
		return nil // the faults went beyond what the guarantees cover
	}
	return w.err
}

// Digest returns a digest of everything that happened, in order.
func (w *World) Digest() uint64 { return w.digest }

// Stats returns the run's statistics.
func (w *World) Stats() Stats {
	stats := w.stats
	stats.Simulated = time.Duration(w.now)
	return stats
}

// after schedules fn.
func (w *World) after(d int64, fn func()) {
	w.seq++
	heap.Push(&w.queue, event{at: w.now + max(d, 0), seq: w.seq, fn: fn})
}

// fail records a violation and ends the run.
func (w *World) fail(format string, args ...any) {
	if w.err != nil {
		return
	}

	w.class = classOf(format, args)
	w.err = fmt.Errorf("seed %d at %v: %w", w.cfg.Seed, time.Duration(w.now), fmt.Errorf(format, args...))
	if w.cfg.Log != nil {
		fmt.Fprintf(w.cfg.Log, "%12.6f VIOLATION %v\n", float64(w.now)/1e9, w.err)
	}
}

// note adds an event to the digest and the log.
func (w *World) note(what string, args ...uint64) {
	hash := fnv.New64a()
	var buf [8]byte
	put := func(v uint64) {
		binary.BigEndian.PutUint64(buf[:], v)
		hash.Write(buf[:])
	}

	put(w.digest)
	put(uint64(w.now))
	_, _ = io.WriteString(hash, what) // a hash cannot fail
	for _, arg := range args {
		put(arg)
	}
	w.digest = hash.Sum64()

	if w.cfg.Log != nil {
		fmt.Fprintf(w.cfg.Log, "%12.6f %s %d\n", float64(w.now)/1e9, what, args)
	}
}

// logf writes to the log only.
func (w *World) logf(format string, args ...any) {
	if w.cfg.Log != nil {
		fmt.Fprintf(w.cfg.Log, "%12.6f %s\n", float64(w.now)/1e9, fmt.Sprintf(format, args...))
	}
}

// step runs the next event if it is due by end, and reports whether it did.
func (w *World) step(end int64) bool {
	if w.err != nil || len(w.queue) == 0 || w.queue[0].at > end {
		return false
	}
	// On shared machines, the other volumes first run their earlier events.
	if w.turn != nil && !w.turn() {
		return false
	}

	next := heap.Pop(&w.queue).(event)
	w.now = next.at
	w.stats.Events++
	if w.limit > 0 && w.stats.Events > w.limit {
		w.fail("the run has more events than it may have")
		return false
	}

	next.fn()
	w.oracle.always()
	w.checkNotServing()
	return true
}

// runFor runs for d.
func (w *World) runFor(d int64) {
	end := w.now + d
	for w.step(end) {
	}
	if w.err == nil {
		w.now = end
	}
}

// runUntil runs until ok returns true or d has passed, and reports whether ok returned true.
func (w *World) runUntil(d int64, ok func() bool) bool {
	end := w.now + d
	next := w.now
	for w.err == nil {
		// ok is called at most once in a simulated millisecond, not after every event.
		if w.now >= next {
			if ok() {
				return true
			}
			next = w.now + msec
		}
		if !w.step(end) {
			return w.err == nil && ok()
		}
	}
	return false
}

// Time limits for the phases of a run.
const (
	setupBound  = 20 * sec
	settleBound = 40 * sec
)

// NFSv4 lease times. With the short lease, a client that is silent or cut off for a while loses its
// session.
const (
	longLease  = 4 * time.Second
	shortLease = time.Second
)

// drawLease chooses the lease time.
func (w *World) drawLease() {
	if w.cfg.Lease != 0 {
		return
	}
	w.cfg.Lease = longLease
	if w.drawsFaults() && w.stream("lease").chance(1.0/3) {
		w.cfg.Lease = shortLease
	}
}

// courtesy returns how long a silent client keeps its state after its lease expires. In a third of
// the runs, that is until another client needs the state. In the other runs it is very short.
func (w *World) courtesy() time.Duration {
	if w.stream("courtesy").chance(1.0 / 3) {
		return 0 // the default, a day
	}
	return time.Nanosecond
}

// Run runs to completion and returns Err. A panic is treated as a violation and is reproducible.
func (w *World) Run() error {
	// A broken invariant must end only this run, so that its seed is reported.
	restore := invariants.Intercept()
	defer restore()

	defer w.release()
	if w.rack != nil {
		return w.rack.run()
	}
	return w.runAlone()
}

// release ends the healers' coroutines, which would keep a finished run in memory.
func (w *World) release() {
	worlds := []*World{w}
	if w.rack != nil {
		worlds = w.rack.worlds
	}

	for _, world := range worlds {
		for _, node := range world.all {
			if node.up != nil && node.up.healer != nil {
				node.up.healer.tasks.stop()
			}
		}
	}
}

// runAlone runs this volume, and turns a panic into a violation.
func (w *World) runAlone() (err error) {
	defer func() {
		if p := recover(); p != nil {
			w.fail("panic: %v\n%s", p, debug.Stack())
		}
		err = w.Err()
	}()

	w.run()
	return nil
}

// run goes through the phases of a run: the setup, the work under faults, and the final checks.
func (w *World) run() {
	for _, node := range w.nodes {
		w.after(node.rng.between(0, 50*msec), node.start)
	}
	setup := newSetup(w)
	if !w.runUntil(setupBound, setup.ready) {
		w.fail("the cluster was not ready within %v", time.Duration(setupBound))
		return
	}

	w.chaos = true
	w.working = true
	w.startClients()
	w.began = w.now
	w.after(0, w.strike)
	if w.admin != nil {
		w.admin.tick()
	}
	w.watchService()
	if w.ruinAfter > 0 {
		w.after(w.ruinAfter, w.ruin)
	}

	w.runFor(int64(w.cfg.Duration))
	w.settle()
	w.stats.Entries = w.oracle.highest
}

// settle heals everything and expects service to resume, clients to finish and replicas to
// converge.
func (w *World) settle() {
	if w.err != nil {
		return
	}
	if w.ruined != nil {
		w.settleRuined()
		return
	}
	if w.faults.Blackout {
		w.blackout()
		return
	}

	w.note("settle")
	w.chaos = false
	w.heal()
	w.endure()
	if w.err != nil {
		return
	}

	w.working = false
	if !w.runUntil(settleBound, w.clientsIdle) {
		w.fail("%d calls were not answered within %v after the last fault: %s",
			w.waitingCalls(), time.Duration(settleBound), w.describe())
		return
	}
	if !w.runUntil(settleBound, w.sound) {
		w.fail("rotten copies were not found and replaced within %v: %s", time.Duration(settleBound), w.describe())
		return
	}

	w.readBack()
	if !w.runUntil(settleBound, w.clientsIdle) {
		w.fail("the last reads were not answered within %v: %s", time.Duration(settleBound), w.describe())
		return
	}

	w.checkNotesReleased()
	if !w.runUntil(settleBound, w.converged) {
		w.fail("the replicas did not come together within %v: %s", time.Duration(settleBound), w.describe())
		return
	}

	if w.admin != nil {
		w.admin.finish()
	}
	if w.err == nil {
		w.oracle.final()
	}
}
