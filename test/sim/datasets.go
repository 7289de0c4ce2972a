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
	world  *World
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
	restorer *restorer
	sharer   *sharer
	cleaning bool
}

// drawAdministrator decides whether the run has an administrator.
func (w *World) drawAdministrator() {
	admin := &administrator{
		world:     w,
		rng:       w.stream("administrator"),
		snapshots: map[string]map[string]listing{},
		clones:    map[string]listing{},
		takenAt:   map[string]uint64{},
		batches:   map[string][][]snapdiff.Change{},
		results:   map[string]listing{},
		based:     map[string]string{},
		targets:   map[string]string{},
		locks:     map[string]int64{},
	}
	admin.restorer = newRestorer(admin)
	admin.sharer = newSharer(admin)

	needed := slices.Contains([]Mutation{ForgetVersions, SkipReclaim, MiscountUsage, StrandRestored}, w.cfg.Mutation)
	possible := w.administered && w.rack == nil
	if needed || (possible && admin.rng.chance(administerChance)) {
		w.admin = admin
	}
}

// list reads a tree. It returns false if some of it cannot be read now. numbered holds the
// files by inode number, which different files or versions must not share.
func (a *administrator) list(vol *volume.Volume, top string, numbered map[uint64]listedFile) (all listing, ok bool) {
	all = listing{}
	var walk func(tx *volume.Tx, relative string, inode *schema.Inode) bool
	walk = func(tx *volume.Tx, relative string, inode *schema.Inode) bool {
		listed, entries, readable := listFile(tx, inode)
		if !readable {
			return false
		}

		all[relative] = listed
		if other, ok := numbered[inode.Number()]; ok && other != listed {
			a.world.fail("%s%s has the inode number of a different file", top, relative)
		}
		numbered[inode.Number()] = listed

		for _, entry := range entries {
			child, status := tx.Inode(entry.Ino, entry.Gen)
			if status != nfsstatus.OK || !walk(tx, relative+"/"+entry.Name, child) {
				return false
			}
		}
		return true
	}

	vol.View(func(tx *volume.Tx) {
		inode, status := findInode(tx, top)
		ok = status == nfsstatus.OK && walk(tx, "", inode)
	})
	return all, ok
}

// findInode follows a path as a client does.
func findInode(tx *volume.Tx, file string) (*schema.Inode, nfsstatus.Status) {
	inode, status := tx.Inode(schema.RootIno, 0 /* any generation */)
	for name := range strings.SplitSeq(file[1:], "/") {
		if status != nfsstatus.OK {
			break
		}
		inode, status = tx.Tree.Lookup(nil, inode, name)
	}
	return inode, status
}

// listFile reads a file, or a directory and its entries. It reports whether all of it was readable.
func listFile(tx *volume.Tx, inode *schema.Inode) (listedFile, []schema.DirEntry, bool) {
	listed := listedFile{typ: inode.Type, mode: inode.Mode, size: inode.Size, mtime: inode.Mtime}

	names, status := tx.Tree.Xattrs(nil, inode)
	readable := status == nfsstatus.OK
	for _, name := range names {
		value, status := tx.Tree.Xattr(nil, inode, name)
		listed.attr += name + string(value)
		if status != nfsstatus.OK {
			readable = false
		}
	}

	if inode.Type == schema.TypeDir {
		var entries []schema.DirEntry
		_, status := tx.Tree.ReadDir(inode, 0 /* cookie */, func(entry schema.DirEntry) bool {
			entries = append(entries, entry)
			return true
		})
		return listed, entries, readable && status == nfsstatus.OK
	}

	buf := make([]byte, min(inode.Size, 1<<20))
	count, _, status := tx.Files.Read(inode, 0, buf)
	if count < len(buf) {
		return listed, nil, false
	}
	listed.data = string(buf)
	return listed, nil, readable && status == nfsstatus.OK
}

// applied updates the model for an entry that the reference has just applied.
func (a *administrator) applied(entry, reply []byte) {
	var decoded volume.Entry
	if volume.DecodeEntry(entry, &decoded) != nil || decoded.Kind != volume.EntryDataset {
		return
	}

	var command dataset.Command
	if volume.Outcome(reply) != nil || json.Unmarshal(decoded.Payload, &command) != nil {
		return
	}

	note := func(dir, name string, files listing) {
		if a.snapshots[dir] == nil {
			a.snapshots[dir] = map[string]listing{}
		}
		a.snapshots[dir][name] = files
	}

	a.world.stats.Commands++
	switch {
	case command.CreateSnapshot != nil:
		dir := command.CreateSnapshot.Paths[0]
		files, ok := a.list(a.world.oracle.reference, dir, map[uint64]listedFile{})
		if !ok {
			a.world.fail("%s cannot be read after a snapshot", dir)
		}
		note(dir, command.CreateSnapshot.Name, files)
		a.takenAt[command.CreateSnapshot.Name] = a.world.oracle.reference.Applied()
	case command.LockSnapshot != nil:
		a.locks[command.LockSnapshot.Name] = command.LockSnapshot.Until
	case command.Unlock != nil:
		maps.DeleteFunc(a.locks, func(_ string, until int64) bool { return until <= command.Unlock.Now })
	case command.DeleteSnapshot != nil:
		if a.locks[command.DeleteSnapshot.Name] != 0 {
			a.world.fail("the locked snapshot %s was deleted", command.DeleteSnapshot.Name)
		}
		delete(a.snapshots[command.DeleteSnapshot.Path], command.DeleteSnapshot.Name)
	case command.Graft != nil:
		a.restorer.applied(command.Graft)
	case command.Merge != nil:
		a.restorer.merged(command.Merge)
	case command.Clone != nil && command.Clone.Part == 0:
		a.clones[command.Clone.To] = a.snapshots[command.Clone.Path][command.Clone.Name]
		if command.Clone.Path == exportPath {
			a.based[command.Clone.To] = command.Clone.Name
		}
	case command.Rollback != nil:
		a.world.stats.Rollbacks++
		a.clones[command.Rollback.Path] = a.snapshots[command.Rollback.Path][command.Rollback.Name]
		delete(a.based, command.Rollback.Path)
	case command.FinishTransfer != nil && command.FinishTransfer.Path != exportPath: // not the copy of a predecessor
		transfer := command.FinishTransfer
		a.world.stats.Transfers++
		a.clones[transfer.Path] = a.results[transfer.ID]
		a.based[transfer.Path] = a.targets[transfer.ID]
		note(transfer.Path, transfer.Snapshot.Name, a.results[transfer.ID])
	case command.Destroy != nil:
		delete(a.clones, command.Destroy.Path)
		delete(a.snapshots, command.Destroy.Path)
	}
}

// check compares the snapshots, clones and restored files of a replica with the model. Unless the
// replica is known to be intact and up to date, it compares only the snapshots that can be read.
func (a *administrator) check(replica string, vol *volume.Volume, intact bool) {
	numbered := map[uint64]listedFile{}
	compare := func(dir string, want listing) {
		got, ok := a.list(vol, dir, numbered)
		if ok {
			a.world.stats.Compared++
		}

		differs := ok && !maps.Equal(got, want)
		missing := !ok && intact
		if differs || missing {
			a.world.fail("%s has other files in %s than it should at index %d", replica, dir, vol.Applied())
		}
	}

	for _, dir := range slices.Sorted(maps.Keys(a.snapshots)) {
		if info, err := vol.Dataset(dir); err != nil || info.Transfer != nil {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(a.snapshots[dir])) {
			compare(path.Join(dir, schema.SnapshotDir, name), a.snapshots[dir][name])
		}
	}

	for _, dir := range slices.Sorted(maps.Keys(a.clones)) {
		if info, err := vol.Dataset(dir); intact && err == nil && info.Transfer == nil {
			compare(dir, a.clones[dir])
		}
	}

	if !intact {
		return
	}
	for _, file := range slices.Sorted(maps.Keys(a.restorer.grafted)) {
		compare(file, a.restorer.grafted[file])
	}
	if err := vol.CheckRecords(); err != nil {
		a.world.fail("%s has inconsistent records: %v", replica, err)
	}
}

// tick sometimes checks a random replica, proposes a command for a random dataset, and schedules
// the next tick.
func (a *administrator) tick() {
	world := a.world
	world.after(a.rng.between(5*msec, 60*msec), a.tick)

	node := pick(a.rng, world.nodes...)
	if a.rng.chance(0.1) && world.ruined == nil && node.keepsData() {
		a.check(fmt.Sprint("node ", node.id), node.up.volume, false /* intact */)
	}

	server := world.leader()
	active := world.working || a.cleaning
	if server == nil || server.phase() != serving.Serving || !active {
		return
	}

	propose := func(kind volume.EntryKind, payload []byte) {
		server.run(func() { _ = server.gate.Command(kind, netip.AddrPort{}, payload) }) // the next tick decides again
	}

	if table := a.sharer.next(); table != nil {
		propose(volume.EntryExports, table)
		return
	}

	all, _ := world.oracle.reference.Datasets() // its store cannot fail
	if !a.cleaning {
		if command := a.restorer.next(all); command != nil {
			propose(volume.EntryDataset, command.Encode())
			return
		}
		all = slices.DeleteFunc(all, isScratch)
	}

	info := pick(a.rng, all...)
	if kind, payload := a.next(&info, len(all)); payload != nil {
		propose(kind, payload)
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
func (a *administrator) anySnapshot(dir string) string {
	names := slices.Sorted(maps.Keys(a.snapshots[dir]))
	if len(names) == 0 {
		return ""
	}
	return pick(a.rng, names...)
}

// next chooses a random entry for a dataset, given the number of all datasets. The payload is nil
// if there is nothing to do this time.
func (a *administrator) next(info *dataset.Info, datasets int) (volume.EntryKind, []byte) {
	var command dataset.Command
	some := a.anySnapshot(info.Path)
	isClone := info.Path != exportPath
	hasSnapshot := some != ""
	transfer := info.Transfer
	receiving := transfer != nil && transfer.Kind == schema.TransferReceive && !transfer.Finishing
	mayReceive := isClone && info.MatchingSnapshotID != "" && transfer == nil
	mayLock := !a.cleaning && !isClone && hasSnapshot
	mayClone := hasSnapshot && datasets <= maxClones

	switch roll := a.rng.IntN(100); {
	case isClone && (a.cleaning || roll < 3):
		command.Destroy = &dataset.Destroy{Path: info.Path}
	case len(a.locks) > 0 && (a.cleaning || roll == 98):
		a.serial++ // it is the clock of the locks, so they expire eventually
		command.Unlock = &dataset.Unlock{Paths: []string{exportPath}, Now: int64(a.serial)}
	case mayLock && roll == 97:
		command.LockSnapshot = &dataset.LockSnapshot{Path: info.Path, Name: some, Until: int64(a.serial + 2)}
	case a.cleaning:
		command.DeleteSnapshot = &dataset.DeleteSnapshot{Path: info.Path, Name: some}
	case receiving && roll >= 6:
		return a.continueTransfer(info)
	case isClone && hasSnapshot && roll < 15:
		command.Rollback = &dataset.Rollback{Path: info.Path, Name: some, Undo: schema.SnapshotSpec{ID: a.name("undo")}}
	case isClone && !info.Mirror:
		command.SetMirror = &dataset.SetMirror{Path: info.Path, Mirror: true}
	case mayReceive && roll < 70:
		command.BeginTransfer = a.beginTransfer(info)
	case mayClone && roll >= 65 && roll < 80:
		to := a.name("/clone")
		command.Clone = &dataset.Clone{Path: info.Path, Name: some, To: to, ID: to}
	case !hasSnapshot || (info.Snapshots < maxSnapshots && roll%3 == 0):
		command.CreateSnapshot = &dataset.CreateSnapshot{Paths: []string{info.Path}, SnapshotSpec: a.spec()}
	case roll%5 == 0:
		command.DeleteSnapshot = &dataset.DeleteSnapshot{Path: info.Path, Name: some}
	default:
		return 0, nil
	}
	return volume.EntryDataset, command.Encode()
}

// beginTransfer prepares the changes that take a clone to a snapshot of the export. It returns nil
// if the export has no snapshot that is known to equal the clone, from which the changes could
// start.
func (a *administrator) beginTransfer(info *dataset.Info) *dataset.BeginTransfer {
	id := a.name("transfer")
	base := a.based[info.Path]
	target := a.anySnapshot(exportPath)
	baseFiles := a.snapshots[exportPath][base]
	if baseFiles == nil || !maps.Equal(baseFiles, a.snapshots[info.Path][info.MatchingSnapshotID]) {
		return nil
	}

	batches := [][]snapdiff.Change{nil}
	room := batchBytes
	add := func(change snapdiff.Change) {
		const overhead = 1024 // allows for the fields other than Data
		room -= len(change.Data) + overhead
		if room < 0 {
			batches = append(batches, nil)
			room = batchBytes - len(change.Data)
		}
		batches[len(batches)-1] = append(batches[len(batches)-1], change)
	}

	options := snapdiff.SendOptions{Path: exportPath, Base: base, Target: target}
	err := a.world.oracle.reference.Send(context.Background(), options,
		func(changes []snapdiff.Change, _ []byte) error {
			for _, change := range changes {
				splitChange(change, add)
			}
			return nil
		})
	if err != nil {
		a.world.fail("the changes between two snapshots cannot be read: %v", err)
	}

	a.batches[id] = batches
	a.results[id] = a.snapshots[exportPath][target]
	a.targets[id] = target
	return &dataset.BeginTransfer{Path: info.Path, ID: id, Base: info.MatchingSnapshotID}
}

// splitChange passes a copy of a change to add, in parts of at most half a batch.
func splitChange(change snapdiff.Change, add func(snapdiff.Change)) {
	const partBytes = batchBytes / 2
	rest := slices.Clone(change.Data)
	for len(rest) > partBytes {
		change.Data = rest[:partBytes]
		add(change)
		change.Off += partBytes
		rest = rest[partBytes:]
	}

	change.Data = rest
	add(change)
}

// continueTransfer returns the next entry of a transfer, whose cursor has one byte for each batch.
func (a *administrator) continueTransfer(info *dataset.Info) (volume.EntryKind, []byte) {
	transfer := info.Transfer
	if batches := a.batches[transfer.ID]; len(transfer.Cursor) < len(batches) {
		batch := snapdiff.Batch{
			Path:     info.Path,
			Transfer: transfer.ID,
			After:    transfer.Cursor,
			Cursor:   make([]byte, len(transfer.Cursor)+1),
			Changes:  batches[len(transfer.Cursor)],
		}
		return volume.EntryReceive, batch.Encode()
	}

	command := dataset.Command{
		FinishTransfer: &dataset.FinishTransfer{
			Path:     info.Path,
			ID:       transfer.ID,
			Cursor:   transfer.Cursor,
			Snapshot: &schema.SnapshotSpec{Name: transfer.ID, ID: transfer.ID},
		},
	}
	return volume.EntryDataset, command.Encode()
}

// work proposes the steps of background work, as package volumeserver does.
func (sp *serverProcess) work() {
	sp.after(sp.healer.rng.between(5*msec, 40*msec), sp.work)
	if sp.failed == nil && sp.volume.HasWork() && sp.phase() == serving.Serving {
		_ = sp.gate.Command(volume.EntryWork, netip.AddrPort{}, nil) // the next leader continues
	}
}

// finish checks all replicas, deletes everything, and checks that nothing is left of it.
func (a *administrator) finish() {
	world := a.world
	reference := a.world.oracle.reference
	for _, clean := range []bool{false, true} {
		a.cleaning = clean
		settled := world.runUntil(settleBound, func() bool {
			all, _ := reference.Datasets()
			allDeleted := len(all) == 1 && all[0].Snapshots == 0
			return !reference.HasWork() && (!clean || allDeleted)
		})
		a.cleaning = false
		if !settled || !world.runUntil(settleBound, world.converged) {
			world.fail("background work was not done within %v: %s", time.Duration(settleBound), world.describe())
			return
		}

		for _, node := range world.dataNodes() {
			a.check(fmt.Sprint("node ", node.id), node.up.volume, true /* intact */)
		}
	}

	if info, _ := reference.Dataset(exportPath); info.SnapshotBytes > 0 {
		world.fail("%d bytes are held although all snapshots are deleted", info.SnapshotBytes)
	}
}

// useSnapshot reads a file of a snapshot as a client, or clones a block of it into the current
// file.
func (p *clientProcess) useSnapshot(then func()) {
	world := p.client.world
	name := world.admin.anySnapshot(exportPath)
	file := pickFile(p.rng, world.oracle.tree.files)
	want := world.admin.snapshots[exportPath][name]["/"+file.name].data
	block := p.rng.IntN(file.blocks)
	off := block * file.blockBytes

	// The model has a snapshot as soon as any replica has applied its entry, and a follower may do
	// so before the leader. Clients can count on it only once that index is acknowledged.
	tooNew := world.admin.takenAt[name] > world.oracle.acked
	if off >= len(want) || tooNew {
		then()
		return
	}
	want = want[off:min(len(want), off+file.blockBytes)]

	// gone reports whether the snapshot may have been deleted, or its handles revoked.
	gone := func(status nfsStatus) bool {
		notFound := status == stNoEnt || status == stStale
		deleted := world.admin.snapshots[exportPath][name] == nil
		revoked := status == stStale && world.admin.sharer.proposals > 0
		return status == stLost || (notFound && deleted) || revoked
	}

	p.lookupPath(world.oracle.tree.root, []string{schema.SnapshotDir, name, file.name},
		func(status nfsStatus, fh string) {
			switch {
			case gone(status):
				then()
			case status != stOK:
				p.unexpected("LOOKUP in a snapshot", status)
			case p.client.hasSessions() && !p.onlyReads() && file.blockBytes%filedata.CloneBlockBytes == 0:
				p.cloneBlock(fh, file, block, want, gone, then)
			default:
				p.readAnonymously(fh, uint64(off), len(want), func(data []byte, status nfsStatus) {
					world.stats.SnapshotReads++
					correct := status == stOK && len(data) > 0 && strings.HasPrefix(want, string(data))
					if !correct && !gone(status) {
						world.fail("client %d read other data from %s in a snapshot than it had (status %d)",
							p.client.num, file.name, status)
					}
					then()
				})
			}
		})
}

// lookupPath looks up names one after another.
func (p *clientProcess) lookupPath(dir string, names []string, done func(status nfsStatus, fh string)) {
	next := func(status nfsStatus, fh string) {
		if status != stOK || len(names) == 1 {
			done(status, fh)
		} else {
			p.lookupPath(fh, names[1:], done)
		}
	}

	if p.client.v3 {
		p.call3(proc3Lookup, nameArgs3(dir, names[0]), func(status nfsStatus, d *xdr.Decoder) {
			next(status, d.String(maxHandle3))
		})
		return
	}

	p.compound(noCache, func(args *compound) { args.putFH(dir).named(opLookup, names[0]).op(opGetFH) },
		func(reply *results) {
			reply.skip(opPutFH, opLookup)
			fh := reply.getFH()
			next(reply.check(), fh)
		})
}

// readAnonymously reads from a file without opening it.
func (p *clientProcess) readAnonymously(fh string, off uint64, count int, got func(data []byte, status nfsStatus)) {
	if p.client.v3 {
		p.read3(&simFile{fh: fh}, off, count, got)
	} else {
		p.read4(fh, anonymousStateID, off, count, got)
	}
}

// cloneBlock writes a register by cloning its block from the file with the handle from, which is in
// a snapshot and has data there. gone reports whether a status means that the snapshot was deleted.
func (p *clientProcess) cloneBlock(
	from string, file *simFile, block int, data string, gone func(status nfsStatus) bool, then func(),
) {
	value, _ := valueOf([]byte(data), file.blockBytes)
	pending := p.client.world.oracle.begin(p, registerKey(file, block), registerOp{write: true, value: value})
	p.compound(cacheReply, func(args *compound) {
		args.minorVersion(2)
		args.putFH(from).op(opSaveFH).putFH(file.fh).op(opClone)
		args.Fixed([]byte(anonymousStateID + anonymousStateID)) // source and destination
		args.Uint64(uint64(block * file.blockBytes))            // source offset
		args.Uint64(uint64(block * file.blockBytes))            // destination offset
		args.Uint64(uint64(file.blockBytes))
	}, func(reply *results) {
		status := reply.skip(opPutFH, opSaveFH, opPutFH, opClone)
		// If the snapshot was deleted, nothing was written. With a lost session, that is unknown.
		if status != stLost && gone(status) {
			pending.drop()
			then()
			return
		}

		p.client.world.stats.Clones++
		done := p.changed(pending, "CLONE "+file.name, registerOp{}, then)
		done(status)
	})
}
