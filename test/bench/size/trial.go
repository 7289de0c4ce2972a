package size

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/lab"
	"holdfast/test/lab/slow"
)

const (
	volumeName = "main"
	// memoryBytes is the limit of each node, including its page cache.
	memoryBytes = 256 << 20
	// rounds is how often a short step is repeated.
	rounds = 5

	sampleInterval   = 50 * time.Millisecond
	progressInterval = 30 * time.Second
)

// trial is the measurement of one volume. No step has a timeout, but each fails if a node dies.
type trial struct {
	options Options
	shape   shape
	result  *result
	random  *rand.Rand

	lab     *lab.Lab
	cluster *lab.Cluster
	// follower is nil until the second copy is made.
	leader, follower *lab.Node
	nfs              nfsclient.Client
}

// measureVolume builds a volume and measures it. After an error, the result has the steps so far.
func measureVolume(ctx context.Context, options Options, volume shape) (_ *result, err error) {
	t := &trial{
		options: options,
		shape:   volume,
		result:  &result{Shape: volume, Costs: map[step][]cost{}},
		random:  rand.New(rand.NewPCG(1, 1)),
	}
	t.lab, err = lab.New()
	if err != nil {
		return t.result, err
	}
	defer func() { err = errors.Join(err, t.close(ctx)) }()

	// The jobs come before the clients' changes, so that they handle the files of the shape alone.
	stages := []func(context.Context) error{t.form, t.fill, t.mount, t.backUp}
	if volume.Ordinary > 0 {
		stages = append(stages, t.rebuild, t.check)
	} else {
		stages = append(stages, t.startCleanly, t.readCold, t.lookUp, t.rebuild, t.check,
			t.create, t.failOver, t.catchUp, t.startAfterKill, t.removeSparseFile)
	}
	for _, stage := range stages {
		if err := stage(ctx); err != nil {
			return t.result, err
		}
	}
	return t.result, nil
}

// close keeps the logs, and removes all else.
func (t *trial) close(ctx context.Context) error {
	if t.nfs != nil {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		_ = t.nfs.Close(ctx) // the server may be down
		cancel()
	}

	var errs []error
	if t.cluster != nil {
		for _, node := range t.cluster.Nodes {
			log, err := os.ReadFile(node.Process.LogPath)
			errs = append(errs, err, t.options.keep(t.shape, node.Name+".log", log))
		}
	}
	return errors.Join(append(errs, t.lab.Close())...)
}

func (t *trial) logf(format string, args ...any) {
	fmt.Fprintf(t.options.Log, "bench: %s: %s\n", t.shape, fmt.Sprintf(format, args...))
}

func (t *trial) holdfast(ctx context.Context, args ...string) error {
	_, err := t.leader.Holdfast(ctx, args...)
	return err
}

// meter measures what one node spends on a step.
type meter struct {
	step step
	node *lab.Node
	// start means that the node is stopped, and that its start is part of the step.
	start bool

	disk slow.Counts
	cpu  time.Duration
	peak int64
}

// measure runs work, which consists of count operations, and records what it has cost the leader.
func (t *trial) measure(ctx context.Context, step step, count int, work func(context.Context) error) error {
	return t.measureOn(ctx, count, work, &meter{step: step, node: t.leader})
}

// measureOn is like measure for the nodes of the meters.
func (t *trial) measureOn(ctx context.Context, count int, work func(context.Context) error, meters ...*meter) error {
	began := time.Now()
	for _, m := range meters {
		m.disk = m.node.SlowDisk.Counts()
		if !m.start {
			m.cpu = cpuOf(m.node)
		} else if err := m.node.Start(); err != nil {
			return err
		}
	}

	if err := t.watch(ctx, work, meters); err != nil {
		return fmt.Errorf("%s: %w", meters[0].step, err)
	}

	took := time.Since(began)
	for _, m := range meters {
		t.record(m.step, cost{
			Count:       count,
			Seconds:     took.Seconds(),
			CPUSeconds:  (cpuOf(m.node) - m.cpu).Seconds(),
			MemoryBytes: m.peak,
			Disk:        m.node.SlowDisk.Counts().Sub(m.disk),
		})
	}
	return nil
}

func cpuOf(node *lab.Node) time.Duration { return lab.Processes{node.Process.Pid()}.CPU() }

// watch runs work. Meanwhile it samples the nodes' memory and shows progress.
func (t *trial) watch(ctx context.Context, work func(context.Context) error, meters []*meter) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	done := make(chan error, 1)
	go func() { done <- work(ctx) }()

	sample := func() {
		for _, m := range meters {
			if err := m.sample(); err != nil {
				cancel(err)
			}
		}
	}
	samples := time.Tick(sampleInterval)
	progress := time.Tick(progressInterval)
	for {
		select {
		case err := <-done:
			sample()
			return cmp.Or(context.Cause(ctx), err)
		case <-samples:
			sample()
		case <-progress:
			disk := meters[0].node.SlowDisk.Counts().Sub(meters[0].disk)
			t.logf("%s: %d MB read and %d MB written so far", meters[0].step, disk.BytesRead/1e6, disk.BytesWritten/1e6)
		}
	}
}

// sample updates the peak of the node's memory. It fails if the node has died.
func (m *meter) sample() error {
	if wait.Ended(m.node.Process.Done()) {
		kills, _ := m.node.Cgroup.Kills() // only for the message
		return fmt.Errorf("node %s has died (%d kills for lack of memory):\n%s", m.node.Name, kills, m.node.Log(20))
	}

	bytes, err := m.node.Cgroup.AnonymousBytes()
	m.peak = max(m.peak, bytes)
	return err
}

func (t *trial) record(step step, spent cost) {
	t.result.Costs[step] = append(t.result.Costs[step], spent)
	t.logf("%s: %.2f s, %.2f s of CPU, %d reads, %d seeks", step, spent.Seconds, spent.CPUSeconds,
		spent.Disk.Reads, spent.Disk.Seeks)
}

// await waits until the status of the volume satisfies met, which may also fail.
func (t *trial) await(ctx context.Context, met func(*api.VolumeStatus) (bool, error)) error {
	began := time.Now()
	for {
		// An error means that the node is starting or busy.
		status, err := t.leader.Status(ctx)
		if err == nil && len(status.Volumes) > 0 {
			done, err := met(&status.Volumes[0])
			if done || err != nil {
				return err
			}
		}

		// Asking costs the nodes CPU time, so a long wait is only measured to within a percent.
		if !wait.Pause(ctx, max(time.Since(began)/100, sampleInterval)) {
			return ctx.Err()
		}
	}
}

// awaitCopies waits until both copies are complete, and they and the witness are in sync.
func (t *trial) awaitCopies(ctx context.Context) error {
	lags := func(replica api.ReplicaStatus) bool {
		return !replica.Counts() || replica.FullCopy || replica.MissingBytes > 0
	}
	return t.await(ctx, func(status *api.VolumeStatus) (bool, error) {
		if fault := status.FaultAt(api.FaultNoSpace, t.follower.Name); fault != nil {
			return false, fmt.Errorf("node %s has no space for its copy: %s", fault.Node, fault.Detail)
		}
		return len(status.Replicas) == 3 && !slices.ContainsFunc(status.Replicas, lags), nil
	})
}

// settle waits until a node's disk is quiet, so that compactions and other background work do not
// count toward the next step.
func settle(ctx context.Context, node *lab.Node) error {
	const quietTime, quietBytes = time.Second, 256 << 10
	for {
		before := node.SlowDisk.Counts()
		if !wait.Pause(ctx, quietTime) {
			return ctx.Err()
		}
		done := node.SlowDisk.Counts().Sub(before)
		if done.BytesRead+done.BytesWritten < quietBytes {
			return nil
		}
	}
}

// stopCold stops a node, and drops all that the kernel has cached of its disk.
func stopCold(ctx context.Context, node *lab.Node) error {
	if err := node.Process.Stop(ctx); err != nil {
		return err
	}
	return node.SlowDisk.Remount()
}

// restartCold restarts a node with empty caches, and waits until the volume is at rest.
func (t *trial) restartCold(ctx context.Context, node *lab.Node) error {
	if err := stopCold(ctx, node); err != nil {
		return err
	}
	if err := node.Start(); err != nil {
		return err
	}
	return t.awaitRest(ctx, node)
}

// awaitRest waits until the volume is served, and a node that has just started is up to date and
// quiet. It then finds out which node leads.
func (t *trial) awaitRest(ctx context.Context, node *lab.Node) error {
	if _, err := t.cluster.AwaitLeader(ctx, nil /* except */); err != nil {
		return err
	}
	if t.follower != nil {
		if _, err := t.cluster.AwaitHealthy(ctx); err != nil {
			return err
		}
	}
	if err := settle(ctx, node); err != nil {
		return err
	}

	leader, err := t.cluster.AwaitLeader(ctx, nil /* except */)
	if err != nil {
		return err
	}
	if leader != t.leader {
		t.leader, t.follower = leader, t.leader
	}
	return nil
}
