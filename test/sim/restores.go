package sim

import (
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// The administrator also restores single files and directories, with the entries of package
// offsite: a part of a snapshot is cloned to a scratch dataset, and grafted into the export. All go
// to one path, and move what is there aside, by a graft or by a merge. They share blocks with the
// files that clients are changing, become part of later snapshots and transfers, and must outlive
// all snapshots.

const (
	restoreChance = 0.3 // for each tick
	mergeChance   = 0.5
	maxRestores   = 4
	scratchPrefix = "/scratch"
	restoredPath  = exportPath + "/restored"
)

// restorer holds the model of the restores.
type restorer struct {
	admin *administrator
	rng   stream
	// merging decides between the two kinds of command.
	merging stream
	// owner is that of restoredPath.
	owner uint32
	// parts holds the files that each scratch dataset gets, until they are grafted.
	parts map[string]listing
	// grafted holds what the restored paths and the replaced ones must show.
	grafted map[string]listing
}

func newRestorer(admin *administrator) *restorer {
	return &restorer{
		admin:   admin,
		rng:     admin.world.stream("restorer"),
		merging: admin.world.stream("merger"),
		parts:   map[string]listing{},
		grafted: map[string]listing{},
	}
}

func isScratch(info dataset.Info) bool { return strings.HasPrefix(info.Path, scratchPrefix) }

// subtree returns the files at and below a path, relative to it.
func (l listing) subtree(top string) listing {
	part := listing{}
	for name, file := range l {
		if name == top || strings.HasPrefix(name, top+"/") {
			part[strings.TrimPrefix(name, top)] = file
		}
	}
	return part
}

// next returns the next command of a restore, or nil. all lists the datasets.
func (r *restorer) next(all []dataset.Info) *dataset.Command {
	const abandonChance = 0.1

	if !r.rng.chance(restoreChance) {
		return nil
	}
	i := slices.IndexFunc(all, isScratch)
	if i < 0 {
		return r.begin()
	}

	scratch := all[i].Path
	if r.parts[scratch] == nil || r.rng.chance(abandonChance) {
		if r.merging.chance(abandonChance) {
			// The volume only carries these records, so any JSON will do.
			records := []byte(strconv.Quote(scratch))
			if r.merging.chance(0.5) {
				return &dataset.Command{SetBackups: records}
			}
			return &dataset.Command{SetRestores: records}
		}
		return &dataset.Command{Destroy: &dataset.Destroy{Path: scratch}}
	}

	// The clone may be unfinished, and the volume must then refuse the graft.
	if r.merging.chance(mergeChance) {
		return &dataset.Command{Merge: r.merge(scratch)}
	}
	place := &dataset.Place{Path: []byte(restoredPath), Dir: r.admin.world.oracle.reference.InodeAt(exportPath)}
	if r.grafted[restoredPath] != nil {
		place.Aside = []byte(r.admin.name("replaced"))
	}
	return &dataset.Command{Graft: &dataset.Graft{Path: scratch, Name: dataset.PartName, Place: place}}
}

// merge returns the command that moves the part in a scratch dataset into place.
func (r *restorer) merge(scratch string) *dataset.Merge {
	reference := r.admin.world.oracle.reference
	step := dataset.MergeStep{Name: []byte(path.Base(restoredPath)), Entry: []byte(dataset.PartName), Replace: true}
	return &dataset.Merge{
		Path:    []byte(exportPath),
		Dir:     reference.InodeAt(exportPath),
		Scratch: scratch,
		From:    reference.InodeAt(scratch),
		Steps:   []dataset.MergeStep{step},
		Aside:   dataset.Aside{Top: exportPath, Secret: scratch},
	}
}

// begin returns the clone of a random part of a snapshot, or nil.
func (r *restorer) begin() *dataset.Command {
	snapshot := r.admin.anySnapshot(exportPath)
	files := r.admin.snapshots[exportPath][snapshot]
	if len(files) <= 1 || len(r.grafted) >= maxRestores {
		return nil
	}

	// The first path is the top directory. Directories with entries are rare, and so are preferred.
	relative := pick(r.rng, slices.Sorted(maps.Keys(files))[1:]...)
	if dir := path.Dir(relative); dir != "/" {
		relative = dir
	}

	to := r.admin.name(scratchPrefix)
	r.parts[to] = files.subtree(relative)
	part := r.inodeAt(path.Join(exportPath, schema.SnapshotDir, snapshot, relative))
	return &dataset.Command{Clone: &dataset.Clone{Path: exportPath, Name: snapshot, Part: part, To: to, ID: to}}
}

// inodeAt returns the number of a file that the reference must have in a snapshot.
func (r *restorer) inodeAt(file string) (ino schema.Ino) {
	world := r.admin.world
	world.oracle.reference.View(func(tx *volume.Tx) {
		inode, status := findInode(tx, file)
		if status != nfsstatus.OK {
			world.fail("%s cannot be looked up: %v", file, status)
			return
		}
		ino = inode.Ino.Real()
	})
	return ino
}

// applied updates the model for a successful graft, and checks that all its files are there at
// once.
func (r *restorer) applied(graft *dataset.Graft) {
	world := r.admin.world
	world.stats.Restores++
	if graft.Replaces() {
		world.stats.Replaced++
		r.grafted[path.Join(exportPath, string(graft.Place.Aside))] = r.grafted[restoredPath]
	} else if r.grafted[restoredPath] != nil {
		world.fail("a restore has overwritten %s", restoredPath)
	}
	r.arrived(graft.Path)
}

// merged is like applied for a merge.
func (r *restorer) merged(merge *dataset.Merge) {
	if r.parts[merge.Scratch] == nil {
		return // the command is a repetition
	}
	r.admin.world.stats.Restores++

	displaced := maps.Clone(r.grafted[restoredPath])
	top, existed := displaced[""]
	if top.typ == schema.TypeFile {
		top.mode &^= dataset.RunBits
		displaced[""] = top
	}

	// An empty directory is not kept itself.
	if existed && (top.typ != schema.TypeDir || len(displaced) > 1) {
		r.admin.world.stats.Replaced++
		r.grafted[merge.Aside.PathOf(restoredPath, r.owner)] = displaced
	}
	r.arrived(merge.Scratch)
}

// arrived checks that restoredPath has the files of a scratch dataset.
func (r *restorer) arrived(scratch string) {
	world := r.admin.world
	r.grafted[restoredPath] = r.parts[scratch]
	delete(r.parts, scratch)
	world.oracle.reference.View(func(tx *volume.Tx) {
		if inode, status := findInode(tx, restoredPath); status == nfsstatus.OK {
			r.owner = inode.UID
		}
	})

	got, ok := r.admin.list(world.oracle.reference, restoredPath, map[uint64]listedFile{})
	if !ok || !maps.Equal(got, r.grafted[restoredPath]) {
		world.fail("%s has other files than the snapshot that it was restored from", restoredPath)
	}
}
