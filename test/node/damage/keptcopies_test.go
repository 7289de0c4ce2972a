package damage

import (
	"strings"
	"sync/atomic"
	"testing"

	"holdfast/internal/cluster"
	"holdfast/internal/server/capacity"
	"holdfast/test/nodetest"
)

// TestRebuildNeedsSpace checks that a rebuild does not start if the old and the new copy would not
// both fit.
func TestRebuildNeedsSpace(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var free atomic.Uint64
		free.Store(1 << 40)
		tuning := nodetest.WithSpace(func(string) (uint64, uint64, error) { return free.Load(), 1 << 41, nil })
		c := nodetest.NewWithVolume(t, nodetest.Options{Tuning: tuning})
		c.MustWrite(c.Mount("3", "/data"), "f", make([]byte, 1<<20))
		c.AwaitInSync(3)

		free.Store(capacity.KeptFree)
		defer free.Store(1 << 40)
		leader := c.Leader()
		cmd := cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: c.Other(leader).Name}}
		if _, err := leader.API().Do(c.Context(), cmd); err == nil || !strings.Contains(err.Error(), "--discard") {
			t.Errorf("a rebuild without space: got %v, want a refusal that suggests --discard", err)
		}
	})
}
