package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"holdfast/internal/raft/core"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
)

// This file simulates corruption of a replica's metadata; blocks.go does the same for file data.
// Unreadable metadata stops the replica if an entry needs it. Otherwise the leader hands over to a
// replica that can read it, and that replica serves the request. A comparison of the replicas then
// names the corrupt one, and it is rebuilt.

// errMetaRot simulates a Pebble block checksum failure.
var errMetaRot = fmt.Errorf("sim: a block of the metadata has another checksum than when it was written: %w",
	store.ErrUnreadable)

// errVoid ends a run in which corruption has spread so far that no guarantees apply.
var errVoid = errors.New("sim: half of the copies or more are rotten")

// metaBlock is how many keys become unreadable together.
const metaBlock = 8

// rotMeta makes a block of the metadata unreadable.
func (f *fault) rotMeta(node *simNode) {
	var keys [][]byte
	_ = node.store.Mem.Scan([]byte{0}, []byte{0xff}, func(key, _ []byte) bool {
		keys = append(keys, bytes.Clone(key))
		return true
	})
	if len(keys) == 0 {
		return
	}

	at := f.rng.IntN(len(keys))
	lastKey := keys[min(at+metaBlock, len(keys))-1]
	node.store.rotten = [2][]byte{keys[at], append(lastKey, 0)} // the zero makes the range include lastKey
	f.world.logf("metadata of node %d rot from %x to %x", node.id, node.store.rotten[0], node.store.rotten[1])
	f.rots(node)
}

// rots records that a node's store is corrupt and schedules a comparison of the replicas.
func (f *fault) rots(node *simNode) {
	world := f.world
	world.stats.Faults[f.kind]++

	node.rotten = true
	node.rottenAt = world.now
	node.faulty = true
	if node.up != nil {
		node.up.rot = true
	}

	world.after(f.rng.between(10*msec, sec), world.check)
}

// unreadable reports whether [lo, hi) overlaps the unreadable range.
func (st *simStore) unreadable(lo, hi []byte) bool {
	return st.rotten[0] != nil && bytes.Compare(lo, st.rotten[1]) < 0 && bytes.Compare(st.rotten[0], hi) < 0
}

func (st *simStore) Get(key []byte) ([]byte, error) {
	// The range up to the key with a zero appended contains only that key.
	if st.unreadable(key, append(bytes.Clone(key), 0)) {
		return nil, errMetaRot
	}
	return st.Mem.Get(key)
}

func (st *simStore) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	return st.scan(st.Mem, lo, hi, fn)
}

// isCached reports whether a key counts as cached, as about half of them do.
func (st *simStore) isCached(key []byte) bool {
	chosen := (digest(key)+st.world.cfg.Seed)%2 == 0
	return chosen && !st.unreadable(key, append(bytes.Clone(key), 0))
}

func (st *simStore) GetCached(key []byte) ([]byte, error) {
	if !st.isCached(key) {
		return nil, store.ErrNotCached
	}
	return st.Mem.Get(key)
}

func (st *simStore) ScanCached(lo, hi []byte, fn func(key, value []byte) bool) (rest []byte) {
	// A store.Mem cannot fail.
	_ = st.Mem.Scan(lo, hi, func(key, value []byte) bool {
		if !st.isCached(key) {
			rest = bytes.Clone(key)
			return false
		}
		return fn(key, value)
	})
	return rest
}

// scanner is a store or a snapshot of its metadata.
type scanner interface {
	Scan(lo, hi []byte, fn func(key, value []byte) bool) error
}

// scan scans until it reaches the unreadable range.
func (st *simStore) scan(from scanner, lo, hi []byte, fn func(key, value []byte) bool) error {
	var failed error
	err := from.Scan(lo, hi, func(key, value []byte) bool {
		// The range up to the key with a zero appended contains only that key.
		if st.unreadable(key, append(bytes.Clone(key), 0)) {
			failed = errMetaRot
			return false
		}
		return fn(key, value)
	})
	return errors.Join(failed, err)
}

func (st *simStore) SnapshotMeta() (store.MetaSnapshot, error) {
	snap, err := st.Mem.SnapshotMeta()
	if err != nil {
		return snap, err
	}

	if st.cutting {
		snap = cutSnapshot{snap}
	}
	if st.rotten[0] != nil {
		snap = rottenSnapshot{MetaSnapshot: snap, store: st}
	}
	return snap, nil
}

// rottenSnapshot is a snapshot of a store with corrupt metadata.
type rottenSnapshot struct {
	store.MetaSnapshot
	store *simStore
}

func (s rottenSnapshot) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	return s.store.scan(s.MetaSnapshot, lo, hi, fn)
}

// metDamage marks the replica as damaged and makes it give up leadership, as package volumeserver
// does. That is unnecessary if the damage stops the replica anyway.
func (sp *serverProcess) metDamage(_ error, stops bool) {
	if stops || sp.node.marked {
		return
	}

	sp.node.marked = true
	sp.world.note("damaged", sp.node.id)
	sp.after(sp.rng.between(0, msec), sp.stepAside)
}

// mark sets whether the process's replica is known to be damaged, which lowers its election
// priority.
func (sp *serverProcess) mark(damaged bool) {
	sp.node.marked = damaged
	sp.turn(func(member *core.Core, _ int64) { member.SetLowPriority(damaged || sp.clientPathState.lowPriority) })
}

// asideRetry is how long a leader with a damaged replica waits before it retries the transfer.
const asideRetry = 50 * msec

// stepAside transfers leadership while the replica is damaged and another node could lead.
func (sp *serverProcess) stepAside() {
	if !sp.node.marked || sp.failed != nil {
		return
	}

	sp.mark(true /* damaged */)
	sp.place()
	sp.after(asideRetry, sp.stepAside)
}

// successor returns the node that should lead instead of this process, or 0 if there is none.
func (sp *serverProcess) successor() uint64 { return sp.decide().To }

// checks is the state of `holdfast volume check --repair`.
type checks struct {
	running bool
	floor   uint64 // the mark is after this index
	until   int64  // deadline of this attempt
	// unsent is the process whose snapshot has met corruption during this attempt.
	unsent *serverProcess
}

// digested is a replica's digest at a mark.
type digested struct {
	index uint64
	began int64
	sum   volume.Digest
	err   error
}

// isMark reports whether an entry is a mark, at which all replicas digest their state for a
// comparison.
func isMark(entry []byte) bool {
	var e volume.Entry
	return len(entry) > 0 && volume.DecodeEntry(entry, &e) == nil && e.Kind == volume.EntryMark
}

// digestMark digests the state at a mark, as package volumeserver does.
func (sp *serverProcess) digestMark(index uint64) {
	result := &digested{index: index, began: sp.world.now}
	image, err := sp.volume.Image(0 /* since */)
	if err != nil {
		result.err = err
		sp.digest = result
		return
	}

	sp.after(pick(sp.rng, 0, msec, 20*msec), func() {
		defer image.Close()
		result.sum, result.err = image.Digest(context.Background())
		sp.digest = result
		if result.err == nil && sp.node.marked {
			sp.mark(false /* damaged */) // the whole replica has proved readable
		}
	})
}

// sound reports whether all replicas are known to be intact. If not, it starts a comparison.
func (w *World) sound() bool {
	if slices.ContainsFunc(w.nodes, func(node *simNode) bool { return node.rotten }) {
		w.check()
		return false
	}
	return !slices.ContainsFunc(w.nodes, (*simNode).lacksData)
}

// checkRetry is the delay before retrying a check that could not run.
const checkRetry = 100 * msec

// check compares all replicas, retrying until the comparison succeeds.
func (w *World) check() {
	if !w.checks.running {
		w.checks.running = true
		w.mark()
	}
}

// mark proposes the entry at which all replicas digest their state. It ends the check once no
// replica is corrupt.
func (w *World) mark() {
	server := w.leader()
	if !slices.ContainsFunc(w.nodes, func(node *simNode) bool { return node.rotten }) {
		w.checks.running = false
		return
	}

	if server == nil {
		w.after(checkRetry, w.mark)
		return
	}
	if err := server.gate.Command(volume.EntryMark, netip.AddrPort{}, nil); err != nil {
		w.after(checkRetry, w.mark)
		return
	}

	w.checks.floor = server.volume.Applied()
	w.checks.until = w.now + sec
	w.checks.unsent = nil
	w.after(20*msec, w.collect)
}

// collect waits for the replicas' digests and compares them. It starts over with a new mark if they
// are late or not comparable, unless corruption has spread too far for that to help.
func (w *World) collect() {
	var all []*digested
	nodes := w.dataNodes()
	server := w.leader()
	for _, node := range nodes {
		if node.up != nil && node.up.digest != nil && node.up.digest.index > w.checks.floor {
			all = append(all, node.up.digest)
		}
	}

	incomplete := len(all) < len(nodes)
	mixedMarks := slices.ContainsFunc(all, func(result *digested) bool { return result.index != all[0].index })
	switch {
	case incomplete && w.now < w.checks.until:
		w.after(20*msec, w.collect)
	case incomplete && (w.hopeless() || w.stranded(server)):
		w.void()
	case incomplete || mixedMarks || w.wantedMembers != nil:
		w.after(checkRetry, w.mark)
	default:
		w.compare(nodes, all)
	}
}

// stranded reports whether, after the faults have stopped, the latest state exists only on a leader
// that is too corrupt to send a snapshot. leader may be nil.
func (w *World) stranded(leader *serverProcess) bool {
	if w.chaos || leader == nil || leader != w.checks.unsent {
		return false
	}
	return leader.successor() == 0 && !w.othersSuffice(leader.node)
}

// othersSuffice reports whether the other nodes can arrive at the state of a corrupt node,
// by applying the log of one to the state of another. If not, no intact copy of that state exists.
func (w *World) othersSuffice(node *simNode) bool {
	unusable := func(other *simNode) bool { return other == node || other.bad() || other.up == nil }
	others := slices.DeleteFunc(w.dataNodes(), unusable)

	for _, base := range others {
		for _, other := range others {
			log := other.up.log
			state := base.up.volume
			continues := state.Valid() && log.FirstIndex() <= state.Applied()+1
			if continues && log.LastIndex() >= node.up.volume.Applied() {
				return true
			}
		}
	}
	return false
}

// hopeless reports whether at least half of the replicas are bad and this prevents a comparison.
// Either the leader cannot read its replica and no node can take over, or a node cannot start with
// its replica or, after the faults have stopped, with its log.
func (w *World) hopeless() bool {
	nodes := w.dataNodes()
	marked := 0
	bad := 0
	down := false
	for _, node := range nodes {
		if node.marked {
			marked++
		}
		if node.rotten || (node.damaged && !w.chaos) {
			bad++
			down = down || node.up == nil
		}
	}

	if down && 2*bad >= len(nodes) {
		return true
	}

	server := w.leader()
	leaderStuck := server != nil && server.node.marked && server.successor() == 0
	return leaderStuck && 2*marked >= len(nodes)
}

// void ends a run to which no guarantees apply anymore.
func (w *World) void() {
	w.stats.Void++
	w.err = errVoid
}

// compare handles the digests as `holdfast volume check --repair` does, by rebuilding any replica
// that differs from the majority. Those replicas must be the corrupt ones.
func (w *World) compare(nodes []*simNode, all []*digested) {
	w.stats.Checks++
	right := w.oracle.marks[all[0].index]
	count := map[volume.Digest]int{}
	for _, result := range all {
		if result.err == nil {
			count[result.sum]++
		}
	}

	var outvoted, wrong []*simNode
	for i, node := range nodes {
		if all[i].err != nil || 2*count[all[i].sum] <= len(all) {
			outvoted = append(outvoted, node)
		}
		if all[i].err != nil || all[i].sum != right {
			wrong = append(wrong, node)
			if !node.rotten {
				w.fail("replica %d differs at index %d although its disk is whole: %v",
					node.id, all[i].index, all[i].err)
				return
			}
		}
	}

	w.note("check", all[0].index, uint64(len(wrong)))
	if 2*len(wrong) >= len(nodes) {
		w.void()
		return
	}
	if !slices.Equal(outvoted, wrong) {
		w.fail("a check at index %d names %d of the %d rotten copies, or others",
			all[0].index, len(outvoted), len(wrong))
		return
	}

	// A correct digest clears a replica, unless it was corrupted after the digest began.
	for i, node := range nodes {
		if !slices.Contains(wrong, node) && node.rottenAt < all[i].began {
			node.rotten = false
		}
	}

	rebuilt := false
	for _, node := range wrong {
		if w.mayLoseDisk(node) {
			w.rebuild(node)
			rebuilt = true
			break // rebuild the next replica once this replica is complete
		}
	}

	// Another log may have damage that has not been read yet.
	bad := slices.DeleteFunc(slices.Clone(nodes), func(node *simNode) bool { return !node.bad() })
	stuck := len(wrong) > 0 && !rebuilt && !w.chaos
	if stuck && 2*len(bad) >= len(nodes) {
		w.void()
		return
	}
	w.after(checkRetry, w.mark)
}

// rebuild rebuilds a replica from the other replicas.
func (w *World) rebuild(node *simNode) {
	if w.cfg.Kind == Fixed {
		node.replaceDisk()
		w.after(node.rng.between(10*msec, 500*msec), node.start)
		return
	}

	// The node leaves first. World.changed then adds a new one, because of regrow.
	w.note("rebuild", node.id)
	w.regrow = true
	w.wantMembers(node)
}

// beginReference creates the reference: a replica without faults, against which the others are
// checked.
func (o *oracle) beginReference() {
	storage := newStore(o.world, o.world.stream("reference"))
	err := o.world.format(storage)
	if err != nil {
		panic(fmt.Sprintf("sim: format the reference: %v", err))
	}

	_, programs := o.world.programs()
	vol, err := volume.Open(volume.Config{ID: volumeID, Name: "sim", Store: storage, Programs: programs})
	if err != nil {
		panic(fmt.Sprintf("sim: the reference does not start: %v", err)) // an empty in-memory store cannot fail
	}

	o.reference = vol
	o.marks = map[uint64]volume.Digest{}
}

// refer applies an entry to the reference replica, and checks that it replies as the nodes did.
func (o *oracle) refer(index uint64, entry, reply []byte) {
	if o.reference == nil || index <= o.reference.Applied() {
		return
	}

	o.advance(index - 1) // over Raft's own entries
	got, err := o.reference.Apply(index, entry)
	if err != nil {
		o.world.fail("the reference does not apply entry %d: %v", index, err)
	} else if !bytes.Equal(got, reply) && !readsFile(entry) {
		o.world.fail("the reference replies otherwise to entry %d than the nodes did", index)
	}

	if o.world.admin != nil {
		o.world.admin.applied(entry, got)
	}
	if isMark(entry) {
		o.marks[index] = o.referTo(index)
	}
}

// advance skips the entries that do not belong to the volume.
func (o *oracle) advance(index uint64) {
	if err := o.reference.AdvanceTo(index); err != nil {
		o.world.fail("the reference does not go on to %d: %v", index, err)
	}
}

// referTo returns the digest of the reference at an index.
func (o *oracle) referTo(index uint64) volume.Digest {
	o.advance(index)
	_, sum, err := o.reference.Checksum(context.Background())
	if err != nil {
		o.world.fail("the reference cannot be digested: %v", err)
	}
	return sum
}
