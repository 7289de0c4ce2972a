package volume

import (
	"bytes"
	"sync"
	"sync/atomic"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

func TestSparseFiles(t *testing.T) {
	for _, backing := range []store.Store{store.NewMem(), openDisk(t, t.TempDir())} {
		node := newHarness(t, backing)
		root := node.root()
		var file *schema.Inode
		const far = 1 << 49
		node.do(func(tx *Tx) {
			file = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{}))
			file = must(t)(tx.Files.Write(nil, file, 0, bytes.Repeat([]byte{1}, 10000)))
			file = must(t)(tx.Files.Write(nil, file, far, []byte("far")))
		})
		if file.Size != far+3 || file.Used != 4*content.BlockBytes {
			t.Errorf("got size %d, used %d; want %d, %d", file.Size, file.Used, uint64(far+3), 4*content.BlockBytes)
		}

		seek := func(off uint64, hole bool) (at uint64, eof bool, status nfsstatus.Status) {
			node.v.View(func(tx *Tx) { at, eof, status = tx.Files.Seek(node.inodeIn(tx, file.Ino), off, hole) })
			return at, eof, status
		}
		if at, eof, status := seek(0, true /* hole */); status != nfsstatus.OK || eof || at != 12288 {
			t.Errorf("first hole: got %d, eof %t, %v; want 12288, false, OK", at, eof, status)
		}
		if at, eof, status := seek(20000, false /* hole */); status != nfsstatus.OK || eof || at != far {
			t.Errorf("data after the hole: got %d, eof %t, %v; want %d, false, OK", at, eof, status, uint64(far))
		}
		if at, eof, status := seek(far, true /* hole */); status != nfsstatus.OK || !eof || at != far+3 {
			t.Errorf("hole at the end: got %d, eof %t, %v; want %d, true, OK", at, eof, status, uint64(far+3))
		}
		if _, _, status := seek(far+3, false /* hole */); status != nfsstatus.ErrNXIO {
			t.Errorf("seek beyond the end: got %v, want ErrNXIO", status)
		}

		buf := make([]byte, 100)
		node.v.View(func(tx *Tx) {
			n, eof, status := tx.Files.Read(file, far-10, buf)
			rightData := bytes.Equal(buf[:10], make([]byte, 10)) && string(buf[10:13]) == "far"
			if n != 13 || !eof || status != nfsstatus.OK || !rightData {
				t.Errorf("Read: got %d bytes, eof %t, %v, %q; want 13, true, OK, ten zeros and far",
					n, eof, status, buf)
			}
		})

		node.do(func(tx *Tx) { file = must(t)(tx.Files.Deallocate(nil, file, 0, 5000)) })
		if file.Size != far+3 || file.Used != 3*content.BlockBytes {
			t.Errorf("after a deallocation: got size %d, used %d; want %d, %d",
				file.Size, file.Used, uint64(far+3), 3*content.BlockBytes)
		}
		node.v.View(func(tx *Tx) {
			n, _, status := tx.Files.Read(file, 4950, buf)
			if n != 100 || status != nfsstatus.OK || buf[49] != 0 || buf[50] != 1 {
				t.Errorf("Read after a deallocation: got %d bytes, %v, %v; want 100, OK, 50 zeros and then ones",
					n, status, buf)
			}
		})

		node.do(func(tx *Tx) {
			file = must(t)(tx.Tree.SetAttr(nil, file, namespace.SetAttr{Size: ptr(uint64(0))}, false /* canWrite */))
		})
		if file.Size != 0 || file.Used != 0 || !file.Inline {
			t.Errorf("after truncation: got %+v, want an empty inline file that uses no space", file)
		}
		check(t, backing.ListObjects(func(id uint64) bool {
			t.Errorf("object %d is left after truncation, want none", id)
			return true
		}))

		if err := backing.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func (h *harness) inodeIn(tx *Tx, ino schema.Ino) *schema.Inode {
	h.t.Helper()
	return must(h.t)(tx.Inode(ino, 0))
}

func TestUsed(t *testing.T) {
	node := newHarness(t, store.NewMem())
	root := node.root()
	node.do(func(tx *Tx) {
		file := must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{}))
		step := func(detail string, inode *schema.Inode, status nfsstatus.Status, want uint64) {
			t.Helper()
			file = must(t)(inode, status)
			if file.Used != want {
				t.Errorf("%s: used %d, want %d", detail, file.Used, want)
			}
		}

		inode, status := tx.Files.Write(nil, file, 0, make([]byte, 100))
		step("inline", inode, status, 512)
		inode, status = tx.Files.Write(nil, file, 100, make([]byte, 9000))
		step("object", inode, status, 12288)

		inode, status = tx.Files.Deallocate(nil, file, 0, 8192)
		step("hole of two blocks", inode, status, 4096)
		inode, status = tx.Files.Write(nil, file, 0, make([]byte, 10))
		step("written again", inode, status, 8192)
		inode, status = tx.Files.Allocate(nil, file, 0, 8192)
		step("allocated", inode, status, 12288)

		inode, status = tx.Tree.SetAttr(nil, file, namespace.SetAttr{Size: ptr(uint64(1 << 40))}, false /* canWrite */)
		step("grown", inode, status, 12288)
		inode, status = tx.Tree.SetAttr(nil, file, namespace.SetAttr{Size: ptr(uint64(5000))}, false /* canWrite */)
		step("cut", inode, status, 8192)
		inode, status = tx.Files.Deallocate(nil, file, 0, 1<<30)
		step("all a hole", inode, status, 0)
	})
}

func TestManyOpsOfOneEntry(t *testing.T) {
	node := newHarness(t, store.NewMem())
	root := node.root()
	var file *schema.Inode
	node.do(func(tx *Tx) {
		file = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{}))
		file = must(t)(tx.Files.Write(nil, file, 0, bytes.Repeat([]byte{1}, 5000)))
		file = must(t)(tx.Tree.SetAttr(nil, file, namespace.SetAttr{Size: ptr(uint64(100))}, false /* canWrite */))
		file = must(t)(tx.Files.Write(nil, file, 8000, []byte{2}))

		buf := make([]byte, 9000)
		n, eof, status := tx.Files.Read(file, 0, buf)
		if n != 8001 || !eof || status != nfsstatus.OK || buf[99] != 1 || buf[100] != 0 || buf[8000] != 2 {
			t.Errorf("Read in the same entry: got %d bytes, eof %t, %v, samples %d %d %d; want 8001, true, OK, 1 0 2",
				n, eof, status, buf[99], buf[100], buf[8000])
		}

		file = must(t)(tx.Tree.SetAttr(nil, file, namespace.SetAttr{Size: ptr(uint64(0))}, false /* canWrite */))
		file = must(t)(tx.Files.Write(nil, file, 0, []byte("short")))
	})

	node.v.View(func(tx *Tx) {
		buf := make([]byte, 10)
		n, eof, status := tx.Files.Read(file, 0, buf)
		if n != 5 || !eof || status != nfsstatus.OK || string(buf[:5]) != "short" {
			t.Errorf("Read: got %d bytes, eof %t, %v, %q; want 5, true, OK, short", n, eof, status, buf)
		}
	})
}

// TestReadersSeeWholeFiles repeatedly writes and truncates a file during concurrent reads. Each
// read must return a single byte value as written, never zeros from a truncation that the inode
// does not show yet.
func TestReadersSeeWholeFiles(t *testing.T) {
	for _, backing := range []store.Store{store.NewMem(), openDisk(t, t.TempDir())} {
		node := newHarness(t, backing)
		root := node.root()
		const size = 64 << 10
		var file *schema.Inode
		node.do(func(tx *Tx) {
			file = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{}))
			file = must(t)(tx.Files.Write(nil, file, 0, bytes.Repeat([]byte{1}, size)))
		})

		var stop atomic.Bool
		var reads atomic.Int64
		var wg sync.WaitGroup
		for range 3 {
			wg.Add(1)
			go func() {
				defer wg.Done()
				buf := make([]byte, size)
				for !stop.Load() {
					node.v.View(func(tx *Tx) {
						inode, status := tx.Inode(file.Ino, 0)
						if status != nfsstatus.OK {
							t.Errorf("Inode: got %v, want OK", status)
							return
						}

						count, _, status := tx.Files.Read(inode, 0, buf)
						if status != nfsstatus.OK {
							t.Errorf("Read: got %v, want OK", status)
						}
						if at := bytes.IndexByte(buf[:count], 0); at >= 0 {
							t.Errorf("byte %d of %d is zero, want only bytes that were written", at, count)
							stop.Store(true)
						}
					})
					reads.Add(1)
				}
			}()
		}

		for i := 0; i < 300 || reads.Load() < 300; i++ {
			if stop.Load() {
				break
			}
			node.do(func(tx *Tx) {
				cut := uint64(i%2) * 5000
				file = must(t)(tx.Tree.SetAttr(nil, file, namespace.SetAttr{Size: &cut}, false /* canWrite */))
			})
			node.do(func(tx *Tx) {
				file = must(t)(tx.Files.Write(nil, file, file.Size,
					bytes.Repeat([]byte{byte(1 + i%250)}, size-int(file.Size))))
			})
		}

		stop.Store(true)
		wg.Wait()
		if err := backing.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestReadOfRemovedFile(t *testing.T) {
	node := newHarness(t, store.NewMem())
	root := node.root()
	var file *schema.Inode
	node.do(func(tx *Tx) {
		file = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{}))
		file = must(t)(tx.Files.Write(nil, file, 0, bytes.Repeat([]byte{1}, 10000)))
	})

	slow := &slowStore{Store: node.store}
	node.v.base.Store = slow
	slow.during = func() {
		slow.during = nil
		node.do(func(tx *Tx) {
			if status := tx.Tree.Remove(nil, root, "f", namespace.RemoveAny); status != nfsstatus.OK {
				t.Errorf("Remove: got %v, want OK", status)
			}
		})
	}

	node.v.View(func(tx *Tx) {
		if n, _, status := tx.Files.Read(file, 0, make([]byte, 100)); status != nfsstatus.ErrStale {
			t.Errorf("Read of a file that is removed meanwhile: got %d bytes, %v; want ErrStale", n, status)
		}
	})
}

// slowStore calls during before it reads an object.
type slowStore struct {
	store.Store
	during func()
}

func (s *slowStore) ReadObject(id uint64, off int64, buf []byte) error {
	if s.during != nil {
		s.during()
	}
	return s.Store.ReadObject(id, off, buf)
}

// No operation may let a user with write access modify a program and leave it setuid. A chown to -1
// changes nothing.
func TestPrivilegesOfChangedFiles(t *testing.T) {
	user := &schema.Cred{UID: 7}
	nobody := ^uint32(0)
	for name, test := range map[string]struct {
		change func(tx *Tx, file *schema.Inode) (*schema.Inode, nfsstatus.Status)
		want   uint32 // the mode afterwards
	}{
		"punch": {func(tx *Tx, file *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Files.Deallocate(user, file, 1, 2)
		}, 0o775},
		"allocate": {func(tx *Tx, file *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Files.Allocate(user, file, 1, 2)
		}, 0o775},
		"punch as root": {func(tx *Tx, file *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Files.Deallocate(&schema.Cred{}, file, 1, 2)
		}, 0o6775},
		"chown to -1": {func(tx *Tx, file *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Tree.SetAttr(nil, file, namespace.SetAttr{UID: &nobody, GID: &nobody}, false /* canWrite */)
		}, 0o6775},
	} {
		node := newHarness(t, store.NewMem())
		root := node.root()
		attr := namespace.CreateAttr{SetAttr: namespace.SetAttr{Mode: new(uint32(0o6775))}}
		node.do(func(tx *Tx) {
			file := must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, attr))
			if got := must(t)(test.change(tx, file)).Mode; got != test.want {
				t.Errorf("%s: mode %o, want %o", name, got, test.want)
			}
		})
	}
}
