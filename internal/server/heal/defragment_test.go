package heal

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/volume"
)

// scatteredOwner has a file that takes a minute to defragment, and records where each Defragmenter
// has started.
type scatteredOwner struct {
	*testReplica
	full   atomic.Bool
	starts []passStart
	block  uint64
	stops  int
}

type passStart struct{ since, block uint64 }

func (o *scatteredOwner) MayDefragment() bool { return !o.full.Load() }
func (o *scatteredOwner) Stop()               { o.stops++ }

func (o *scatteredOwner) NewDefragmenter(since uint64, from volume.DefragmentPosition) Defragmenter {
	o.starts = append(o.starts, passStart{since: since, block: from.Block})
	o.block = from.Block
	return o
}

func (o *scatteredOwner) Step(context.Context) (volume.DefragmentStep, error) {
	o.block++
	if len(o.starts) == 1 && o.block == 9 {
		o.full.Store(true)
	}
	resume := volume.DefragmentPosition{Block: o.block}
	return volume.DefragmentStep{Bytes: 1 << 20, MovedBytes: 1 << 20, Resume: resume, Done: o.block == 60}, nil
}

func TestDefragmentationSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replica := sealed(t, 4096)
		owner := &scatteredOwner{testReplica: replica}
		run := func(what string, d time.Duration, want ...passStart) {
			t.Helper()
			before := len(owner.starts)
			replica.open(replica.Volume) // a restart
			replica.Owner = owner
			replica.runFor(t, d)
			if got := owner.starts[before:]; !slices.Equal(got, want) {
				t.Fatalf("%s: got the passes %+v, want %+v", what, got, want)
			}
		}

		run("just after a start", DefragmentInterval/2)
		run("until the disk is full", 2*DefragmentInterval, passStart{})
		if owner.stops != 1 {
			t.Errorf("the pass was stopped %d times, want once", owner.stops)
		}

		// This change falls within the first pass, which may have missed it.
		first := replica.Volume.Applied()
		must(t, replica.Propose(volume.EntryMark, nil))
		owner.full.Store(false)
		run("with space again", time.Minute, passStart{block: 10})

		run("during the rest", defragmentRest/2*time.Minute)
		run("after the rest", defragmentRest/2*time.Minute, passStart{since: first})
		run("without changes", 2*defragmentRest*time.Minute)
	})
}
