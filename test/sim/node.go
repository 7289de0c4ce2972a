package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime/debug"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/network/reach"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/mount"
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/nfs/nlm"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs/simdisk"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

const (
	volumeID   = 7
	exportPath = "/data"
)

var quiet = slog.New(slog.DiscardHandler)

// node is a machine, with the state that outlives its process.
type node struct {
	w     *World
	id    uint64
	rng   stream
	disks uint64 // number of disks that it has had
	boots int    // number of power failures
	disk  *simdisk.Disk
	store *simStore
	// shared is the disk, if other volumes share it.
	shared *sharedDisk
	up     *serverProcess // the running process, or nil
	// starting is set while a start is scheduled.
	starts      int
	pausedUntil int64
	// The clock reads offset + rate × true time. wallStep is the wall clock's error.
	rate     float64
	offset   int64
	wallStep int64
	// faulty is set if storage was told to fail, or was damaged, since the last start. armed counts
	// the faults that may still trigger. Either may cause the process to exit.
	faulty bool
	armed  int
	// damaged is set if bits were flipped. If the node refuses to start, its disk is replaced.
	damaged bool
	// empty is set if the node returned under its old ID without its files. It must be replaced
	// unless it gets them back.
	empty bool
	// rotten is set if the store has unreadable metadata, and no check has cleared it yet.
	rotten   bool
	rottenAt int64 // time of the latest corruption
	// marked is set if a process found damage in this replica and no check has read the whole
	// replica since.
	marked bool
	// incarnation is the node's recorded incarnation. outdated is set if the node has continued
	// without its current disk, and newer is the disk that it continued with.
	incarnation uint64
	outdated    bool
	newer       disk
	// lost is set if the disk was replaced and its contents have not been restored yet.
	lost bool
	// had is the node's last log index before it was rolled back.
	had uint64
	// fresh is set if the node has never held the group and knows that. retired is set if it is no
	// longer a member.
	fresh, retired bool
	// slowDisk is the maximum extra delay per write.
	slowDisk int64
	// The disk hangs until hungUntil and is very slow until crawlUntil.
	hungUntil, crawlUntil int64
	// fineSince is the time since which the node has been able to serve or vote; see
	// World.watchService.
	fineSince int64
	// cable is the state of the node's link to the client network.
	cable cable
}

func newNode(w *World, id uint64) *node {
	n := &node{w: w, id: id, rng: w.stream("node", id)}
	n.offset = n.rng.Int64N(1e15)
	// Two clocks may drift apart by 1/16, so each stays within half of that.
	n.rate = 1 + w.faults.Drift*(2*n.rng.Float64()-1)/32
	n.newDisk()
	return n
}

// newDisk installs an empty disk.
func (n *node) newDisk() {
	n.disks++
	if n.w.rack != nil {
		n.shared = n.w.rack.disk(n.id)
		n.disk = n.shared.Disk
	} else {
		n.disk = simdisk.New(n.w.stream("disk", n.id, n.disks).Uint64())
		n.disk.SetTornSectors(false)
	}
	n.fresh = n.disks > 1 && n.w.cfg.Mutation == BeginAnew
	n.store = newStore(n.w, n.rng)
	n.store.share(n.shared)
	n.outdated = false
	n.newer = disk{}
	n.hungUntil = 0
	n.crawlUntil = 0
}

// clock reads the node's monotonic clock.
func (n *node) clock() int64 { return n.offset + int64(float64(n.w.now)*n.rate) }

// wall reads the node's wall clock.
func (n *node) wall() int64 { return 1_750_000_000*sec + n.w.now + n.wallStep }

// input delivers external input to the running process, immediately or when its pause ends.
func (n *node) input(fn func(l *serverProcess)) {
	l := n.up
	if l == nil {
		return
	}
	l.after(0, func() { fn(l) })
}

// serverProcess is one run of the server on a node.
type serverProcess struct {
	n               *node
	w               *World
	started         int64
	manual          *replica.Manual
	log             *wal.Log
	proven          uint64 // the last index of the log before its latest write
	ahead           *store.WriteAhead
	volume          *volume.Volume
	gate            *gateway.Gateway
	nfs4            *nfs4.Program
	healer          *healer // nil on a witness
	rng             stream
	late            stream // for events that are delivered late
	ended           bool
	failed          error // fatal; the process is about to exit
	serve           service
	appends         []core.AppendWork
	applies         []core.ApplyWork
	writing         []core.AppendWork // handed to the disk
	applying        bool
	events          []core.Event
	handling        bool
	open            bool     // proposals are accepted
	stale           bool     // keeps serving until it learns of another leader (mutation)
	pending         [][]byte // proposals of this loop iteration
	turns           core.FairQueue
	waiters         []func() bool
	clientPathState clientPathState
	stops           []func() // cancellations to run when the process exits
	// stopInstall aborts the installation in progress.
	stopInstall func()
	rot         bool      // it has, or may have, answered from a corrupt store
	digest      *digested // at the last applied mark
	change      *core.MemberChange
	changeTo    []uint64
	view        reach.View // its view of the client network
	diskShare   diskShare
	// audit has the last applied entry, and the number of the last record of the audit log then.
	audit struct{ index, seq uint64 }
}

func (n *node) dir() string { return fmt.Sprintf("/volume%d", n.w.number) }

// start starts the server unless it is running.
func (n *node) start() {
	if n.up != nil || n.w.err != nil || n.retired {
		return
	}
	if n.hangs() {
		n.w.after(hangPoll, n.start) // it would block on the first file
		return
	}
	if n.shared != nil && !n.shared.admits(n) {
		return
	}
	n.starts++
	n.w.note("start", n.id)
	n.store.restart()
	l := &serverProcess{n: n, w: n.w, started: n.w.now, turns: core.FairQueue{Sender: volume.Sender}, rng: n.w.stream("life", n.id, uint64(n.starts)), late: n.w.stream("late", n.id, uint64(n.starts)), rot: n.rotten}
	n.up = l
	l.share()
	if err := l.begin(); err != nil {
		n.w.logf("node %d cannot start: %v", n.id, err)
		n.stop()
		if n.shared != nil && capacity.IsFull(err) {
			n.w.after(sec, n.start)
			return
		}
		n.refused(err)
		return
	}
	if n.shared != nil {
		l.diskShare.waiter.Begin()
	}
	n.started()
	if !n.bad() && n.armed == 0 {
		n.faulty = false
	}
	n.snapshotDisk()
	l.turn(func(*core.Core, int64) {})
	l.tick()
	l.after(l.rng.between(300*msec, 900*msec), l.checkpoint)
	l.after(500*msec, l.serviceTick)
	l.after(int64(probeInterval), l.probeClientNetwork)
	l.after(int64(serving.WatchInterval), l.watchRequests)
	if l.healer != nil {
		l.after(0, l.healer.start)
		if l.w.admin != nil || n.w.inherits {
			l.after(0, l.work)
		}
	}
}

// refused handles a server that failed to start. That is legitimate if its disk is damaged, in
// which case the disk is replaced.
func (n *node) refused(err error) {
	w := n.w
	if !n.faulty {
		w.fail("node %d does not start although its disk is whole: %v", n.id, err)
		return
	}
	w.note("refused", n.id)
	switch {
	case n.refusedOld(err):
	case n.bad() && w.hopeless():
		w.void()
		return
	case n.bad() && w.cfg.Kind != Fixed && w.mayGo(n):
		w.replace(n)
		return
	case n.bad() && w.cfg.Kind == Fixed && w.mayLoseDisk(n):
		n.replaceDisk()
	case n.bad():
		// Another node is being rebuilt, so this node must wait.
		w.after(200*msec, n.start)
		return
	}
	w.after(n.rng.between(50*msec, 400*msec), n.start)
}

// begin opens everything, as package node does.
func (l *serverProcess) begin() (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v\n%s", p, debug.Stack())
		}
	}()
	n := l.n
	if n.w.cfg.Mutation == ForgetReply && n.starts > 1 {
		n.store.forgetReplies()
	}
	fsys := simFS{n.disk, n.w}
	if l.log, err = l.openLog(fsys); err != nil {
		return err
	}
	if n.witness() {
		return l.join(fsys, nil)
	}
	p4, programs := n.w.programs()
	l.nfs4 = p4
	n.store.MayFlush = nil
	if err := n.w.format(n.store); err != nil {
		return err
	}
	n.store.log = l.log
	var packs content.Packs = l.log
	if n.w.cfg.Mutation == OverwriteHeldPack {
		packs = releasedPacks{packs}
	}
	l.volume, err = volume.Open(volume.Config{ID: volumeID, Name: "sim", Store: l.writeAhead(), Packs: packs, Programs: n.w.mutate(programs), OnDamage: l.metDamage})
	if err != nil {
		return err
	}
	l.healer = newHealer(l)
	if err := l.join(fsys, machine{l.volume, n}); err != nil {
		return err
	}
	if n.marked {
		l.after(0, l.stepAside)
	}
	rules := []exportfs.Rule{{Export: exportfs.ID(exportPath), Squash: exportfs.SquashNone, AnonUID: 65534, AnonGID: 65534}}
	l.gate = gateway.New(gateway.Config{
		Volume: l.volume, Raft: raft{l}, NFS4: p4, Programs: programs, Clock: processClock{l}, Node: n.id,
		Rules: n.w.rulesOf(rules), MinPackBytes: n.w.minPackBytes(),
		Budget: func() gateway.Budget { return l.diskShare.budget },
	})
	var gate serving.Gateway = l.gate
	if m := n.w.cfg.Mutation; m == IgnoreDelegations || m == ForgetDelegations {
		gate = noConflicts{gate}
	}
	l.serve.Server = serving.New(gate, host{l}, 1)
	return nil
}

func (w *World) nfs4Server(replies nfs4.ReplyCache) *nfs4.Program {
	if w.cfg.Mutation == ForgetXIDs {
		replies = noReplies{}
	}
	limits := state.DefaultLimits
	limits.RecallBackoff = 50 * msec // a run lasts only seconds
	return nfs4.New(nfs4.Config{Lease: w.cfg.Lease, Courtesy: w.courtesy(), Limits: limits, Replies: replies, Neighborhood: neighborhood})
}

func (w *World) programs() (*nfs4.Program, []volume.Program) {
	p3 := nfs3.New()
	p4 := w.nfs4Server(p3)
	locks := p4
	if w.cfg.Mutation == LocksApart {
		locks = w.nfs4Server(p3)
	}
	all := []volume.Program{p4, p3, p3.ACL(), mount.New(nil), nlm.New(p3, locks.LockManager())}
	if m := w.cfg.Mutation; m == IgnoreDelegations || m == ForgetDelegations {
		all = append(all, delegationMutant{nfs3.New(), w, p4}) // the last program that guards files takes effect
	}
	return p4, all
}

// mutate returns the programs that a volume executes, given those that the gateway sees.
func (w *World) mutate(programs []volume.Program) []volume.Program {
	switch w.cfg.Mutation {
	case FreeUnsettled, DenyUnsettled, LoseOpens, ForgetOpenReplies, KeepOrphans, LoseCloses, ForgetCloseReplies, CloseDoubtful, DropGrantedOffers:
		return append([]volume.Program{opensMutant{programs[0].(*nfs4.Program), w}}, programs[1:]...)
	}
	return programs
}

// lender invalidates each entry after it is applied, because a real node reuses the buffers of
// large entries. Simulated entries are too small to trigger that reuse.
type lender struct{ durable.StateMachine }

func (l lender) Apply(index uint64, entry []byte) ([]byte, error) {
	lent := slices.Clone(entry)
	defer clear(lent)
	return l.StateMachine.Apply(index, lent)
}

// join creates the replica.
func (l *serverProcess) join(fsys simFS, sm durable.StateMachine) (err error) {
	n := l.n
	retain := n.w.faults.RetainBytes
	if n.witness() {
		retain = 4 << 10
	} else {
		sm = lender{sm}
	}
	log, meta := l.waiting(durable.MetaFile{FS: fsys, Name: n.dir() + "/replica.json"})
	l.manual, err = replica.NewManual(n.clock(), replica.Config{
		ID: transport.MemberID(n.id), Peers: durable.MemberIDs(n.w.first), Fresh: n.fresh, Incarnations: incarnations{n}, Log: log, Meta: meta, StateMachine: sm,
		Transport: noTransport{}, Clock: processClock{l}, Applied: l.applied, Fatal: l.fatal, Logger: quiet, Incomplete: l.rebuilding,
		MayBuffer: volume.MayBuffer, LossEntry: l.lossEntry, Boot: n.boot(),
		CheckpointBytes: 64 << 10, RetainBytes: retain, RetainMaxBytes: 2 * retain, MaxEntryBytes: 30 << 10,
		MessageBytes: 16 << 10, InflightBytes: 128 << 10, ApplyBytes: 64 << 10, DiskTimeout: n.w.cfg.Mutation.diskTimeout(),
	}, l.rng.Uint64())
	if err != nil {
		return err
	}
	n.fresh = false // package node records this durably before the replica runs
	l.manual.Core.SetBuffering(n.clock(), n.w.faults.Memory)
	if n.w.cfg.Mutation == WitnessAhead {
		l.manual.Core.LetWitnessesRunAhead()
	}
	if n.w.cfg.Mutation == ForgetAcks {
		l.manual.Core.ForgetAcks()
	}
	return nil
}

// appliedIndex returns the index up to which the process has applied the log.
func (l *serverProcess) appliedIndex() uint64 {
	if l.volume == nil {
		return l.manual.Core.Status(l.n.clock()).Applied
	}
	return l.volume.Applied()
}

func (l *serverProcess) openLog(fsys simFS) (*wal.Log, error) {
	opt := wal.Options{
		SegmentBytes: 32 << 10, CacheBytes: 32 << 10, Spares: 3, SyncPrepare: true, Rand: l.rng.Uint64, Bulk: volume.BulkIn,
		Now: func() time.Time { return time.Unix(0, l.n.clock()) },
	}
	if l.w.faults.Blackout {
		opt.SegmentBytes *= 16 // the end of a segment syncs the log
	}
	log, err := wal.Open(fsys, l.n.dir()+"/log", opt)
	for tries := 0; err != nil && tries < 20 && l.n.cutLog(err); tries++ {
		log, err = wal.Open(fsys, l.n.dir()+"/log", opt)
	}
	return log, err
}

// after schedules fn in the process. fn is delayed while the process is paused, and dropped if the
// process has exited.
func (l *serverProcess) after(d int64, fn func()) {
	l.w.after(d, func() { l.run(fn) })
}

func (l *serverProcess) run(fn func()) {
	if l.ended {
		return
	}
	if wait := l.n.pausedUntil - l.w.now; wait > 0 {
		// A process that resumes handles its pending work in arbitrary order.
		l.after(wait+l.rng.Int64N(2*msec), fn)
		return
	}
	fn()
}

// turn runs one iteration of the replica's run loop. A panic terminates the process.
func (l *serverProcess) turn(fn func(member *core.Core, now int64)) {
	if l.ended || l.failed != nil {
		return
	}
	defer l.catch()
	fn(l.manual.Core, l.n.clock())
	l.offer()
	l.dispatch()
}

// catch converts a panic into a process exit, as the run loop does.
func (l *serverProcess) catch() {
	if p := recover(); p != nil {
		l.fatal(fmt.Errorf("panic: %v\n%s", p, debug.Stack()))
	}
}

// fatal terminates the process after a storage failure or a broken invariant.
func (l *serverProcess) fatal(err error) {
	if l.failed != nil || l.ended {
		return
	}
	l.failed = err
	n := l.n
	l.w.logf("node %d: fatal: %v", n.id, err)
	l.w.note("fatal", n.id)
	if !n.faulty {
		l.w.fail("node %d gives up although its storage works: %v", n.id, err)
		return
	}
	l.w.after(0, func() {
		if !l.ended {
			n.stop()
			if _, payload := errors.AsType[*wal.PayloadError](err); payload || errors.Is(err, errMetaRot) {
				n.refused(err)
				return
			}
			l.w.after(l.rng.between(20*msec, 500*msec), n.start)
		}
	})
}

// offer passes Raft as many proposals as it accepts.
func (l *serverProcess) offer() {
	if len(l.pending) > 0 || l.turns.Len() > 0 {
		l.turns.Propose(l.manual.Core, l.n.clock(), l.pending)
		l.pending = nil
	}
}

// dispatch mirrors Replica.dispatch.
func (l *serverProcess) dispatch() {
	out := l.manual.Core.Take()
	for _, e := range out.Events {
		switch e.Kind {
		case core.LeaderReady:
			l.open = true
			l.w.oracle.leads(l.n.id, e.Term)
		case core.MayHaveLost:
			l.mayHaveLost()
		case core.LeaderLost:
			l.open = false
			l.pending = nil
			l.turns.Drop()
			l.stale = l.w.cfg.Mutation == ServeAfterLease && l.w.chaos
		}
		l.w.note("event", l.n.id, uint64(e.Kind), e.Term, e.Leader.Node())
	}
	l.events = append(l.events, out.Events...)
	l.handleEvents()
	l.appends = append(l.appends, out.Appends...)
	l.applies = append(l.applies, out.Applies...)
	for _, m := range out.Messages {
		if ok, err := l.manual.Complete(&m); err != nil {
			l.fatal(err)
			return
		} else if ok {
			l.w.net.send(m)
		}
	}
	for _, w := range out.Snapshots {
		l.sendSnapshot(w)
	}
	if out.Flush {
		l.flush()
	}
	if out.StopInstall {
		l.w.after(0, l.stopInstall)
	}
	l.writeNext()
	l.applyNext()
	waiting := l.waiters
	l.waiters = nil
	for _, done := range waiting {
		if !done() {
			l.waiters = append(l.waiters, done)
		}
	}
}

// tick ticks forever.
func (l *serverProcess) tick() {
	d := int64(float64(20*msec) / l.n.rate)
	l.after(d+l.rng.Int64N(msec), func() {
		l.turn(func(member *core.Core, now int64) { member.Tick(now) })
		l.changeMembers()
		l.tick()
	})
}

// stop stops the process without a power failure.
func (n *node) stop() {
	l := n.up
	if l == nil {
		return
	}
	l.ended = true
	n.up = nil
	for _, stop := range l.stops {
		stop()
	}
	l.serve.resetConns()
	// The host keeps the object writes, but unflushed metadata is lost with the process.
	_ = n.store.Mem.SyncObjects(context.Background())
	n.store.Crash(n.rng.Rand)
	n.tellPeers()
}

// tellPeers lets some peers detect the process's exit from its closed connections.
func (n *node) tellPeers() {
	for _, o := range n.w.nodes {
		if o != n && n.rng.chance(0.6) {
			n.w.after(n.rng.Int64N(20*msec), func() {
				if n.up != nil || n.w.net.blocked(station(n.id), station(o.id)) {
					return
				}
				o.input(func(l *serverProcess) {
					if n.up == nil {
						l.turn(func(member *core.Core, now int64) { member.PeerGone(now, n.id) })
					}
				})
			})
		}
	}
}

// crash cuts the power. Some in-flight operations complete partially.
func (n *node) crash() {
	l := n.up
	if l != nil {
		l.ended = true
		n.up = nil
		for _, stop := range l.stops {
			stop()
		}
		l.serve.resetConns()
		n.interrupt(l)
	}
	n.w.note("crash", n.id)
	n.boots++
	n.disk.Crash()
	n.store.Crash(n.rng.Rand)
	n.pausedUntil = 0
	if l != nil {
		n.tellPeers()
	}
}

// interrupt partially completes the process's in-flight operations when the power fails.
func (n *node) interrupt(l *serverProcess) {
	defer func() {
		if p := recover(); p != nil {
			n.w.fail("node %d panics when the power goes: %v\n%s", n.id, p, debug.Stack())
		}
	}()
	if l.manual == nil || l.failed != nil {
		return
	}
	l.failed = errors.New("power cut")
	if len(l.writing) > 0 && n.rng.chance(0.7) {
		n.disk.StopAfter(1 + n.rng.IntN(4))
		_ = l.manual.Append(l.writing)
	} else if n.rng.chance(0.3) && !l.installing() {
		n.store.stopAfter(1 + n.rng.IntN(6))
		n.disk.StopAfter(1 + n.rng.IntN(8))
		_ = l.manual.Checkpoint(context.Background(), n.clock())
	}
}

// bad reports whether any of the node's stored data may be lost.
func (n *node) bad() bool { return n.damaged || n.rotten || n.empty || n.outdated }

// replaceDisk replaces the disk with an empty disk.
func (n *node) replaceDisk() {
	n.stop()
	n.w.note("replace", n.id)
	n.w.stats.Faults[faultReplace]++
	n.keepOld()
	n.newDisk()
	n.damaged = false
	n.rotten = false
	n.marked = false
	n.lost = true
	n.faulty = false
}

// whole reports whether the node has everything that it had before its disk was replaced.
func (n *node) whole() bool {
	if !n.lost || n.w.cfg.Kind != Fixed {
		return true
	}
	if n.up == nil || n.up.manual == nil || !n.hasAll() || n.up.incomplete() {
		return false
	}
	n.lost = false
	return true
}

// hasAll reports whether a running member has everything that it had before its disk was lost.
func (n *node) hasAll() bool {
	st := n.up.manual.Core.Status(n.clock())
	return st.Role != core.RoleBlank && !st.NeedsSnapshot && !st.Recovering && st.Last >= n.had
}

// machine adapts the volume to the Raft group's state machine interface.
type machine struct {
	*volume.Volume
	n *node
}

// Apply implements durable.StateMachine.
func (m machine) Apply(index uint64, entry []byte) ([]byte, error) {
	st := m.n.store
	st.applying = index
	defer func() { st.applying = 0 }()
	if m.n.w.cfg.Mutation == FoldStalePatch {
		st.renewFolds(entry)
	}
	if m.n.w.cfg.Mutation == MisreadACL {
		entry = misreadACL(entry)
	}
	return m.Volume.Apply(index, entry)
}

// Install implements durable.StateMachine.
func (m machine) Install(r io.Reader) error {
	if m.Valid() {
		m.n.store.kept = census(m.n.store.Mem)
	}
	h := m.n.up.healer
	h.Installing()
	err := m.Volume.Install(r)
	if err == nil {
		m.n.checkKept()
		h.unsynced = false
		h.Tick()
		h.tasks.poll()
	}
	return err
}

func (m machine) Snapshot(since uint64) (durable.Snapshot, error) {
	return nil, errors.New("sim: snapshots are taken by the simulation")
}

// noTransport is for replica.Config; Manual does not use it.
type noTransport struct{}

func (noTransport) Send([]raftpb.Message) {}
func (noTransport) OpenSnapshot(context.Context, transport.MemberID) (transport.Stream, error) {
	return nil, errors.New("sim: no transport")
}

// processClock is a gateway.Clock and a replica.Clock.
type processClock struct{ l *serverProcess }

func (c processClock) WallNS() int64      { return c.l.n.wall() }
func (c processClock) MonotonicNS() int64 { return c.l.n.clock() }
func (c processClock) Random() uint64     { return c.l.rng.Uint64() }

// raft is the gateway's view of the Raft group.
type raft struct{ l *serverProcess }

func (r raft) ServingTerm() uint64 {
	l := r.l
	switch {
	case l.ended || l.failed != nil:
	case l.w.cfg.Mutation == ServeAfterLease && l.w.chaos:
		if l.open || l.stale {
			return l.serve.Term()
		}
	case l.manual.Core.Serving(l.n.clock()):
		return l.manual.Core.Term()
	}
	return 0
}

func (r raft) Propose(entry []byte) error {
	l := r.l
	if !l.open || l.ended || l.failed != nil {
		return core.ErrNotLeader
	}
	l.pending = append(l.pending, entry)
	l.after(0, func() { l.turn(func(*core.Core, int64) {}) })
	return nil
}

// interrupted reports whether a store holds an unfinished installation.
func interrupted(st *simStore) bool {
	valid, err := st.Mem.Get([]byte("xvalid"))
	return err == nil && len(valid) == 1 && valid[0] == 0
}

// format gives an empty store the secret that a leader would propose before it serves a new volume,
// so that the file handles are known from the start.
func (w *World) format(st *simStore) error {
	if interrupted(st) {
		return nil
	}
	if _, err := st.Mem.Get([]byte("msecret")); err == nil {
		return nil
	}
	var batch store.Batch
	batch.Set([]byte("msecret"), make([]byte, len(schema.Secret{})))
	if err := st.Mem.Commit(&batch); err != nil {
		return fmt.Errorf("format: %w", err)
	}
	return st.Mem.FlushMeta(context.Background())
}
