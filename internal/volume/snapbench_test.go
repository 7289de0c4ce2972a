package volume

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// diskSite is a site on a disk store, which keeps no log.
type diskSite struct{ *harness }

// newDiskSite returns a volume that exports /, with the files that build adds to the root.
func newDiskSite(b testing.TB, build func(builder *Builder) []schema.DirEntry) diskSite {
	disk, err := diskstore.Open(b.TempDir(), diskstore.Options{})
	check(b, err)
	b.Cleanup(func() { check(b, disk.Close()) })

	builder, err := NewBuilder(disk, Epoch{Version: clusterversion.Newest})
	check(b, err)
	entries := build(builder)
	root := &schema.Inode{
		Ino:     schema.RootIno,
		Type:    schema.TypeDir,
		Mode:    0o755,
		Nlink:   2,
		Parent:  schema.RootIno,
		Entries: uint64(len(entries)),
	}
	for _, entry := range entries {
		if entry.Type == schema.TypeDir {
			root.Nlink++
		}
	}

	check(b, builder.Put(root, nil, nil))
	check(b, builder.PutNames(schema.RootIno, entries))
	_, err = builder.Finish(Config{})
	check(b, err)

	node := diskSite{newHarness(b, disk)}
	node.apply(EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/"}}))
	return node
}

// apply applies an entry, and returns how long that took.
func (d diskSite) apply(kind EntryKind, payload []byte) time.Duration {
	began := time.Now()
	reply, err := d.v.Apply(d.v.Applied()+1, (&Entry{Kind: kind, Payload: payload}).Encode())
	check(d.t, err)
	if reply != nil {
		check(d.t, Outcome(reply))
	}
	return time.Since(began)
}

func (d diskSite) snapshot(name string) time.Duration {
	command := dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: named(name)}}
	return d.apply(EntryDataset, command.Encode())
}

// settle does all background work, and reports how long it and its longest step took.
func (d diskSite) settle(b *testing.B, what string) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	var longest, busiest, total time.Duration
	for d.v.HasWork() {
		before := threadTime(b)
		took := d.apply(EntryWork, nil)
		longest = max(longest, took)
		busiest = max(busiest, threadTime(b)-before)
		total += took
	}

	b.ReportMetric(total.Seconds(), what+"-s")
	b.ReportMetric(longest.Seconds()*1e3, what+"-longest-step-ms")
	b.ReportMetric(busiest.Seconds()*1e3, what+"-longest-step-cpu-ms")
}

// threadTime returns the processor time that the calling thread has used.
func threadTime(t testing.TB) time.Duration {
	var now unix.Timespec
	check(t, unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &now))
	return time.Duration(now.Nano())
}

// BenchmarkManySnapshots reads and writes a file of 64 MiB, of which 8 blocks were overwritten
// before each snapshot. The case without snapshots has had the same writes.
func BenchmarkManySnapshots(b *testing.B) {
	const blocks = 16 << 10
	for _, snapshots := range []int{0, 1000} {
		node := newDiskSite(b, func(*Builder) []schema.DirEntry { return nil })
		rnd := rand.New(rand.NewPCG(1, 2))
		var ino schema.Ino
		data := noise(1, 1<<20)
		write := func(block uint64, data []byte) {
			node.do(func(tx *Tx) {
				must(b)(tx.Files.Write(nil, node.inodeIn(tx, ino), block*content.BlockBytes, data))
			})
		}

		node.do(func(tx *Tx) {
			root := node.inodeIn(tx, schema.RootIno)
			ino = must(b)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{})).Ino
		})
		for block := uint64(0); block < blocks; block += 256 {
			write(block, data)
		}

		for i := range 1000 {
			for range 8 {
				write(rnd.Uint64N(blocks), data[:content.BlockBytes])
			}
			if i < snapshots {
				node.snapshot(fmt.Sprint("s", i))
			}
		}

		read := func(path string, size uint64) func() {
			return func() {
				node.v.View(func(tx *Tx) {
					file := must(b)(lookupPath(tx, path))
					off := rnd.Uint64N(blocks*content.BlockBytes/size) * size
					_, _, status := tx.Files.Read(file, off, data[:size])
					must(b)(nil, status)
				})
			}
		}

		files := 0
		for _, op := range []struct {
			name string
			run  func()
		}{
			{"read-4KiB", read("/f", content.BlockBytes)},
			{"read-1MiB", read("/f", 1<<20)},
			{"read-1MiB-oldest", read("/.snapshot/s0/f", 1<<20)},
			{"write-4KiB", func() { write(rnd.Uint64N(blocks), data[:content.BlockBytes]) }},
			{"create", func() {
				files++
				node.do(func(tx *Tx) {
					root := node.inodeIn(tx, schema.RootIno)
					must(b)(tx.Tree.Create(nil, root, fmt.Sprint(files), schema.TypeFile, namespace.CreateAttr{}))
				})
			}},
		} {
			if snapshots == 0 && op.name == "read-1MiB-oldest" {
				continue
			}

			_, err := node.v.Checkpoint(b.Context())
			check(b, err)
			b.Run(fmt.Sprint(op.name, "/snapshots=", snapshots), func(b *testing.B) {
				for b.Loop() {
					op.run()
				}
			})
		}
	}
}

// BenchmarkLargeFile clones and overwrites a file that has the records of 100 GB of data.
func BenchmarkLargeFile(b *testing.B) {
	for b.Loop() {
		node := newDiskSite(b, func(builder *Builder) []schema.DirEntry {
			inode := &schema.Inode{Ino: builder.AllocateIno(), Type: schema.TypeFile, Nlink: 1, Size: 100e9}
			check(b, builder.Put(inode, nil, nil))
			check(b, builder.store.TruncateObject(uint64(inode.Ino), int64(inode.Size)))
			return []schema.DirEntry{{Name: "f", Ino: inode.Ino, Type: schema.TypeFile}}
		})
		node.snapshot("s")

		before, _ := node.v.Usage()
		node.do(func(tx *Tx) {
			file := must(b)(lookupPath(tx, "/f"))
			must(b)(tx.Files.Write(nil, file, 5e9/content.BlockBytes*content.BlockBytes, noise(1, content.BlockBytes)))
		})
		after, _ := node.v.Usage()
		b.ReportMetric(float64(after-before), "overwrite-bytes")

		began := time.Now()
		node.do(func(tx *Tx) {
			root := node.inodeIn(tx, schema.RootIno)
			dst := must(b)(tx.Tree.Create(nil, root, "copy", schema.TypeFile, namespace.CreateAttr{}))
			_, _, status := tx.Files.CloneRange(nil, dst, 0, must(b)(lookupPath(tx, "/f")), 0, 0, false /* partial */)
			must(b)(nil, status)
		})
		b.ReportMetric(time.Since(began).Seconds()*1e3, "clone-ms")

		for _, name := range []string{"f", "copy"} {
			node.do(func(tx *Tx) {
				must(b)(nil, tx.Tree.Remove(nil, node.inodeIn(tx, schema.RootIno), name, namespace.RemoveAny))
			})
		}
		deletion := dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/", Name: "s"}}
		node.apply(EntryDataset, deletion.Encode())
		node.settle(b, "free")
	}
}

// BenchmarkMillionFiles takes, sends, clones and deletes snapshots of a million empty files.
func BenchmarkMillionFiles(b *testing.B) {
	const dirs, files = 1000, 1000
	for b.Loop() {
		node := newDiskSite(b, func(builder *Builder) (top []schema.DirEntry) {
			for i := range dirs {
				dir := &schema.Inode{
					Ino:     builder.AllocateIno(),
					Type:    schema.TypeDir,
					Nlink:   2,
					Parent:  schema.RootIno,
					Entries: files,
				}
				var entries []schema.DirEntry
				for j := range files {
					inode := &schema.Inode{Ino: builder.AllocateIno(), Type: schema.TypeFile, Nlink: 1}
					entries = append(entries, schema.DirEntry{
						Name: fmt.Sprint(j),
						Ino:  inode.Ino,
						Type: schema.TypeFile,
					})
					check(b, builder.Put(inode, nil, nil))
				}
				check(b, builder.Put(dir, nil, nil))
				check(b, builder.PutNames(dir.Ino, entries))
				top = append(top, schema.DirEntry{Name: fmt.Sprint(i), Ino: dir.Ino, Type: schema.TypeDir})
			}
			return top
		})
		b.ReportMetric(node.snapshot("a").Seconds()*1e3, "snapshot-ms")

		for i := range 10 {
			node.do(func(tx *Tx) {
				must(b)(tx.Files.Write(nil, must(b)(lookupPath(tx, fmt.Sprint("/", i*99, "/7"))), 0, []byte("x")))
			})
		}
		node.snapshot("b")

		began := time.Now()
		options := snapdiff.SendOptions{Path: "/", Base: named("a").ID, Target: named("b").ID}
		check(b, node.v.Send(context.Background(), options, func([]snapdiff.Change, []byte) error { return nil }))
		b.ReportMetric(time.Since(began).Seconds()*1e3, "send-10-ms")

		for i := range dirs * files / 50 {
			node.do(func(tx *Tx) {
				dir := must(b)(lookupPath(tx, fmt.Sprint("/", i*50/files)))
				for j := range 50 {
					must(b)(nil, tx.Tree.Remove(nil, dir, fmt.Sprint(i*50%files+j), namespace.RemoveAny))
				}
			})
		}

		clone := dataset.Command{Clone: &dataset.Clone{Path: "/", Name: "b", To: "/clone", ID: "c"}}
		node.apply(EntryDataset, clone.Encode())
		node.settle(b, "clone")

		for _, name := range []string{"a", "b"} {
			deletion := dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/", Name: name}}
			node.apply(EntryDataset, deletion.Encode())
		}
		node.settle(b, "delete")
	}
}

// BenchmarkBrowse lists a directory of 200,000 files, of which 1,000 were removed after each of 30
// snapshots.
func BenchmarkBrowse(b *testing.B) {
	const files, snapshots, removed = 200_000, 30, 1000
	node := newDiskSite(b, func(builder *Builder) (entries []schema.DirEntry) {
		for i := range files {
			inode := &schema.Inode{Ino: builder.AllocateIno(), Type: schema.TypeFile, Nlink: 1}
			entries = append(entries, schema.DirEntry{Name: fmt.Sprint(i), Ino: inode.Ino, Type: schema.TypeFile})
			check(b, builder.Put(inode, nil, nil))
		}
		return entries
	})
	for i := range snapshots * removed {
		if i%removed == 0 {
			node.snapshot(fmt.Sprint("s", i))
		}
		node.do(func(tx *Tx) {
			must(b)(nil, tx.Tree.Remove(nil, node.inodeIn(tx, schema.RootIno), fmt.Sprint(i), namespace.RemoveAny))
		})
	}

	for _, deleted := range []bool{false, true} {
		for _, text := range []string{"", "12345"} {
			query := browse.Query{Path: "/", Limit: 1000}
			query.Match = func(name string) bool { return strings.Contains(name, text) }
			nextPage := func(view *browse.View) error {
				query.In = []*schema.Snapshot{view.Present}
				if deleted {
					query.In = view.Timeline()
				}
				page, _ := view.List(query)
				query.From = page.Next
				return nil
			}

			b.Run(fmt.Sprintf("deleted=%t/match=%s", deleted, text), func(b *testing.B) {
				pages := 0
				for b.Loop() {
					for more := true; more; more = query.From != 0 {
						check(b, Browse(b.Context(), node.v, "/", nextPage))
						pages++
					}
				}
				b.ReportMetric(b.Elapsed().Seconds()*1e3/float64(pages), "ms/page")
			})
		}
	}
}
