package volume

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// diskSite is a site on a disk store, which keeps no log.
type diskSite struct{ *harness }

// newDiskSite returns a volume that exports /, with the files that build adds to the root.
func newDiskSite(b testing.TB, build func(vb *Builder) []schema.DirEntry) diskSite {
	s, err := diskstore.Open(b.TempDir(), diskstore.Options{})
	check(b, err)
	b.Cleanup(func() { check(b, s.Close()) })
	vb, err := NewBuilder(s, Epoch{Version: clusterversion.Newest})
	check(b, err)
	entries := build(vb)
	root := &schema.Inode{Ino: schema.RootIno, Type: schema.TypeDir, Mode: 0o755, Nlink: 2, Parent: schema.RootIno, Entries: uint64(len(entries))}
	for _, e := range entries {
		root.Nlink += uint32(schema.Bit(e.Type == schema.TypeDir))
	}
	check(b, vb.Put(root, nil, nil))
	check(b, vb.PutNames(schema.RootIno, entries))
	_, err = vb.Finish(Config{})
	check(b, err)
	d := diskSite{newHarness(b, s)}
	d.apply(EntryExports, schema.EncodeExports([]schema.ExportSpec{{Path: "/"}}))
	return d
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
	return d.apply(EntryDataset, (&dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: named(name)}}).Encode())
}

// settle does all background work, and reports how long it and its longest step took.
func (d diskSite) settle(b *testing.B, what string) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var longest, busiest, total time.Duration
	for d.v.HasWork() {
		before := threadTime(b)
		took := d.apply(EntryWork, nil)
		longest, busiest, total = max(longest, took), max(busiest, threadTime(b)-before), total+took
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
		d := newDiskSite(b, func(*Builder) []schema.DirEntry { return nil })
		rnd := rand.New(rand.NewPCG(1, 2))
		var ino schema.Ino
		data := noise(1, 1<<20)
		write := func(block uint64, data []byte) {
			d.do(func(tx *Tx) { must(b)(tx.Files.Write(nil, d.inodeIn(tx, ino), block*content.BlockBytes, data)) })
		}
		d.do(func(tx *Tx) {
			ino = must(b)(tx.Tree.Create(nil, d.inodeIn(tx, schema.RootIno), "f", schema.TypeFile, namespace.CreateAttr{})).Ino
		})
		for block := uint64(0); block < blocks; block += 256 {
			write(block, data)
		}
		for i := range 1000 {
			for range 8 {
				write(rnd.Uint64N(blocks), data[:content.BlockBytes])
			}
			if i < snapshots {
				d.snapshot(fmt.Sprint("s", i))
			}
		}
		read := func(path string, size uint64) func() {
			return func() {
				d.v.View(func(tx *Tx) {
					_, _, errno := tx.Files.Read(must(b)(lookupPath(tx, path)), rnd.Uint64N(blocks*content.BlockBytes/size)*size, data[:size])
					must(b)(nil, errno)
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
				d.do(func(tx *Tx) {
					must(b)(tx.Tree.Create(nil, d.inodeIn(tx, schema.RootIno), fmt.Sprint(files), schema.TypeFile, namespace.CreateAttr{}))
				})
			}},
		} {
			if snapshots == 0 && op.name == "read-1MiB-oldest" {
				continue
			}
			_, err := d.v.Checkpoint(b.Context())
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
		d := newDiskSite(b, func(vb *Builder) []schema.DirEntry {
			n := &schema.Inode{Ino: vb.Next(), Type: schema.TypeFile, Nlink: 1, Size: 100e9}
			check(b, vb.Put(n, nil, nil))
			check(b, vb.store.TruncateObject(uint64(n.Ino), int64(n.Size)))
			return []schema.DirEntry{{Name: "f", Ino: n.Ino, Type: schema.TypeFile}}
		})
		d.snapshot("s")
		before, _ := d.v.Usage()
		d.do(func(tx *Tx) {
			must(b)(tx.Files.Write(nil, must(b)(lookupPath(tx, "/f")), 5e9/content.BlockBytes*content.BlockBytes, noise(1, content.BlockBytes)))
		})
		after, _ := d.v.Usage()
		b.ReportMetric(float64(after-before), "overwrite-bytes")
		began := time.Now()
		d.do(func(tx *Tx) {
			dst := must(b)(tx.Tree.Create(nil, d.inodeIn(tx, schema.RootIno), "copy", schema.TypeFile, namespace.CreateAttr{}))
			_, _, errno := tx.Files.CloneRange(nil, dst, 0, must(b)(lookupPath(tx, "/f")), 0, 0, false)
			must(b)(nil, errno)
		})
		b.ReportMetric(time.Since(began).Seconds()*1e3, "clone-ms")
		for _, name := range []string{"f", "copy"} {
			d.do(func(tx *Tx) {
				must(b)(nil, tx.Tree.Remove(nil, d.inodeIn(tx, schema.RootIno), name, namespace.RemoveAny))
			})
		}
		d.apply(EntryDataset, (&dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/", Name: "s"}}).Encode())
		d.settle(b, "free")
	}
}

// BenchmarkMillionFiles takes, sends, clones and deletes snapshots of a million empty files.
func BenchmarkMillionFiles(b *testing.B) {
	const dirs, files = 1000, 1000
	for b.Loop() {
		d := newDiskSite(b, func(vb *Builder) (top []schema.DirEntry) {
			for i := range dirs {
				dir := &schema.Inode{Ino: vb.Next(), Type: schema.TypeDir, Nlink: 2, Parent: schema.RootIno, Entries: files}
				var entries []schema.DirEntry
				for j := range files {
					n := &schema.Inode{Ino: vb.Next(), Type: schema.TypeFile, Nlink: 1}
					entries = append(entries, schema.DirEntry{Name: fmt.Sprint(j), Ino: n.Ino, Type: schema.TypeFile})
					check(b, vb.Put(n, nil, nil))
				}
				check(b, vb.Put(dir, nil, nil))
				check(b, vb.PutNames(dir.Ino, entries))
				top = append(top, schema.DirEntry{Name: fmt.Sprint(i), Ino: dir.Ino, Type: schema.TypeDir})
			}
			return top
		})
		b.ReportMetric(d.snapshot("a").Seconds()*1e3, "snapshot-ms")
		for i := range 10 {
			d.do(func(tx *Tx) {
				must(b)(tx.Files.Write(nil, must(b)(lookupPath(tx, fmt.Sprint("/", i*99, "/7"))), 0, []byte("x")))
			})
		}
		d.snapshot("b")
		began := time.Now()
		check(b, d.v.Send(context.Background(), snapdiff.SendOptions{Path: "/", Base: named("a").ID, Target: named("b").ID}, func([]snapdiff.Change, []byte) error { return nil }))
		b.ReportMetric(time.Since(began).Seconds()*1e3, "send-10-ms")

		for i := range dirs * files / 50 {
			d.do(func(tx *Tx) {
				dir := must(b)(lookupPath(tx, fmt.Sprint("/", i*50/files)))
				for j := range 50 {
					must(b)(nil, tx.Tree.Remove(nil, dir, fmt.Sprint(i*50%files+j), namespace.RemoveAny))
				}
			})
		}
		d.apply(EntryDataset, (&dataset.Command{Clone: &dataset.Clone{Path: "/", Name: "b", To: "/clone", ID: "c"}}).Encode())
		d.settle(b, "clone")
		for _, name := range []string{"a", "b"} {
			d.apply(EntryDataset, (&dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/", Name: name}}).Encode())
		}
		d.settle(b, "delete")
	}
}
