package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cli/demo"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/lab"
)

// StorageOptions specifies a run of Storage.
type StorageOptions struct {
	// Holdfast is the binary to measure, and Against an optional second build.
	Holdfast, Against string
	// FileSystem is ext4 or xfs.
	FileSystem string
	// Bytes is the size of the file, and Overwrites the number of random 4 KiB writes to it.
	Bytes      int64
	Overwrites int
	Log        io.Writer
}

// diskRate is the bandwidth of a throttled disk, in bytes per second.
const diskRate = 100e6

// figure is one result of Storage.
type figure struct {
	name  string
	value float64
}

// Storage measures three nodes that each have a loop device of their own, one build after the
// other, and prints a Markdown table. It needs root.
func Storage(ctx context.Context, options StorageOptions, out io.Writer) error {
	now, err := measureStorage(ctx, options, options.Holdfast)
	var before []figure
	if err == nil && options.Against != "" {
		before, err = measureStorage(ctx, options, options.Against)
	}

	fmt.Fprintln(out, "| | this build | before | ratio |\n| --- | --- | --- | --- |")
	for _, f := range now {
		old, ratio := "", ""
		if i := slices.IndexFunc(before, func(b figure) bool { return b.name == f.name }); i >= 0 {
			old = number(before[i].value)
			ratio = fmt.Sprintf("%.2f", f.value/before[i].value)
		}
		fmt.Fprintf(out, "| %s | %s | %s | %s |\n", f.name, number(f.value), old, ratio)
	}
	return err
}

// number formats a figure, with decimals only if it is small.
func number(v float64) string {
	if v >= 20 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.2f", v)
}

// storageRun measures one build. Its first error is kept, and makes later steps do nothing.
type storageRun struct {
	StorageOptions
	ctx     context.Context
	cluster *demo.Cluster
	disks   []*lab.Disk
	client  nfsclient.Client
	file    nfsclient.File
	figures []figure
	err     error
}

func measureStorage(ctx context.Context, options StorageOptions, binary string) (figures []figure, err error) {
	testLab, err := lab.New()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, testLab.Close()) }()

	bench := &storageRun{StorageOptions: options, ctx: ctx}
	for _, name := range []string{"a", "b", "c"} { // the nodes' data directories
		disk, err := testLab.AddDiskOf(options.FileSystem, name, 3*options.Bytes+4<<30)
		if err != nil {
			return nil, err
		}
		uncacheErr := disk.Uncache()
		removeErr := os.RemoveAll(filepath.Join(disk.Dir, "lost+found"))
		if err := errors.Join(uncacheErr, removeErr); err != nil {
			return nil, err
		}
		bench.disks = append(bench.disks, disk)
	}

	if binary, err = filepath.Abs(binary); err != nil {
		return nil, err
	}
	if bench.cluster, err = formCluster(ctx, binary, testLab.Dir, len(bench.disks)); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, bench.cluster.Close()) }()

	bench.client, err = nfsclient.Mount(ctx, nfsclient.Config{Address: bench.cluster.Addr, Export: demo.Export})
	if err != nil {
		return nil, err
	}
	defer bench.client.Close(ctx)
	create := nfsclient.OpenOptions{Create: nfsclient.Guarded, Read: true, Write: true}
	bench.file, err = bench.client.Open(ctx, bench.client.Root(), "file", create)
	if err != nil {
		return nil, err
	}

	bench.run()
	return bench.figures, bench.err
}

func (r *storageRun) run() {
	const mib, block = 1 << 20, 4096
	megabytes := float64(r.Bytes) / 1e6
	sequential := func(write bool) float64 {
		seconds := r.transfer(int(r.Bytes/mib), mib, write, func(i int) int64 { return int64(i) * mib })
		return megabytes / seconds
	}

	// Each offset has a generator of its own, because several goroutines draw at once.
	var draws atomic.Uint64
	random := func(int) int64 {
		generator := rand.New(rand.NewPCG(1, draws.Add(1)))
		return generator.Int64N(r.Bytes/block) * block
	}

	r.throttle(diskRate)
	before := r.written()
	r.add("sequential write on disks of 100 MB/s, MB/s", sequential(true /* write */))
	writtenPerDisk := float64(r.written()-before) / float64(len(r.disks))
	r.add("bytes written to a disk for each byte", writtenPerDisk/float64(r.Bytes))
	r.throttle(0)

	// read records the medians of three rounds.
	read := func(when string) {
		var uncached, cached []float64
		for range 3 {
			r.dropCaches()
			uncached = append(uncached, sequential(false /* write */))
			cached = append(cached, sequential(false /* write */))
		}

		slices.Sort(uncached)
		slices.Sort(cached)
		r.add("uncached read"+when+", MB/s", uncached[1])
		r.add("cached read"+when+", MB/s", cached[1])
	}
	read("")
	seconds := r.transfer(r.Overwrites, block, true /* write */, random)
	r.add("4 KiB random writes per second", float64(r.Overwrites)/seconds)
	read(fmt.Sprintf(" after %d of them", r.Overwrites))

	r.throttle(diskRate)
	r.restart(false /* scrub */)
	r.add("p99 of one client, ms", r.p99(random, after(10*time.Second)))
	scrubbing := r.restart(true /* scrub */)
	if scrubbing {
		r.add("the same during a scrub, ms", r.p99(random, after(10*time.Second)))
		r.do(r.stopScrub)
	}
	r.rebuild(random)
}

// after returns a function that reports whether d has passed.
func after(d time.Duration) func() bool {
	end := time.Now().Add(d)
	return func() bool { return time.Now().After(end) }
}

func (r *storageRun) add(name string, value float64) {
	if r.err == nil {
		r.figures = append(r.figures, figure{name: name, value: value})
		fmt.Fprintf(r.Log, "bench: %s: %s\n", name, number(value))
	}
}

func (r *storageRun) do(f func() error) {
	if r.err == nil {
		r.err = f()
	}
}

func (r *storageRun) throttle(rate int64) {
	for _, d := range r.disks {
		r.do(func() error { return d.Throttle(rate) })
	}
}

// written syncs the disks, and returns the bytes that have been written to them.
func (r *storageRun) written() (total int64) {
	for _, d := range r.disks {
		r.do(func() error {
			n, err := d.Written()
			total += n
			return err
		})
	}
	return total
}

func (r *storageRun) holdfast(args ...string) {
	r.do(func() error { return r.cluster.Holdfast(r.ctx, r.cluster.Nodes[0], args...) })
}

func (r *storageRun) stopScrub() error {
	admin := client.Local(r.cluster.Nodes[0].Dir)
	defer admin.Close()

	cfg, err := admin.Config(r.ctx)
	if err != nil {
		return err
	}

	spec := cfg.Spec.Volume(demo.Volume)
	spec.ScrubRate = 0
	_, err = admin.UpdateVolume(r.ctx, demo.Volume, api.VolumeRequest{Spec: *spec, Base: cfg.Revision, Force: true})
	return err
}

// dropCaches drops the nodes' files from the page cache.
func (r *storageRun) dropCaches() {
	// The kernel drops only clean pages, and this syncs the disks.
	r.written()

	// Errors are ignored, because files come and go.
	drop := func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return nil
		}
		if file, err := os.Open(path); err == nil {
			_ = unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)
			file.Close()
		}
		return nil
	}
	for _, disk := range r.disks {
		_ = filepath.WalkDir(disk.Dir, drop)
	}
}

// transfer makes count requests of the given size, 16 at a time, and returns the seconds taken.
func (r *storageRun) transfer(count, size int, write bool, offset func(i int) int64) float64 {
	var next atomic.Int64
	worker := func(ctx context.Context) error {
		buf := bytes.Repeat([]byte{1, 2, 3, 4}, size/4)
		for {
			i := int(next.Add(1)) - 1
			if i >= count {
				return nil
			}

			var err error
			if write {
				err = r.file.Write(ctx, buf, uint64(offset(i)))
			} else {
				_, _, err = r.file.Read(ctx, buf, uint64(offset(i)))
			}
			if err != nil {
				return err
			}
		}
	}

	began := time.Now()
	r.do(func() error {
		workers, ctx := errgroup.WithContext(r.ctx)
		for range 16 {
			workers.Go(func() error { return worker(ctx) })
		}
		return workers.Wait()
	})
	return time.Since(began).Seconds()
}

// p99 reads and writes random blocks in turn, 500 a second, until done returns true. It returns the
// 99th percentile of their latency in milliseconds.
func (r *storageRun) p99(offset func(int) int64, done func() bool) float64 {
	latencies := []time.Duration{}
	buf := make([]byte, 4096)
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()

	for i := 0; r.err == nil; i++ {
		if i > 0 && done() {
			break
		}

		<-tick.C
		began := time.Now()
		if i%2 == 0 {
			_, _, r.err = r.file.Read(r.ctx, buf, uint64(offset(i)))
		} else {
			r.err = r.file.Write(r.ctx, buf, uint64(offset(i)))
		}
		latencies = append(latencies, time.Since(began))
	}
	if r.err != nil {
		return 0
	}

	slices.Sort(latencies)
	return latencies[len(latencies)*99/100].Seconds() * 1e3
}

// restart restarts all nodes with empty caches. If scrub is set, it makes a scrub due, and does
// nothing and returns false if the build has no scrub.
func (r *storageRun) restart(scrub bool) bool {
	states, _ := filepath.Glob(filepath.Join(filepath.Dir(r.disks[0].Dir), "?", "volumes", "*", "scrub.json"))
	if scrub && len(states) == 0 {
		return false
	}

	r.do(r.cluster.Close)
	if scrub {
		for _, name := range states {
			r.do(func() error { return os.Remove(name) })
		}
	}
	for _, n := range r.cluster.Nodes {
		r.do(func() error { return r.cluster.Start(n) })
	}
	r.do(func() error {
		_, err := r.cluster.AwaitInSync(r.ctx, 2*time.Minute)
		return err
	})

	r.dropCaches()
	// A second of requests that do not count lets the client reconnect.
	r.p99(func(int) int64 { return 0 }, after(time.Second))
	return true
}

// rebuild removes one copy and adds it again.
func (r *storageRun) rebuild(offset func(int) int64) {
	r.holdfast("volume", "set", demo.Volume, "--copies", "2", "--force")
	r.dropCaches()

	began := time.Now()
	var done atomic.Bool
	var rebuilding errgroup.Group
	rebuilding.Go(func() error {
		defer done.Store(true)
		err := r.cluster.Holdfast(r.ctx, r.cluster.Nodes[0], "volume", "set", demo.Volume, "--copies", "3")
		if err != nil {
			return err
		}
		_, err = r.cluster.AwaitInSync(r.ctx, 10*time.Minute)
		return err
	})

	p99 := r.p99(offset, done.Load)
	rebuildErr := rebuilding.Wait()
	if r.err == nil {
		r.err = rebuildErr
	}

	r.add("the same during a rebuild, ms", p99)
	r.add("rebuild, MB/s", float64(r.Bytes)/1e6/time.Since(began).Seconds())
}

// formCluster forms a cluster with one volume in dir. It uses only the binary's own commands and
// the keys that every build knows, because the binary may be an earlier build.
func formCluster(ctx context.Context, binary, dir string, nodes int) (*demo.Cluster, error) {
	cluster, err := demo.NewCluster(binary, dir, nodes, false /* witness */)
	if err != nil {
		return nil, err
	}

	if err := startWithVolume(ctx, cluster); err != nil {
		closeErr := cluster.Close()
		return nil, errors.Join(err, closeErr)
	}
	return cluster, nil
}

// startWithVolume configures and starts the nodes of a new cluster, and creates its volume.
func startWithVolume(ctx context.Context, cluster *demo.Cluster) error {
	var err error
	for _, node := range cluster.Nodes {
		config := fmt.Appendf(nil, "data: %s\nlisten: %s\n", node.Dir, node.Peer)
		err = errors.Join(err, os.WriteFile(node.Config, config, 0o600))
	}
	if err != nil {
		return err
	}
	return formWithVolume(ctx, cluster)
}

// formWithVolume is like startWithVolume for nodes that are configured.
func formWithVolume(ctx context.Context, cluster *demo.Cluster) error {
	if err := cluster.FormNodes(ctx, func(string, ...any) {}); err != nil {
		return err
	}

	create := append([]string{"volume", "create", demo.Volume}, cluster.VolumeFlags()...)
	if err := cluster.Holdfast(ctx, cluster.Nodes[0], create...); err != nil {
		return err
	}
	_, err := cluster.AwaitInSync(ctx, 30*time.Second)
	return err
}
