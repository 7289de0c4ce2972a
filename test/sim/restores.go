package sim

import (
	"maps"
	"path"
	"slices"
	"strings"

	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// The administrator also restores single files and directories, with the entries of package
// offsite: a part of a snapshot is cloned to a scratch dataset, and grafted into the export. All go
// to one path, and move what is there aside. They share blocks with the files that clients are
// changing, become part of later snapshots and transfers, and must outlive all snapshots.

const (
	restoreChance = 0.3 // for each tick
	maxRestores   = 4
	scratchPrefix = "/scratch"
	restoredPath  = exportPath + "/restored"
)

// restorer holds the model of the restores.
type restorer struct {
	admin *administrator
	rng   stream
	// parts holds the files that each scratch dataset gets, until they are grafted.
	parts map[string]listing
	// grafted holds what the restored paths and the replaced ones must show.
	grafted map[string]listing
}

func newRestorer(admin *administrator) *restorer {
	return &restorer{
		admin:   admin,
		rng:     admin.world.stream("restorer"),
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
		return &dataset.Command{Destroy: &dataset.Destroy{Path: scratch}}
	}

	// The clone may be unfinished, and the volume must then refuse the graft.
	place := &dataset.Place{Path: []byte(restoredPath), Dir: r.admin.world.oracle.reference.InodeAt(exportPath)}
	if r.grafted[restoredPath] != nil {
		place.Aside = []byte(r.admin.name("replaced"))
	}
	return &dataset.Command{Graft: &dataset.Graft{Path: scratch, Name: dataset.PartName, Place: place}}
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
	r.grafted[restoredPath] = r.parts[graft.Path]
	delete(r.parts, graft.Path)

	got, ok := r.admin.list(world.oracle.reference, restoredPath, map[uint64]listedFile{})
	if !ok || !maps.Equal(got, r.grafted[restoredPath]) {
		world.fail("%s has other files than the snapshot that it was restored from", restoredPath)
	}
}
