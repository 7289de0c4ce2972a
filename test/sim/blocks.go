package sim

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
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
func census(from store.Store) map[blockID]blockState {
	all := map[blockID]blockState{}
	missing, _ := content.LoadMissing(from) // a store.Mem cannot fail
	var txn content.Txn
	txn.Begin(from, content.NoPacks{}, 0 /* index */, missing)

	var buf []byte
	_ = from.Scan([]byte{content.PrefixChunk}, []byte{content.PrefixChunk + 1}, func(key, value []byte) bool {
		chunk, _ := content.DataOf(key, value, false /* unsealedOnly */)
		size := int(chunk.Blocks() * content.BlockBytes)
		buf = slices.Grow(buf[:0], size)[:size]

		// With the faults left out, Intact only says whether a block is stored. That tells damaged
		// blocks from missing ones.
		plan := txn.Plan(chunk)
		faults, _ := plan.Read(from, content.Disk, buf)
		stored := plan.Answer(buf, &content.Faults{})
		read := plan.Answer(buf, &faults)

		for i, version := range read.Versions {
			if version == 0 {
				continue // the block holds no data
			}

			id := blockID{file: chunk.File, number: chunk.First + uint64(i), version: version}
			switch {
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
func (n *simNode) lacksData() bool {
	missing, _ := content.LoadMissing(n.store.Mem)
	if n.store.scarred() || missing > 0 || interrupted(n.store) {
		return true
	}
	return n.hasReplica() && n.up.installing()
}

// othersHaveData reports whether no block depends on the node alone.
func (w *World) othersHaveData(node *simNode) bool {
	return !slices.ContainsFunc(w.nodes, func(other *simNode) bool { return other != node && other.lacksData() })
}

// keepsData reports whether the node's intact blocks can be relied on.
func (n *simNode) keepsData() bool {
	if n.witness() || n.bad() || !n.running() {
		return false
	}
	written := len(n.up.pipeline.unfinished) == 0 && n.up.volume.Backlog.Bytes() == 0
	return n.up.healer.Replayed() && !n.up.installing() && written
}

// damageData injects a fault into the file data of the node, and often of all other replicas too.
func (f *fault) damageData(node *simNode) {
	world := f.world
	if world.wantedMembers != nil || world.ruined != nil {
		return // the last copy could be on a node that is leaving
	}

	victims := []*simNode{node}
	if f.rng.chance(0.5) {
		victims = world.nodes
	}
	for _, node := range victims {
		if node.keepsData() {
			f.damageStore(node)
		}
	}
}

// damageStore damages the objects of a node, unless that would take the last copy of a block.
func (f *fault) damageStore(node *simNode) {
	world := f.world
	storage := node.store
	objects := objectsOf(storage.Mem)
	if len(objects) == 0 {
		return
	}

	// A trial on a copy shows which intact blocks the damage would take.
	damage := f.drawDamage(storage, objects)
	storage.makeDurable() // Copy takes the durable state
	trial := storage.Copy()
	damage(trial)

	before := census(storage.Mem)
	needed := census(trial)
	maps.DeleteFunc(needed, func(id blockID, s blockState) bool {
		return s != blockDamaged || before[id] != blockIntact
	})

	// Each of those blocks must be intact on another node.
	var keepers []*simNode
	for _, other := range world.nodes {
		if len(needed) > 0 && other != node && other.keepsData() {
			has := census(other.store.Mem)
			maps.DeleteFunc(needed, func(id blockID, _ blockState) bool { return has[id] == blockIntact })
			keepers = append(keepers, other)
		}
	}
	if len(needed) > 0 {
		return
	}

	for _, other := range keepers {
		other.store.makeDurable() // or a crash could undo a recent repair of the last copy
	}

	damage(storage.Mem)
	storage.makeDurable()
	storage.measureAll()

	storage.scars++
	world.damagedAt = world.now
	world.stats.Faults[f.kind]++
	world.note("damage", node.id)
}

// makeDurable syncs the store, bypassing its faults. A store.Mem cannot fail.
func (st *simStore) makeDurable() {
	_ = st.Mem.SyncObjects(context.Background())
	_ = st.Mem.FlushMeta(context.Background())
}

func objectsOf(m *store.Mem) (ids []uint64) {
	_ = m.ListObjects(func(id uint64) bool {
		ids = append(ids, id)
		return true
	})
	return ids
}

// drawDamage chooses a fault for a store that has objects.
func (f *fault) drawDamage(storage *simStore, objects []uint64) func(m *store.Mem) {
	id := pick(f.rng, objects...)
	length, _ := storage.Mem.ObjectLength(id)
	off := f.rng.Int64N(length + 1)
	// Damage in a hole would hit nothing, so it moves to the next data.
	if at, err := storage.Mem.SeekObject(id, off, false /* hole */); err == nil {
		off = at
	}

	last := storage.lastWrite
	bit := uint(f.rng.IntN(8))
	if now, _ := storage.Mem.ObjectLength(last.object); now <= last.off {
		last.old = nil // losing the write would not bring a removed object back
	}

	switch kind := f.rng.IntN(6); {
	case f.world.cfg.Mutation == SkipVerification:
		return func(m *store.Mem) { flipUnnoticed(m, objects) }
	case kind == 0:
		return func(m *store.Mem) { _ = m.TruncateObject(id, off) }
	case kind == 1:
		return func(m *store.Mem) { _ = m.RemoveObject(id) }
	case kind == 2 && last.old != nil: // the last write was lost
		return func(m *store.Mem) { overwrite(m, last.object, last.off, last.old) }
	case kind == 3 && last.old != nil: // it went to another place
		data := make([]byte, len(last.old))
		_ = storage.Mem.ReadObject(last.object, last.off, data)
		at := off - off%content.BlockBytes
		data = data[:min(int64(len(data)), length-at)]
		return func(m *store.Mem) {
			overwrite(m, last.object, last.off, last.old)
			if was, _ := m.SeekObject(id, at, true /* hole */); was >= at+int64(len(data)) { // a hole would leak
				_ = m.WriteObject(id, at, data)
			}
		}
	}
	return func(m *store.Mem) { m.FlipObject(id, off, bit) }
}

// overwrite writes data, except into holes. Losing a write does not take back the space that has
// been freed since.
func overwrite(m *store.Mem, id uint64, off int64, data []byte) {
	for len(data) > 0 {
		length := min(int64(len(data)), content.BlockBytes-off%content.BlockBytes)
		if at, err := m.SeekObject(id, off, false /* hole */); err == nil && at == off {
			_ = m.WriteObject(id, off, data[:length])
		}
		off += length
		data = data[length:]
	}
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

// lose checks that the node is right to give up the first block of ranges. Every other replica has
// answered, since the given time, that it cannot deliver the block either.
func (w *World) lose(node *simNode, ranges []content.Range, since int64) {
	if len(ranges) == 0 || node.retired {
		return
	}
	if w.ruined != nil || w.err != nil {
		return
	}

	var id blockID
	for b := range census(node.store.Mem) {
		if b.file == ranges[0].File && b.number == ranges[0].First {
			id = b
		}
	}
	// Nothing can be concluded if the block is gone, or if a fault has struck since the replicas
	// were asked.
	if id.version == 0 || w.damagedAt >= since {
		return
	}

	for _, other := range w.dataNodes() {
		if census(other.store.Mem)[id] == blockIntact {
			w.fail("node %d gives up block %+v, which is intact on node %d", node.id, id, other.id)
			return
		}
	}

	// An append gives no copy to a replica that lacks the block, so this loss is a known limit.
	if w.oracle.appends[id.version] {
		w.stats.LostAppends++
		w.void()
		return
	}
	w.fail("block %+v is lost although no fault took its last copy", id)
}

// checkKept checks that a snapshot, however often it was interrupted, has left the replica the
// blocks that it had before and that have not changed.
func (n *simNode) checkKept() {
	again := 0
	for id, state := range census(n.store.Mem) {
		if state == blockMissing && n.store.kept[id] == blockIntact {
			again++
		}
	}

	n.store.kept = nil
	if again > 0 {
		n.world.fail("node %d must fetch %d blocks again that it had before a snapshot", n.id, again)
	}
}

// checkData checks at the end of a run that a replica has all blocks intact, and keeps nothing
// else.
func (n *simNode) checkData() {
	world := n.world
	server := n.up
	storage := n.store
	if err := server.writeBacklog(); err != nil {
		return // a fault that was still armed
	}
	if _, err := server.volume.Checkpoint(context.Background()); err != nil {
		return // a fault that was still armed
	}

	used := &pageCounter{Store: storage.Mem, bytes: map[uint64]int64{}}
	bad := 0
	for _, state := range census(used) {
		if state != blockIntact {
			bad++
		}
	}
	if bad > 0 {
		world.fail("node %d is left with %d damaged or missing blocks", n.id, bad)
	}

	for _, id := range objectsOf(storage.Mem) {
		size, _ := storage.Mem.ObjectBytes(id)
		pack, isPack := content.IsPack(id)
		if !isPack {
			inodeKey := binary.BigEndian.AppendUint64([]byte{schema.PrefixInode}, id)
			if _, err := storage.Mem.Get(inodeKey); err != nil {
				world.fail("node %d keeps %d bytes of the removed file %d", n.id, size, id)
			}
			continue
		}

		mayBeEmpty := false
		if content.IsBundle(pack) {
			size, mayBeEmpty = storage.measureBundle(id)
		}

		// The unused parts of a pack can be freed only once the log has released it.
		wastesSpace := size > used.bytes[id] || (used.bytes[id] == 0 && !mayBeEmpty)
		if !server.log.Holds(pack) && wastesSpace {
			world.fail("node %d keeps %d bytes of pack %x, of which files use %d", n.id, size, pack, used.bytes[id])
		}
	}
}

// measureBundle returns the space that the filled part of a bundle takes, and whether the bundle
// has room for more. What a crash has left in that room will be overwritten. A block that a fault
// has cut short does not count either, because a sweep must not punch beyond the end of a bundle.
func (st *simStore) measureBundle(id uint64) (size int64, hasRoom bool) {
	from := st.Mem
	var txn content.Txn
	txn.Begin(from, content.NoPacks{}, 0 /* index */, 0 /* missing */)
	bundle, _ := content.IsPack(id)
	filled := int64(txn.FilledBytes(bundle))

	for off := int64(0); ; off += content.BlockBytes {
		var err error
		off, err = from.SeekObject(id, off, false /* hole */)
		if err != nil || off >= filled {
			return size, filled < content.BundleBlocks*content.BlockBytes
		}
		size += content.BlockBytes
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
