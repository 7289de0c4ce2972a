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
	start func(node diskSite) (round func())
}{{"spool", agingSpool}, {"image", agingImage}}

const agingRequests = 600

// agingSpool fills a directory, lists it and empties it, while another client polls it.
func agingSpool(node diskSite) func() {
	const mails, polls = agingRequests / 3, agingRequests / 3
	next := 0
	list := func(most int) (names []string) {
		node.v.View(func(tx *Tx) {
			_, status := tx.Tree.ReadDir(node.inodeIn(tx, schema.RootIno), 0, func(entry schema.DirEntry) bool {
				names = append(names, entry.Name)
				return len(names) < most
			})
			must(node.t)(nil, status)
		})
		return names
	}

	return func() {
		for range mails {
			next++
			node.do(func(tx *Tx) {
				root := node.inodeIn(tx, schema.RootIno)
				inode := must(node.t)(tx.Tree.Create(nil, root, fmt.Sprint(next), schema.TypeFile,
					namespace.CreateAttr{}))
				must(node.t)(tx.Files.Write(nil, inode, 0, []byte("mail")))
			})
		}

		for _, name := range list(mails) {
			node.do(func(tx *Tx) {
				must(node.t)(nil, tx.Tree.Remove(nil, node.inodeIn(tx, schema.RootIno), name, namespace.RemoveAny))
			})
		}

		for range polls {
			if names := list(1); len(names) > 0 {
				node.t.Fatalf("the emptied directory has %v, want no names", names)
			}
		}
	}
}

// agingImage reads, overwrites and discards random blocks of a file.
func agingImage(node diskSite) func() {
	const blocks = 1024
	var ino schema.Ino
	rnd := rand.New(rand.NewPCG(1, 2))
	data := noise(1, blocks*content.BlockBytes)

	node.do(func(tx *Tx) {
		root := node.inodeIn(tx, schema.RootIno)
		inode := must(node.t)(tx.Tree.Create(nil, root, "image", schema.TypeFile, namespace.CreateAttr{}))
		ino = must(node.t)(tx.Files.Write(nil, inode, 0, data)).Ino
	})

	randomOffset := func() uint64 { return rnd.Uint64N(blocks) * content.BlockBytes }
	return func() {
		for range agingRequests / 2 {
			node.do(func(tx *Tx) {
				must(node.t)(tx.Files.Write(nil, node.inodeIn(tx, ino), randomOffset(), data[:content.BlockBytes]))
			})
			node.v.View(func(tx *Tx) {
				_, _, status := tx.Files.Read(node.inodeIn(tx, ino), randomOffset(), data[:content.BlockBytes])
				must(node.t)(nil, status)
			})
		}

		node.do(func(tx *Tx) {
			must(node.t)(tx.Files.Deallocate(nil, node.inodeIn(tx, ino), randomOffset(), uint64(len(data))))
		})
	}
}

// age returns a function that does a round of a workload, and replaces the older of two snapshots.
func age(node diskSite, round func()) func() {
	rounds := 0
	return func() {
		round()

		node.snapshot(fmt.Sprint("s", rounds))
		rounds++
		if rounds > 2 {
			oldest := fmt.Sprint("s", rounds-3)
			command := dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/", Name: oldest}}
			node.apply(EntryDataset, command.Encode())
		}

		for node.v.HasWork() {
			node.apply(EntryWork, nil)
		}
	}
}

// TestAging checks that scans do not visit the records that earlier requests have deleted.
func TestAging(t *testing.T) {
	for _, workload := range agingWorkloads {
		t.Run(workload.name, func(t *testing.T) {
			node := newDiskSite(t, func(*Builder) []schema.DirEntry { return nil })
			round := age(node, workload.start(node))
			disk := node.store.(*diskstore.Disk)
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
				t.Errorf("a request visits %.1f keys, want at most %d", keys, most)
			}
		})
	}
}

// BenchmarkAging reports the cost of a request in the first rounds of a workload, and much later.
func BenchmarkAging(b *testing.B) {
	for _, workload := range agingWorkloads {
		for _, rounds := range []int{0, 200} {
			b.Run(fmt.Sprint(workload.name, "/after=", rounds), func(b *testing.B) {
				node := newDiskSite(b, func(*Builder) []schema.DirEntry { return nil })
				round := age(node, workload.start(node))
				disk := node.store.(*diskstore.Disk)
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
	var usage syscall.Rusage
	check(t, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
