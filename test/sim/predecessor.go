package sim

import (
	"net/netip"
	"strings"

	"holdfast/internal/nfs/serving"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/predecessor"
)

// In some runs the volume has taken over from another server. The clients know the files of the
// setup only by that server's handles, and one of them holds the lock of the first counter, which
// it reclaims at some point during the faults.

const (
	inheritChance = 0.25
	// holderID is the process that holds the lock, the first of an NFSv3 client.
	holderID = 2 * slotCount
)

// drawPredecessor decides whether the volume has a predecessor.
func (w *World) drawPredecessor() bool {
	switch w.cfg.Mutation {
	case SkipGrace, ForgetOldHandles:
		return true
	}
	possible := w.administered && w.rack == nil && w.cfg.works(holderID)
	return possible && w.stream("predecessor").chance(inheritChance)
}

// oldHandle returns the handle that a file had on the predecessor. Their lengths vary.
func oldHandle(name string) string { return "\x01" + name + strings.Repeat("-", len(name)%3*16) }

// copyFrom simulates the migration of the files from the predecessor, one entry at a time, until
// the grace period has begun.
func (st *setup) copyFrom(files []*simFile) {
	world := st.world
	server := world.leader()
	if server != nil && server.phase() == serving.Serving && len(server.volume.Exports()) > 0 {
		if server.volume.Predecessor().In(predecessor.Grace) {
			st.make(len(files)) // only the directories remain to be created
			return
		}

		kind, payload := st.nextOfCopy(server.volume, files)
		server.run(func() { _ = server.gate.Command(kind, netip.AddrPort{}, payload) }) // the next step decides again
	}
	world.after(50*msec, func() { st.copyFrom(files) })
}

// nextOfCopy returns the entry that advances the copy from the volume's current state. It also
// gives the files of the tree their old handles.
func (st *setup) nextOfCopy(vol *volume.Volume, files []*simFile) (volume.EntryKind, []byte) {
	const id = "copy"
	tree := st.world.oracle.tree
	owner := st.world.clients[holderID/slotCount]
	server := predecessor.Server{
		Name:    "old",
		Exports: []predecessor.Export{{Path: exportPath, FSID: [2]uint64{7, 7}, FSID3: 7}},
	}
	server.Clients = []predecessor.Client{{Addr: owner.addr, Version: "3"}}
	server.ClientsKnown = true
	server.ClaimsKnown = true

	// former returns the change that gives file i its old handle, in the predecessor's first
	// export.
	former := func(i int, name string) snapdiff.Change {
		handle := schema.FormerHandle{Via: 1, Export: exportfs.ID(exportPath), Bytes: oldHandle(name)}
		old := schema.FormerFile{Number: uint64(1000 - i), Handles: []schema.FormerHandle{handle}}
		return snapdiff.Change{
			Kind: snapdiff.ChangeFormer,
			ID:   schema.FileID(i),
			Attr: snapdiff.FileAttr{Former: old.Encode()},
		}
	}

	batch := snapdiff.Batch{
		Path:     exportPath,
		Transfer: id,
		Cursor:   []byte{1},
		Changes:  []snapdiff.Change{former(int(schema.RootID), "/")},
	}
	tree.root = oldHandle("/")
	for i, file := range files {
		change := former(i+2, file.name) // the root has the ID 1
		batch.Changes = append(batch.Changes,
			snapdiff.Change{
				Kind: snapdiff.ChangeInode,
				ID:   change.ID,
				Attr: snapdiff.FileAttr{Type: schema.TypeFile, Mode: 0o666},
			},
			snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: file.name, Child: change.ID},
			change)
		file.fh = oldHandle(file.name)
		if file == &tree.counters[0] && st.world.cfg.Mutation != SkipGrace {
			lock := predecessor.Lock(change.Attr.Former.Number(), owner.addr, 0 /* offset */, true /* write */)
			server.Claims = append(server.Claims, lock)
		}
	}

	// The steps are: record the predecessor, begin the transfer, send its only batch, finish it,
	// and record the predecessor again to switch over.
	var command dataset.Command
	info, _ := vol.Dataset(exportPath)
	switch {
	case vol.Predecessor() == nil || (info.Transfer == nil && vol.Inherited() > 0):
		command.SetPredecessor = &dataset.SetPredecessor{Server: server, Switch: vol.Inherited() > 0}
	case info.Transfer == nil:
		command.BeginTransfer = &dataset.BeginTransfer{Path: exportPath, ID: id}
	case len(info.Transfer.Cursor) == 0:
		return volume.EntryReceive, batch.Encode()
	default:
		command.FinishTransfer = &dataset.FinishTransfer{Path: exportPath, ID: id, Cursor: batch.Cursor}
	}
	return volume.EntryDataset, command.Encode()
}

// reclaim makes the process the holder of the inherited lock. It reclaims the lock later, and uses
// it.
func (p *clientProcess) reclaim(then func()) {
	world := p.client.world
	file := &world.oracle.tree.counters[0]
	world.oracle.claims(p, file)
	world.oracle.locked(p, file)

	world.after(p.rng.Int64N(int64(world.cfg.Duration)), func() {
		p.reclaiming = true
		p.callLocker(nlmLock, file, false /* wait */, func(code uint32) {
			p.reclaiming = false
			if code != nlmGranted {
				p.unexpected("a reclaim", nfsStatus(code))
				return
			}
			p.raise3(file, then)
		})
	})
	world.endGrace()
}

// endGrace ends the grace period once nothing is left to reclaim, as package volumeserver does.
func (w *World) endGrace() {
	if server := w.leader(); server != nil && server.phase() == serving.Serving && w.working {
		if former := server.volume.Predecessor(); former.In(predecessor.Grace) && former.Settled() {
			command := dataset.Command{SetStage: predecessor.Switched}
			// If the command fails, the next call tries again.
			server.run(func() { _ = server.gate.Command(volume.EntryDataset, netip.AddrPort{}, command.Encode()) })
		}
	}
	w.after(500*msec, w.endGrace)
}
