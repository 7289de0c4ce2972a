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
var errMetaRot = fmt.Errorf("sim: a block of the metadata has another checksum than when it was written: %w", store.ErrUnreadable)

// errVoid ends a run in which corruption has spread so far that no guarantees apply.
var errVoid = errors.New("sim: half of the copies or more are rotten")

// metaBlock is how many keys become unreadable together.
const metaBlock = 8

// rotMeta makes a block of the metadata unreadable.
func (f *fault) rotMeta(n *node) {
	var keys [][]byte
	_ = n.store.Mem.Scan([]byte{0}, []byte{0xff}, func(key, _ []byte) bool { keys = append(keys, bytes.Clone(key)); return true })
	if len(keys) == 0 {
		return
	}
	at := f.rng.IntN(len(keys))
	n.store.rotten = [2][]byte{keys[at], append(keys[min(at+metaBlock, len(keys))-1], 0)}
	f.w.logf("metadata of node %d rot from %x to %x", n.id, n.store.rotten[0], n.store.rotten[1])
	f.rots(n)
}

// rots records that a node's store is corrupt and schedules a comparison of the replicas.
func (f *fault) rots(n *node) {
	w := f.w
	w.stats.Faults[f.kind]++
	n.rotten = true
	n.rottenAt = w.now
	n.faulty = true
	if n.up != nil {
		n.up.rot = true
	}
	w.after(f.rng.between(10*msec, sec), w.check)
}

// unreadable reports whether [lo, hi) overlaps the unreadable range.
func (st *simStore) unreadable(lo, hi []byte) bool {
	return st.rotten[0] != nil && bytes.Compare(lo, st.rotten[1]) < 0 && bytes.Compare(st.rotten[0], hi) < 0
}

func (st *simStore) Get(key []byte) ([]byte, error) {
	if st.unreadable(key, append(bytes.Clone(key), 0)) {
		return nil, errMetaRot
	}
	return st.Mem.Get(key)
}

func (st *simStore) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	return st.scan(st.Mem, lo, hi, fn)
}

// scan scans until it reaches the unreadable range.
func (st *simStore) scan(from interface {
	Scan(lo, hi []byte, fn func(key, value []byte) bool) error
}, lo, hi []byte, fn func(key, value []byte) bool) error {
	var failed error
	err := from.Scan(lo, hi, func(key, value []byte) bool {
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
	if err == nil && st.cutting {
		snap = cutSnapshot{snap}
	}
	if err != nil || st.rotten[0] == nil {
		return snap, err
	}
	return rottenSnapshot{snap, st}, nil
}

// rottenSnapshot is a snapshot of a store with corrupt metadata.
type rottenSnapshot struct {
	store.MetaSnapshot
	st *simStore
}

func (s rottenSnapshot) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	return s.st.scan(s.MetaSnapshot, lo, hi, fn)
}

// metDamage mirrors package node's handling of the discovery that the replica is damaged.
func (l *serverProcess) metDamage(_ error, stops bool) {
	if stops || l.n.marked {
		return
	}
	l.n.marked = true
	l.w.note("damaged", l.n.id)
	l.after(l.rng.between(0, msec), l.stepAside)
}

// mark sets whether the process's replica is known to be damaged, which lowers its election
// priority.
func (l *serverProcess) mark(damaged bool) {
	l.n.marked = damaged
	l.turn(func(member *core.Core, _ int64) { member.SetLowPriority(damaged || l.clientPathState.lowPriority) })
}

// asideRetry is how long a leader with a damaged replica waits before it retries the transfer.
const asideRetry = 50 * msec

// stepAside transfers leadership while the replica is damaged and another node could lead.
func (l *serverProcess) stepAside() {
	if !l.n.marked || l.failed != nil {
		return
	}
	l.mark(true)
	l.place()
	l.after(asideRetry, l.stepAside)
}

// successor returns the node that should lead instead of this process, or 0 if there is none.
func (l *serverProcess) successor() uint64 { return l.decide().To }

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

func isMark(entry []byte) bool {
	var e volume.Entry
	return len(entry) > 0 && volume.DecodeEntry(entry, &e) == nil && e.Kind == volume.EntryMark
}

// digestMark digests the state at a mark, as package node does.
func (l *serverProcess) digestMark(index uint64) {
	d := &digested{index: index, began: l.w.now}
	image, err := l.volume.Image(0)
	if err != nil {
		d.err = err
		l.digest = d
		return
	}
	l.after([]int64{0, msec, 20 * msec}[l.rng.IntN(3)], func() {
		defer image.Close()
		d.sum, d.err = image.Digest(context.Background())
		l.digest = d
		if d.err == nil && l.n.marked {
			l.mark(false)
		}
	})
}

// sound reports whether all replicas are known to be intact. If not, it starts a comparison.
func (w *World) sound() bool {
	if slices.ContainsFunc(w.nodes, func(n *node) bool { return n.rotten }) {
		w.check()
		return false
	}
	return !slices.ContainsFunc(w.nodes, (*node).lacksData)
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

// mark starts a comparison.
func (w *World) mark() {
	l := w.leader()
	if !slices.ContainsFunc(w.nodes, func(n *node) bool { return n.rotten }) {
		w.checks.running = false
		return
	}
	if l == nil || l.gate.Command(volume.EntryMark, netip.AddrPort{}, nil) != nil {
		w.after(checkRetry, w.mark)
		return
	}
	w.checks.floor = l.volume.Applied()
	w.checks.until = w.now + sec
	w.checks.unsent = nil
	w.after(20*msec, w.collect)
}

// collect waits for the digests.
func (w *World) collect() {
	var all []*digested
	nodes, l := w.dataNodes(), w.leader()
	for _, n := range nodes {
		if n.up != nil && n.up.digest != nil && n.up.digest.index > w.checks.floor {
			all = append(all, n.up.digest)
		}
	}
	busy := slices.ContainsFunc(all, func(d *digested) bool { return d.index != all[0].index })
	switch {
	case len(all) < len(nodes) && w.now < w.checks.until:
		w.after(20*msec, w.collect)
	case len(all) < len(nodes) && w.hopeless():
		w.void()
	case len(all) < len(nodes) && !w.chaos && l != nil && l == w.checks.unsent && l.successor() == 0 && !w.othersSuffice(l.n):
		w.void()
	case len(all) < len(nodes) || busy || w.want != nil:
		w.after(checkRetry, w.mark)
	default:
		w.compare(nodes, all)
	}
}

// othersSuffice reports whether the other nodes can arrive at the state of the corrupt node n, by
// applying the log of one to the state of another. If not, no intact copy of that state exists.
func (w *World) othersSuffice(n *node) bool {
	others := slices.DeleteFunc(slices.Clone(w.dataNodes()), func(o *node) bool { return o == n || o.bad() || o.up == nil })
	suffice := false
	for _, base := range others {
		for _, o := range others {
			log, state := o.up.log, base.up.volume
			suffice = suffice || (state.Valid() && log.FirstIndex() <= state.Applied()+1 && log.LastIndex() >= n.up.volume.Applied())
		}
	}
	return suffice
}

// hopeless reports whether at least half of the replicas are bad and this prevents a comparison.
// Either the leader cannot read its replica and no node can take over, or a node cannot start with
// its replica or, after the faults have stopped, with its log.
func (w *World) hopeless() bool {
	nodes := w.dataNodes()
	marked := 0
	bad := 0
	down := false
	for _, n := range nodes {
		if n.marked {
			marked++
		}
		if n.rotten || (n.damaged && !w.chaos) {
			bad++
			down = down || n.up == nil
		}
	}
	if down && 2*bad >= len(nodes) {
		return true
	}
	l := w.leader()
	return l != nil && l.n.marked && l.successor() == 0 && 2*marked >= len(nodes)
}

// void ends a run to which no guarantees apply anymore.
func (w *World) void() {
	w.stats.Void++
	w.err = errVoid
}

// compare handles the digests as `holdfast volume check --repair` does, by rebuilding any replica
// that differs from the majority. Those replicas must be the corrupt ones.
func (w *World) compare(nodes []*node, all []*digested) {
	w.stats.Checks++
	right := w.oracle.marks[all[0].index]
	count := map[volume.Digest]int{}
	for _, d := range all {
		if d.err == nil {
			count[d.sum]++
		}
	}
	var named, wrong []*node
	for i, n := range nodes {
		if all[i].err != nil || 2*count[all[i].sum] <= len(all) {
			named = append(named, n)
		}
		if all[i].err != nil || all[i].sum != right {
			wrong = append(wrong, n)
			if !n.rotten {
				w.fail("replica %d differs at index %d although its disk is whole: %v", n.id, all[i].index, all[i].err)
				return
			}
		}
	}
	w.note("check", all[0].index, uint64(len(wrong)))
	if 2*len(wrong) >= len(nodes) {
		w.void()
		return
	}
	if !slices.Equal(named, wrong) {
		w.fail("a check at index %d names %d of the %d rotten copies, or others", all[0].index, len(named), len(wrong))
		return
	}
	for i, n := range nodes {
		n.rotten = n.rotten && (slices.Contains(wrong, n) || n.rottenAt >= all[i].began)
	}
	rebuilt := false
	for _, n := range wrong {
		if rebuilt = w.mayLoseDisk(n); rebuilt {
			w.rebuild(n)
			break // rebuild the next replica once this replica is complete
		}
	}
	// Another log may have damage that has not been read yet.
	if bad := slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return !n.bad() }); len(wrong) > 0 && !rebuilt && !w.chaos && 2*len(bad) >= len(nodes) {
		w.void()
		return
	}
	w.after(checkRetry, w.mark)
}

// rebuild rebuilds a replica from the other replicas.
func (w *World) rebuild(n *node) {
	if w.cfg.Kind == Fixed {
		n.replaceDisk()
		w.after(n.rng.between(10*msec, 500*msec), n.start)
		return
	}
	w.note("rebuild", n.id)
	w.regrow = true
	w.wantMembers(n)
}

// beginReference creates the reference replica.
func (o *oracle) beginReference() {
	st := newStore(o.w, o.w.stream("reference"))
	err := o.w.format(st)
	if err != nil {
		panic(fmt.Sprintf("sim: format the reference: %v", err))
	}
	_, programs := o.w.programs()
	v, err := volume.Open(volume.Config{ID: volumeID, Name: "sim", Store: st, Programs: programs})
	if err != nil {
		panic(fmt.Sprintf("sim: the reference does not start: %v", err)) // an empty in-memory store cannot fail
	}
	o.reference = v
	o.marks = map[uint64]volume.Digest{}
}

// refer applies an entry to the reference.
func (o *oracle) refer(index uint64, entry, reply []byte) {
	if o.reference == nil || index <= o.reference.Applied() {
		return
	}
	o.advance(index - 1)
	got, err := o.reference.Apply(index, entry)
	if err != nil {
		o.w.fail("the reference does not apply entry %d: %v", index, err)
	} else if !bytes.Equal(got, reply) && !readsFile(entry) {
		o.w.fail("the reference replies otherwise to entry %d than the nodes did", index)
	}
	if o.w.admin != nil {
		o.w.admin.applied(entry, got)
	}
	if isMark(entry) {
		o.marks[index] = o.referTo(index)
	}
}

// advance skips the entries that do not belong to the volume.
func (o *oracle) advance(index uint64) {
	if err := o.reference.AdvanceTo(index); err != nil {
		o.w.fail("the reference does not go on to %d: %v", index, err)
	}
}

// referTo returns the digest of the reference at an index.
func (o *oracle) referTo(index uint64) volume.Digest {
	o.advance(index)
	_, sum, err := o.reference.Checksum(context.Background())
	if err != nil {
		o.w.fail("the reference cannot be digested: %v", err)
	}
	return sum
}
