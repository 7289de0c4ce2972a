//go:build !race

package metrics

import (
	"testing"
	"time"
)

// TestAnsweredDoesNotAllocate checks that counting requests is cheap enough for the hot path.
func TestAnsweredDoesNotAllocate(t *testing.T) {
	clients, _ := sampleHandler()
	if n := testing.AllocsPerRun(100, func() { clients.CountAnswered(NFS4, 38, time.Millisecond, "") }); n > 0 {
		t.Errorf("got %v allocations for each request, want 0", n)
	}
}
