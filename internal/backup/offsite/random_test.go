package offsite

import (
	"crypto/sha256"
	"errors"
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
	result := image{attrs: map[schema.FileID]snapdiff.FileAttr{}, data: map[schema.FileID][]byte{}}
	collect := func(changes []snapdiff.Change, _ []byte) error {
		for _, change := range changes {
			switch change.Kind {
			case snapdiff.ChangeInode:
				// Only a take-over keeps these numbers.
				change.Attr.Ino = 0
				change.Attr.Gen = 0
				result.attrs[change.ID] = change.Attr
				result.data[change.ID] = make([]byte, change.Attr.Size)
			case snapdiff.ChangeData:
				copy(result.data[change.ID][change.Off:], change.Data)
			case snapdiff.ChangeLink:
				result.links = append(result.links, change)
			}
		}
		return nil
	}

	check(v.t, v.Volume.Send(v.t.Context(), snapdiff.SendOptions{Path: path, Target: snapshot}, collect))
	return result
}

// entries describes each name.
func (m image) entries() map[string]string {
	all := map[string]string{}
	for _, link := range m.links {
		name := fmt.Sprint(link.ID, "/", link.Name)
		all[name] = fmt.Sprintf("%d %v %.4x", link.Child, m.attrs[link.Child], sha256.Sum256(m.data[link.Child]))
	}
	return all
}

// randomChanges returns changes that fit an image. Directories are never moved or removed.
func randomChanges(random *rand.Rand, before image, round int) (changes []snapdiff.Change) {
	ids := slices.Sorted(maps.Keys(before.attrs))
	notDir := func(id schema.FileID) bool { return before.attrs[id].Type != schema.TypeDir }
	dirs := slices.DeleteFunc(slices.Clone(ids), notDir)
	link := func(id schema.FileID) {
		dir := dirs[random.IntN(len(dirs))]
		name := fmt.Sprint(round, "-", len(changes))
		changes = append(changes, snapdiff.Change{Kind: snapdiff.ChangeLink, ID: dir, Name: name, Child: id})
	}

	// Each round adds three files or directories, and changes about half of the existing files.
	for i := range schema.FileID(3) {
		ids = append(ids, schema.FileID(10*round+10)+i)
	}
	for _, id := range ids {
		attr, exists := before.attrs[id]
		if exists && (attr.Type != schema.TypeFile || random.IntN(2) == 0) {
			continue
		}

		attr = snapdiff.FileAttr{Type: schema.TypeFile, Mode: 0o644, Mtime: random.Int64()}
		maxSize := []uint64{4096, 40000}[random.IntN(2)]
		attr.Size = 1 + random.Uint64N(maxSize)
		if !exists && random.IntN(4) == 0 {
			attr.Type = schema.TypeDir
			attr.Size = 0
		}
		fresh := random.IntN(8) == 0
		changes = append(changes, snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: attr, Fresh: fresh})

		for i := random.IntN(4); i > 0 && attr.Size > 0; i-- {
			change := snapdiff.Change{Kind: snapdiff.ChangeZero, ID: id, Off: random.Uint64N(attr.Size)}
			change.Len = 1 + random.Uint64N(attr.Size-change.Off)
			if random.IntN(3) > 0 {
				pattern := []byte{byte(random.Uint32()), 1}
				change.Kind = snapdiff.ChangeData
				change.Data = slices.Repeat(pattern, int(change.Len))[:change.Len]
			}
			changes = append(changes, change)
		}

		if !exists || random.IntN(4) == 0 {
			link(id)
		}
	}

	for _, entry := range before.links {
		if before.attrs[entry.Child].Type == schema.TypeFile && random.IntN(8) == 0 {
			changes = append(changes, snapdiff.Change{Kind: snapdiff.ChangeUnlink, ID: entry.ID, Name: entry.Name})
		}
	}
	return changes
}

// TestRandomBackups checks that a repository agrees with Volume.Send about what each change means.
// The source is a mirror, because transfers can change its files.
func TestRandomBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rounds = 13
		random := rand.New(rand.NewPCG(1, 2))
		vol := newTestVolume(t, "/m")
		vol.do(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/m", Mirror: true}})
		vol.takeSnapshot("0", "/m")
		vol.do(dataset.Command{
			Rollback: &dataset.Rollback{Path: "/m", Name: "0", Undo: schema.SnapshotSpec{ID: "undo"}},
		})

		job := vol.addJob()
		job.Exports = []string{"/m"}
		job.Keep = config.Retention{Last: 2}
		jobs, _ := vol.lead()

		for round := 1; round <= rounds; round++ {
			base := fmt.Sprint(round - 1)
			id := fmt.Sprint(round)
			if round%6 == 0 {
				base = fmt.Sprint(round - 4)
				vol.do(dataset.Command{
					Rollback: &dataset.Rollback{Path: "/m", Name: base, Undo: schema.SnapshotSpec{ID: "undo" + id}},
				})
			}

			vol.do(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/m", ID: id, Base: base}})
			batch := snapdiff.Batch{
				Path:     "/m",
				Transfer: id,
				Changes:  randomChanges(random, vol.image("/m", base), round),
			}
			check(t, vol.Exec(t.Context(), volume.EntryReceive, batch.Encode()))
			vol.do(dataset.Command{
				FinishTransfer: &dataset.FinishTransfer{
					Path:     "/m",
					ID:       id,
					Snapshot: &schema.SnapshotSpec{Name: id, ID: id},
				},
			})

			_, err := jobs.Backup(t.Context(), api.BackupRequest{}, quiet)
			check(t, err)
			to := "/restored" + id
			_, err = jobs.Restore(t.Context(), api.BackupRestoreRequest{Path: "/m", To: to}, quiet)
			check(t, err)

			vol.takeSnapshot("s", to)
			want := vol.image("/m", id).entries()
			if diff := cmp.Diff(want, vol.image(to, "s").entries()); diff != "" || len(want) == 0 {
				t.Fatalf("round %d (-want +got):\n%s", round, diff)
			}
		}
	})
}

// TestOrdersAgree sends an export in each order, and resumes after every batch.
func TestOrdersAgree(t *testing.T) {
	vol := newOldVolume(t, "/a", "/other")
	vol.fill("/other", 3, 10)
	vol.fill("/a", 600, 10)
	vol.takeSnapshot("s", "/a", "/other")

	send := func(earlyNames bool) (all []string, byNumber bool) {
		var inos []schema.Ino
		options := snapdiff.SendOptions{Path: "/a", Target: "s", EarlyNames: earlyNames}
		oneBatch := func(changes []snapdiff.Change, cursor []byte) error {
			for _, c := range changes {
				all = append(all, fmt.Sprint(c.Kind, c.ID, c.Name, c.Child, c.Data))
				if c.Kind == snapdiff.ChangeInode {
					inos = append(inos, c.Attr.Ino)
				}
			}
			options.Cursor = cursor
			return ErrInterrupted
		}
		for before := -1; len(all) > before; {
			before = len(all)
			if err := vol.Send(t.Context(), options, oneBatch); !errors.Is(err, ErrInterrupted) {
				t.Fatal(err)
			}
		}
		slices.Sort(all)
		return all, slices.IsSorted(inos)
	}

	want, byNumber := send(true /* earlyNames */)
	if byNumber {
		t.Error("the order has changed before the upgrade is final")
	}
	vol.finalize()
	for _, earlyNames := range []bool{false, true} {
		if got, byNumber := send(earlyNames); !byNumber || !slices.Equal(got, want) {
			t.Errorf("earlyNames=%t: got %d changes (by number: %t), want the walk's %d by number",
				earlyNames, len(got), byNumber, len(want))
		}
	}
}
