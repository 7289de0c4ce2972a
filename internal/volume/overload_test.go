package volume

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"holdfast/internal/base/abridge"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// commitMeter notes the size of the largest commit.
type commitMeter struct {
	store.Store
	largest int
}

func (m *commitMeter) Commit(b *store.Batch) error {
	size := 0
	for _, op := range b.Ops {
		size += len(op.Key) + len(op.Value)
	}
	m.largest = max(m.largest, size)
	return m.Store.Commit(b)
}

func newMeteredSite(t *testing.T, version uint32) (*site, *commitMeter) {
	s := newSite(t)
	meter := &commitMeter{Store: s.store}
	s.store = meter
	s.open()
	s.propose(Entry{Kind: EntryVersion, Payload: VersionPayload(version, schema.Secret{1})}, nil)
	s.export("/x")
	return s, meter
}

// putXattrs creates a file with extended attributes.
func (s *site) putXattrs(path string, count, size int) (ino schema.Ino) {
	s.ok(s.put(path, 0, nil))
	s.ok(s.at(path, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
		ino = n.Ino
		value := make([]byte, size)
		for i := range count {
			must(s.t)(tx.Tree.SetXattr(nil, n, fmt.Sprint(i), value, namespace.XattrEither))
		}
		return nfsstatus.OK
	}))
	return ino
}

const heavyFiles = 16

// putHeavyFiles fills /x/d with files that have the largest attributes, and returns their paths.
func (s *site) putHeavyFiles() map[schema.Ino]string {
	paths := map[schema.Ino]string{}
	for i := range heavyFiles {
		path := fmt.Sprint("/x/d/", i)
		paths[s.putXattrs(path, 15, schema.MaxXattrBytes)] = path
	}
	return paths
}

func (s *site) wantFileCount(path string, want uint64) {
	s.t.Helper()
	s.settle()
	if got := s.dataset(path).Usage.Files; got != want {
		s.t.Errorf("%s has %d files, want %d", path, got, want)
	}
}

// TestEntriesWithLargeXattrs checks that no entry takes on the attributes of many files, except
// under the cluster version of release 1.0, whose results must not change.
func TestEntriesWithLargeXattrs(t *testing.T) {
	for name, work := range map[string]func(s *site){
		"clone": func(s *site) {
			s.putHeavyFiles()
			s.snapshot("/x", "full")
			s.run(dataset.Command{Clone: &dataset.Clone{Path: "/x", Name: "full", To: "/y", ID: "y"}})
			s.wantFileCount("/y", heavyFiles+2)
		},
		"rollback": func(s *site) {
			s.snapshot("/x", "empty")
			s.putHeavyFiles()
			rollback := &dataset.Rollback{Path: "/x", Name: "empty", Undo: named("undo")}
			s.run(dataset.Command{Rollback: rollback})
			s.wantFileCount("/x", 1)
		},
		"deletion": func(s *site) {
			s.putHeavyFiles()
			s.snapshot("/x", "full")
			s.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x/d"}})
			s.wantFileCount("/x", 1)
		},
		"trimming": trimHeavyFiles,
		"orphans":  closeHeavyOrphans,
		"mirror":   mirrorHeavyRemovals,
	} {
		for _, version := range []uint32{clusterversion.Oldest, clusterversion.BoundedXattrWork} {
			t.Run(fmt.Sprint(name, "/", version), func(t *testing.T) {
				s, meter := newMeteredSite(t, version)
				work(s)
				check(t, s.v.Audit())

				bounded := meter.largest <= 8<<20
				if bounded != (version >= clusterversion.BoundedXattrWork) {
					t.Errorf("the largest entry has committed %d bytes", meter.largest)
				}
			})
		}
	}
}

func trimHeavyFiles(s *site) {
	data := []byte(strings.Repeat("x", 64<<10))
	files := s.putHeavyFiles()
	for ino := range files {
		s.ok(s.write(ino, 0, data, false))
	}

	// With so small a step, each truncation leaves a little to its job.
	s.v.base.StepRecords = 1
	for ino := range files {
		s.ok(s.truncate(ino, uint64(len(data)/2)))
	}
	s.v.base.StepRecords = txn.StepRecords

	s.snapshot("/x", "truncated")
	s.wantFileCount("/x", heavyFiles+2)
}

func closeHeavyOrphans(s *site) {
	files := s.putHeavyFiles()
	s.inUse = map[schema.Ino]bool{}
	for ino, path := range files {
		s.inUse[ino] = true
		s.unlink(path)
	}
	s.snapshot("/x", "open")

	clear(s.inUse)
	s.call(func(tx *Tx) {
		for ino := range files {
			tx.Tree.ReleaseOrphan(ino)
		}
	})
	s.wantFileCount("/x", 2)
}

func mirrorHeavyRemovals(mirror *site) {
	source := newSite(mirror.t)
	source.export("/x")
	files := source.putHeavyFiles()
	source.snapshot("/x", "full")
	source.mirrorTo(mirror, "", "full", nil)

	for _, path := range files {
		source.unlink(path)
	}
	source.snapshot("/x", "empty")

	o := snapdiff.SendOptions{Path: "/x", Base: named("full").ID, Target: named("empty").ID}
	begin := &dataset.BeginTransfer{Path: "/x", ID: "t", Base: o.Base, Mirror: true}
	mirror.run(dataset.Command{BeginTransfer: begin})

	// Each repetition of the one batch must get further.
	err := send(source, o, mirror, "/x", "t", nil)
	for i := 0; i < heavyFiles && errors.Is(err, cause.Busy); i++ {
		err = send(source, o, mirror, "/x", "t", nil)
	}
	check(mirror.t, err)

	mirror.run(dataset.Command{FinishTransfer: &dataset.FinishTransfer{
		Path: "/x", ID: "t", Cursor: mirror.cursor("/x"), Snapshot: new(named("empty")),
	}})
	mirror.wantFileCount("/x", 2)
}

// TestBatchOfEmptyXattrs has attributes whose encoding is much longer than their names and values.
func TestBatchOfEmptyXattrs(t *testing.T) {
	s := newSite(t)
	s.export("/x")
	for i := range 100 {
		s.putXattrs(fmt.Sprint("/x/", i), 1000, 0)
	}
	s.snapshot("/x", "s")

	o := snapdiff.SendOptions{Path: "/x", Target: named("s").ID}
	check(t, s.v.Send(t.Context(), o, func(changes []snapdiff.Change, _ []byte) error {
		batch := snapdiff.Batch{Changes: changes}
		if size := len(batch.Encode()); size > snapdiff.MaxBatchData {
			return fmt.Errorf("a batch has %d bytes", size)
		}
		return nil
	}))
}

// TestReportsOfLongPaths has many files with paths of 64 KiB.
func TestReportsOfLongPaths(t *testing.T) {
	const files, maxBytes = 2000, 5 << 20
	s := newSite(t)
	s.export("/x")
	deep := "/x" + strings.Repeat("/"+strings.Repeat("\x01", schema.MaxNameBytes), 250)
	s.ok(s.put(deep+"/first", 0, nil))
	s.snapshot("/x", "s")

	var inos []schema.Ino
	s.ok(s.at(deep, func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
		for i := range files {
			n := must(t)(tx.Tree.Create(nil, dir, fmt.Sprint(i), schema.TypeFile, namespace.CreateAttr{}))
			inos = append(inos, n.Ino)
		}
		return nfsstatus.OK
	}))

	paths, err := s.v.Paths(t.Context(), inos)
	check(t, err)
	size := 0
	for _, path := range paths {
		size += abridge.Size(path)
	}
	if size == 0 || size > maxBytes {
		t.Errorf("%d paths have %d bytes", len(paths), size)
	}

	found, more, err := s.v.Diff(t.Context(), "/x", "s", "", files+1)
	check(t, err)
	size = 0
	for _, d := range found {
		size += abridge.Size(d.Path)
	}
	if size == 0 || size > maxBytes || !more {
		t.Errorf("%d differences have %d bytes, and more is %v", len(found), size, more)
	}
}
