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

func (m *commitMeter) Stage(b *store.Batch) error { return m.Commit(b) }

func (m *commitMeter) Commit(b *store.Batch) error {
	size := 0
	for _, op := range b.Ops {
		size += len(op.Key) + len(op.Value)
	}
	m.largest = max(m.largest, size)
	return m.Store.Commit(b)
}

func newMeteredSite(t *testing.T, version uint32) (*site, *commitMeter) {
	node := newSite(t)
	meter := &commitMeter{Store: node.store}
	node.store = meter
	node.open()

	node.propose(Entry{Kind: EntryVersion, Payload: VersionPayload(version, schema.Secret{1})}, nil)
	node.export("/x")
	return node, meter
}

// putXattrs creates a file with extended attributes.
func (s *site) putXattrs(path string, count, size int) (ino schema.Ino) {
	s.ok(s.put(path, 0, nil))
	s.ok(s.at(path, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		ino = inode.Ino
		value := make([]byte, size)
		for i := range count {
			must(s.t)(tx.Tree.SetXattr(nil, inode, fmt.Sprint(i), value, namespace.XattrEither))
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
		ino := s.putXattrs(path, 15, schema.MaxXattrBytes)
		paths[ino] = path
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
	for name, work := range map[string]func(node *site){
		"clone": func(node *site) {
			node.putHeavyFiles()
			node.snapshot("/x", "full")
			node.run(dataset.Command{Clone: &dataset.Clone{Path: "/x", Name: "full", To: "/y", ID: "y"}})
			node.wantFileCount("/y", heavyFiles+2)
		},
		"rollback": func(node *site) {
			node.snapshot("/x", "empty")
			node.putHeavyFiles()
			rollback := &dataset.Rollback{Path: "/x", Name: "empty", Undo: named("undo")}
			node.run(dataset.Command{Rollback: rollback})
			node.wantFileCount("/x", 1)
		},
		"deletion": func(node *site) {
			node.putHeavyFiles()
			node.snapshot("/x", "full")
			node.run(dataset.Command{Destroy: &dataset.Destroy{Path: "/x/d"}})
			node.wantFileCount("/x", 1)
		},
		"trimming": trimHeavyFiles,
		"orphans":  closeHeavyOrphans,
		"mirror":   mirrorHeavyRemovals,
	} {
		for _, version := range []uint32{clusterversion.Oldest, clusterversion.BoundedXattrWork} {
			t.Run(fmt.Sprint(name, "/", version), func(t *testing.T) {
				node, meter := newMeteredSite(t, version)
				work(node)
				check(t, node.v.CheckRecords())

				bounded := meter.largest <= 8<<20
				if bounded != (version >= clusterversion.BoundedXattrWork) {
					t.Errorf("the largest entry has committed %d bytes: within 8 MiB is %t, want %t",
						meter.largest, bounded, !bounded)
				}
			})
		}
	}
}

func trimHeavyFiles(node *site) {
	data := []byte(strings.Repeat("x", 64<<10))
	files := node.putHeavyFiles()
	for ino := range files {
		node.ok(node.write(ino, 0, data, false /* bulk */))
	}

	// With so small a step, each truncation leaves a little to its job.
	node.v.base.StepRecords = 1
	for ino := range files {
		node.ok(node.truncate(ino, uint64(len(data)/2)))
	}
	node.v.base.StepRecords = txn.StepRecords

	node.snapshot("/x", "truncated")
	node.wantFileCount("/x", heavyFiles+2)
}

func closeHeavyOrphans(node *site) {
	files := node.putHeavyFiles()
	node.inUse = map[schema.Ino]bool{}
	for ino, path := range files {
		node.inUse[ino] = true
		node.unlink(path)
	}
	node.snapshot("/x", "open")

	clear(node.inUse)
	node.call(func(tx *Tx) {
		for ino := range files {
			tx.Tree.ReleaseOrphan(ino)
		}
	})
	node.wantFileCount("/x", 2)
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

	options := snapdiff.SendOptions{Path: "/x", Base: named("full").ID, Target: named("empty").ID}
	begin := &dataset.BeginTransfer{Path: "/x", ID: "t", Base: options.Base, Mirror: true}
	mirror.run(dataset.Command{BeginTransfer: begin})

	// Each repetition of the one batch must get further.
	err := send(source, options, mirror, "/x", "t", nil)
	for i := 0; i < heavyFiles && errors.Is(err, cause.Busy); i++ {
		err = send(source, options, mirror, "/x", "t", nil)
	}
	check(mirror.t, err)

	mirror.run(dataset.Command{FinishTransfer: &dataset.FinishTransfer{
		Path: "/x", ID: "t", Cursor: mirror.cursor("/x"), Snapshot: new(named("empty")),
	}})
	mirror.wantFileCount("/x", 2)
}

// TestBatchOfEmptyXattrs has attributes whose encoding is much longer than their names and values.
func TestBatchOfEmptyXattrs(t *testing.T) {
	node := newSite(t)
	node.export("/x")
	for i := range 100 {
		node.putXattrs(fmt.Sprint("/x/", i), 1000, 0)
	}
	node.snapshot("/x", "s")

	options := snapdiff.SendOptions{Path: "/x", Target: named("s").ID}
	check(t, node.v.Send(t.Context(), options, func(changes []snapdiff.Change, _ []byte) error {
		batch := snapdiff.Batch{Changes: changes}
		if size := len(batch.Encode()); size > snapdiff.MaxBatchData {
			return fmt.Errorf("a batch has %d bytes, want at most %d", size, snapdiff.MaxBatchData)
		}
		return nil
	}))
}

// TestReportsOfLongPaths has many files with paths of 64 KiB.
func TestReportsOfLongPaths(t *testing.T) {
	const files, maxBytes = 2000, 5 << 20
	node := newSite(t)
	node.export("/x")
	deep := "/x" + strings.Repeat("/"+strings.Repeat("\x01", schema.MaxNameBytes), 250)
	node.ok(node.put(deep+"/first", 0, nil))
	node.snapshot("/x", "s")

	var inos []schema.Ino
	node.ok(node.at(deep, func(tx *Tx, dir *schema.Inode) nfsstatus.Status {
		for i := range files {
			inode := must(t)(tx.Tree.Create(nil, dir, fmt.Sprint(i), schema.TypeFile, namespace.CreateAttr{}))
			inos = append(inos, inode.Ino)
		}
		return nfsstatus.OK
	}))

	paths, err := node.v.Paths(t.Context(), inos)
	check(t, err)
	size := 0
	for _, path := range paths {
		size += abridge.Size(path)
	}
	if size == 0 || size > maxBytes {
		t.Errorf("%d paths have %d bytes, want 1 to %d", len(paths), size, maxBytes)
	}

	found, more, err := node.v.Diff(t.Context(), "/x", "s", "", files+1)
	check(t, err)
	size = 0
	for _, d := range found {
		size += abridge.Size(d.Path)
	}
	if size == 0 || size > maxBytes || !more {
		t.Errorf("%d differences have %d bytes, and more is %v; want 1 to %d bytes, and true",
			len(found), size, more, maxBytes)
	}
}
