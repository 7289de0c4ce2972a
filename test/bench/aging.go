package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"holdfast/test/lab/work"
)

// restless are the workloads of Aging. They leave deleted records behind as fast as they can.
var restless = []struct {
	name string
	stream
}{
	{"spool", stream{kind: work.StreamSpool, workers: 4, apart: true, setup: newMaildir}},
	{"image", stream{kind: work.StreamMixed, workers: 8, setup: newImage}},
}

// rotateSnapshots takes a snapshot every five seconds, and keeps the last three.
const rotateSnapshots = `(trap 'touch /run/stopped' EXIT
for i in $(seq 100000); do
	holdfast snapshot create main /data s$i
	[ $i -le 3 ] || holdfast snapshot delete main /data s$((i - 3)) --yes=s$((i - 3))
	sleep 5
done) >/run/snapshots 2>&1 &`

// Aging runs workloads without a pause for the given number of minutes each, while snapshots come
// and go. It prints the leader's CPU time for an operation: on a fresh volume, and in each minute.
func Aging(ctx context.Context, options Options, minutes int, out io.Writer) (err error) {
	inputs, err := os.MkdirTemp("/var/tmp", "holdfast-bench-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(inputs)) }()
	if err := writeInputs(ctx, filepath.Join(inputs, nvme.name), nil); err != nil {
		return err
	}

	table := "| leader's CPU time for each operation, µs | fresh |"
	for minute := range minutes {
		table += fmt.Sprintf(" minute %d |", minute+1)
	}
	table += "\n" + strings.Repeat("| --- ", minutes+2) + "|\n"

	for _, workload := range restless {
		for _, server := range withBuilds(servers[:1], options) {
			t := &turn{Options: options, profile: nvme, server: server, inputs: inputs}
			var costs []float64
			err := t.inLab(ctx, func(Delays) (err error) {
				costs, err = t.age(ctx, workload.stream, minutes)
				return err
			})
			if err != nil {
				return fmt.Errorf("workload %s: %w", workload.name, err)
			}

			table += fmt.Sprintf("| %s, %s | %s |", workload.name, server.name, number(costs[0]))
			for _, cost := range costs[1:] {
				table += fmt.Sprintf(" %s (%.2f) |", number(cost), cost/costs[0])
			}
			table += "\n"
		}
	}

	_, err = io.WriteString(out, table)
	return err
}

// age returns the leader's microseconds for an operation in the first seconds and in each minute.
func (t *turn) age(ctx context.Context, job stream, minutes int) (costs []float64, err error) {
	if err := t.mounted(ctx, 1, func() error { return job.prepare(ctx, t) }); err != nil {
		return nil, err
	}

	// A follower takes the snapshots, so that the commands' time does not count as the leader's.
	follower := t.machines[1]
	if _, err := t.holdfast(ctx, follower, rotateSnapshots); err != nil {
		return nil, err
	}

	timed := func(work func() (outcome, error)) error {
		measured, err := t.count(ctx, work)
		if err != nil {
			return err
		}
		costs = append(costs, measured.cpu(0)*1e6)
		fmt.Fprintf(t.Log, "bench: %s, minute %d: %s/s; %s\n",
			job.kind, job.series, number(measured.rate()), measured.details())
		return nil
	}

	var check func() error
	err = t.mounted(ctx, job.workers, func() (err error) {
		// The first series is short, because it stands for the fresh volume.
		t.Duration = 3 * time.Second
		for ; job.series <= minutes; job.series++ {
			check, err = job.run(ctx, t, timed)
			if err != nil {
				return err
			}
			t.Duration = time.Minute
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	if _, err := follower.Shell(ctx, "[ ! -e /run/stopped ] || { tail /run/snapshots; false; }"); err != nil {
		return nil, fmt.Errorf("take and delete snapshots: %w", err)
	}
	return costs, t.mounted(ctx, 1, check)
}
