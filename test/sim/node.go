package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime/debug"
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

// simNode is a machine, with the state that outlives its process.
type simNode struct {
	world *World
	id    uint64
	rng   stream
	disks uint64 // number of disks that it has had
	boots int    // number of power failures
	disk  *simdisk.Disk
	store *simStore
	// shared is the disk, if other volumes share it.
	shared *sharedDisk
	up     *serverProcess // the running process, or nil
	// starts counts the attempts to start the server.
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
	// diskStalledAt is when it last did either, or 0.
	diskStalledAt int64
	// fineSince is the time since which the node has been able to serve or vote; see
	// World.watchService.
	fineSince int64
	// cable is the state of the node's link to the client network.
	cable cable
}

func newNode(world *World, id uint64) *simNode {
	node := &simNode{world: world, id: id, rng: world.stream("node", id)}
	node.offset = node.rng.Int64N(1e15)
	// Two clocks may drift apart by 1/16, so each stays within half of that.
	node.rate = 1 + world.faults.Drift*(2*node.rng.Float64()-1)/32
	node.newDisk()
	return node
}

// newDisk installs an empty disk.
func (n *simNode) newDisk() {
	n.disks++
	if n.world.rack != nil {
		n.shared = n.world.rack.disk(n.id)
		n.disk = n.shared.Disk
	} else {
		n.disk = simdisk.New(n.world.stream("disk", n.id, n.disks).Uint64())
		n.disk.SetTornSectors(false)
	}

	// Only under the mutation does a node take a replacement disk for its first.
	n.fresh = n.disks > 1 && n.world.cfg.Mutation == BeginAnew
	n.store = newStore(n.world, n.rng)
	n.store.share(n.shared)

	n.outdated = false
	n.newer = disk{}
	n.hungUntil = 0
	n.crawlUntil = 0
}

// clock reads the node's monotonic clock.
func (n *simNode) clock() int64 { return n.offset + int64(float64(n.world.now)*n.rate) }

// wall reads the node's wall clock.
func (n *simNode) wall() int64 { return 1_750_000_000*sec + n.world.now + n.wallStep }

// running reports whether the node has a process that has not failed.
func (n *simNode) running() bool { return n.up != nil && n.up.failed == nil }

// hasReplica reports whether the node has a process that has created its replica.
func (n *simNode) hasReplica() bool { return n.up != nil && n.up.manual != nil }

// input delivers external input to the running process, immediately or when its pause ends.
func (n *simNode) input(fn func(server *serverProcess)) {
	server := n.up
	if server == nil {
		return
	}
	server.after(0, func() { fn(server) })
}

// serverProcess is one run of the server on a node.
type serverProcess struct {
	node            *simNode
	world           *World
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
	pipeline        pipeline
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
}

// raftStatus returns the current status of the process's replica.
func (sp *serverProcess) raftStatus() core.Status { return sp.manual.Core.Status(sp.node.clock()) }

func (n *simNode) dir() string { return fmt.Sprintf("/volume%d", n.world.number) }

// start starts the server unless it is running.
func (n *simNode) start() {
	if n.up != nil || n.world.err != nil || n.retired {
		return
	}
	if n.hangs() {
		n.world.after(hangPoll, n.start) // it would block on the first file
		return
	}
	if n.shared != nil && !n.shared.admits(n) {
		return
	}

	n.starts++
	n.world.note("start", n.id)
	n.store.restart()
	server := &serverProcess{
		node:    n,
		world:   n.world,
		started: n.world.now,
		turns:   core.FairQueue{Sender: volume.Sender},
		rng:     n.world.stream("life", n.id, uint64(n.starts)),
		late:    n.world.stream("late", n.id, uint64(n.starts)),
		rot:     n.rotten,
	}
	n.up = server
	server.share()

	if err := server.begin(); err != nil {
		n.world.logf("node %d cannot start: %v", n.id, err)
		n.stop()
		if n.shared != nil && capacity.IsFull(err) {
			n.world.after(sec, n.start)
			return
		}
		n.refused(err)
		return
	}

	if n.shared != nil {
		server.diskShare.waiter.MarkRunning()
	}
	n.started()
	if !n.bad() && n.armed == 0 {
		// Past faults no longer excuse a failure of this process.
		n.faulty = false
	}
	n.snapshotDisk()

	server.startWorkers()
}

// startWorkers runs the replica's first turn and schedules the process's periodic work.
func (sp *serverProcess) startWorkers() {
	sp.turn(func(*core.Core, int64) {})
	sp.tick()
	sp.after(sp.rng.between(300*msec, 900*msec), sp.checkpoint)
	sp.after(500*msec, sp.serviceTick)
	sp.after(int64(probeInterval), sp.probeClientNetwork)
	sp.after(int64(serving.WatchInterval), sp.watchRequests)

	if sp.healer != nil {
		sp.after(0, sp.healer.start)
		if sp.world.admin != nil || sp.world.inherits {
			sp.after(0, sp.work)
		}
	}
}

// refused handles a server that failed to start. That is legitimate if its disk is damaged, in
// which case the disk is replaced.
func (n *simNode) refused(err error) {
	world := n.world
	if !n.faulty {
		world.fail("node %d does not start although its disk is whole: %v", n.id, err)
		return
	}

	world.note("refused", n.id)
	restored := n.refusedOld(err)
	switch {
	case restored:
		// The node starts again with its newer disk.
	case n.bad() && world.hopeless():
		world.void()
		return
	case n.bad() && world.cfg.Kind != Fixed && world.mayGo(n):
		world.replace(n)
		return
	case n.bad() && world.cfg.Kind == Fixed && world.mayLoseDisk(n):
		n.replaceDisk()
	case n.bad():
		// Another node is being rebuilt, so this node must wait.
		world.after(200*msec, n.start)
		return
	}
	world.after(n.rng.between(50*msec, 400*msec), n.start)
}

// begin opens everything, as package volumeserver does.
func (sp *serverProcess) begin() (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = sp.world.panicked(p)
		}
	}()

	node := sp.node
	if node.world.cfg.Mutation == ForgetReply && node.starts > 1 {
		node.store.forgetReplies()
	}

	fsys := simFS{Disk: node.disk, world: node.world}
	if sp.log, err = sp.openLog(fsys); err != nil {
		return err
	}
	if node.witness() {
		return sp.join(fsys, nil /* stateMachine */)
	}

	nfs4Program, programs := node.world.programs()
	sp.nfs4 = nfs4Program
	node.store.MayFlush = nil // it refers to the previous process's log; writeAhead sets it again
	if err := node.world.format(node.store); err != nil {
		return err
	}

	node.store.log = sp.log
	var packs content.Packs = sp.log
	if node.world.cfg.Mutation == OverwriteHeldPack {
		packs = releasedPacks{packs}
	}
	sp.volume, err = volume.Open(volume.Config{
		ID:       volumeID,
		Name:     "sim",
		Store:    countingStore{Store: sp.writeAhead(), server: sp},
		Packs:    packs,
		Programs: node.world.mutate(programs),
		OnDamage: sp.metDamage,
	})
	if err != nil {
		return err
	}

	if sp.hasFastPart() {
		sp.volume.Backlog.Detach()
	}

	sp.healer = newHealer(sp)
	if err := sp.join(fsys, machine{Volume: sp.volume, node: node}); err != nil {
		return err
	}
	if node.marked {
		sp.after(0, sp.stepAside)
	}

	sp.openGateway(programs)
	return nil
}

// openGateway creates the gateway and the server that steps its requests.
func (sp *serverProcess) openGateway(programs []volume.Program) {
	node := sp.node
	rules := []exportfs.Rule{
		{Export: exportfs.ID(exportPath), Squash: exportfs.SquashNone, AnonUID: 65534, AnonGID: 65534},
	}
	sp.gate = gateway.New(gateway.Config{
		Volume: sp.volume, Raft: raft{sp}, NFS4: sp.nfs4, Programs: programs, Clock: processClock{sp}, Node: node.id,
		Rules: node.world.rulesOf(rules), MinPackBytes: node.world.minPackBytes(),
		Budget: func() gateway.Budget { return sp.diskShare.budget },
	})

	var gate serving.Gateway = sp.gate
	if mutation := node.world.cfg.Mutation; mutation == IgnoreDelegations || mutation == ForgetDelegations {
		gate = noConflicts{gate}
	}
	sp.serve.Server = serving.New(gate, host{sp}, 1 /* processors */)
}

func (w *World) nfs4Server(replies nfs4.ReplyCache) *nfs4.Program {
	if w.cfg.Mutation == ForgetXIDs {
		replies = noReplies{}
	}

	limits := state.DefaultLimits
	limits.RecallBackoff = 50 * msec // a run lasts only seconds
	limits.OldAge = oldAge
	if w.cfg.Mutation == DelegateNewFiles {
		limits.OldAge = oldAge / 4
	}

	return nfs4.New(nfs4.Config{
		Delegates:    func(uint32) bool { return !w.delegatesOld() },
		DelegatesOld: func(uint32) bool { return true },
		Lease:        w.cfg.Lease,
		Courtesy:     w.courtesy(),
		Limits:       limits,
		Replies:      replies,
		Neighborhood: neighborhood,

		HoldsRenewals: true,
	})
}

// programs returns the NFSv4 program of a new replica, and all its programs with that one first.
func (w *World) programs() (*nfs4.Program, []volume.Program) {
	nfs3Program := nfs3.New()
	nfs4Program := w.nfs4Server(nfs3Program)
	locks := nfs4Program
	if w.cfg.Mutation == LocksApart {
		locks = w.nfs4Server(nfs3Program)
	}

	all := []volume.Program{
		nfs4Program, nfs3Program, nfs3Program.ACL(), mount.New(nil), nlm.New(nfs3Program, locks.LockManager()),
	}
	if mutation := w.cfg.Mutation; mutation == IgnoreDelegations || mutation == ForgetDelegations {
		// The last program that guards files takes effect.
		all = append(all, delegationMutant{Program: nfs3.New(), world: w, Guard: nfs4Program})
	}
	return nfs4Program, all
}

// mutate returns the programs that a volume executes, given those that the gateway sees.
func (w *World) mutate(programs []volume.Program) []volume.Program {
	switch w.cfg.Mutation {
	case FreeUnsettled, DenyUnsettled, LoseOpens, ForgetOpenReplies, KeepOrphans, LoseCloses, ForgetCloseReplies,
		CloseDoubtful, DropGrantedOffers:
		mutant := opensMutant{Program: programs[0].(*nfs4.Program), world: w}
		return append([]volume.Program{mutant}, programs[1:]...)
	}
	return programs
}

// join creates the replica. stateMachine is nil on a witness. The sizes are small, so that a short
// run reaches their limits.
func (sp *serverProcess) join(fsys simFS, stateMachine durable.StateMachine) (err error) {
	node := sp.node
	retain := node.world.faults.RetainBytes
	if node.witness() {
		retain = 4 << 10
	}

	log, meta := sp.waiting(durable.MetaFile{FS: fsys, Name: node.dir() + "/replica.json"})
	sp.manual, err = replica.NewManual(node.clock(), replica.Config{
		ID:              transport.MemberID(node.id),
		Peers:           durable.MemberIDs(node.world.first),
		Fresh:           node.fresh,
		Timing:          core.Timing{MaxLease: node.world.maxLease()},
		Incarnations:    incarnations{node},
		Log:             log,
		Meta:            meta,
		StateMachine:    stateMachine,
		Transport:       noTransport{},
		Clock:           processClock{sp},
		Applied:         sp.applied,
		Fatal:           sp.fatal,
		Logger:          quiet,
		Incomplete:      sp.rebuilding,
		Zone:            node.world.cascading.zone,
		MayBuffer:       volume.MayBuffer,
		LossEntry:       sp.lossEntry,
		Boot:            node.boot(),
		CheckpointBytes: 64 << 10,
		RetainBytes:     retain,
		RetainMaxBytes:  2 * retain,
		MaxEntryBytes:   30 << 10,
		MessageBytes:    16 << 10,
		InflightBytes:   128 << 10,
		ApplyBytes:      64 << 10,
		DiskTimeout:     node.world.cfg.Mutation.diskTimeout(),
	}, sp.rng.Uint64())
	if err != nil {
		return err
	}

	node.fresh = false // package node records this durably before the replica runs
	sp.manual.Core.SetBuffering(node.clock(), node.world.faults.Memory)
	if node.world.cfg.Mutation == WitnessAhead {
		sp.manual.Core.LetWitnessesRunAhead()
	}
	if node.world.cfg.Mutation == ForgetAcks {
		sp.manual.Core.ForgetAcks()
	}
	return nil
}

// appliedIndex returns the index up to which the process has applied the log.
func (sp *serverProcess) appliedIndex() uint64 {
	if sp.volume == nil { // a witness
		return sp.raftStatus().Applied
	}
	return sp.volume.Applied()
}

// openLog opens the log. Under IgnoreDamage, it cuts off damaged records until that succeeds.
func (sp *serverProcess) openLog(fsys simFS) (*wal.Log, error) {
	opt := wal.Options{
		SegmentBytes: 32 << 10,
		CacheBytes:   32 << 10,
		Spares:       3,
		NoGoroutines: true,
		Rand:         sp.rng.Uint64,
		Bulk:         volume.BulkIn,
		Now:          func() time.Time { return time.Unix(0, sp.node.clock()) },
	}
	if sp.world.faults.Blackout {
		opt.SegmentBytes *= 16 // the end of a segment syncs the log
	}

	log, err := wal.Open(fsys, sp.node.dir()+"/log", opt)
	for tries := 0; err != nil && tries < 20; tries++ {
		if truncated := sp.node.cutLog(err); !truncated {
			break
		}
		log, err = wal.Open(fsys, sp.node.dir()+"/log", opt)
	}
	return log, err
}

// after schedules fn in the process. fn is delayed while the process is paused, and dropped if the
// process has exited.
func (sp *serverProcess) after(d int64, fn func()) {
	sp.world.after(d, func() { sp.run(fn) })
}

// run is like after, but calls fn at once if the process is not paused.
func (sp *serverProcess) run(fn func()) {
	if sp.ended {
		return
	}
	if wait := sp.node.pausedUntil - sp.world.now; wait > 0 {
		// A process that resumes handles its pending work in arbitrary order.
		sp.after(wait+sp.rng.Int64N(2*msec), fn)
		return
	}
	fn()
}

// turn runs one iteration of the replica's run loop. A panic terminates the process.
func (sp *serverProcess) turn(fn func(member *core.Core, now int64)) {
	if sp.ended || sp.failed != nil {
		return
	}

	defer sp.catch()
	fn(sp.manual.Core, sp.node.clock())
	sp.offer()
	sp.dispatch()
}

// catch converts a panic into a process exit, as the run loop does.
func (sp *serverProcess) catch() {
	if p := recover(); p != nil {
		sp.fatal(sp.world.panicked(p))
	}
}

// fatal terminates the process after a storage failure or a broken invariant.
func (sp *serverProcess) fatal(err error) {
	if sp.failed != nil || sp.ended {
		return
	}

	sp.failed = err
	node := sp.node
	sp.world.logf("node %d: fatal: %v", node.id, err)
	sp.world.note("fatal", node.id)
	if !node.faulty {
		sp.world.fail("node %d gives up although its storage works: %v", node.id, err)
		return
	}

	sp.world.after(0, func() {
		if sp.ended {
			return
		}
		node.stop()

		// A restart would meet the same damage, so it is treated like a disk that prevents the
		// start.
		_, damagedPayload := errors.AsType[*wal.PayloadError](err)
		if damagedPayload || errors.Is(err, errMetaRot) {
			node.refused(err)
			return
		}
		sp.world.after(sp.rng.between(20*msec, 500*msec), node.start)
	})
}

// offer passes Raft as many proposals as it accepts.
func (sp *serverProcess) offer() {
	if len(sp.pending) > 0 || sp.turns.Len() > 0 {
		sp.turns.Propose(sp.manual.Core, sp.node.clock(), sp.pending)
		sp.pending = nil
	}
}

// dispatch hands the core's output to the workers and the network, as Replica.dispatch does. It
// then polls the waiters, whose conditions may have come true in this turn.
func (sp *serverProcess) dispatch() {
	out := sp.manual.Core.Take()
	for _, event := range out.Events {
		switch event.Kind {
		case core.LeaderReady:
			sp.open = true
			sp.world.oracle.leads(sp.node.id, event.Term)
		case core.MayHaveLost:
			sp.mayHaveLost()
		case core.LeaderLost:
			sp.open = false
			sp.pending = nil
			sp.turns.Drop()
			sp.stale = sp.world.cfg.Mutation == ServeAfterLease && sp.world.chaos
		}
		sp.world.note("event", sp.node.id, uint64(event.Kind), event.Term, event.Leader.Node())
	}

	sp.events = append(sp.events, out.Events...)
	sp.handleEvents()

	sp.appends = append(sp.appends, out.Appends...)
	sp.applies = append(sp.applies, out.Applies...)
	for _, msg := range out.Messages {
		ok, err := sp.manual.Complete(&msg)
		if err != nil {
			sp.fatal(err)
			return
		}
		if ok {
			sp.world.net.send(msg)
		}
	}

	for _, work := range out.Snapshots {
		sp.sendSnapshot(work)
	}
	if out.Flush {
		sp.flush()
	}
	if out.StopInstall {
		sp.world.after(0, sp.stopInstall)
	}

	sp.writeNext()
	sp.applyNext()

	waiting := sp.waiters
	sp.waiters = nil
	for _, done := range waiting {
		if !done() {
			sp.waiters = append(sp.waiters, done)
		}
	}
}

// tick ticks the replica every 20 ms of the node's own clock, until the process ends.
func (sp *serverProcess) tick() {
	interval := int64(float64(20*msec) / sp.node.rate)
	sp.after(interval+sp.rng.Int64N(msec), func() {
		sp.turn(func(member *core.Core, now int64) {
			member.Tick(now)
			sp.world.noteTiming(member.Timing())
		})
		sp.changeMembers()
		sp.tick()
	})
}

// stop stops the process without a power failure.
func (n *simNode) stop() {
	server := n.up
	if server == nil {
		return
	}

	server.ended = true
	n.up = nil
	for _, stop := range server.stops {
		stop()
	}
	server.serve.resetConns()

	// The host keeps the object writes, but unflushed metadata is lost with the process.
	_ = n.store.Mem.SyncObjects(context.Background())
	n.store.Crash(n.rng.Rand)
	n.tellPeers()
}

// tellPeers lets some peers detect the process's exit from its closed connections.
func (n *simNode) tellPeers() {
	for _, other := range n.world.nodes {
		if other == n || !n.rng.chance(0.6) {
			continue
		}

		n.world.after(n.rng.Int64N(20*msec), func() {
			// The news is dropped if the node has restarted before it arrives, or before a paused
			// peer handles it.
			if n.up != nil || n.world.net.blocked(station(n.id), station(other.id)) {
				return
			}
			other.input(func(server *serverProcess) {
				if n.up == nil {
					server.turn(func(member *core.Core, now int64) { member.PeerGone(now, n.id) })
				}
			})
		})
	}
}

// crash cuts the power. Some in-flight operations complete partially.
func (n *simNode) crash() {
	server := n.up
	if server != nil {
		server.ended = true
		n.up = nil
		for _, stop := range server.stops {
			stop()
		}
		server.serve.resetConns()
		n.interrupt(server)
	}

	n.world.note("crash", n.id)
	n.boots++
	n.disk.Crash()
	n.store.Crash(n.rng.Rand)
	n.pausedUntil = 0
	if server != nil {
		n.tellPeers()
	}
}

// interrupt partially completes the process's in-flight operations when the power fails.
func (n *simNode) interrupt(server *serverProcess) {
	defer func() {
		if p := recover(); p != nil {
			n.world.fail("node %d panics when the power goes: %v\n%s", n.id, p, debug.Stack())
		}
	}()

	if server.manual == nil || server.failed != nil {
		return
	}

	// The storage stops after a few operations, so errors are expected.
	server.failed = errors.New("power cut")
	if len(server.writing) > 0 && n.rng.chance(0.7) {
		n.disk.StopAfter(1 + n.rng.IntN(4))
		_ = server.manual.Append(server.writing)
	} else if n.rng.chance(0.3) && !server.installing() {
		n.store.stopAfter(1 + n.rng.IntN(6))
		n.disk.StopAfter(1 + n.rng.IntN(8))
		_ = server.manual.Checkpoint(context.Background(), n.clock())
	}
}

// bad reports whether any of the node's stored data may be lost.
func (n *simNode) bad() bool { return n.damaged || n.rotten || n.empty || n.outdated }

// replaceDisk replaces the disk with an empty disk.
func (n *simNode) replaceDisk() {
	n.stop()
	n.world.note("replace", n.id)
	n.world.stats.Faults[faultReplace]++

	n.keepOld()
	n.newDisk()

	n.damaged = false
	n.rotten = false
	n.marked = false
	n.lost = true
	n.faulty = false
}

// whole reports whether the node has everything that it had before its disk was replaced.
func (n *simNode) whole() bool {
	// Only a fixed cluster rebuilds a node in place; the others replace it.
	if !n.lost || n.world.cfg.Kind != Fixed {
		return true
	}
	if !n.hasReplica() || !n.hasAll() || n.up.incomplete() {
		return false
	}

	n.lost = false
	return true
}

// hasAll reports whether a running member has everything that it had before its disk was lost.
func (n *simNode) hasAll() bool {
	status := n.up.raftStatus()
	catchingUp := status.Role == core.RoleBlank || status.NeedsSnapshot || status.Recovering
	return !catchingUp && status.Last >= n.had
}

// machine adapts the volume to the Raft group's state machine interface.
type machine struct {
	*volume.Volume
	node *simNode
}

// Install implements durable.StateMachine.
func (m machine) Install(r io.Reader) error {
	// The blocks are noted for checkKept. An invalid volume is in the middle of an interrupted
	// installation, whose first attempt has noted them.
	if m.Valid() {
		m.node.store.kept = census(m.node.store.Mem)
	}

	healer := m.node.up.healer
	err := healer.Install(func() error {
		if err := m.Volume.Install(r); err != nil {
			return err
		}

		m.node.checkKept()
		healer.unsynced = false
		return nil
	})
	if err != nil {
		return err
	}

	// The healer starts at once to fetch the blocks that the snapshot has left missing.
	healer.tasks.poll()
	return nil
}

func (m machine) Snapshot(_ uint64) (durable.Snapshot, error) {
	return nil, errors.New("sim: snapshots are taken by the simulation")
}

// noTransport is for replica.Config; Manual does not use it.
type noTransport struct{}

func (noTransport) Send([]raftpb.Message) {}
func (noTransport) OpenSnapshot(context.Context, transport.MemberID) (transport.Stream, error) {
	return nil, errors.New("sim: no transport")
}

// processClock is a gateway.Clock and a replica.Clock.
type processClock struct{ server *serverProcess }

func (c processClock) WallNS() int64      { return c.server.node.wall() }
func (c processClock) MonotonicNS() int64 { return c.server.node.clock() }
func (c processClock) Random() uint64     { return c.server.rng.Uint64() }

// raft is the gateway's view of the Raft group.
type raft struct{ server *serverProcess }

// ServingTerm returns the term in which the process may serve, or 0 if it may not. Under
// ServeAfterLease, it ignores the lease.
func (r raft) ServingTerm() uint64 {
	server := r.server
	if server.ended || server.failed != nil {
		return 0
	}

	switch {
	case server.world.cfg.Mutation == ServeAfterLease && server.world.chaos:
		if server.open || server.stale {
			return server.serve.Term()
		}
	case server.manual.Core.Serving(server.node.clock()):
		return server.manual.Core.Term()
	}
	return 0
}

func (r raft) Propose(entry []byte) error {
	server := r.server
	if !server.open || server.ended || server.failed != nil {
		return core.ErrNotLeader
	}

	// Every turn passes the pending proposals to Raft, so an empty one suffices.
	server.pending = append(server.pending, entry)
	server.after(0, func() { server.turn(func(*core.Core, int64) {}) })
	return nil
}

// interrupted reports whether a store holds an unfinished installation.
func interrupted(storage *simStore) bool {
	// The volume keeps a zero under this key while it installs a snapshot.
	valid, err := storage.Mem.Get([]byte("xvalid"))
	return err == nil && len(valid) == 1 && valid[0] == 0
}

// format gives an empty store the secret that a leader would propose before it serves a new volume,
// so that the file handles are known from the start.
func (w *World) format(storage *simStore) error {
	if interrupted(storage) {
		return nil
	}
	if _, err := storage.Mem.Get([]byte("msecret")); err == nil {
		return nil
	}

	var batch store.Batch
	batch.Set([]byte("msecret"), make([]byte, len(schema.Secret{})))
	if err := storage.Mem.Commit(&batch); err != nil {
		return fmt.Errorf("format: %w", err)
	}
	return storage.Mem.FlushMeta(context.Background())
}
