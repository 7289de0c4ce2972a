package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/test/lab"
	"holdfast/test/lab/slow"
	"holdfast/test/lab/work"
)

// ssdSpeed is that of a SATA SSD.
var ssdSpeed = slow.Speed{Flush: 500 * time.Microsecond, BytesPerSecond: 500e6}

// ssdUse says whether a server has an SSD, beside the profile's disk or in its place.
type ssdUse int

const (
	ssdAsFastPart ssdUse = iota + 1
	ssdAlone
)

// addSSDs gives the machines the SSDs that the server uses.
func (t *turn) addSSDs(ctx context.Context) error {
	if t.server.ssd == ssdAlone {
		t.profile.disk = ssdSpeed
	}
	if t.server.ssd != ssdAsFastPart {
		return nil
	}

	for _, machine := range t.machines {
		disk, err := t.lab.AttachDisk(ctx, machine, "/run/ssd")
		if err != nil {
			return err
		}
		if _, err := machine.Shell(ctx, mkfs+" /run/ssd; mkdir /run/fast; mount /run/ssd /run/fast"); err != nil {
			return err
		}
		disk.SetSpeed(ssdSpeed)
		t.fastDisks = append(t.fastDisks, disk)
	}
	return nil
}

// onAllNodes runs a script on all of Holdfast's machines at once.
func (t *turn) onAllNodes(ctx context.Context, script string) error {
	errs := wait.Each(t.machines, func(machine *lab.Machine) error {
		_, err := t.holdfast(ctx, machine, "device="+machine.Device+"\n"+script)
		return err
	})
	return errors.Join(errs...)
}

// stopNodes stops Holdfast's nodes as a service manager does.
func (t *turn) stopNodes(ctx context.Context) error {
	t.failoversAtStop = t.failovers(ctx)
	return t.onAllNodes(ctx, `pid=$(cat /run/pid); kill $pid
while [ -e /proc/$pid/exe ]; do sleep .05; done
! grep 'did not accept' /run/log`)
}

// startNodes starts the stopped nodes with empty caches, and waits until the first one serves.
func (t *turn) startNodes(ctx context.Context) error {
	const remount = `remount() { until umount $2; do sleep .1; done; mount -t ext4 $1 $2; }
remount $device /mnt; [ ! -d /run/fast ] || remount /run/ssd /run/fast`
	if err := t.onAllNodes(ctx, remount+serve); err != nil {
		return err
	}

	const lead = "until ip addr | grep -q " + volumeAddr + "; do holdfast move main --to $name || :; sleep .5; done"
	if _, err := t.holdfast(ctx, t.machines[0], lead); err != nil {
		return err
	}

	t.plannedChanges += t.failovers(ctx) - t.failoversAtStop
	return nil
}

// emptyCaches makes the server forget what it has read and written.
func (t *turn) emptyCaches(ctx context.Context) error {
	switch {
	case t.server.inGuests:
		_, err := t.machines[0].Shell(ctx, "sync; echo 3 >/proc/sys/vm/drop_caches")
		return err
	case t.server.binary == "":
		return fmt.Errorf("the caches of %s cannot be emptied", t.server)
	}

	if err := t.stopNodes(ctx); err != nil {
		return err
	}
	return t.startNodes(ctx)
}

// scatter overwrites more places than any cache can make up for.
var scatter = stream{
	kind:       work.StreamImage,
	workers:    8,
	imageBytes: 512 << 20,
	setup:      "dd if=/dev/zero of=$dir/large-image bs=1M count=512 conv=fsync",
}

const manyFiles, manyDirs = 12_000, 40

// manyFilesArgs describes the files of 8 KiB in the directory "many".
func manyFilesArgs() work.StreamArgs {
	args := work.StreamArgs{Kind: work.StreamCreate, Bytes: 8 << 10}
	args.Counts = slices.Repeat([]int{manyFiles / manyDirs}, manyDirs)
	for i := range manyDirs {
		args.Dirs = append(args.Dirs, onHost(fmt.Sprint("/mnt/1/many/", i+1))...)
	}
	return args
}

// createManyFiles creates them without the disks' delays, unless an earlier workload has left them.
func (t *turn) createManyFiles(ctx context.Context) error {
	script := fmt.Sprintf("if [ -d many ]; then echo exists; else mkdir -p $(seq -f many/%%g %d); fi", manyDirs)
	out, err := t.shell(ctx, script)
	if err != nil || strings.Contains(out, "exists") {
		return err
	}

	for _, machine := range t.machines {
		machine.Disk.SetSpeed(slow.Speed{})
	}
	return t.client.Guest().Run(ctx, "stream", manyFilesArgs(), nil)
}

// checkpoint is a job that stops Holdfast after many small files. The stop includes a checkpoint.
type checkpoint struct{}

// prepare restarts the nodes, which puts their next periodic checkpoint a whole interval away.
func (checkpoint) prepare(ctx context.Context, t *turn) error { return t.emptyCaches(ctx) }

func (checkpoint) run(ctx context.Context, t *turn, timed timer) (func() error, error) {
	began := time.Now()
	if err := t.createManyFiles(ctx); err != nil {
		return nil, err
	}
	if took := time.Since(began); took > longRun-shortRun {
		fmt.Fprintf(t.Log, "bench: the files took %.0f s, so an earlier checkpoint may have some\n", took.Seconds())
	}

	t.limitTransfers(true)
	if err := timed(func() (outcome, error) { return outcome{ops: 1}, t.stopNodes(ctx) }); err != nil {
		return nil, err
	}
	t.limitTransfers(false)

	check := func() error { return t.client.Guest().Run(ctx, "check-stream", manyFilesArgs(), nil) }
	return check, t.startNodes(ctx)
}

// coldListing is a job that lists many files of which the server has nothing in memory.
type coldListing struct{}

func (coldListing) prepare(ctx context.Context, t *turn) error {
	if err := t.createManyFiles(ctx); err != nil {
		return err
	}
	return t.emptyCaches(ctx)
}

func (coldListing) run(ctx context.Context, t *turn, timed timer) (func() error, error) {
	list := script{
		work:  fmt.Sprintf("ls -lR many >/tmp/got; echo %d", manyFiles),
		check: fmt.Sprintf("[ $(grep -c ' 8192 ' /tmp/got) -ge %d ]", manyFiles),
	}
	return list.run(ctx, t, timed)
}
