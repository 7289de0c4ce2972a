package volume

import (
	"fmt"
	"testing"

	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc/rpctest"
)

// benchHarness is a harness on a disk store with a directory of 1000 files of 8 KiB.
func benchHarness(b *testing.B) (h *harness, dir *schema.Inode, files []*schema.Inode) {
	s, err := diskstore.Open(b.TempDir(), diskstore.Options{})
	if err != nil {
		b.Fatal(err)
	}
	h = newHarness(b, s)
	b.Cleanup(func() {
		if err := s.Close(); err != nil {
			b.Error(err)
		}
	})
	root := h.root()
	h.do(func(tx *Tx) { dir = must(b)(tx.Tree.Mkdir(nil, root, "dir", namespace.SetAttr{})) })
	for i := range 1000 {
		h.do(func(tx *Tx) {
			f := must(b)(tx.Tree.Create(nil, dir, fmt.Sprint("file", i), schema.TypeFile, namespace.CreateAttr{}))
			files = append(files, must(b)(tx.Files.Write(nil, f, 0, make([]byte, 8192))))
		})
	}
	if _, err := h.v.Checkpoint(b.Context()); err != nil {
		b.Fatal(err)
	}
	dir = h.current(dir)
	b.ReportAllocs()
	b.ResetTimer()
	return h, dir, files
}

func BenchmarkGetAttr(b *testing.B) {
	h, _, files := benchHarness(b)
	for i := range b.N {
		h.v.View(func(tx *Tx) {
			if _, errno := tx.Inode(files[i%len(files)].Ino, 1); errno != nfsstatus.OK {
				b.Fatal(errno)
			}
		})
	}
}

func BenchmarkLookup(b *testing.B) {
	h, dir, files := benchHarness(b)
	names := make([]string, len(files))
	for i := range names {
		names[i] = fmt.Sprint("file", i)
	}
	b.ResetTimer()
	for i := range b.N {
		h.v.View(func(tx *Tx) {
			if _, errno := tx.Tree.Lookup(rootCred, dir, names[i%len(names)]); errno != nfsstatus.OK {
				b.Fatal(errno)
			}
		})
	}
}

func BenchmarkLookupMissing(b *testing.B) {
	h, dir, _ := benchHarness(b)
	for range b.N {
		h.v.View(func(tx *Tx) {
			if _, errno := tx.Tree.Lookup(rootCred, dir, "nothing"); errno != nfsstatus.ErrNoEnt {
				b.Fatal(errno)
			}
		})
	}
}

func BenchmarkRead4K(b *testing.B) {
	h, _, files := benchHarness(b)
	buf := make([]byte, 4096)
	for i := range b.N {
		h.v.View(func(tx *Tx) {
			if _, _, errno := tx.Files.Read(files[i%len(files)], 4096, buf); errno != nfsstatus.OK {
				b.Fatal(errno)
			}
		})
	}
}

func BenchmarkReadDir1000(b *testing.B) {
	h, dir, _ := benchHarness(b)
	for range b.N {
		h.v.View(func(tx *Tx) {
			n := 0
			if _, errno := tx.Tree.ReadDir(dir, 0, func(schema.DirEntry) bool { n++; return true }); errno != nfsstatus.OK || n != 1000 {
				b.Fatal(errno, n)
			}
		})
	}
}

// BenchmarkReadDirPlus lists more inodes than a processor's caches hold, as prefetching needs.
func BenchmarkReadDirPlus(b *testing.B) {
	h, dir, _ := benchHarness(b)
	for i := range 50_000 {
		h.do(func(tx *Tx) {
			must(b)(tx.Tree.Create(nil, dir, fmt.Sprint("empty", i), schema.TypeFile, namespace.CreateAttr{}))
		})
	}
	dir = h.current(dir)
	for b.Loop() {
		h.v.View(func(tx *Tx) {
			eof, errno := tx.Tree.ReadDirPlus(dir, 0, func(e schema.DirEntry) bool {
				n, errno := tx.Inode(e.Ino, 0)
				return errno == nfsstatus.OK && n.Ino == e.Ino
			})
			if !eof {
				b.Fatal(errno)
			}
		})
	}
}

// benchApply applies the entry that make returns b.N times.
func benchApply(b *testing.B, h *harness, fn func(tx *Tx, i int, payload []byte)) {
	payload := callRecord(harnessProg, 1, 0, make([]byte, 4096))
	e := Entry{Kind: EntryCall, Time: h.now, Call: rpctest.MustParse(payload)}
	entry := e.Encode()
	data := entry[len(entry)-4096:]
	i := 0
	h.fn = func(tx *Tx) { fn(tx, i, data) }
	index := h.v.Applied()
	b.ResetTimer()
	for ; i < b.N; i++ {
		index++
		if _, err := h.v.Apply(index, entry); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkApplyWrite4K(b *testing.B) {
	h, _, files := benchHarness(b)
	benchApply(b, h, func(tx *Tx, i int, data []byte) {
		if _, errno := tx.Files.Write(aliceCred, files[i%len(files)], uint64(i%2)*4096, data); errno != nfsstatus.OK {
			b.Fatal(errno)
		}
	})
}

func BenchmarkApplyWriteInline(b *testing.B) {
	h, _, _ := benchHarness(b)
	root := h.root()
	var f *schema.Inode
	h.do(func(tx *Tx) { f = must(b)(tx.Tree.Create(nil, root, "small", schema.TypeFile, namespace.CreateAttr{})) })
	benchApply(b, h, func(tx *Tx, i int, data []byte) {
		if _, errno := tx.Files.Write(aliceCred, f, 0, data[:512]); errno != nfsstatus.OK {
			b.Fatal(errno)
		}
	})
}

func BenchmarkApplyCreate(b *testing.B) {
	h, dir, _ := benchHarness(b)
	names := make([]string, b.N)
	for i := range names {
		names[i] = fmt.Sprint("new", i)
	}
	benchApply(b, h, func(tx *Tx, i int, _ []byte) {
		if _, errno := tx.Tree.Create(rootCred, dir, names[i], schema.TypeFile, namespace.CreateAttr{}); errno != nfsstatus.OK {
			b.Fatal(errno)
		}
	})
}

func BenchmarkApplyRename(b *testing.B) {
	h, dir, _ := benchHarness(b)
	names := make([]string, b.N+1)
	for i := range names {
		names[i] = fmt.Sprint("moved", i)
	}
	h.do(func(tx *Tx) { must(b)(tx.Tree.Create(nil, dir, names[0], schema.TypeFile, namespace.CreateAttr{})) })
	benchApply(b, h, func(tx *Tx, i int, _ []byte) {
		if errno := tx.Tree.Rename(rootCred, dir, names[i], dir, names[i+1]); errno != nfsstatus.OK {
			b.Fatal(errno)
		}
	})
}

// benchLargeFile returns a file of 64 MiB.
func benchLargeFile(b *testing.B) (h *harness, f *schema.Inode, blocks int) {
	h, _, files := benchHarness(b)
	data := make([]byte, 1<<20)
	for i := range uint64(64) {
		h.do(func(tx *Tx) { tx.meta.Entry = data; f = must(b)(tx.Files.Write(nil, files[0], i<<20, data)) })
	}
	if _, err := h.v.Checkpoint(b.Context()); err != nil {
		b.Fatal(err)
	}
	return h, f, 64 << 20 / content.BlockBytes
}

func BenchmarkRandomWrite4K(b *testing.B) {
	h, f, blocks := benchLargeFile(b)
	benchApply(b, h, func(tx *Tx, i int, data []byte) {
		if _, errno := tx.Files.Write(aliceCred, f, uint64(i*7919%blocks)*content.BlockBytes, data); errno != nfsstatus.OK {
			b.Fatal(errno)
		}
	})
}

func BenchmarkRandomRead(b *testing.B) {
	h, f, blocks := benchLargeFile(b)
	for _, size := range []int{4 << 10, 1 << 20} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			buf := make([]byte, size)
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				h.v.View(func(tx *Tx) {
					if _, _, errno := tx.Files.Read(f, uint64(i*7919*size%(blocks*content.BlockBytes)), buf); errno != nfsstatus.OK {
						b.Fatal(errno)
					}
				})
			}
		})
	}
}
