package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cli/demo"
	"holdfast/internal/server/heal"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/lab/slow"
)

const agedImageMiB = 96

// AgedImage measures a cold sequential read of an image on emulated hard disks: when it is new,
// after a snapshot and scattered overwrites, and after the nodes have had time to defragment it. It
// prints a Markdown table, needs root, and takes about 13 minutes.
func AgedImage(ctx context.Context, options Options, out io.Writer) error {
	const mib, block = 1 << 20, 4096
	fmt.Fprintln(out, "| image | disk reads for a MiB | seeks for a MiB | MB/s |\n| --- | --- | --- | --- |")

	run := &scanRun{scanSetup: scanSetup{binary: options.Holdfast}, storageRun: storageRun{ctx: ctx}}
	run.do(func() error { return run.start(0 /* files */) })
	run.do(func() (err error) {
		create := nfsclient.OpenOptions{Create: nfsclient.Guarded, Read: true, Write: true}
		run.file, err = run.client.Open(ctx, run.client.Root(), "image", create)
		return err
	})
	run.transfer(agedImageMiB, mib, true /* write */, func(i int) int64 { return int64(i) * mib })
	run.do(func() error { return run.readImage("new", out) })

	run.holdfast("snapshot", "create", demo.Volume, "before")
	order := rand.New(rand.NewPCG(1, 1)).Perm(agedImageMiB * mib / block)
	run.transfer(len(order)/10, block, true /* write */, func(i int) int64 { return int64(order[i]) * block })
	run.do(func() error { return run.readImage("a tenth overwritten after a snapshot", out) })

	const rest = heal.DefragmentInterval + 2*time.Minute
	run.holdfast("snapshot", "delete", demo.Volume, "before", "--yes=before")
	run.do(func() error {
		fmt.Fprintf(options.Log, "bench: leaving the nodes alone for %v\n", rest)
		wait.Pause(ctx, rest)
		return run.readImage("at rest, without the snapshot", out)
	})
	return errors.Join(run.err, run.close())
}

// readImage reads the file with empty caches, and prints a row of AgedImage.
func (r *scanRun) readImage(state string, out io.Writer) error {
	r.setSpeed(slow.Speed{})
	if err := r.startCold(); err != nil {
		return err
	}
	var before []slow.Counts
	for _, disk := range r.hardDisks {
		before = append(before, disk.Counts())
	}

	began := time.Now()
	buf := make([]byte, 1<<20)
	for off := 0; off < agedImageMiB<<20; {
		count, _, err := r.file.Read(r.ctx, buf, uint64(off))
		if err != nil {
			return err
		}
		if count == 0 {
			return io.ErrUnexpectedEOF
		}
		off += count
	}
	seconds := time.Since(began).Seconds()

	var leader slow.Counts
	for i, disk := range r.hardDisks {
		if counts := disk.Counts().Sub(before[i]); counts.BytesRead > leader.BytesRead {
			leader = counts
		}
	}
	_, err := fmt.Fprintf(out, "| %s | %.1f | %.1f | %.0f |\n", state,
		float64(leader.Reads)/agedImageMiB, float64(leader.Seeks)/agedImageMiB, (agedImageMiB<<20)/seconds/1e6)
	return err
}
