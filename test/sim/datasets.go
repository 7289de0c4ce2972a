package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"
	"time"

	"holdfast/internal/nfs/serving"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// An administrator takes and deletes snapshots of the export while clients work. Clones of them get
// snapshots of their own, receive changes as mirrors do, are rolled back, and are destroyed. The
// administrator decides by the state of the reference, and does not wait for outcomes.

const (
	administerChance = 0.4
	maxSnapshots     = 4 // of a dataset
	maxClones        = 2
	// batchBytes is the amount of data in a batch, because the simulated log takes only small
	// entries.
	batchBytes = 16 << 10
	opClone    = 71
)

// listing describes the files of a tree by their relative paths.
type listing map[string]listedFile

type listedFile struct {
	typ        schema.FileType
	mode       uint32
	size       uint64
	mtime      int64
	data, attr string
}

// administrator holds the model of the datasets.
type administrator struct {
	w      *World
	rng    stream
	serial int
	// snapshots holds what each snapshot must show, by path and name. clones holds what each clone
	// must show when no transfer is changing it.
	snapshots map[string]map[string]listing
	clones    map[string]listing
	// takenAt holds the index of each snapshot of the export.
	takenAt map[string]uint64
	// batches holds the changes of each transfer, and results what they lead to.
	batches map[string][][]snapdiff.Change
	results map[string]listing
	// based holds the ID of the export's snapshot that each clone is equal to, if any.
	based   map[string]string
	targets map[string]string // by transfer
	// locks holds the end of the lock of each locked snapshot of the export. Its clock is serial.
	locks    map[string]int64
	cleaning bool
}

// drawAdministrator decides whether the run has an administrator.
func (w *World) drawAdministrator() {
	a := &administrator{
		w: w, rng: w.stream("administrator"), snapshots: map[string]map[string]listing{}, clones: map[string]listing{}, takenAt: map[string]uint64{},
		batches: map[string][][]snapdiff.Change{}, results: map[string]listing{}, based: map[string]string{}, targets: map[string]string{}, locks: map[string]int64{},
	}
	switch m := w.cfg.Mutation; {
	case m == ForgetVersions, m == SkipReclaim, m == MiscountUsage, w.administered && w.rack == nil && a.rng.chance(administerChance):
		w.admin = a
	}
}

// list reads a tree. It returns false if some of it cannot be read now. numbered holds the
// files by inode number, which different files or versions must not share.
func (a *administrator) list(v *volume.Volume, top string, numbered map[uint64]listedFile) (all listing, ok bool) {
	all = listing{}
	var walk func(tx *volume.Tx, p string, n *schema.Inode) bool
	walk = func(tx *volume.Tx, p string, n *schema.Inode) bool {
		f := listedFile{typ: n.Type, mode: n.Mode, size: n.Size, mtime: n.Mtime}
		names, errno := tx.Tree.Xattrs(nil, n)
		for _, name := range names {
			value, failed := tx.Tree.Xattr(nil, n, name)
			f.attr = f.attr + name + string(value)
			errno = max(errno, failed)
		}
		var entries []schema.DirEntry
		var failed nfsstatus.Status
		if n.Type == schema.TypeDir {
			_, failed = tx.Tree.ReadDir(n, 0, func(e schema.DirEntry) bool { entries = append(entries, e); return true })
		} else {
			buf := make([]byte, min(n.Size, 1<<20))
			count := 0
			count, _, failed = tx.Files.Read(n, 0, buf)
			if count < len(buf) {
				return false
			}
			f.data = string(buf)
		}
		all[p] = f
		if errno == nfsstatus.OK && failed == nfsstatus.OK {
			if other, ok := numbered[n.Number()]; ok && other != f {
				a.w.fail("%s%s has the inode number of a different file", top, p)
			}
			numbered[n.Number()] = f
		}
		return errno == nfsstatus.OK && failed == nfsstatus.OK && !slices.ContainsFunc(entries, func(e schema.DirEntry) bool {
			child, errno := tx.Inode(e.Ino, e.Gen)
			return errno != nfsstatus.OK || !walk(tx, p+"/"+e.Name, child)
		})
	}
	v.View(func(tx *volume.Tx) {
		n, errno := tx.Inode(schema.RootIno, 0)
		for name := range strings.SplitSeq(top[1:], "/") {
			if errno == nfsstatus.OK {
				n, errno = tx.Tree.Lookup(nil, n, name)
			}
		}
		ok = errno == nfsstatus.OK && walk(tx, "", n)
	})
	return all, ok
}

// applied updates the model for an entry that the reference has just applied.
func (a *administrator) applied(entry, reply []byte) {
	var e volume.Entry
	var c dataset.Command
	if volume.DecodeEntry(entry, &e) != nil || e.Kind != volume.EntryDataset || volume.Outcome(reply) != nil || json.Unmarshal(e.Payload, &c) != nil {
		return
	}
	note := func(p, name string, l listing) {
		if a.snapshots[p] == nil {
			a.snapshots[p] = map[string]listing{}
		}
		a.snapshots[p][name] = l
	}
	a.w.stats.Commands++
	switch {
	case c.CreateSnapshot != nil:
		p := c.CreateSnapshot.Paths[0]
		l, ok := a.list(a.w.oracle.reference, p, map[uint64]listedFile{})
		if !ok {
			a.w.fail("%s cannot be read after a snapshot", p)
		}
		note(p, c.CreateSnapshot.Name, l)
		a.takenAt[c.CreateSnapshot.Name] = a.w.oracle.reference.Applied()
	case c.LockSnapshot != nil:
		a.locks[c.LockSnapshot.Name] = c.LockSnapshot.Until
	case c.Unlock != nil:
		maps.DeleteFunc(a.locks, func(_ string, until int64) bool { return until <= c.Unlock.Now })
	case c.DeleteSnapshot != nil:
		if a.locks[c.DeleteSnapshot.Name] != 0 {
			a.w.fail("the locked snapshot %s was deleted", c.DeleteSnapshot.Name)
		}
		delete(a.snapshots[c.DeleteSnapshot.Path], c.DeleteSnapshot.Name)
	case c.Clone != nil:
		a.clones[c.Clone.To] = a.snapshots[c.Clone.Path][c.Clone.Name]
		if c.Clone.Path == exportPath {
			a.based[c.Clone.To] = c.Clone.Name
		}
	case c.Rollback != nil:
		a.w.stats.Rollbacks++
		a.clones[c.Rollback.Path] = a.snapshots[c.Rollback.Path][c.Rollback.Name]
		delete(a.based, c.Rollback.Path)
	case c.FinishTransfer != nil && c.FinishTransfer.Path != exportPath: // not the copy of a predecessor
		t := c.FinishTransfer
		a.w.stats.Transfers++
		a.clones[t.Path], a.based[t.Path] = a.results[t.ID], a.targets[t.ID]
		note(t.Path, t.Snapshot.Name, a.results[t.ID])
	case c.Destroy != nil:
		delete(a.clones, c.Destroy.Path)
		delete(a.snapshots, c.Destroy.Path)
	}
}

// check compares the snapshots and clones of a replica with the model. Unless the replica is known
// to be intact and up to date, it skips what cannot be read, and the clones.
func (a *administrator) check(replica string, v *volume.Volume, intact bool) {
	numbered := map[uint64]listedFile{}
	compare := func(p string, want listing) {
		got, ok := a.list(v, p, numbered)
		if ok {
			a.w.stats.Compared++
		}
		if (ok && !maps.Equal(got, want)) || (!ok && intact) {
			a.w.fail("%s has other files in %s than it should at index %d", replica, p, v.Applied())
		}
	}
	for _, p := range slices.Sorted(maps.Keys(a.snapshots)) {
		if d, err := v.Dataset(p); err != nil || d.Transfer != nil {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(a.snapshots[p])) {
			compare(path.Join(p, schema.SnapshotDir, name), a.snapshots[p][name])
		}
	}
	for _, p := range slices.Sorted(maps.Keys(a.clones)) {
		if d, err := v.Dataset(p); intact && err == nil && d.Transfer == nil {
			compare(p, a.clones[p])
		}
	}
	if !intact {
		return
	}
	if err := v.Audit(); err != nil {
		a.w.fail("%s has inconsistent records: %v", replica, err)
	}
}

// tick does one thing, and schedules the next.
func (a *administrator) tick() {
	w := a.w
	w.after(a.rng.between(5*msec, 60*msec), a.tick)
	if n := w.nodes[a.rng.IntN(len(w.nodes))]; a.rng.chance(0.1) && w.ruined == nil && n.keepsData() {
		a.check(fmt.Sprint("node ", n.id), n.up.volume, false)
	}
	l := w.leader()
	if l == nil || l.phase() != serving.Serving || (!w.working && !a.cleaning) {
		return
	}
	all, _ := w.oracle.reference.Datasets() // its store cannot fail
	d := all[a.rng.IntN(len(all))]
	if kind, payload := a.next(&d, len(all)); payload != nil {
		l.run(func() { _ = l.gate.Command(kind, netip.AddrPort{}, payload) }) // the next tick decides again
	}
}

func (a *administrator) name(prefix string) string {
	a.serial++
	return fmt.Sprint(prefix, a.serial)
}

func (a *administrator) spec() schema.SnapshotSpec {
	name := a.name("s")
	return schema.SnapshotSpec{Name: name, ID: name}
}

// anySnapshot returns the name of a snapshot of a dataset, or "".
func (a *administrator) anySnapshot(p string) string {
	names := slices.Sorted(maps.Keys(a.snapshots[p]))
	if len(names) == 0 {
		return ""
	}
	return names[a.rng.IntN(len(names))]
}

// next chooses an entry for a dataset.
func (a *administrator) next(d *dataset.Info, datasets int) (volume.EntryKind, []byte) {
	var c dataset.Command
	some := a.anySnapshot(d.Path)
	isClone := d.Path != exportPath
	switch k, t := a.rng.IntN(100), d.Transfer; {
	case isClone && (a.cleaning || k < 3):
		c.Destroy = &dataset.Destroy{Path: d.Path}
	case len(a.locks) > 0 && (a.cleaning || k == 98):
		a.serial++
		c.Unlock = &dataset.Unlock{Paths: []string{exportPath}, Now: int64(a.serial)}
	case !a.cleaning && !isClone && some != "" && k == 97:
		c.LockSnapshot = &dataset.LockSnapshot{Path: d.Path, Name: some, Until: int64(a.serial + 2)}
	case a.cleaning:
		c.DeleteSnapshot = &dataset.DeleteSnapshot{Path: d.Path, Name: some}
	case t != nil && t.Kind == schema.TransferReceive && !t.Finishing && k >= 6:
		return a.continueTransfer(d)
	case isClone && some != "" && k < 15:
		c.Rollback = &dataset.Rollback{Path: d.Path, Name: some, Undo: schema.SnapshotSpec{ID: a.name("undo")}}
	case isClone && !d.Mirror:
		c.SetMirror = &dataset.SetMirror{Path: d.Path, Mirror: true}
	case isClone && d.Matches != "" && t == nil && k < 70:
		c.BeginTransfer = a.beginTransfer(d)
	case some != "" && k < 80 && k >= 65 && datasets <= maxClones:
		to := a.name("/clone")
		c.Clone = &dataset.Clone{Path: d.Path, Name: some, To: to, ID: to}
	case d.Snapshots < maxSnapshots && k%3 == 0, some == "":
		c.CreateSnapshot = &dataset.CreateSnapshot{Paths: []string{d.Path}, SnapshotSpec: a.spec()}
	case k%5 == 0:
		c.DeleteSnapshot = &dataset.DeleteSnapshot{Path: d.Path, Name: some}
	default:
		return 0, nil
	}
	return volume.EntryDataset, c.Encode()
}

// beginTransfer prepares the changes that take a clone to a snapshot of the export.
func (a *administrator) beginTransfer(d *dataset.Info) *dataset.BeginTransfer {
	id, base, target := a.name("transfer"), a.based[d.Path], a.anySnapshot(exportPath)
	if a.snapshots[exportPath][base] == nil || !maps.Equal(a.snapshots[exportPath][base], a.snapshots[d.Path][d.Matches]) {
		return nil
	}
	batches := [][]snapdiff.Change{nil}
	room := batchBytes
	err := a.w.oracle.reference.Send(context.Background(), snapdiff.SendOptions{Path: exportPath, Base: base, Target: target}, func(changes []snapdiff.Change, _ []byte) error {
		for _, c := range changes {
			for data, first := slices.Clone(c.Data), true; first || len(data) > 0; first = false {
				c.Data = data[:min(len(data), batchBytes/2)]
				data = data[min(len(data), batchBytes/2):]
				room -= len(c.Data) + 1024
				if room < 0 {
					batches = append(batches, nil)
					room = batchBytes - len(c.Data)
				}
				batches[len(batches)-1] = append(batches[len(batches)-1], c)
				c.Off += uint64(len(c.Data))
			}
		}
		return nil
	})
	if err != nil {
		a.w.fail("the changes between two snapshots cannot be read: %v", err)
	}
	a.batches[id], a.results[id], a.targets[id] = batches, a.snapshots[exportPath][target], target
	return &dataset.BeginTransfer{Path: d.Path, ID: id, Base: d.Matches}
}

// continueTransfer returns the next entry of a transfer, whose cursor has one byte for each batch.
func (a *administrator) continueTransfer(d *dataset.Info) (volume.EntryKind, []byte) {
	t := d.Transfer
	if batches := a.batches[t.ID]; len(t.Cursor) < len(batches) {
		b := snapdiff.Batch{Path: d.Path, Transfer: t.ID, After: t.Cursor, Cursor: make([]byte, len(t.Cursor)+1), Changes: batches[len(t.Cursor)]}
		return volume.EntryReceive, b.Encode()
	}
	c := dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: d.Path, ID: t.ID, Cursor: t.Cursor, Snapshot: &schema.SnapshotSpec{Name: t.ID, ID: t.ID}}}
	return volume.EntryDataset, c.Encode()
}

// work proposes the steps of background work, as package node does.
func (l *serverProcess) work() {
	l.after(l.healer.rng.between(5*msec, 40*msec), l.work)
	if l.failed == nil && l.volume.HasWork() && l.phase() == serving.Serving {
		_ = l.gate.Command(volume.EntryWork, netip.AddrPort{}, nil) // the next leader continues
	}
}

// finish checks all replicas, deletes everything, and checks that nothing is left of it.
func (a *administrator) finish() {
	w, reference := a.w, a.w.oracle.reference
	for _, last := range []bool{false, true} {
		a.cleaning = last
		settled := w.runUntil(settleBound, func() bool {
			all, _ := reference.Datasets()
			return !reference.HasWork() && (!last || (len(all) == 1 && all[0].Snapshots == 0))
		})
		a.cleaning = false
		if !settled || !w.runUntil(settleBound, w.converged) {
			w.fail("background work was not done within %v: %s", time.Duration(settleBound), w.describe())
			return
		}
		for _, n := range w.dataNodes() {
			a.check(fmt.Sprint("node ", n.id), n.up.volume, true)
		}
	}
	if d, _ := reference.Dataset(exportPath); d.SnapshotBytes > 0 {
		w.fail("%d bytes are held although all snapshots are deleted", d.SnapshotBytes)
	}
}

// useSnapshot reads a file of a snapshot as a client, or clones a block of it into the current
// file.
func (p *process) useSnapshot(then func()) {
	w := p.c.w
	name := w.admin.anySnapshot(exportPath)
	f := &w.oracle.tree.files[p.rng.IntN(len(w.oracle.tree.files))]
	want, block := w.admin.snapshots[exportPath][name]["/"+f.name].data, p.rng.IntN(f.blocks)
	off := block * f.blockBytes
	if off >= len(want) || w.admin.takenAt[name] > w.oracle.acked { // a follower may apply it before the leader
		then()
		return
	}
	want = want[off:min(len(want), off+f.blockBytes)]
	// gone reports whether the snapshot may have been deleted.
	gone := func(st status) bool {
		return st == stLost || ((st == stNoEnt || st == stStale) && w.admin.snapshots[exportPath][name] == nil)
	}
	p.lookupPath(w.oracle.tree.root, []string{schema.SnapshotDir, name, f.name}, func(st status, fh string) {
		switch {
		case gone(st):
			then()
		case st != stOK:
			p.unexpected("LOOKUP in a snapshot", st)
		case !p.c.v3 && !p.c.v40 && p.slot != slotCount-1 && f.blockBytes%filedata.CloneBlockBytes == 0:
			p.cloneBlock(fh, f, block, want, gone, then)
		default:
			p.readAnonymously(fh, uint64(off), len(want), func(b []byte, st status) {
				w.stats.SnapshotReads++
				if !gone(st) && (st != stOK || len(b) == 0 || !strings.HasPrefix(want, string(b))) {
					w.fail("client %d read other data from %s in a snapshot than it had (status %d)", p.c.num, f.name, st)
				}
				then()
			})
		}
	})
}

// lookupPath looks up names one after another.
func (p *process) lookupPath(dir string, names []string, done func(st status, fh string)) {
	next := func(st status, fh string) {
		if st != stOK || len(names) == 1 {
			done(st, fh)
		} else {
			p.lookupPath(fh, names[1:], done)
		}
	}
	if p.c.v3 {
		p.call3(3, func(e *xdr.Encoder) { e.String(dir); e.String(names[0]) }, func(st status, d *xdr.Decoder) { next(st, d.String(64)) })
		return
	}
	p.compound(false, func(c *compound) { c.putFH(dir).named(opLookup, names[0]).op(opGetFH) }, func(r *results) {
		r.skip(opPutFH, opLookup)
		fh := r.getFH()
		next(r.check(), fh)
	})
}

func (p *process) readAnonymously(fh string, off uint64, count int, got func(b []byte, st status)) {
	if p.c.v3 {
		p.read3(&file{fh: fh}, off, count, got)
	} else {
		p.read4(fh, anonymousStateID, off, count, got)
	}
}

// cloneBlock writes a register by cloning its block from a snapshot.
func (p *process) cloneBlock(from string, f *file, block int, data string, gone func(st status) bool, then func()) {
	value, _ := valueOf([]byte(data), f.blockBytes)
	h := p.c.w.oracle.begin(p, registerKey(f, block), registerOp{write: true, value: value})
	p.compound(true, func(c *compound) {
		c.minorVersion(2)
		c.putFH(from).op(opSaveFH).putFH(f.fh).op(opClone)
		c.Fixed([]byte(anonymousStateID + anonymousStateID))
		for _, n := range [...]int{block, block, 1} {
			c.Uint64(uint64(n * f.blockBytes))
		}
	}, func(r *results) {
		if st := r.skip(opPutFH, opSaveFH, opPutFH, opClone); st != stLost && gone(st) {
			h.drop()
			then()
		} else {
			p.c.w.stats.Clones++
			p.changed(h, "CLONE "+f.name, registerOp{}, then)(st)
		}
	})
}
