package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/test/lab"
)

// The backups and the rebuild start when the writes have left some data. The writes go on until
// they are done.
const (
	jobsDelay   = 10 * time.Second
	jobsTimeout = time.Minute
)

// memoryLoad describes the writes to nodes that have little memory.
type memoryLoad struct {
	volumes int
	// The rest applies to each volume.
	machines    []int
	inFlightMiB int
	fileMiB     uint64
}

// memoryRun is the part of one side in a situation with little memory.
type memoryRun struct {
	*side
	spare *lab.Node // replaces a node; nil with one copy

	// peaksMiB and kills have a figure for each machine.
	peaksMiB, kills []int64
	backup, rebuild string // outcomes
}

func (m memoryLoad) measure(ctx context.Context, t *trial) error {
	runs := map[*side]*memoryRun{}
	for _, s := range t.sides {
		runs[s] = &memoryRun{side: s}
	}
	if err := t.each(func(s *side) error { return runs[s].prepare(ctx, m.volumes) }); err != nil {
		return err
	}

	writes := streamLoad(m.inFlightMiB, 400*time.Millisecond)
	writes.args.Machines = m.machines
	writes.args.FileMiB = m.fileMiB

	// The memory is watched until the writes stop, which is when the slower side is done.
	watchCtx, stopWatching := context.WithCancel(ctx)
	watched := make(chan error, 1)
	go func() { watched <- t.each(func(s *side) error { return runs[s].watchMemory(watchCtx) }) }()
	err := t.trouble(ctx, func(s *side) error { return runs[s].strain(ctx, writes) })
	stopWatching()
	if err := errors.Join(err, <-watched); err != nil {
		return err
	}

	join := func(figures []int64) string { return strings.Trim(fmt.Sprint(figures), "[]") }
	t.list("kills of each node", "0", func(s *side) string { return join(runs[s].kills) })
	t.list("peak of each node without page cache, MiB", "", func(s *side) string { return join(runs[s].peaksMiB) })
	t.list("backup", "", func(s *side) string { return runs[s].backup })
	t.list("rebuild", "", func(s *side) string { return runs[s].rebuild })
	t.compareMix("", "")
	t.listTakeovers("")
	t.note("A node that the kernel has killed starts again after a second. The fourth node replaces the third.")
	return nil
}

// prepare creates the volumes, and the machine for the rebuild.
func (r *memoryRun) prepare(ctx context.Context, volumes int) (err error) {
	for len(r.volumes) < volumes {
		if err := r.addVolume(ctx); err != nil {
			return err
		}
	}

	for _, volume := range r.volumes {
		repository := filepath.Join(r.lab.Dir, "backups", volume)
		if err := os.MkdirAll(repository, 0o755); err != nil {
			return err
		}
		if err := r.holdfast(ctx, "backup", "set", volume, "job", "--repository", repository); err != nil {
			return err
		}
	}

	if r.copies > 1 {
		r.spare, err = r.cluster.AddMachine()
	}
	return err
}

// watchMemory records the peaks and the kills until ctx is done.
func (r *memoryRun) watchMemory(ctx context.Context) error {
	machines := r.cluster.Machines()
	r.peaksMiB = make([]int64, len(machines))
	for wait.Pause(ctx, 20*time.Millisecond) {
		for i, node := range machines {
			bytes, err := node.Cgroup.AnonymousBytes()
			if err != nil {
				return err
			}
			r.peaksMiB[i] = max(r.peaksMiB[i], bytes>>20)
		}
	}

	for _, node := range machines {
		kills, err := node.Cgroup.Kills()
		if err != nil {
			return err
		}
		r.kills = append(r.kills, kills)
	}
	return nil
}

// strain starts the writes, and runs the backups and the rebuild beside them.
func (r *memoryRun) strain(ctx context.Context, writes clientLoad) error {
	began := time.Now()
	if err := r.start(ctx, pacedFiles, writes); err != nil {
		return err
	}
	if err := sleepUntil(ctx, began.Add(jobsDelay)); err != nil {
		return err
	}

	admin := r.cluster.Nodes[0] // the rebuild changes the list
	backUp := func(ctx context.Context) error {
		return errors.Join(wait.Each(r.volumes, func(volume string) error {
			_, err := admin.Holdfast(ctx, "backup", "run", volume)
			return err
		})...)
	}

	var jobs sync.WaitGroup
	jobs.Go(func() { r.backup = timeJob(ctx, backUp) })
	if r.spare != nil {
		jobs.Go(func() { r.rebuild = timeJob(ctx, r.replaceNode) })
	}
	jobs.Wait()
	return sleepUntil(ctx, began.Add(troubleTime))
}

// timeJob runs a job and describes the outcome. A failure is a result like any other.
func timeJob(ctx context.Context, job func(context.Context) error) string {
	ctx, cancel := context.WithTimeout(ctx, jobsTimeout)
	defer cancel()

	began := time.Now()
	err := job(ctx)
	switch {
	case err == nil:
		return fmt.Sprintf("done in %.0f s", time.Since(began).Seconds())
	case ctx.Err() != nil:
		return fmt.Sprintf("not done after %.0f s", time.Since(began).Seconds())
	}

	// The last line has the cause.
	lines := strings.Split(strings.TrimSpace(err.Error()), "\n")
	return "failed: " + lines[len(lines)-1]
}

// replaceNode replaces the last node, and waits until the new one has the data of all volumes.
func (r *memoryRun) replaceNode(ctx context.Context) error {
	lost := r.cluster.Nodes[r.copies-1]
	if err := lost.Process.Kill(); err != nil {
		return err
	}
	if err := r.cluster.Replace(ctx, lost, r.spare); err != nil {
		return err
	}

	isRebuilt := func(replica api.ReplicaStatus) bool {
		return replica.Node == r.spare.Name && !replica.Learner && !replica.FullCopy && replica.MissingBytes == 0
	}
	rebuilt := map[string]bool{}
	return r.status.await(ctx, func(answer statusAnswer) bool {
		for _, volume := range answer.Status.Volumes {
			if slices.ContainsFunc(volume.Replicas, isRebuilt) {
				rebuilt[volume.Name] = true
			}
		}
		return len(rebuilt) == len(r.volumes)
	})
}
