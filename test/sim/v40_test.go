package sim

import (
	"testing"
	"time"
)

// TestV40ClientsWork checks that ordinary runs have NFSv4.0 clients that reach their own check.
func TestV40ClientsWork(t *testing.T) {
	t.Parallel()
	for seed := range uint64(20) {
		stats := run(t, Config{Seed: seed, Duration: 2 * time.Second}).Stats()
		if stats.Repeated > 0 {
			return
		}
	}
	t.Error("no NFSv4.0 client has repeated a request in 20 runs, want at least one")
}
