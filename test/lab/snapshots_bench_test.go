//go:build scale

package lab

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cli/demo"
	"holdfast/internal/wire/nfsclient"
)

// BenchmarkSnapshotSpeed compares an export that has 1,000 snapshots with one that has none, in
// turns. One file in each was written before the snapshots, and 8 blocks of another were
// overwritten before each.
func BenchmarkSnapshotSpeed(b *testing.B) {
	const size, block = 256 << 20, 4096
	ctx := b.Context()
	cluster := startLocal(b, 3, "", 0)
	cluster.createVolume()
	cluster.holdfast("export", "add", demo.Volume, "/plain", "--client", "127.0.0.0/8:rw,no_root_squash,insecure")

	type side struct {
		nfsclient.Client
		still, changing nfsclient.File
	}
	var sides [2]side
	for i, export := range []string{"/plain", demo.Export} {
		nfs, err := nfsclient.Mount(ctx, nfsclient.Config{
			Address: cluster.Addr,
			Export:  export,
			Version: "3",
			Slots:   128,
		})
		mustAll(b, err)
		defer nfs.Close(context.Background())
		sides[i].Client = nfs
		for name, f := range map[string]*nfsclient.File{"still": &sides[i].still, "changing": &sides[i].changing} {
			*f, err = nfs.Open(ctx, nfs.Root(), name, createNew)
			mustAll(b, err)
			parallel(b, size>>20, 1, func(n int) error { return (*f).Write(ctx, pattern(n, 1<<20), uint64(n)<<20) })
		}
	}

	data := pattern(0, 1<<20)
	var draws atomic.Uint64
	offset := func(bytes int) uint64 {
		random := rand.New(rand.NewPCG(1, draws.Add(1)))
		return uint64(random.IntN(size/bytes) * bytes)
	}
	write := func(f nfsclient.File, bytes int) error {
		return f.Write(ctx, data[:bytes], offset(bytes))
	}
	read := func(f nfsclient.File, bytes int) error {
		_, _, err := f.Read(ctx, make([]byte, bytes), offset(bytes))
		return err
	}

	admin := client.Local(cluster.Nodes[0].Dir)
	began := time.Now()
	for i := range 1000 {
		parallel(b, 16, 16, func(n int) error { return write(sides[n%2].changing, block) })
		_, err := admin.CreateSnapshot(ctx, demo.Volume, api.SnapshotRequest{
			Path: demo.Export,
			Name: fmt.Sprint("s", i),
		})
		mustAll(b, err)
	}
	b.Logf("1,000 snapshots and their writes took %v", round(time.Since(began)))

	var names atomic.Int64
	for _, op := range []struct {
		name  string
		count int
		run   func(s *side) error
	}{
		{"4 KiB reads, unchanged file", 10000, func(s *side) error { return read(s.still, block) }},
		{"1 MiB reads, unchanged file", 400, func(s *side) error { return read(s.still, 1<<20) }},
		{"4 KiB reads, overwritten file", 10000, func(s *side) error { return read(s.changing, block) }},
		{"1 MiB reads, overwritten file", 400, func(s *side) error { return read(s.changing, 1<<20) }},
		{"4 KiB overwrites", 2000, func(s *side) error { return write(s.changing, block) }},
		{"1 MiB overwrites", 40, func(s *side) error { return write(s.still, 1<<20) }},
		{"new files of 16 KiB", 500, func(s *side) error {
			f, err := s.Open(ctx, s.Root(), fmt.Sprint(names.Add(1)), createNew)
			if err != nil {
				return err
			}
			return f.Write(ctx, data[:16<<10], 0)
		}},
	} {
		var ratios []float64
		for turn := range 7 {
			var took [2]time.Duration
			// The sides take turns at going first.
			for _, i := range []int{turn % 2, 1 - turn%2} {
				began := time.Now()
				parallel(b, op.count, 8, func(int) error { return op.run(&sides[i]) })
				took[i] = time.Since(began)
			}
			ratios = append(ratios, took[0].Seconds()/took[1].Seconds())
		}

		slices.Sort(ratios)
		b.Logf("%-30s %.2f of the rate without snapshots (%.2f to %.2f)", op.name, ratios[3], ratios[0], ratios[6])
	}
}

// BenchmarkSnapshotWaits measures the longest wait of a writer while a snapshot of a million files
// is taken, and while it is deleted after those files.
func BenchmarkSnapshotWaits(b *testing.B) {
	const dirs, files = 1000, 1000
	ctx := b.Context()
	cluster := startLocal(b, 3, "", 0)
	cluster.createVolume()
	nfs := cluster.mount()
	admin := client.Local(cluster.Nodes[0].Dir)

	handles := make([]nfsclient.Handle, dirs)
	parallel(b, dirs, 16, func(i int) (err error) {
		handles[i], err = nfs.Mkdir(ctx, nfs.Root(), fmt.Sprint(i), 0o755)
		return err
	})
	parallel(b, dirs*files, 64, func(i int) error {
		_, err := nfs.Open(ctx, handles[i/files], fmt.Sprint(i), createNew)
		return err
	})

	probe, err := nfs.Open(ctx, nfs.Root(), "probe", createNew)
	mustAll(b, err)
	measure := func(what string, during func()) {
		var waits []time.Duration
		var stop atomic.Bool
		var writer errgroup.Group
		writer.Go(func() error {
			for !stop.Load() || len(waits) == 0 {
				began := time.Now()
				err := probe.Write(ctx, make([]byte, 100), 0)
				waits = append(waits, time.Since(began))
				if err != nil {
					return err
				}
				wait.Pause(ctx, time.Millisecond)
			}
			return nil
		})

		began := time.Now()
		during()
		took := time.Since(began)
		stop.Store(true)
		mustAll(b, writer.Wait())

		slices.Sort(waits)
		p99 := waits[len(waits)*99/100]
		longest := waits[len(waits)-1]
		b.Logf("%s took %v; of %d writes, p99 %v and the longest %v",
			what, round(took), len(waits), round(p99), round(longest))
	}

	measure("nothing", func() { wait.Pause(ctx, 20*time.Second) })
	measure("taking the snapshot", func() {
		_, err := admin.CreateSnapshot(ctx, demo.Volume, api.SnapshotRequest{Path: demo.Export, Name: "all"})
		mustAll(b, err)
	})

	parallel(b, dirs*files, 64, func(i int) error { return nfs.Remove(ctx, handles[i/files], fmt.Sprint(i)) })
	measure("nothing", func() { wait.Pause(ctx, 20*time.Second) })
	measure("deleting it", func() {
		cluster.holdfast("snapshot", "delete", demo.Volume, demo.Export, "all", "--yes=all")
		cluster.await("the space", func(v *api.VolumeStatus) bool { return v.UsedBytes < 2*dirs*512 })
	})
}
