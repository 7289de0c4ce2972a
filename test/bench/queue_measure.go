package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/test/bench/queue"
	"holdfast/test/lab"
)

// queueCounts is the part of a Measurement that only Queue takes.
type queueCounts struct {
	generatorSeconds float64
	bytesSent        float64         // by the server or leader, with all headers
	allocations      float64         // of the leader
	samples          [2]stageSamples // of the leader and a follower
}

// addRun adds one of the runsPerRound runs to a round.
func (m *Measurement) addRun(run Measurement) {
	if m.CPUSeconds == nil {
		m.CPUSeconds = make([]float64, len(run.CPUSeconds))
		m.queue.samples = [2]stageSamples{{}, {}}
	}

	m.Ops += run.Ops
	m.Seconds += run.Seconds
	m.PauseMS = max(m.PauseMS, run.PauseMS)
	m.CPUBusy += run.CPUBusy / runsPerRound
	m.CPUForeign += run.CPUForeign / runsPerRound
	for i, seconds := range run.CPUSeconds {
		m.CPUSeconds[i] += seconds
	}

	m.queue.generatorSeconds += run.queue.generatorSeconds
	m.queue.bytesSent += run.queue.bytesSent
	m.queue.allocations += run.queue.allocations
	for node, samples := range run.queue.samples {
		for stage, count := range samples {
			m.queue.samples[node][stage] += count
		}
	}
}

// profileMargin is how much longer than a run its profiles last. They thus include the last
// requests, and the work of encoding them is not counted.
const profileMargin = 300 * time.Millisecond

// measure runs a row once.
func (t *target) measure(ctx context.Context, row queueRow, duration time.Duration) (m Measurement, err error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout+duration)
	defer cancel()

	if row.load.Operation == queue.Read {
		if err := t.keepCached(ctx, row.load.Name); err != nil {
			return m, err
		}
	}
	if row.load.Operation == queue.Create {
		row.load.Name += fmt.Sprint(t.runs)
	}
	generator, err := t.connect(ctx, t.address, row.load)
	if err != nil {
		return m, err
	}

	// Holdfast puts large writes into new files. The other servers overwrite their pages, but need
	// new ones too after the host has reclaimed those.
	if row.load.Operation == queue.Write && row.load.Bytes > queue.SmallBytes {
		if err := touchMemory(1 << 30); err != nil {
			return m, err
		}
	}

	if t.cluster != nil {
		m, err = t.generateWithProfiles(ctx, generator, duration)
	} else {
		m, err = generate(generator, duration, t.process)
	}
	if err != nil {
		return m, err
	}
	return m, generator.Close()
}

// touchMemory uses and frees memory, which the kernel will hand out next. The first use of a page
// in a virtual machine faults in the hypervisor, and that would count as the server's CPU time.
func touchMemory(bytes int) error {
	const flags = unix.MAP_ANON | unix.MAP_PRIVATE | unix.MAP_POPULATE
	memory, err := unix.Mmap(-1, 0, bytes, unix.PROT_READ|unix.PROT_WRITE, flags)
	if err != nil {
		return fmt.Errorf("touch memory: %w", err)
	}
	return unix.Munmap(memory)
}

// generate runs a generator, and measures the CPU time of the servers, and what the first one
// sends.
func generate(generator *queue.Generator, duration time.Duration, servers ...*lab.Process) (Measurement, error) {
	pids := []int{os.Getpid()}
	for _, server := range servers {
		pids = append(pids, server.Pid())
	}

	sentBefore, sentBeforeErr := servers[0].BytesSent()
	hostBefore, hostBeforeErr := readCPU(nil /* machines */)
	before, beforeErr := readCPUClocks(pids)

	began := time.Now()
	endWatch := watchPauses()
	count, runErr := generator.RunFor(duration)
	took := time.Since(began)
	pause := endWatch()

	used, afterErr := readCPUClocks(pids)
	hostAfter, hostAfterErr := readCPU(nil /* machines */)
	sent, sentErr := servers[0].BytesSent()
	err := errors.Join(runErr, sentBeforeErr, hostBeforeErr, beforeErr, afterErr, hostAfterErr, sentErr)
	if err != nil {
		return Measurement{}, err
	}
	for i := range used {
		used[i] -= before[i]
	}

	m := Measurement{
		Ops:        float64(count),
		Seconds:    took.Seconds(),
		PauseMS:    pause.Seconds() * 1e3,
		CPUSeconds: used[1:],
		queue:      queueCounts{generatorSeconds: used[0], bytesSent: float64(sent - sentBefore)},
	}
	m.CPUBusy, m.CPUForeign = hostAfter.sharesSince(hostBefore)
	return m, nil
}

// generateWithProfiles is like generate for Holdfast's leader and one follower. It also counts
// their samples in each stage, and the leader's allocations.
func (t *target) generateWithProfiles(
	ctx context.Context, generator *queue.Generator, duration time.Duration,
) (Measurement, error) {
	leader, err := t.cluster.AwaitHealthy(ctx)
	if err != nil {
		return Measurement{}, err
	}
	nodes := t.cluster.Nodes
	follower := nodes[(slices.Index(nodes, leader)+1)%len(nodes)]

	// The difference between these two is what asking costs.
	first, firstErr := countAllocations(ctx, leader)
	before, beforeErr := countAllocations(ctx, leader)

	var samples [2]stageSamples
	var profiling errgroup.Group
	for i, node := range []*lab.Node{leader, follower} {
		profiling.Go(func() (err error) {
			samples[i], err = sampleStages(ctx, node, duration+profileMargin)
			return err
		})
	}
	m, runErr := generate(generator, duration, leader.Process, follower.Process)
	after, afterErr := countAllocations(ctx, leader)
	profileErr := profiling.Wait()

	if err := errors.Join(firstErr, beforeErr, runErr, afterErr, profileErr); err != nil {
		return m, fmt.Errorf("%w\nlog of the leader:\n%s", err, leader.Log(8))
	}
	m.queue.samples = samples
	m.queue.allocations = (after - before) - (before - first)
	return m, nil
}

// countAllocations returns the number of objects that a node has allocated so far.
func countAllocations(ctx context.Context, node *lab.Node) (count float64, err error) {
	const metric = "go_memstats_mallocs_total"
	metrics, err := node.Diagnostic(ctx, api.DiagnosticRequest{File: "metrics.txt"})
	if err != nil {
		return 0, err
	}

	_, value, _ := strings.Cut(string(metrics), "\n"+metric+" ")
	if _, err := fmt.Sscan(value, &count); err != nil {
		return 0, fmt.Errorf("read the metric %s: %w", metric, err)
	}
	return count, nil
}
