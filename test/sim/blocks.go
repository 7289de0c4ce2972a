package sim

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
)

// This file damages file data, on any number of replicas at once, and checks what becomes of it. A
// fault never takes the last intact copy of a block, so a block that is lost is a violation. The
// exception is a block that was extended by an append, which does not give a copy to a replica that
// lacks the block (see the limits in internal/volume/content/DESIGN.md).

// blockID identifies one version of a block.
type blockID struct{ file, number, version uint64 }

// blockState is the state of a replica's copy of a block.
type blockState uint8

const (
	blockMissing blockState = iota + 1
	blockDamaged
	blockIntact
)

// census returns the state of all blocks in a store. It needs no running volume, and is not
// affected by the faults and mutations of simStore.
func census(s store.Store) map[blockID]blockState {
	all := map[blockID]blockState{}
	missing, _ := content.LoadMissing(s) // a store.Mem cannot fail
	var t content.Txn
	t.Begin(s, content.NoPacks{}, 0, missing)
	var buf []byte
	_ = s.Scan([]byte{content.PrefixChunk}, []byte{content.PrefixChunk + 1}, func(key, value []byte) bool {
		r, _ := content.DataOf(key, value, false)
		size := int(r.Blocks() * content.BlockBytes)
		buf = slices.Grow(buf[:0], size)[:size]
		plan := t.Plan(r, true)
		faults, _ := plan.Read(s, content.Disk, buf)
		stored := plan.Answer(buf, &content.Faults{})
		read := plan.Answer(buf, &faults)
		for i, version := range read.Versions {
			switch id := (blockID{r.File, r.First + uint64(i), version}); {
			case version == 0:
			case read.Intact[i]:
				all[id] = blockIntact
			case stored.Intact[i]:
				all[id] = blockDamaged
			default:
				all[id] = blockMissing
			}
		}
		return true
	})
	return all
}

// scarred reports whether a fault has damaged file data since the last complete scrub began.
func (st *simStore) scarred() bool { return st.scars > st.healed }

// lacksData reports whether some of the node's blocks may be damaged or missing.
func (n *node) lacksData() bool {
	missing, _ := content.LoadMissing(n.store.Mem)
	return n.store.scarred() || missing > 0 || interrupted(n.store) || (n.up != nil && n.up.manual != nil && n.up.installing())
}

// othersHaveData reports whether no block depends on n alone.
func (w *World) othersHaveData(n *node) bool {
	return !slices.ContainsFunc(w.nodes, func(o *node) bool { return o != n && o.lacksData() })
}

// keepsData reports whether the node's intact blocks can be relied on.
func (n *node) keepsData() bool {
	return !n.witness() && !n.bad() && n.up != nil && n.up.failed == nil && n.up.healer.Replayed() && !n.up.installing()
}

// damageData injects a fault into the file data of n, and often of all other replicas too.
func (f *fault) damageData(n *node) {
	w := f.w
	if w.want != nil || w.ruined != nil {
		return // the last copy could be on a node that is leaving
	}
	victims := []*node{n}
	if f.rng.chance(0.5) {
		victims = w.nodes
	}
	for _, n := range victims {
		if n.keepsData() {
			f.damageStore(n)
		}
	}
}

// damageStore damages the objects of a node, unless that would take the last copy of a block.
func (f *fault) damageStore(n *node) {
	w, st := f.w, n.store
	objects := objectsOf(st.Mem)
	if len(objects) == 0 {
		return
	}
	damage := f.drawDamage(st, objects)
	st.makeDurable() // Copy takes the durable state
	trial := st.Copy()
	damage(trial)
	before := census(st.Mem)
	needed := census(trial)
	maps.DeleteFunc(needed, func(id blockID, s blockState) bool { return s != blockDamaged || before[id] != blockIntact })
	var keepers []*node
	for _, o := range w.nodes {
		if len(needed) > 0 && o != n && o.keepsData() {
			has := census(o.store.Mem)
			maps.DeleteFunc(needed, func(id blockID, _ blockState) bool { return has[id] == blockIntact })
			keepers = append(keepers, o)
		}
	}
	if len(needed) > 0 {
		return
	}
	for _, o := range keepers {
		o.store.makeDurable() // or a crash could undo a recent repair of the last copy
	}
	damage(st.Mem)
	st.makeDurable()
	st.measureAll()
	st.scars++
	w.damagedAt = w.now
	w.stats.Faults[f.kind]++
	w.note("damage", n.id)
}

func (st *simStore) makeDurable() {
	_ = st.Mem.SyncObjects(context.Background())
	_ = st.Mem.FlushMeta(context.Background())
}

func objectsOf(m *store.Mem) (ids []uint64) {
	_ = m.ListObjects(func(id uint64) bool { ids = append(ids, id); return true })
	return ids
}

// drawDamage chooses a fault for a store that has objects.
func (f *fault) drawDamage(st *simStore, objects []uint64) func(m *store.Mem) {
	id := objects[f.rng.IntN(len(objects))]
	length, _ := st.Mem.ObjectLength(id)
	off := f.rng.Int64N(length + 1)
	if at, err := st.Mem.SeekObject(id, off, false); err == nil {
		off = at
	}
	last, bit := st.lastWrite, uint(f.rng.IntN(8))
	if now, _ := st.Mem.ObjectLength(last.object); now <= last.off {
		last.old = nil // losing the write would not bring a removed object back
	}
	switch kind := f.rng.IntN(6); {
	case f.w.cfg.Mutation == SkipVerification:
		return func(m *store.Mem) { flipUnnoticed(m, objects) }
	case kind == 0:
		return func(m *store.Mem) { _ = m.TruncateObject(id, off) }
	case kind == 1:
		return func(m *store.Mem) { _ = m.RemoveObject(id) }
	case kind == 2 && last.old != nil: // the last write was lost
		return func(m *store.Mem) { _ = m.WriteObject(last.object, last.off, last.old) }
	case kind == 3 && last.old != nil: // it went to another place
		data := make([]byte, len(last.old))
		_ = st.Mem.ReadObject(last.object, last.off, data)
		at := off - off%content.BlockBytes
		data = data[:min(int64(len(data)), length-at)]
		return func(m *store.Mem) {
			_ = m.WriteObject(last.object, last.off, last.old)
			if was, _ := m.SeekObject(id, at, true); was >= at+int64(len(data)) { // a hole would leak
				_ = m.WriteObject(id, at, data)
			}
		}
	}
	return func(m *store.Mem) { m.FlipObject(id, off, bit) }
}

// flipUnnoticed adds the polynomial of CRC-32C to the first block of objects. Their checksums stay
// the same, so this is what any damage would do if reads were not verified (mutation).
func flipUnnoticed(m *store.Mem, objects []uint64) {
	const polynomial uint64 = 0x105ec76f1
	for _, id := range objects {
		for bit := range uint(33) {
			if polynomial>>bit&1 != 0 {
				m.FlipObject(id, 100+int64(bit/8), bit%8)
			}
		}
	}
}

// lose judges blocks that n cannot deliver, and that every other replica has said it cannot deliver
// either since the given time.
func (w *World) lose(n *node, ranges []content.Range, since int64) {
	if len(ranges) == 0 || w.ruined != nil || n.retired || w.err != nil {
		return
	}
	var id blockID
	for b := range census(n.store.Mem) {
		if b.file == ranges[0].File && b.number == ranges[0].First {
			id = b
		}
	}
	if id.version == 0 || w.damagedAt >= since {
		return
	}
	for _, o := range w.dataNodes() {
		if census(o.store.Mem)[id] == blockIntact {
			w.fail("node %d gives up block %+v, which is intact on node %d", n.id, id, o.id)
			return
		}
	}
	if w.oracle.appends[id.version] {
		w.stats.LostAppends++
		w.void()
		return
	}
	w.fail("block %+v is lost although no fault took its last copy", id)
}

// checkKept checks that a snapshot, however often it was interrupted, has left the replica the
// blocks that it had before and that have not changed.
func (n *node) checkKept() {
	again := 0
	for id, state := range census(n.store.Mem) {
		if state == blockMissing && n.store.kept[id] == blockIntact {
			again++
		}
	}
	n.store.kept = nil
	if again > 0 {
		n.w.fail("node %d must fetch %d blocks again that it had before a snapshot", n.id, again)
	}
}

// checkData checks at the end of a run that a replica has all blocks intact, and keeps nothing
// else.
func (n *node) checkData() {
	w, l, st := n.w, n.up, n.store
	if _, err := l.volume.Checkpoint(context.Background()); err != nil {
		return // a fault that was still armed
	}
	used := &pageCounter{Store: st.Mem, bytes: map[uint64]int64{}}
	bad := 0
	for _, state := range census(used) {
		if state != blockIntact {
			bad++
		}
	}
	if bad > 0 {
		w.fail("node %d is left with %d damaged or missing blocks", n.id, bad)
	}
	for _, id := range objectsOf(st.Mem) {
		size, _ := st.Mem.ObjectBytes(id)
		if pack, ok := content.IsPack(id); !ok {
			if _, err := st.Mem.Get(binary.BigEndian.AppendUint64([]byte{'i'}, id)); err != nil {
				w.fail("node %d keeps %d bytes of the removed file %d", n.id, size, id)
			}
		} else if !l.log.Holds(pack) && (size > used.bytes[id] || used.bytes[id] == 0) {
			w.fail("node %d keeps %d bytes of pack %x, of which files use %d", n.id, size, pack, used.bytes[id])
		}
	}
}

// pageCounter counts the bytes that a census reads from each object.
type pageCounter struct {
	store.Store
	bytes map[uint64]int64
}

func (c *pageCounter) ReadObjectUncached(id uint64, off int64, buf []byte) error {
	c.bytes[id] += int64(len(buf))
	return c.Store.ReadObjectUncached(id, off, buf)
}
