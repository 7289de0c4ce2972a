package offsite

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// image is an export as Volume.Send yields it from nothing.
type image struct {
	attrs map[schema.FileID]snapdiff.FileAttr
	data  map[schema.FileID][]byte
	links []snapdiff.Change
}

func (v *testVolume) image(path, snapshot string) image {
	m := image{attrs: map[schema.FileID]snapdiff.FileAttr{}, data: map[schema.FileID][]byte{}}
	check(v.t, v.Volume.Send(v.t.Context(), snapdiff.SendOptions{Path: path, Target: snapshot}, func(changes []snapdiff.Change, _ []byte) error {
		for _, c := range changes {
			switch c.Kind {
			case snapdiff.ChangeInode:
				c.Attr.Ino, c.Attr.Gen = 0, 0 // only a take-over keeps them
				m.attrs[c.ID], m.data[c.ID] = c.Attr, make([]byte, c.Attr.Size)
			case snapdiff.ChangeData:
				copy(m.data[c.ID][c.Off:], c.Data)
			case snapdiff.ChangeLink:
				m.links = append(m.links, c)
			}
		}
		return nil
	}))
	return m
}

// entries describes each name.
func (m image) entries() map[string]string {
	all := map[string]string{}
	for _, l := range m.links {
		all[fmt.Sprint(l.ID, "/", l.Name)] = fmt.Sprintf("%d %v %.4x", l.Child, m.attrs[l.Child], sha256.Sum256(m.data[l.Child]))
	}
	return all
}

// randomChanges returns changes that fit an image. Directories are never moved or removed.
func randomChanges(r *rand.Rand, m image, round int) (changes []snapdiff.Change) {
	ids := slices.Sorted(maps.Keys(m.attrs))
	dirs := slices.DeleteFunc(slices.Clone(ids), func(id schema.FileID) bool { return m.attrs[id].Type != schema.TypeDir })
	link := func(id schema.FileID) {
		changes = append(changes, snapdiff.Change{Kind: snapdiff.ChangeLink, ID: dirs[r.IntN(len(dirs))], Name: fmt.Sprint(round, "-", len(changes)), Child: id})
	}
	for i := range schema.FileID(3) {
		ids = append(ids, schema.FileID(10*round+10)+i)
	}
	for _, id := range ids {
		attr, exists := m.attrs[id]
		if exists && (attr.Type != schema.TypeFile || r.IntN(2) == 0) {
			continue
		}
		attr = snapdiff.FileAttr{Type: schema.TypeFile, Mode: 0o644, Mtime: r.Int64(), Size: 1 + r.Uint64N([]uint64{4096, 40000}[r.IntN(2)])}
		if !exists && r.IntN(4) == 0 {
			attr.Type = schema.TypeDir
			attr.Size = 0
		}
		changes = append(changes, snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: attr, Fresh: r.IntN(8) == 0})
		for i := r.IntN(4); i > 0 && attr.Size > 0; i-- {
			c := snapdiff.Change{Kind: snapdiff.ChangeZero, ID: id, Off: r.Uint64N(attr.Size)}
			c.Len = 1 + r.Uint64N(attr.Size-c.Off)
			if r.IntN(3) > 0 {
				c.Kind, c.Data = snapdiff.ChangeData, slices.Repeat([]byte{byte(r.Uint32()), 1}, int(c.Len))[:c.Len]
			}
			changes = append(changes, c)
		}
		if !exists || r.IntN(4) == 0 {
			link(id)
		}
	}
	for _, l := range m.links {
		if m.attrs[l.Child].Type == schema.TypeFile && r.IntN(8) == 0 {
			changes = append(changes, snapdiff.Change{Kind: snapdiff.ChangeUnlink, ID: l.ID, Name: l.Name})
		}
	}
	return changes
}

// TestRandomBackups checks that a repository agrees with Volume.Send about what each change means.
// The source is a mirror, because transfers can change its files.
func TestRandomBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rounds = 13
		r := rand.New(rand.NewPCG(1, 2))
		v := newTestVolume(t, "/m")
		v.do(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/m", Mirror: true}})
		v.do(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{Paths: []string{"/m"}, SnapshotSpec: schema.SnapshotSpec{Name: "0", ID: "0"}}})
		v.do(dataset.Command{Rollback: &dataset.Rollback{Path: "/m", Name: "0", Undo: schema.SnapshotSpec{ID: "undo"}}})
		job := v.addJob()
		job.Exports = []string{"/m"}
		job.Keep = config.Retention{Last: 2}
		js, _ := v.lead()
		for round := 1; round <= rounds; round++ {
			base := fmt.Sprint(round - 1)
			id := fmt.Sprint(round)
			if round%6 == 0 {
				base = fmt.Sprint(round - 4)
				v.do(dataset.Command{Rollback: &dataset.Rollback{Path: "/m", Name: base, Undo: schema.SnapshotSpec{ID: "undo" + id}}})
			}
			v.do(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/m", ID: id, Base: base}})
			batch := snapdiff.Batch{Path: "/m", Transfer: id, Changes: randomChanges(r, v.image("/m", base), round)}
			check(t, v.Exec(t.Context(), volume.EntryReceive, batch.Encode()))
			v.do(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: "/m", ID: id, Snapshot: &schema.SnapshotSpec{Name: id, ID: id}}})

			_, err := js.Backup(t.Context(), api.BackupRequest{}, quiet)
			check(t, err)
			to := "/restored" + id
			_, err = js.Restore(t.Context(), api.BackupRestoreRequest{Path: "/m", To: to}, quiet)
			check(t, err)
			v.do(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{Paths: []string{to}, SnapshotSpec: schema.SnapshotSpec{Name: "s", ID: "s"}}})
			want := v.image("/m", id).entries()
			if diff := cmp.Diff(want, v.image(to, "s").entries()); diff != "" || len(want) == 0 {
				t.Fatalf("round %d (-want +got):\n%s", round, diff)
			}
		}
	})
}
