//go:build !race

package volume

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/fsck"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/tier"
)

// TestLargeDirectory creates a large directory, lists it in pieces while names are added and
// removed, and empties it.
func TestLargeDirectory(t *testing.T) {
	count := tier.Size(30_000, 300_000)
	s, err := diskstore.Open(t.TempDir(), diskstore.Options{})
	if err != nil {
		t.Fatal(err)
	}
	h := newHarness(t, s)
	root := h.root()
	name := func(i int) string { return fmt.Sprint("entry-", i) }
	each := func(n int, fn func(tx *Tx, i int) nfsstatus.Status) {
		t.Helper()
		for i := 0; i < n; {
			h.do(func(tx *Tx) {
				for range 1000 {
					if errno := fn(tx, i); errno != nfsstatus.OK {
						t.Fatal(i, errno)
					}
					i++
				}
			})
		}
	}
	each(count, func(tx *Tx, i int) nfsstatus.Status {
		return second(tx.Tree.Create(nil, root, name(i), schema.TypeFile, namespace.CreateAttr{}))
	})
	seen := make(map[string]bool, count)
	cookie := uint64(0)
	for eof, page := false, 0; !eof; page++ {
		h.v.View(func(tx *Tx) {
			n := 0
			var errno nfsstatus.Status
			eof, errno = tx.Tree.ReadDir(root, cookie, func(e schema.DirEntry) bool {
				if n == 1000 {
					return false
				}
				n++
				if e.Cookie <= cookie || seen[e.Name] {
					t.Fatalf("%+v after %d", e, cookie)
				}
				cookie = e.Cookie
				seen[e.Name] = true
				return true
			})
			if errno != nfsstatus.OK {
				t.Fatal(errno)
			}
		})
		if page%10 == 0 {
			h.do(func(tx *Tx) {
				must(t)(tx.Tree.Create(nil, root, fmt.Sprint("new-", page), schema.TypeFile, namespace.CreateAttr{}))
			})
			h.do(func(tx *Tx) {
				if errno := tx.Tree.Remove(nil, root, fmt.Sprint("new-", page), namespace.RemoveFile); errno != nfsstatus.OK {
					t.Fatal(errno)
				}
			})
		}
	}
	for i := range count {
		if !seen[name(i)] {
			t.Fatalf("%s was not listed", name(i))
		}
	}
	if n := h.root(); n.Entries != uint64(count) {
		t.Errorf("%d entries", n.Entries)
	}
	each(count, func(tx *Tx, i int) nfsstatus.Status { return tx.Tree.Remove(nil, root, name(i), namespace.RemoveFile) })
	if n := h.root(); n.Entries != 0 || h.v.base.State.Inodes != 1 {
		t.Errorf("%d entries, %d inodes left", n.Entries, h.v.base.State.Inodes)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// TestManyExtents keeps exact space for a file in which every other block is a hole, and
// every block has its own place in a pack.
func TestManyExtents(t *testing.T) {
	const extents, perEntry = 200_000, packSlotBytes / content.BlockBytes
	h := &harness{t: t, store: withoutData{store.NewMem()}, packs: &testPacks{}}
	h.open()
	root := h.root()
	bulk := make([]byte, packSlotBytes)
	var f *schema.Inode
	h.do(func(tx *Tx) { f = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{})) })
	for first := uint64(0); first < extents; first += perEntry {
		h.do(func(tx *Tx) {
			tx.meta.Entry = bulk
			tx.Files.Bulk = bulk
			for i := range min(perEntry, extents-first) {
				f = must(t)(tx.Files.Write(nil, f, (2*(first+i)+1)*content.BlockBytes, bulk[i*content.BlockBytes:][:content.BlockBytes]))
			}
		})
	}
	for _, tt := range []struct {
		name   string
		change func(tx *Tx) (*schema.Inode, nfsstatus.Status)
		blocks uint64
	}{
		{"overwrite", func(tx *Tx) (*schema.Inode, nfsstatus.Status) {
			return tx.Files.Write(nil, f, 1001*content.BlockBytes, bulk[:content.BlockBytes])
		}, extents},
		{"punch", func(tx *Tx) (*schema.Inode, nfsstatus.Status) {
			return tx.Files.Deallocate(nil, f, 10*content.BlockBytes, 100_000*content.BlockBytes)
		}, extents - 50_000},
		{"allocate", func(tx *Tx) (*schema.Inode, nfsstatus.Status) { return tx.Files.Allocate(nil, f, 0, f.Size) }, 2 * extents},
		{"truncate", func(tx *Tx) (*schema.Inode, nfsstatus.Status) {
			return tx.Tree.SetAttr(nil, f, namespace.SetAttr{Size: ptr(f.Size / 2)}, false)
		}, extents},
	} {
		h.do(func(tx *Tx) { f = must(t)(tt.change(tx)) })
		for h.v.HasWork() {
			diskSite{h}.apply(EntryWork, nil)
		}
		f = h.current(f)
		if _, err := fsck.Structure(h.store, schema.HashName); err != nil || f.Used != tt.blocks*content.BlockBytes {
			t.Errorf("%s: %d blocks, want %d; %v", tt.name, f.Used/content.BlockBytes, tt.blocks, err)
		}
	}
}

func TestFilesMatchModel(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := newFileModel(t, seed)
			crashes := seed%2 == 1
			for range 250 {
				m.compare(m.site, m.step())
				switch k := m.rnd.IntN(40); {
				case k < 3:
					m.checkpoint()
				case k < 5 && crashes:
					want := m.digest()
					for range 1 + m.rnd.IntN(2) { // the second crash interrupts the recovery
						m.follow(m.log, min(m.v.Applied()+3, uint64(len(m.log))))
						m.crash(m.rnd)
					}
					m.follow(m.log, uint64(len(m.log)))
					m.compareAll(m.site)
					if m.digest() != want {
						t.Fatalf("at %d: the digest has changed in a crash", m.v.Applied())
					}
				}
			}
			m.sweep()
			if stored, host := m.compareAll(m.site), m.hostBytes(); !crashes && host != stored {
				t.Errorf("the host stores %d bytes for %d bytes of data", host, stored)
			}
			if seed%4 < 2 {
				m.unpack()
			}
			for i := range m.files {
				m.remove(fmt.Sprint(i))
			}
			m.sweep()
			check(t, m.mem.ListObjects(func(id uint64) bool { t.Errorf("object %x is left", id); return true }))
			check(t, m.mem.Scan([]byte{'q'}, []byte{'u'}, func(key, _ []byte) bool { t.Errorf("record %x is left", key); return true }))
		})
	}
}

func TestSnapshotsMatchModel(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runSnapshotModel(t, seed, false) })
	}
}

// TestFreeingMatchesModel changes files that share nothing while jobs free their blocks.
func TestFreeingMatchesModel(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runSnapshotModel(t, seed, true) })
	}
}

func (m *snapshotModel) mappedFiles() (count int) {
	check(m.t, scanInodes(m.mem, func(n *schema.Inode) error {
		count += int(schema.Bit(n.Mapped && !n.Remnant))
		return nil
	}))
	return count
}

func runSnapshotModel(t *testing.T, seed uint64, unshared bool) {
	m := &snapshotModel{site: newSite(t), mirror: newSite(t), rnd: rand.New(rand.NewPCG(seed, 30)), unshared: unshared}
	records := pick(m.rnd, []int{2, 6, 20, txn.StepRecords})
	crashes := seed%2 == 1
	if unshared {
		records = 2 + 2*int(seed/2%2) // an entry frees 4 or 16 blocks
	}
	m.inUse = map[schema.Ino]bool{}
	m.orphans = !crashes
	m.mirror.random = 1 << 40
	follower := newSite(t)
	for _, s := range []*site{m.site, m.mirror, follower} {
		m.tune(s, records)
	}
	for _, p := range []string{"/one", "/two"} {
		m.datasets = append(m.datasets, &modelDataset{path: p, tree: modelTree{"": {typ: schema.TypeDir, mode: 0o755}}})
	}
	m.exportAll()
	deferred := 0
	for i := range 500 {
		m.change()
		if unshared {
			deferred += m.mappedFiles()
		}
		switch k := m.rnd.IntN(100); {
		case k < 4:
			m.checkpoint()
		case k < 7 && crashes:
			want := m.digest()
			m.crash(m.rnd)
			m.tune(m.site, records)
			m.follow(m.log, uint64(len(m.log)))
			if m.digest() != want {
				t.Fatalf("at %d: the digest has changed in a crash", m.v.Applied())
			}
		case k == 7:
			rebuild(t, follower, m.site)
			m.compare(follower)
		case i%25 == 0 || *auditEach:
			m.compare(m.site)
		}
	}
	m.compare(m.site)
	if unshared {
		m.settle()
		if deferred == 0 || m.mappedFiles() > 0 {
			t.Errorf("files were seen mapped %d times, and %d still are; want some, and none", deferred, m.mappedFiles())
		}
		m.compare(m.site)
	}
	wantIntact(t, m.v)
	for len(m.datasets) > 0 {
		m.destroy(m.datasets[0])
	}
	m.closeAll()
	m.wantNoLeak()
	rebuild(t, follower, m.site)
	follower.wantNoLeak()
	if m.mirror.exec(dataset.Command{Destroy: &dataset.Destroy{Path: "/copy"}}) == nil {
		m.mirror.wantNoLeak()
	}
}
