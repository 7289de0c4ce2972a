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
func benchHarness(b *testing.B) (node *harness, dir *schema.Inode, files []*schema.Inode) {
	disk, err := diskstore.Open(b.TempDir(), diskstore.Options{})
	if err != nil {
		b.Fatal(err)
	}
	node = newHarness(b, disk)
	b.Cleanup(func() {
		if err := disk.Close(); err != nil {
			b.Error(err)
		}
	})

	root := node.root()
	node.do(func(tx *Tx) { dir = must(b)(tx.Tree.Mkdir(nil, root, "dir", namespace.SetAttr{})) })
	for i := range 1000 {
		node.do(func(tx *Tx) {
			file := must(b)(tx.Tree.Create(nil, dir, fmt.Sprint("file", i), schema.TypeFile, namespace.CreateAttr{}))
			files = append(files, must(b)(tx.Files.Write(nil, file, 0, make([]byte, 8192))))
		})
	}

	if _, err := node.v.Checkpoint(b.Context()); err != nil {
		b.Fatal(err)
	}
	dir = node.current(dir)

	b.ReportAllocs()
	b.ResetTimer()
	return node, dir, files
}

func BenchmarkGetAttr(b *testing.B) {
	node, _, files := benchHarness(b)
	for i := range b.N {
		node.v.View(func(tx *Tx) {
			if _, status := tx.Inode(files[i%len(files)].Ino, 1); status != nfsstatus.OK {
				b.Fatalf("Inode: got %v, want OK", status)
			}
		})
	}
}

func BenchmarkLookup(b *testing.B) {
	node, dir, files := benchHarness(b)
	names := make([]string, len(files))
	for i := range names {
		names[i] = fmt.Sprint("file", i)
	}

	b.ResetTimer()
	for i := range b.N {
		node.v.View(func(tx *Tx) {
			if _, status := tx.Tree.Lookup(rootCred, dir, names[i%len(names)]); status != nfsstatus.OK {
				b.Fatalf("Lookup: got %v, want OK", status)
			}
		})
	}
}

func BenchmarkLookupMissing(b *testing.B) {
	node, dir, _ := benchHarness(b)
	for range b.N {
		node.v.View(func(tx *Tx) {
			if _, status := tx.Tree.Lookup(rootCred, dir, "nothing"); status != nfsstatus.ErrNoEnt {
				b.Fatalf("Lookup: got %v, want ErrNoEnt", status)
			}
		})
	}
}

func BenchmarkRead4K(b *testing.B) {
	node, _, files := benchHarness(b)
	buf := make([]byte, 4096)
	for i := range b.N {
		node.v.View(func(tx *Tx) {
			if _, _, status := tx.Files.Read(files[i%len(files)], 4096, buf); status != nfsstatus.OK {
				b.Fatalf("Read: got %v, want OK", status)
			}
		})
	}
}

func BenchmarkReadDir1000(b *testing.B) {
	node, dir, _ := benchHarness(b)
	for range b.N {
		node.v.View(func(tx *Tx) {
			n := 0
			_, status := tx.Tree.ReadDir(dir, 0, func(schema.DirEntry) bool {
				n++
				return true
			})
			if status != nfsstatus.OK || n != 1000 {
				b.Fatalf("ReadDir: got %v and %d entries, want OK and 1000", status, n)
			}
		})
	}
}

// BenchmarkReadDirPlus lists more inodes than a processor's caches hold, as prefetching needs.
func BenchmarkReadDirPlus(b *testing.B) {
	node, dir, _ := benchHarness(b)
	for i := range 50_000 {
		node.do(func(tx *Tx) {
			must(b)(tx.Tree.Create(nil, dir, fmt.Sprint("empty", i), schema.TypeFile, namespace.CreateAttr{}))
		})
	}
	dir = node.current(dir)

	for b.Loop() {
		node.v.View(func(tx *Tx) {
			eof, status := tx.Tree.ReadDirPlus(dir, 0, func(entry schema.DirEntry) bool {
				inode, status := tx.Inode(entry.Ino, 0)
				return status == nfsstatus.OK && inode.Ino == entry.Ino
			})
			if !eof {
				b.Fatalf("ReadDirPlus stopped early with %v, want it to reach the end", status)
			}
		})
	}
}

// benchApply applies b.N entries, each of which runs fn with its number and a payload of 4 KiB.
func benchApply(b *testing.B, node *harness, fn func(tx *Tx, i int, payload []byte)) {
	payload := callRecord(harnessProg, 1, 0, make([]byte, 4096))
	e := Entry{Kind: EntryCall, Time: node.now, Call: rpctest.MustParse(payload)}
	entry := e.Encode()
	data := entry[len(entry)-4096:]

	i := 0
	node.fn = func(tx *Tx) { fn(tx, i, data) }
	index := node.v.Applied()

	b.ResetTimer()
	for ; i < b.N; i++ {
		index++
		if _, err := node.v.Apply(index, entry); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkApplyWrite4K(b *testing.B) {
	node, _, files := benchHarness(b)
	benchApply(b, node, func(tx *Tx, i int, data []byte) {
		if _, status := tx.Files.Write(aliceCred, files[i%len(files)], uint64(i%2)*4096, data); status != nfsstatus.OK {
			b.Fatalf("Write: got %v, want OK", status)
		}
	})
}

func BenchmarkApplyWriteInline(b *testing.B) {
	node, _, _ := benchHarness(b)
	root := node.root()
	var file *schema.Inode
	node.do(func(tx *Tx) {
		file = must(b)(tx.Tree.Create(nil, root, "small", schema.TypeFile, namespace.CreateAttr{}))
	})

	benchApply(b, node, func(tx *Tx, _ int, data []byte) {
		if _, status := tx.Files.Write(aliceCred, file, 0, data[:512]); status != nfsstatus.OK {
			b.Fatalf("Write: got %v, want OK", status)
		}
	})
}

func BenchmarkApplyCreate(b *testing.B) {
	node, dir, _ := benchHarness(b)
	names := make([]string, b.N)
	for i := range names {
		names[i] = fmt.Sprint("new", i)
	}

	benchApply(b, node, func(tx *Tx, i int, _ []byte) {
		_, status := tx.Tree.Create(rootCred, dir, names[i], schema.TypeFile, namespace.CreateAttr{})
		if status != nfsstatus.OK {
			b.Fatalf("Create: got %v, want OK", status)
		}
	})
}

func BenchmarkApplyRename(b *testing.B) {
	node, dir, _ := benchHarness(b)
	names := make([]string, b.N+1)
	for i := range names {
		names[i] = fmt.Sprint("moved", i)
	}
	node.do(func(tx *Tx) { must(b)(tx.Tree.Create(nil, dir, names[0], schema.TypeFile, namespace.CreateAttr{})) })

	benchApply(b, node, func(tx *Tx, i int, _ []byte) {
		if status := tx.Tree.Rename(rootCred, dir, names[i], dir, names[i+1]); status != nfsstatus.OK {
			b.Fatalf("Rename: got %v, want OK", status)
		}
	})
}

// benchLargeFile returns a file of 64 MiB.
func benchLargeFile(b *testing.B) (node *harness, file *schema.Inode, blocks int) {
	node, _, files := benchHarness(b)
	data := make([]byte, 1<<20)
	for i := range uint64(64) {
		node.do(func(tx *Tx) {
			tx.meta.Entry = data
			file = must(b)(tx.Files.Write(nil, files[0], i<<20, data))
		})
	}

	if _, err := node.v.Checkpoint(b.Context()); err != nil {
		b.Fatal(err)
	}
	return node, file, 64 << 20 / content.BlockBytes
}

// scatterStride is a prime, so that its multiples visit all parts of a file in a scattered order.
const scatterStride = 7919

func BenchmarkRandomWrite4K(b *testing.B) {
	node, file, blocks := benchLargeFile(b)
	benchApply(b, node, func(tx *Tx, i int, data []byte) {
		off := uint64(i*scatterStride%blocks) * content.BlockBytes
		if _, status := tx.Files.Write(aliceCred, file, off, data); status != nfsstatus.OK {
			b.Fatalf("Write: got %v, want OK", status)
		}
	})
}

func BenchmarkRandomRead(b *testing.B) {
	node, file, blocks := benchLargeFile(b)
	for _, size := range []int{4 << 10, 1 << 20} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			buf := make([]byte, size)
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				node.v.View(func(tx *Tx) {
					off := uint64(i * scatterStride * size % (blocks * content.BlockBytes))
					if _, _, status := tx.Files.Read(file, off, buf); status != nfsstatus.OK {
						b.Fatalf("Read: got %v, want OK", status)
					}
				})
			}
		})
	}
}
