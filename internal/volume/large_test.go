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
	disk, err := diskstore.Open(t.TempDir(), diskstore.Options{})
	if err != nil {
		t.Fatal(err)
	}
	node := newHarness(t, disk)
	root := node.root()

	name := func(i int) string { return fmt.Sprint("entry-", i) }
	each := func(n int, fn func(tx *Tx, i int) nfsstatus.Status) {
		t.Helper()
		for i := 0; i < n; {
			node.do(func(tx *Tx) {
				for range 1000 {
					if status := fn(tx, i); status != nfsstatus.OK {
						t.Fatalf("name %d: got %v, want OK", i, status)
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
		node.v.View(func(tx *Tx) {
			onPage := 0
			var status nfsstatus.Status
			eof, status = tx.Tree.ReadDir(root, cookie, func(entry schema.DirEntry) bool {
				if onPage == 1000 {
					return false
				}
				onPage++
				if entry.Cookie <= cookie || seen[entry.Name] {
					t.Fatalf("got %+v after cookie %d, want a new name with a higher cookie", entry, cookie)
				}
				cookie = entry.Cookie
				seen[entry.Name] = true
				return true
			})
			if status != nfsstatus.OK {
				t.Fatalf("ReadDir: got %v, want OK", status)
			}
		})

		if page%10 == 0 {
			node.do(func(tx *Tx) {
				must(t)(tx.Tree.Create(nil, root, fmt.Sprint("new-", page), schema.TypeFile, namespace.CreateAttr{}))
			})
			node.do(func(tx *Tx) {
				status := tx.Tree.Remove(nil, root, fmt.Sprint("new-", page), namespace.RemoveFile)
				if status != nfsstatus.OK {
					t.Fatalf("Remove: got %v, want OK", status)
				}
			})
		}
	}

	for i := range count {
		if !seen[name(i)] {
			t.Fatalf("%s was not listed", name(i))
		}
	}
	if inode := node.root(); inode.Entries != uint64(count) {
		t.Errorf("got %d entries, want %d", inode.Entries, count)
	}

	each(count, func(tx *Tx, i int) nfsstatus.Status {
		return tx.Tree.Remove(nil, root, name(i), namespace.RemoveFile)
	})
	if inode := node.root(); inode.Entries != 0 || node.v.base.State.Inodes != 1 {
		t.Errorf("%d entries and %d inodes are left, want 0 and 1", inode.Entries, node.v.base.State.Inodes)
	}

	if err := disk.Close(); err != nil {
		t.Fatal(err)
	}
}

// TestManyExtents keeps exact space for a file in which every other block is a hole, and
// every block has its own place in a pack.
func TestManyExtents(t *testing.T) {
	const extents, perEntry = 200_000, packSlotBytes / content.BlockBytes
	node := &harness{t: t, store: withoutData{store.NewMem()}, packs: &testPacks{}}
	node.open()
	root := node.root()
	bulk := make([]byte, packSlotBytes)
	var file *schema.Inode
	node.do(func(tx *Tx) { file = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{})) })

	for first := uint64(0); first < extents; first += perEntry {
		node.do(func(tx *Tx) {
			tx.meta.Entry = bulk
			tx.Files.Bulk = bulk
			for i := range min(perEntry, extents-first) {
				oddBlock := 2*(first+i) + 1
				data := bulk[i*content.BlockBytes:][:content.BlockBytes]
				file = must(t)(tx.Files.Write(nil, file, oddBlock*content.BlockBytes, data))
			}
		})
	}

	for _, tt := range []struct {
		name   string
		change func(tx *Tx) (*schema.Inode, nfsstatus.Status)
		blocks uint64
	}{
		{"overwrite", func(tx *Tx) (*schema.Inode, nfsstatus.Status) {
			return tx.Files.Write(nil, file, 1001*content.BlockBytes, bulk[:content.BlockBytes])
		}, extents},
		{"punch", func(tx *Tx) (*schema.Inode, nfsstatus.Status) {
			return tx.Files.Deallocate(nil, file, 10*content.BlockBytes, 100_000*content.BlockBytes)
		}, extents - 50_000},
		{
			"allocate",
			func(tx *Tx) (*schema.Inode, nfsstatus.Status) { return tx.Files.Allocate(nil, file, 0, file.Size) },
			2 * extents,
		},
		{"truncate", func(tx *Tx) (*schema.Inode, nfsstatus.Status) {
			return tx.Tree.SetAttr(nil, file, namespace.SetAttr{Size: ptr(file.Size / 2)}, false /* canWrite */)
		}, extents},
	} {
		node.do(func(tx *Tx) { file = must(t)(tt.change(tx)) })
		for node.v.HasWork() {
			diskSite{node}.apply(EntryWork, nil)
		}

		file = node.current(file)
		if _, err := fsck.Structure(node.store, schema.HashName); err != nil ||
			file.Used != tt.blocks*content.BlockBytes {
			t.Errorf("%s: %d blocks, want %d; %v", tt.name, file.Used/content.BlockBytes, tt.blocks, err)
		}
	}
}

func TestFilesMatchModel(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			model := newFileModel(t, seed)
			crashes := seed%2 == 1
			for range 250 {
				changed := model.step()
				if seed%3 == 0 || seed%8 == 1 {
					model.defragmentStep()
				}
				model.compare(model.site, changed)

				switch choice := model.rnd.IntN(40); {
				case choice < 3:
					model.checkpoint()
				case choice < 5 && crashes:
					want := model.digest()
					for range 1 + model.rnd.IntN(2) { // the second crash interrupts the recovery
						model.follow(model.log, min(model.v.Applied()+3, uint64(len(model.log))))
						model.crash(model.rnd)
					}
					model.follow(model.log, uint64(len(model.log)))
					model.compareAll(model.site)
					if model.digest() != want {
						t.Fatalf("at %d: the digest after a crash is %x, want %x",
							model.v.Applied(), model.digest(), want)
					}
				}
			}

			model.defragment()
			model.sweep()
			stored := model.compareAll(model.site)
			if host := model.hostBytes(); !crashes && host != stored {
				t.Errorf("the host stores %d bytes, want the %d bytes of data", host, stored)
			}
			if seed%4 < 2 {
				model.unpack()
			}

			for i := range model.files {
				model.remove(fmt.Sprint(i))
			}
			model.sweep()
			model.wantNoObjects()
			check(t, model.mem.Scan([]byte{'q'}, []byte{'u'}, func(key, _ []byte) bool {
				t.Errorf("record %x is left, want none", key)
				return true
			}))
		})
	}
}

func TestSnapshotsMatchModel(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runSnapshotModel(t, seed, false /* unshared */) })
	}
}

// TestFreeingMatchesModel changes files that share nothing while jobs free their blocks.
func TestFreeingMatchesModel(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runSnapshotModel(t, seed, true /* unshared */) })
	}
}

// mappedFiles counts the files, other than remnants, whose Mapped flag is set.
func (m *snapshotModel) mappedFiles() (count int) {
	check(m.t, scanInodes(m.mem, func(inode *schema.Inode) error {
		if inode.Mapped && !inode.Remnant {
			count++
		}
		return nil
	}))
	return count
}

// runSnapshotModel makes random changes between checkpoints, crashes and rebuilds of a follower. In
// the end it destroys all datasets and checks that nothing is left.
func runSnapshotModel(t *testing.T, seed uint64, unshared bool) {
	model := &snapshotModel{
		site:     newSite(t),
		mirror:   newSite(t),
		rnd:      rand.New(rand.NewPCG(seed, 30)),
		unshared: unshared,
	}
	records := pick(model.rnd, []int{2, 6, 20, txn.StepRecords})
	crashes := seed%2 == 1
	if unshared {
		records = 2 + 2*int(seed/2%2) // an entry frees 4 or 16 blocks
	}

	model.inUse = map[schema.Ino]bool{}
	model.orphans = !crashes
	model.mirror.random = 1 << 40
	follower := newSite(t)
	for _, node := range []*site{model.site, model.mirror, follower} {
		model.tune(node, records)
	}
	if seed%3 != 2 {
		model.upgrade()
	}

	for _, pathname := range []string{"/one", "/two"} {
		model.datasets = append(model.datasets, &modelDataset{
			path: pathname,
			tree: modelTree{"": {typ: schema.TypeDir, mode: 0o755}},
		})
	}
	model.exportAll()

	deferred := 0
	for i := range 500 {
		model.change()
		model.defragmentStep()
		if unshared {
			deferred += model.mappedFiles()
		}

		switch percent := model.rnd.IntN(100); {
		case percent < 4:
			model.checkpoint()
		case percent < 7 && crashes:
			want := model.digest()
			model.crash(model.rnd)
			model.tune(model.site, records)
			model.follow(model.log, uint64(len(model.log)))
			if model.digest() != want {
				t.Fatalf("at %d: the digest after a crash is %x, want %x", model.v.Applied(), model.digest(), want)
			}
		case percent == 7:
			rebuild(t, follower, model.site)
			model.compare(follower)
		case i%25 == 0 || *auditEach:
			model.compare(model.site)
		}
	}

	model.defragment()
	model.compare(model.site)
	if unshared {
		model.settle()
		if deferred == 0 || model.mappedFiles() > 0 {
			t.Errorf("files were seen mapped %d times, and %d still are; want some, and none",
				deferred, model.mappedFiles())
		}
		model.compare(model.site)
	}
	wantIntact(t, model.v)

	for len(model.datasets) > 0 {
		model.destroy(model.datasets[0])
	}
	model.closeAll()
	model.wantNoLeak()

	rebuild(t, follower, model.site)
	follower.wantNoLeak()
	if err := model.mirror.exec(dataset.Command{Destroy: &dataset.Destroy{Path: "/copy"}}); err == nil {
		model.mirror.wantNoLeak()
	}
}
