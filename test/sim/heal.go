package sim

import (
	"bytes"
	"context"
	"io"
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/server/heal"
	"holdfast/internal/storage/vfs/simdisk"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
)

// This file gives package heal a simulated network and disk. Both take time, so that entries,
// snapshots and faults fall between the steps of a repair, a rebuild, a fold or a scrub.

const (
	healInterval = 200 * msec
	// A store is scrubbed every scrubInterval, or every scarredInterval after a fault.
	scrubInterval   = 3 * sec
	scarredInterval = 500 * msec
	// linkTimeout is how long a connection between nodes outlasts a cut.
	linkTimeout = 400 * msec
	// rebuildBlocks is the most that a rebuild asks for at a time, so that it takes several steps.
	rebuildBlocks = 16
	// foldBytes is the size of one fold in an entry: the file, the block, the version and the data.
	foldBytes = 24 + content.BlockBytes
)

// healer is the heal.Healer of a process, and its heal.Owner.
type healer struct {
	*heal.Healer
	server *serverProcess
	rng    stream
	tasks  tasks
	// openedLast is the last index that the log had when it was opened.
	openedLast uint64
	scrubAt    int64 // when the next pass is due
	// cleared is the number of scars before the current pass, or 0 if the pass has found damage.
	cleared  int
	unsynced bool // received blocks may not be durable
}

// fetchState describes a task's latest round of requests to the other replicas.
type fetchState struct {
	began int64
	// inconclusive is set if a replica has not answered, or has another version of a block.
	inconclusive bool
}

func newHealer(server *serverProcess) *healer {
	healer := &healer{
		server:     server,
		rng:        server.world.stream("healer", server.node.id, uint64(server.node.starts)),
		tasks:      tasks{server: server},
		openedLast: server.log.LastIndex(),
	}
	healer.scrubAt = server.world.now + healer.rng.Int64N(scrubInterval)
	// The healer's files belong to the store, so that they outlive the process.
	if server.node.store.healFiles == nil {
		server.node.store.healFiles = simdisk.New(0)
	}

	healer.Healer = heal.New(heal.Config{
		Volume:             server.volume,
		Blocks:             healedBlocks{server.volume.Blocks, healer},
		Owner:              healer,
		FS:                 server.node.store.healFiles,
		File:               "scrub.json",
		Log:                quiet,
		Scheduler:          &healer.tasks,
		ScrubInterval:      time.Duration(scarredInterval * taskSpeed),
		DefragmentInterval: time.Duration(healInterval * taskSpeed),
		OnLost:             healer.lost,
	})
	return healer
}

func (h *healer) start() {
	h.server.stops = append(h.server.stops, h.tasks.stop)
	for _, work := range h.Workers(context.Background()) {
		h.tasks.start(work)
	}
	h.tick()
}

func (h *healer) tick() {
	h.server.after(h.rng.between(healInterval/2, healInterval*3/2), h.tick)
	if h.server.failed == nil && !h.server.node.retired {
		h.Tick()
		h.tasks.poll()
	}
}

// incomplete reports whether the replica lacks blocks, even if the healer has given them up.
func (sp *serverProcess) incomplete() bool { return sp.volume != nil && sp.volume.Blocks.Missing() > 0 }

// rebuilding implements replica.Config.Incomplete.
func (sp *serverProcess) rebuilding() bool { return sp.healer != nil && sp.healer.Incomplete() }

func (h *healer) IsServing() bool { return h.server.isServing() }
func (h *healer) Changed()        {}
func (h *healer) Event(string)    {}
func (h *healer) Fail(err error)  { h.server.fatal(err) }

// Replayed reports whether the replica has applied all entries that it may have applied before it
// started. A new leader may have shortened the log since then.
func (h *healer) Replayed() bool {
	return h.server.volume.Valid() && h.server.volume.Applied() >= min(h.openedLast, h.server.log.LastIndex())
}

// Rates turns the scrub on only while a pass is due or the store has been damaged. The rebuild rate
// of 0 means no limit.
func (h *healer) Rates() (scrub, rebuild uint64) {
	if h.server.world.now >= h.scrubAt || h.server.node.store.scarred() {
		scrub = 1 << 30
	}
	return scrub, 0
}

func (h *healer) HasSpace() bool {
	// The size includes the blocks that are in flight.
	size := min(h.server.volume.Blocks.Missing(), 3*rebuildBlocks*content.BlockBytes)
	disk := h.server.node.shared
	return disk == nil || disk.room(size, size/content.BlockBytes)
}

func (h *healer) MayDefragment() bool {
	const copiedBytes = 256 << 10 // the files of a simulation are small
	disk := h.server.node.shared
	hasSpace := disk == nil || disk.room(copiedBytes, 1)
	return hasSpace && h.server.volume.CanDefragment()
}

func (h *healer) NewDefragmenter(since uint64, from volume.DefragmentPosition) heal.Defragmenter {
	return slowDefragmenter{volume.NewDefragmenter(h.server.volume, since, from), h}
}

// slowDefragmenter lets entries and faults fall between the copying of blocks and their move.
type slowDefragmenter struct {
	*volume.Defragmenter
	healer *healer
}

func (d slowDefragmenter) Step(ctx context.Context) (volume.DefragmentStep, error) {
	d.healer.useDisk(20 * msec)

	// A step may need the lock that a suspended Install holds, and would block the simulation.
	for d.healer.server.installing() {
		d.healer.useDisk(20 * msec)
	}

	step, err := d.Defragmenter.Step(ctx)
	d.healer.server.world.stats.Defragmented += int(step.MovedBytes / content.BlockBytes)
	return step, err
}

// Propose divides an entry of folds, each of which stands alone, because the simulated log takes
// only small entries. No other kind occurs without adopted files.
func (h *healer) Propose(kind volume.EntryKind, payload []byte) error {
	for part := range slices.Chunk(payload, 4*foldBytes) {
		if err := h.server.gate.Command(kind, netip.AddrPort{}, part); err != nil {
			return err
		}
		h.server.world.stats.Folds += len(part) / foldBytes
	}
	return nil
}

// Sources begins a round of requests, and returns the other replicas in random order.
func (h *healer) Sources() (all []heal.Source) {
	world := h.server.world
	state := &h.tasks.current.fetch
	*state = fetchState{began: world.now}

	for _, node := range world.dataNodes() {
		if node == h.server.node || world.cfg.Mutation == SkipRepair {
			continue
		}

		fetch := func(ctx context.Context, request []byte) (io.ReadCloser, error) {
			answer, whole := h.ask(ctx, node, request)
			if !whole {
				state.inconclusive = true
			}
			return io.NopCloser(bytes.NewReader(answer)), nil
		}
		all = append(all, heal.Source{Node: node.id, Fetch: heal.RemoteFetch(fetch)})
	}

	h.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// ask sends a request for blocks to another node, and waits for as much of the answer as arrives.
// whole reports whether the node has answered without an error.
func (h *healer) ask(ctx context.Context, source *simNode, request []byte) (answer []byte, whole bool) {
	server := h.server
	world := h.server.world
	over := false
	finish := func() {
		over = true
		h.tasks.poll()
	}

	// hop runs fn after one message delay, or lets the request time out if the link is cut.
	here := station(server.node.id)
	there := station(source.id)
	hop := func(fn func()) {
		world.after(world.net.delay(here, there), func() {
			if world.net.blockedEitherWay(here, there) {
				server.after(linkTimeout, finish)
			} else {
				fn()
			}
		})
	}

	hop(func() {
		from := source.up
		if from == nil {
			hop(finish)
			return
		}

		from.onDisk(h.rng.Int64N(2*msec), func() {
			defer from.catch()
			var out bytes.Buffer
			ok := from.failed == nil && from.healer.Supply(context.Background(), request, &out) == nil
			hop(func() {
				answer = out.Bytes()
				whole = ok
				finish()
			})
		})
	})

	h.tasks.until(func() bool { return over || ctx.Err() != nil })
	return answer, whole
}

// found checks that a fault explains the damaged blocks that the replica has met.
func (h *healer) found(damaged []content.Range) {
	// Until the log is replayed, blocks can be newer than their checksums, and so appear damaged.
	server := h.server
	if len(damaged) > 0 && h.Replayed() && !server.node.store.scarred() {
		server.world.fail("node %d has damaged blocks although its disk is whole: %v", server.node.id, damaged)
	}
}

// lost judges the blocks that the healer gives up after all replicas have answered.
func (h *healer) lost(ranges []content.Range) {
	state := h.tasks.current.fetch
	h.server.world.logf("node %d gives up %v: %+v", h.server.node.id, ranges, state)
	if state.inconclusive {
		return
	}

	// Only the blocks that are still faulty count as lost.
	for _, r := range ranges {
		if faults, err := h.server.volume.Blocks.Verify(r, content.Disk); err == nil {
			h.server.world.lose(h.server.node, slices.Concat(faults.Damaged, faults.Missing), state.began)
		}
	}
}

// useDisk suspends the current task while the disk does work that takes at most the given time.
func (h *healer) useDisk(most int64) {
	h.tasks.sleep(context.Background(), h.server.onDisk, h.rng.Int64N(most))
}

// healedBlocks delays and observes a healer's calls of its volume.
type healedBlocks struct {
	*filedata.Blocks
	healer *healer
}

// NextMissing slows a rebuild down: it hands out few blocks at a time, and pauses before each step
// but the first, for which after is zero.
func (v healedBlocks) NextMissing(after content.Range, _ uint64) ([]content.Range, error) {
	most := msec
	if after != (content.Range{}) {
		most += int64(v.healer.server.world.faults.RebuildPause)
	}
	v.healer.useDisk(most)
	return v.Blocks.NextMissing(after, rebuildBlocks)
}

func (v healedBlocks) Supply(ranges []content.Range, yield func(*content.Blocks) error) ([]content.Range, error) {
	damaged, err := v.Blocks.Supply(ranges, yield)
	v.healer.found(damaged)
	return damaged, err
}

// Take stores blocks from another replica. It marks the writes as repairs, which may change a pack
// that the log holds.
func (v healedBlocks) Take(answers ...*content.Blocks) (content.Outcome, error) {
	healer := v.healer
	server := v.healer.server
	state := &v.healer.tasks.current.fetch
	healer.useDisk(msec / 4)

	server.node.store.repairing = true
	defer func() { server.node.store.repairing = false }()
	outcome, err := v.Blocks.Take(answers...)

	healer.unsynced = healer.unsynced || len(outcome.Written) > 0
	state.inconclusive = state.inconclusive || len(outcome.Other) > 0
	server.world.stats.Fetched += int(content.Bytes(outcome.Written) / content.BlockBytes)
	first := answers[0]
	server.world.note("accept", server.node.id, first.File, first.First, first.End, content.Bytes(outcome.Written))
	return outcome, err
}

func (v healedBlocks) Settle(ctx context.Context) error { return v.sync(ctx, v.Blocks.Settle) }
func (v healedBlocks) SaveProgress(ctx context.Context) error {
	return v.sync(ctx, v.Blocks.SaveProgress)
}

// sync calls settle, which makes the received blocks durable, after a delay. The store is told so
// that SettleWithoutSync can skip just this sync.
func (v healedBlocks) sync(ctx context.Context, settle func(context.Context) error) error {
	server := v.healer.server
	v.healer.useDisk(5 * msec)

	server.node.store.settling = true
	err := settle(ctx)
	server.node.store.settling = false

	v.healer.unsynced = err != nil
	server.world.note("settle blocks", server.node.id, v.Blocks.Missing())
	return err
}

func (v healedBlocks) Folds(after content.Patch) (filedata.Folding, error) {
	folding, err := v.Blocks.Folds(after)
	v.healer.useDisk(30 * msec) // the patches may change before the folds are proposed
	return folding, err
}

// Scrub counts the store as healed when a whole pass has found no damage, and the repairs are
// durable.
func (v healedBlocks) Scrub(
	ctx context.Context, from []byte, options filedata.ScrubOptions,
) (filedata.ScrubStep, error) {
	healer := v.healer
	storage := v.healer.server.node.store
	healer.useDisk(20 * msec)
	if from == nil {
		// A pass begins. It can vouch only for the faults that came before it.
		healer.cleared = storage.scars
	}

	options.Bytes = 0 // the shortest steps, so that faults can fall between them
	step, err := v.Blocks.Scrub(ctx, from, options)
	healer.found(step.Damaged)

	repairsAtRisk := healer.unsynced && storage.scarred()
	switch {
	case err != nil || len(step.Damaged) > 0 || repairsAtRisk:
		healer.cleared = 0
	case step.Next == nil: // the pass is complete
		storage.healed = max(storage.healed, healer.cleared)
		healer.scrubAt = healer.server.world.now + scrubInterval
	}
	return step, err
}
