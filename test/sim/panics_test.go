package sim

import (
	"strings"
	"testing"

	"holdfast/internal/base/invariants"
)

func TestFaultsDoNotExcuseViolations(t *testing.T) {
	t.Parallel()
	const want = "deliberate violation"
	world := New(Config{Seed: 1})
	world.after(100*msec, func() {
		node := world.nodes[0]
		node.faulty = true
		defer node.up.catch()
		invariants.Failf(want)
	})

	if err := world.Run(); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("the run ended with %v, want an error with %q", err, want)
	}
}
