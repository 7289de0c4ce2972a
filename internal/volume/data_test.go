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
	for _, s := range []store.Store{store.NewMem(), openDisk(t, t.TempDir())} {
		h := newHarness(t, s)
		root := h.root()
		var f *schema.Inode
		const far = 1 << 49
		h.do(func(tx *Tx) {
			f = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{}))
			f = must(t)(tx.Files.Write(nil, f, 0, bytes.Repeat([]byte{1}, 10000)))
			f = must(t)(tx.Files.Write(nil, f, far, []byte("far")))
		})
		if f.Size != far+3 || f.Used != 4*content.BlockBytes {
			t.Errorf("size %d, used %d", f.Size, f.Used)
		}
		seek := func(off uint64, hole bool) (at uint64, eof bool, errno nfsstatus.Status) {
			h.v.View(func(tx *Tx) { at, eof, errno = tx.Files.Seek(h.inodeIn(tx, f.Ino), off, hole) })
			return at, eof, errno
		}
		if at, eof, errno := seek(0, true); errno != nfsstatus.OK || eof || at != 12288 {
			t.Errorf("hole at %d, %v, %v", at, eof, errno)
		}
		if at, eof, errno := seek(20000, false); errno != nfsstatus.OK || eof || at != far {
			t.Errorf("data at %d, %v, %v", at, eof, errno)
		}
		if at, eof, errno := seek(far, true); errno != nfsstatus.OK || !eof || at != far+3 {
			t.Errorf("hole at the end: %d, %v, %v", at, eof, errno)
		}
		if _, _, errno := seek(far+3, false); errno != nfsstatus.ErrNXIO {
			t.Errorf("seek beyond the end: %v", errno)
		}
		buf := make([]byte, 100)
		h.v.View(func(tx *Tx) {
			n, eof, errno := tx.Files.Read(f, far-10, buf)
			if n != 13 || !eof || errno != nfsstatus.OK || string(buf[10:13]) != "far" || !bytes.Equal(buf[:10], make([]byte, 10)) {
				t.Errorf("read %d, %v, %v: %q", n, eof, errno, buf)
			}
		})
		h.do(func(tx *Tx) { f = must(t)(tx.Files.Deallocate(nil, f, 0, 5000)) })
		if f.Size != far+3 || f.Used != 3*content.BlockBytes {
			t.Errorf("after a deallocation size %d, used %d", f.Size, f.Used)
		}
		h.v.View(func(tx *Tx) {
			n, _, errno := tx.Files.Read(f, 4950, buf)
			if n != 100 || errno != nfsstatus.OK || buf[49] != 0 || buf[50] != 1 {
				t.Errorf("read after deallocation: %d, %v, %v", n, errno, buf)
			}
		})
		h.do(func(tx *Tx) { f = must(t)(tx.Tree.SetAttr(nil, f, namespace.SetAttr{Size: ptr(uint64(0))}, false)) })
		if f.Size != 0 || f.Used != 0 || !f.Inline {
			t.Errorf("after truncation %+v", f)
		}
		if err := s.ListObjects(func(id uint64) bool { t.Errorf("object %d is left", id); return true }); err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func (h *harness) inodeIn(tx *Tx, ino schema.Ino) *schema.Inode {
	h.t.Helper()
	return must(h.t)(tx.Inode(ino, 0))
}

func TestUsed(t *testing.T) {
	h := newHarness(t, store.NewMem())
	root := h.root()
	h.do(func(tx *Tx) {
		f := must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{}))
		step := func(detail string, n *schema.Inode, errno nfsstatus.Status, want uint64) {
			t.Helper()
			f = must(t)(n, errno)
			if f.Used != want {
				t.Errorf("%s: used %d, want %d", detail, f.Used, want)
			}
		}
		n, errno := tx.Files.Write(nil, f, 0, make([]byte, 100))
		step("inline", n, errno, 512)
		n, errno = tx.Files.Write(nil, f, 100, make([]byte, 9000))
		step("object", n, errno, 12288)
		n, errno = tx.Files.Deallocate(nil, f, 0, 8192)
		step("hole of two blocks", n, errno, 4096)
		n, errno = tx.Files.Write(nil, f, 0, make([]byte, 10))
		step("written again", n, errno, 8192)
		n, errno = tx.Files.Allocate(nil, f, 0, 8192)
		step("allocated", n, errno, 12288)
		n, errno = tx.Tree.SetAttr(nil, f, namespace.SetAttr{Size: ptr(uint64(1 << 40))}, false)
		step("grown", n, errno, 12288)
		n, errno = tx.Tree.SetAttr(nil, f, namespace.SetAttr{Size: ptr(uint64(5000))}, false)
		step("cut", n, errno, 8192)
		n, errno = tx.Files.Deallocate(nil, f, 0, 1<<30)
		step("all a hole", n, errno, 0)
	})
}

func TestManyOpsOfOneEntry(t *testing.T) {
	h := newHarness(t, store.NewMem())
	root := h.root()
	var f *schema.Inode
	h.do(func(tx *Tx) {
		f = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{}))
		f = must(t)(tx.Files.Write(nil, f, 0, bytes.Repeat([]byte{1}, 5000)))
		f = must(t)(tx.Tree.SetAttr(nil, f, namespace.SetAttr{Size: ptr(uint64(100))}, false))
		f = must(t)(tx.Files.Write(nil, f, 8000, []byte{2}))
		buf := make([]byte, 9000)
		if n, eof, errno := tx.Files.Read(f, 0, buf); n != 8001 || !eof || errno != nfsstatus.OK || buf[99] != 1 || buf[100] != 0 || buf[8000] != 2 {
			t.Errorf("read in the same entry: %d, %v, %v", n, eof, errno)
		}
		f = must(t)(tx.Tree.SetAttr(nil, f, namespace.SetAttr{Size: ptr(uint64(0))}, false))
		f = must(t)(tx.Files.Write(nil, f, 0, []byte("short")))
	})
	h.v.View(func(tx *Tx) {
		buf := make([]byte, 10)
		if n, eof, errno := tx.Files.Read(f, 0, buf); n != 5 || !eof || errno != nfsstatus.OK || string(buf[:5]) != "short" {
			t.Errorf("read %d, %v, %v: %q", n, eof, errno, buf)
		}
	})
}

// TestReadersSeeWholeFiles repeatedly writes and truncates a file during concurrent reads. Each
// read must return a single byte value as written, never zeros from a truncation that the inode
// does not show yet.
func TestReadersSeeWholeFiles(t *testing.T) {
	for _, s := range []store.Store{store.NewMem(), openDisk(t, t.TempDir())} {
		h := newHarness(t, s)
		root := h.root()
		const size = 64 << 10
		var f *schema.Inode
		h.do(func(tx *Tx) {
			f = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{}))
			f = must(t)(tx.Files.Write(nil, f, 0, bytes.Repeat([]byte{1}, size)))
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
					h.v.View(func(tx *Tx) {
						n, errno := tx.Inode(f.Ino, 0)
						if errno != nfsstatus.OK {
							t.Error(errno)
							return
						}
						count, _, errno := tx.Files.Read(n, 0, buf)
						if errno != nfsstatus.OK {
							t.Error(errno)
						}
						if at := bytes.IndexByte(buf[:count], 0); at >= 0 {
							t.Errorf("zero at %d of %d", at, count)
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
			h.do(func(tx *Tx) {
				cut := uint64(i%2) * 5000
				f = must(t)(tx.Tree.SetAttr(nil, f, namespace.SetAttr{Size: &cut}, false))
			})
			h.do(func(tx *Tx) {
				f = must(t)(tx.Files.Write(nil, f, f.Size, bytes.Repeat([]byte{byte(1 + i%250)}, size-int(f.Size))))
			})
		}
		stop.Store(true)
		wg.Wait()
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestReadOfRemovedFile(t *testing.T) {
	h := newHarness(t, store.NewMem())
	root := h.root()
	var f *schema.Inode
	h.do(func(tx *Tx) {
		f = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{}))
		f = must(t)(tx.Files.Write(nil, f, 0, bytes.Repeat([]byte{1}, 10000)))
	})
	slow := &slowStore{Store: h.store}
	h.v.base.Store = slow
	slow.during = func() {
		slow.during = nil
		h.do(func(tx *Tx) {
			if errno := tx.Tree.Remove(nil, root, "f", namespace.RemoveAny); errno != nfsstatus.OK {
				t.Error(errno)
			}
		})
	}
	h.v.View(func(tx *Tx) {
		if n, _, errno := tx.Files.Read(f, 0, make([]byte, 100)); errno != nfsstatus.ErrStale {
			t.Errorf("read of a file that is removed meanwhile: %d, %v", n, errno)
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
	for name, c := range map[string]struct {
		change func(tx *Tx, f *schema.Inode) (*schema.Inode, nfsstatus.Status)
		want   uint32 // the mode afterwards
	}{
		"punch": {func(tx *Tx, f *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Files.Deallocate(user, f, 1, 2)
		}, 0o775},
		"allocate": {func(tx *Tx, f *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Files.Allocate(user, f, 1, 2)
		}, 0o775},
		"punch as root": {func(tx *Tx, f *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Files.Deallocate(&schema.Cred{}, f, 1, 2)
		}, 0o6775},
		"chown to -1": {func(tx *Tx, f *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Tree.SetAttr(nil, f, namespace.SetAttr{UID: &nobody, GID: &nobody}, false)
		}, 0o6775},
	} {
		h := newHarness(t, store.NewMem())
		root, mode := h.root(), uint32(0o6775)
		h.do(func(tx *Tx) {
			f := must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{SetAttr: namespace.SetAttr{Mode: &mode}}))
			if got := must(t)(c.change(tx, f)).Mode; got != c.want {
				t.Errorf("%s: mode %o, want %o", name, got, c.want)
			}
		})
	}
}
