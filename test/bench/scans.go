package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/internal/base/wait"
	"holdfast/internal/cli/demo"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/lab/slow"
)

const (
	// The files of Scans are too large to be stored with the metadata.
	minScanFileBytes, maxScanFileBytes = 5 << 10, 40 << 10
	// scanClientBytes is the size of the file that the client uses, and scanClientPause the mean
	// time between its requests.
	scanClientBytes = 32 << 20
	scanClientPause = 40 * time.Millisecond
)

// Scans measures the jobs that read a whole volume of small files, on three nodes with an emulated
// hard disk each, and prints a Markdown table. Each job runs twice with empty caches: alone, and
// beside a client that reads and writes random blocks. options.Servers may choose among "hdd",
// "hdd+fast" and "before", and options.Workloads among "check", "backup" and "rebuild".
// It needs root, and about 100 KiB of memory for each file.
func Scans(ctx context.Context, options Options, files int, out io.Writer) error {
	fmt.Fprintln(out, "| disk | job | s | of the sequential rate | the same by the disk's time | seeks "+
		"| with a client, s | its p99, ms | of the quiet p99 |")
	fmt.Fprintln(out, "| --- | --- | --- | --- | --- | --- | --- | --- | --- |")

	for _, setup := range []scanSetup{
		{name: "hdd", binary: options.Holdfast},
		{name: "hdd+fast", binary: options.Holdfast, fast: true},
		{name: "before", binary: options.Against},
	} {
		chosen := options.Servers == nil || slices.Contains(options.Servers, setup.name)
		if !chosen || setup.binary == "" {
			continue
		}

		run := &scanRun{scanSetup: setup, storageRun: storageRun{ctx: ctx}, random: rand.New(rand.NewPCG(1, 1))}
		run.do(func() error { return run.start(files) })
		run.do(run.stopScrub)
		run.do(func() error { return run.fill(files) })
		run.measure(options.Workloads, out)
		if err := errors.Join(run.err, run.close()); err != nil {
			return fmt.Errorf("%s: %w", setup.name, err)
		}
	}
	return nil
}

type scanSetup struct {
	name, binary string
	fast         bool // the nodes have a fast part, on the host's disk
}

// scanRun measures one setup.
type scanRun struct {
	scanSetup
	storageRun
	dir       string
	hardDisks []*slow.Mounted
	random    *rand.Rand
	fileBytes atomic.Int64
}

func (r *scanRun) start(files int) error {
	binary, err := filepath.Abs(r.binary)
	if err != nil {
		return err
	}
	r.dir, err = os.MkdirTemp("", "scans")
	if err != nil {
		return err
	}
	r.cluster, err = demo.NewCluster(binary, r.dir, 3 /* data */, false /* witness */)
	if err != nil {
		return err
	}

	for _, node := range r.cluster.Nodes {
		if err := r.addDisk(node, 4<<30+2*files*maxScanFileBytes); err != nil {
			return err
		}
	}
	if err := formWithVolume(r.ctx, r.cluster); err != nil {
		return err
	}

	client, err := nfsclient.Mount(r.ctx, nfsclient.Config{Address: r.cluster.Addr, Export: demo.Export})
	if err != nil {
		return err
	}
	r.client = client
	return nil
}

// addDisk mounts a disk on a node's data directory, and writes the node's configuration.
func (r *scanRun) addDisk(node *demo.Node, size int) error {
	disk, err := slow.Mount(node.Dir, size)
	if err != nil {
		return err
	}
	r.hardDisks = append(r.hardDisks, disk)
	if err := os.Remove(filepath.Join(disk.Dir, "lost+found")); err != nil {
		return err
	}

	config := fmt.Appendf(nil, "data: %s\nlisten: %s\n", node.Dir, node.Peer)
	if r.fast {
		fastDir := node.Dir + "-fast"
		if err := os.Mkdir(fastDir, 0o700); err != nil {
			return err
		}
		config = fmt.Appendf(config, "fast: {data: %s}\n", fastDir)
	}
	return os.WriteFile(node.Config, config, 0o600)
}

func (r *scanRun) close() error {
	if r.client != nil {
		ctx, cancel := context.WithTimeout(r.ctx, 5*time.Second)
		defer cancel()
		_ = r.client.Close(ctx) // the cluster may have failed
	}

	var errs []error
	if r.cluster != nil {
		errs = append(errs, r.cluster.Close())
	}
	for _, disk := range r.hardDisks {
		errs = append(errs, disk.Close())
	}
	return errors.Join(append(errs, os.RemoveAll(r.dir))...)
}

// fill writes the small files, in several directories at a time, and then the client's file.
func (r *scanRun) fill(files int) error {
	const filesPerDir, writers, mib = 100, 16, 1 << 20

	var group errgroup.Group
	group.SetLimit(writers)
	for first := 0; first < files; first += filesPerDir {
		group.Go(func() error { return r.fillDir(strconv.Itoa(first), min(filesPerDir, files-first)) })
	}
	if err := group.Wait(); err != nil {
		return err
	}

	create := nfsclient.OpenOptions{Create: nfsclient.Guarded, Read: true, Write: true}
	r.file, r.err = r.client.Open(r.ctx, r.client.Root(), "file", create)
	r.transfer(scanClientBytes/mib, mib, true /* write */, func(i int) int64 { return int64(i) * mib })
	r.fileBytes.Add(scanClientBytes)
	return r.err
}

func (r *scanRun) fillDir(name string, files int) error {
	dir, err := r.client.Mkdir(r.ctx, r.client.Root(), name, 0o755)
	if err != nil {
		return err
	}

	var seed [32]byte
	copy(seed[:], name)
	source := rand.NewChaCha8(seed)
	buf := make([]byte, maxScanFileBytes)
	for i := range files {
		data := buf[:minScanFileBytes+source.Uint64()%(maxScanFileBytes-minScanFileBytes)]
		_, _ = source.Read(data) // never fails
		r.fileBytes.Add(int64(len(data)))

		create := nfsclient.OpenOptions{Create: nfsclient.Guarded, Write: true}
		file, err := r.client.Open(r.ctx, dir, strconv.Itoa(i), create)
		if err != nil {
			return err
		}
		writeErr := file.Write(r.ctx, data, 0)
		if err := errors.Join(writeErr, file.Close(r.ctx)); err != nil {
			return err
		}
	}
	return nil
}

// scanJob is a command that reads the whole volume.
type scanJob struct {
	name    string
	prepare func()
	args    []string
}

type scanResult struct {
	took, p99 time.Duration
	// These are of the busiest disk. Its time follows from its counts, whatever else the machine
	// does.
	diskTime time.Duration
	seeks    int64
}

// measure prints a row for each of the chosen jobs, or for all if chosen is nil.
func (r *scanRun) measure(chosen []string, out io.Writer) {
	repository := filepath.Join(r.dir, "backup")
	jobs := []scanJob{
		{name: "check", prepare: func() {}, args: []string{"volume", "check", demo.Volume}},
		{
			name: "backup",
			prepare: func() {
				r.do(func() error { return os.RemoveAll(repository) })
				r.do(func() error { return os.Mkdir(repository, 0o700) })
			},
			args: []string{"backup", "run", demo.Volume, "--full", "--repository", repository},
		},
		{
			name:    "rebuild",
			prepare: r.dropCopy,
			args:    []string{"volume", "set", demo.Volume, "--copies", "3"},
		},
	}

	if chosen != nil {
		jobs = slices.DeleteFunc(jobs, func(job scanJob) bool { return !slices.Contains(chosen, job.name) })
	}

	// The runs without the client come first, because its writes scatter its file over the disk.
	// AgedImage measures the cost of that.
	var withoutClient []scanResult
	for _, job := range jobs {
		withoutClient = append(withoutClient, r.runJob(job, false /* withClient */))
	}

	r.do(r.startCold)
	quiet := r.clientP99(after(15 * time.Second))
	for i, job := range jobs {
		alone := withoutClient[i]
		shared := r.runJob(job, true /* withClient */)
		if r.err != nil {
			return
		}

		sequential := transferTime(r.fileBytes.Load()).Seconds()
		fmt.Fprintf(out, "| %s | %s | %.1f | %.2f | %.2f | %d | %.1f | %.0f | %.1f |\n", r.name, job.name,
			alone.took.Seconds(), sequential/alone.took.Seconds(), sequential/alone.diskTime.Seconds(), alone.seeks,
			shared.took.Seconds(), shared.p99.Seconds()*1e3, shared.p99.Seconds()/quiet.Seconds())
	}
}

// dropCopy takes the third copy away. It waits until the files are gone, because a copy that is
// added sooner would have nothing to fetch.
func (r *scanRun) dropCopy() {
	r.holdfast("volume", "set", demo.Volume, "--copies", "2", "--force")
	r.do(func() error {
		ctx, cancel := context.WithTimeout(r.ctx, 2*time.Minute)
		defer cancel()

		for wait.Pause(ctx, 100*time.Millisecond) {
			copies, err := filepath.Glob(filepath.Join(r.dir, "*", "volumes", "*"))
			if err != nil || len(copies) == 2 {
				return err
			}
		}
		return fmt.Errorf("wait for the removal of the third copy: %w", ctx.Err())
	})
}

func (r *scanRun) setSpeed(speed slow.Speed) {
	for _, disk := range r.hardDisks {
		disk.SetSpeed(speed)
	}
}

// startCold restarts the nodes with empty caches, and then makes their disks slow.
func (r *scanRun) startCold() error {
	// After a kill, the replay of the log would fill the caches.
	for _, pid := range r.cluster.PIDs() {
		err := syscall.Kill(pid, syscall.SIGTERM)
		for err == nil && wait.Pause(r.ctx, 20*time.Millisecond) {
			err = syscall.Kill(pid, 0)
		}
	}
	if err := r.cluster.Close(); err != nil {
		return err
	}
	for i, node := range r.cluster.Nodes {
		if err := r.hardDisks[i].Remount(); err != nil {
			return err
		}
		if err := r.cluster.Start(node); err != nil {
			return err
		}
	}

	// The read waits until the volume is served.
	if _, _, err := r.file.Read(r.ctx, make([]byte, 1), 0); err != nil {
		return err
	}
	for _, disk := range r.hardDisks {
		if err := disk.DropCaches(); err != nil {
			return err
		}
	}
	r.setSpeed(slow.HardDisk)
	return nil
}

func (r *scanRun) runJob(job scanJob, withClient bool) (result scanResult) {
	r.setSpeed(slow.Speed{})
	job.prepare()
	r.do(r.startCold)
	if withClient {
		r.clientP99(after(time.Second))
	}
	if r.err != nil {
		return result
	}

	var before []slow.Counts
	for _, disk := range r.hardDisks {
		before = append(before, disk.Counts())
	}

	began := time.Now()
	var done atomic.Bool
	var running errgroup.Group
	running.Go(func() error {
		defer done.Store(true)
		if err := r.cluster.Holdfast(r.ctx, r.cluster.Nodes[0], job.args...); err != nil {
			return err
		}
		_, err := r.cluster.AwaitInSync(r.ctx, time.Hour)
		return err
	})
	if withClient {
		result.p99 = r.clientP99(done.Load)
	}
	r.err = errors.Join(r.err, running.Wait())
	result.took = time.Since(began)

	for i, disk := range r.hardDisks {
		counts := disk.Counts().Sub(before[i])
		busy := transferTime(counts.BytesRead+counts.BytesWritten) +
			time.Duration(counts.Seeks)*slow.HardDisk.Seek + time.Duration(counts.Flushes)*slow.HardDisk.Flush
		if busy > result.diskTime {
			result.diskTime = busy
			result.seeks = counts.Seeks
		}
	}
	return result
}

// transferTime returns how long a hard disk takes for bytes without a seek.
func transferTime(bytes int64) time.Duration {
	return time.Duration(float64(bytes) / float64(slow.HardDisk.BytesPerSecond) * float64(time.Second))
}

// clientP99 reads and writes random blocks in turn until done returns true, and returns the 99th
// percentile of their latency.
func (r *scanRun) clientP99(done func() bool) time.Duration {
	const block = 4096

	var latencies []time.Duration
	buf := make([]byte, block)
	for i := 0; r.err == nil && (i == 0 || !done()); i++ {
		wait.Pause(r.ctx, time.Duration(r.random.Int64N(int64(2*scanClientPause))))
		off := r.random.Uint64N(scanClientBytes/block) * block

		began := time.Now()
		if i%2 == 0 {
			_, _, r.err = r.file.Read(r.ctx, buf, off)
		} else {
			r.err = r.file.Write(r.ctx, buf, off)
		}
		latencies = append(latencies, time.Since(began))
	}
	if r.err != nil {
		return 0
	}

	slices.Sort(latencies)
	return latencies[len(latencies)*99/100]
}
