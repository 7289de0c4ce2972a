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
	return w.administered && w.rack == nil && w.cfg.works(holderID) && w.stream("predecessor").chance(inheritChance)
}

// oldHandle returns the handle that a file had on the predecessor. Their lengths vary.
func oldHandle(name string) string { return "\x01" + name + strings.Repeat("-", len(name)%3*16) }

// copyFrom makes the next step of the copy, until the grace period has begun.
func (st *setup) copyFrom(files []*file) {
	w := st.w
	if l := w.leader(); l != nil && l.phase() == serving.Serving && len(l.volume.Exports()) > 0 {
		if l.volume.Predecessor().In(predecessor.Grace) {
			st.make(len(files))
			return
		}
		kind, payload := st.nextOfCopy(l.volume, files)
		l.run(func() { _ = l.gate.Command(kind, netip.AddrPort{}, payload) }) // the next step decides again
	}
	w.after(50*msec, func() { st.copyFrom(files) })
}

func (st *setup) nextOfCopy(v *volume.Volume, files []*file) (volume.EntryKind, []byte) {
	const id = "copy"
	t := st.w.oracle.tree
	owner := st.w.clients[holderID/slotCount]
	server := predecessor.Server{Name: "old", Exports: []predecessor.Export{{Path: exportPath, FSID: [2]uint64{7, 7}, FSID3: 7}}}
	server.Clients = []predecessor.Client{{Addr: owner.addr, Version: "3"}}
	server.ClientsKnown = true
	server.ClaimsKnown = true
	former := func(i int, name string) snapdiff.Change {
		f := schema.FormerFile{Number: uint64(1000 - i), Handles: []schema.FormerHandle{{Via: 1, Export: exportfs.ID(exportPath), Bytes: oldHandle(name)}}}
		return snapdiff.Change{Kind: snapdiff.ChangeFormer, ID: schema.FileID(i), Attr: snapdiff.FileAttr{Former: f.Encode()}}
	}
	batch := snapdiff.Batch{Path: exportPath, Transfer: id, Cursor: []byte{1}, Changes: []snapdiff.Change{former(int(schema.RootID), "/")}}
	t.root = oldHandle("/")
	for i, f := range files {
		c := former(i+2, f.name)
		batch.Changes = append(batch.Changes,
			snapdiff.Change{Kind: snapdiff.ChangeInode, ID: c.ID, Attr: snapdiff.FileAttr{Type: schema.TypeFile, Mode: 0o666}},
			snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: f.name, Child: c.ID}, c)
		f.fh = oldHandle(f.name)
		if f == &t.counters[0] && st.w.cfg.Mutation != SkipGrace {
			server.Claims = append(server.Claims, predecessor.Lock(c.Attr.Former.Number(), owner.addr, 0, true))
		}
	}
	var c dataset.Command
	switch d, _ := v.Dataset(exportPath); {
	case v.Predecessor() == nil, d.Transfer == nil && v.Inherited() > 0:
		c.SetPredecessor = &dataset.SetPredecessor{Server: server, Switch: v.Inherited() > 0}
	case d.Transfer == nil:
		c.BeginTransfer = &dataset.BeginTransfer{Path: exportPath, ID: id}
	case len(d.Transfer.Cursor) == 0:
		return volume.EntryReceive, batch.Encode()
	default:
		c.FinishTransfer = &dataset.FinishTransfer{Path: exportPath, ID: id, Cursor: batch.Cursor}
	}
	return volume.EntryDataset, c.Encode()
}

// reclaim makes p the holder of the inherited lock. It reclaims the lock later, and uses it.
func (p *process) reclaim(then func()) {
	w := p.c.w
	f := &w.oracle.tree.counters[0]
	w.oracle.claims(p, f)
	w.oracle.locked(p, f)
	w.after(p.rng.Int64N(int64(w.cfg.Duration)), func() {
		p.reclaiming = true
		p.callLocker(nlmLock, f, false, func(st uint32) {
			p.reclaiming = false
			if st != nlmGranted {
				p.unexpected("a reclaim", status(st))
				return
			}
			p.raise3(f, then)
		})
	})
	w.endGrace()
}

// endGrace ends the grace period once nothing is left to reclaim, as package volumeserver does.
func (w *World) endGrace() {
	if l := w.leader(); l != nil && l.phase() == serving.Serving && w.working {
		if p := l.volume.Predecessor(); p.In(predecessor.Grace) && p.Settled() {
			c := dataset.Command{SetStage: predecessor.Switched}
			l.run(func() { _ = l.gate.Command(volume.EntryDataset, netip.AddrPort{}, c.Encode()) }) // the next call tries again
		}
	}
	w.after(500*msec, w.endGrace)
}
