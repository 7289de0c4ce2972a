package offsite

import (
	"context"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"holdfast/internal/server/quarantine"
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
