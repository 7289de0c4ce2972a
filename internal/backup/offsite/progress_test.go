package offsite

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/memory"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

func TestEndIsEstimated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const batches = 12
		vol := newTestVolume(t, "/a")
		vol.fill("/a", batches, 1<<20)
		vol.addJob()
		vol.pace = time.Minute

		wantEnd := func(what, text string, seconds float64, want time.Time) {
			t.Helper()
			got := time.Now().Add(time.Duration(seconds) * time.Second)
			if got.Sub(want).Abs() > vol.pace || !strings.HasSuffix(text, " left") {
				t.Errorf("%s: got %q and the end %v, want the time left until %v", what, text, got, want)
			}
		}

		end := time.Now().Add(batches * vol.pace)
		for _, what := range []string{"a backup", "a resumed backup"} {
			jobs, stop := vol.lead()
			time.Sleep(3*vol.pace + time.Second)
			state := backupState(jobs)
			wantEnd(what, state.Progress, state.Remaining, end)
			stop()
			end = end.Add(vol.pace) // a batch was lost
		}

		jobs, _ := vol.lead()
		time.Sleep(time.Hour)
		if state := backupState(jobs); state.Remaining != 0 {
			t.Errorf("a finished backup has %v seconds left, want none", state.Remaining)
		}

		end = time.Now().Add(batches * vol.pace)
		vol.contended = true
		time.AfterFunc(5*vol.pace+time.Second, func() {
			status := jobs.Restores()[0]
			wantEnd("a restore", status.Progress, status.Remaining, end)
		})
		_, err := jobs.Restore(t.Context(), api.BackupRestoreRequest{Path: "/a", To: "/b"}, quiet)
		check(t, err)
	})
}

// groupingVolume notes the largest group of entries, and refuses the second of the first as busy.
type groupingVolume struct {
	*testVolume
	largest int
}

func (v *groupingVolume) TryExecAll(ctx context.Context, kind volume.EntryKind, payloads [][]byte) (int, error) {
	isFirst := v.largest == 0
	v.largest = max(v.largest, len(payloads))
	if !isFirst {
		return v.testVolume.TryExecAll(ctx, kind, payloads)
	}

	count, _ := v.testVolume.TryExecAll(ctx, kind, slices.Delete(slices.Clone(payloads), 1, 2))
	return count, schema.Refuse(cause.Busy, "busy")
}

func TestBatchesAreGrouped(t *testing.T) {
	for contended, want := range map[bool]int{false: 8, true: 0} {
		synctest.Test(t, func(t *testing.T) {
			vol := &groupingVolume{testVolume: newTestVolume(t, "/a")}
			vol.pace = time.Second
			vol.contended = contended
			vol.do(dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: "/a", ID: "t"}})

			var cursor []byte
			produce := func(write func(*snapdiff.Batch) error) (err error) {
				for i := byte(0); i < 30 && err == nil; i++ {
					err = write(&snapdiff.Batch{Path: "/a", Transfer: "t", After: cursor, Cursor: []byte{i}})
					cursor = []byte{i}
				}
				return err
			}
			jobs := New(t.Context(), Config{Volume: vol})
			check(t, jobs.applyBatches(t.Context(), memory.Restore, produce, func(snapdiff.Amount) {}))

			vol.do(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: "/a", ID: "t", Cursor: cursor}})
			if vol.largest != want {
				t.Errorf("contended=%t: the largest group has %d batches, want %d", contended, vol.largest, want)
			}
		})
	}
}
