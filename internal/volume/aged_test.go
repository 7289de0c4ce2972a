package volume

import (
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
)

// agingWorkloads never rest. Each returns a function that does one round of agingRequests requests.
var agingWorkloads = []struct {
	name  string
	start func(d diskSite) (round func())
}{{"spool", agingSpool}, {"image", agingImage}}

const agingRequests = 600

// agingSpool fills a directory, lists it and empties it, while another client polls it.
func agingSpool(d diskSite) func() {
	const mails, polls = agingRequests / 3, agingRequests / 3
	next := 0
	list := func(most int) (names []string) {
		d.v.View(func(tx *Tx) {
			_, errno := tx.Tree.ReadDir(d.inodeIn(tx, schema.RootIno), 0, func(e schema.DirEntry) bool {
				names = append(names, e.Name)
				return len(names) < most
			})
			must(d.t)(nil, errno)
		})
		return names
	}
	return func() {
		for range mails {
			next++
			d.do(func(tx *Tx) {
				n := must(d.t)(tx.Tree.Create(nil, d.inodeIn(tx, schema.RootIno), fmt.Sprint(next), schema.TypeFile, namespace.CreateAttr{}))
				must(d.t)(tx.Files.Write(nil, n, 0, []byte("mail")))
			})
		}
		for _, name := range list(mails) {
			d.do(func(tx *Tx) {
				must(d.t)(nil, tx.Tree.Remove(nil, d.inodeIn(tx, schema.RootIno), name, namespace.RemoveAny))
			})
		}
		for range polls {
			if names := list(1); len(names) > 0 {
				d.t.Fatalf("%v is left", names)
			}
		}
	}
}

// agingImage reads, overwrites and discards random blocks of a file.
func agingImage(d diskSite) func() {
	const blocks = 1024
	var ino schema.Ino
	rnd := rand.New(rand.NewPCG(1, 2))
	data := noise(1, blocks*content.BlockBytes)
	d.do(func(tx *Tx) {
		n := must(d.t)(tx.Tree.Create(nil, d.inodeIn(tx, schema.RootIno), "image", schema.TypeFile, namespace.CreateAttr{}))
		ino = must(d.t)(tx.Files.Write(nil, n, 0, data)).Ino
	})
	at := func() uint64 { return rnd.Uint64N(blocks) * content.BlockBytes }
	return func() {
		for range agingRequests / 2 {
			d.do(func(tx *Tx) { must(d.t)(tx.Files.Write(nil, d.inodeIn(tx, ino), at(), data[:content.BlockBytes])) })
			d.v.View(func(tx *Tx) {
				_, _, errno := tx.Files.Read(d.inodeIn(tx, ino), at(), data[:content.BlockBytes])
				must(d.t)(nil, errno)
			})
		}
		d.do(func(tx *Tx) { must(d.t)(tx.Files.Deallocate(nil, d.inodeIn(tx, ino), at(), uint64(len(data)))) })
	}
}

// age returns a function that does a round of a workload, and replaces the older of two snapshots.
func age(d diskSite, round func()) func() {
	rounds := 0
	return func() {
		round()
		d.snapshot(fmt.Sprint("s", rounds))
		rounds++
		if rounds > 2 {
			d.apply(EntryDataset, (&dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/", Name: fmt.Sprint("s", rounds-3)}}).Encode())
		}
		for d.v.HasWork() {
			d.apply(EntryWork, nil)
		}
	}
}

// TestAging checks that scans do not visit the records that earlier requests have deleted.
func TestAging(t *testing.T) {
	for _, w := range agingWorkloads {
		t.Run(w.name, func(t *testing.T) {
			d := newDiskSite(t, func(*Builder) []schema.DirEntry { return nil })
			round := age(d, w.start(d))
			disk := d.store.(*diskstore.Disk)
			for range 10 {
				round()
			}
			const rounds, most = 5, 8
			before := disk.Scanned()
			for range rounds {
				round()
			}
			keys := float64(disk.Scanned()-before) / rounds / agingRequests
			t.Logf("a request visits %.1f keys", keys)
			if keys > most {
				t.Errorf("want at most %d", most)
			}
		})
	}
}

// BenchmarkAging reports the cost of a request in the first rounds of a workload, and much later.
func BenchmarkAging(b *testing.B) {
	for _, w := range agingWorkloads {
		for _, rounds := range []int{0, 200} {
			b.Run(fmt.Sprint(w.name, "/after=", rounds), func(b *testing.B) {
				d := newDiskSite(b, func(*Builder) []schema.DirEntry { return nil })
				round := age(d, w.start(d))
				disk := d.store.(*diskstore.Disk)
				for range rounds {
					round()
				}
				keys, cpu := disk.Scanned(), cpuTime(b)
				for b.Loop() {
					round()
				}
				b.ReportMetric(float64(disk.Scanned()-keys)/float64(b.N*agingRequests), "keys/request")
				b.ReportMetric(float64(cpuTime(b)-cpu)/float64(b.N*agingRequests), "cpu-ns/request")
			})
		}
	}
}

// cpuTime returns the processor time that the process has used.
func cpuTime(t testing.TB) time.Duration {
	var u syscall.Rusage
	check(t, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
