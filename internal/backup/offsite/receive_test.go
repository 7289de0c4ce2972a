package offsite

import (
	"bytes"
	"context"
	"log/slog"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/snapdiff"
)

func TestCrashingReceiverIsTurnedOff(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	none := func() uint64 { return 0 }
	guard := quarantine.Open(quarantine.Config{
		Path: filepath.Join(t.TempDir(), quarantine.FileName), Now: time.Now, Log: log,
		Memory: none, Cached: none, OOMKills: none,
	})
	defer guard.Close()

	jobs := New(quarantine.With(t.Context(), guard), Config{Log: log})
	mirror := &mirrorJob{job: jobs.newJob("mirror", "/m")}

	var crashes int
	var err error
	request := func() {
		defer func() {
			if recover() != nil {
				crashes++
			}
		}()
		err = mirror.answer(t.Context(), func(context.Context) error { panic("injected fault") })
	}
	for range 3 {
		request()
	}

	if crashes != 2 || err == nil {
		t.Errorf("%d crashes and then %v, want 2 and a refusal", crashes, err)
	}
}

// TestNewSenderEndsFormerStream has a new leader resume a transfer while this side is still
// applying the batches of the former one.
func TestNewSenderEndsFormerStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vol := newTestVolume(t, "/m")
		vol.do(dataset.Command{SetMirror: &dataset.SetMirror{Path: "/m", Mirror: true}})
		vol.commit = time.Second
		jobs, _ := vol.lead()
		mirror := &mirrorJob{job: jobs.newJob("mirror", "/m"), spec: config.Mirror{Export: "/m"}}

		begin := func() (cursor []byte) {
			begun, err := mirror.begin(t.Context(), &beginRequest{Export: "/m", Target: "next"})
			check(t, err)
			return begun.Cursor
		}
		// send sends the rest of ten batches, each of which makes the cursor a byte longer.
		send := func(cursor []byte) error {
			var stream bytes.Buffer
			err := writeBatches(&stream, func(write func(*snapdiff.Batch) error) (err error) {
				for n := len(cursor); n < 10 && err == nil; n++ {
					err = write(&snapdiff.Batch{After: make([]byte, n), Cursor: make([]byte, n+1)})
				}
				return err
			})
			if err != nil {
				return err
			}
			return mirror.receive(t.Context(), &streamOptions{Export: "/m", Target: "next", Name: "next"}, &stream)
		}

		start := begin()
		former := make(chan error)
		go func() { former <- send(start) }()
		time.Sleep(2500 * time.Millisecond)

		if err := send(begin()); err != nil {
			t.Errorf("the new sender has failed: %v", err)
		}
		if err := <-former; err == nil {
			t.Error("the former sender has finished the transfer")
		}
	})
}
