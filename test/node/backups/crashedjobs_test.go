package backups

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/internal/server/quarantine"
	"holdfast/internal/storage/store"
	"holdfast/test/nodetest"
)

// scrubbedStore calls onScrub when the scrub reads it. No other job reads up to the last key.
type scrubbedStore struct {
	store.Store
	onScrub func()
}

func (s scrubbedStore) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	if bytes.Equal(hi, []byte{0xff}) {
		s.onScrub()
	}
	return s.Store.Scan(lo, hi, fn)
}

// TestCrashingJobIsTurnedOff has a scrub that panics whenever it runs, and follows the alert.
func TestCrashingJobIsTurnedOff(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var fixed atomic.Bool
		var scrubs atomic.Int32
		tuning := nodetest.SmallLogs
		tuning.Store = func(_, _ string, st store.Store) store.Store {
			return scrubbedStore{st, func() {
				scrubs.Add(1)
				if !fixed.Load() {
					panic("injected fault")
				}
			}}
		}
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode, Tuning: tuning, Panics: true})
		server := c.Nodes[0]
		file := filepath.Join(server.Dir, quarantine.FileName)

		awaitAlert := func() {
			t.Helper()
			c.ExpectAlert(server, "job-off")
			nodetest.Await(t, func() bool {
				found := c.Alerts(server, "job-off")
				return len(found) == 1 && strings.Contains(found[0].Text, "the scrub of volume v") &&
					strings.Contains(found[0].Remedy, file)
			}, func() string { return "no alert names the job and the file" })
		}
		awaitAlert()
		c.Kill(server)
		c.Start(server)
		awaitAlert()

		client := c.Mount("3", "/data")
		c.MustWrite(client, "f", []byte("served"))
		time.Sleep(time.Minute)
		c.MustRead(client, "f", []byte("served"))
		if got := scrubs.Load(); got != 2 {
			t.Fatalf("the scrub has crashed %d times, want 2", got)
		}

		fixed.Store(true)
		c.Must(os.Remove(file))
		nodetest.Await(t, func() bool {
			return scrubs.Load() > 2 && len(c.Alerts(server, "job-off")) == 0
		}, func() string { return "the job stays off" })
	})
}
