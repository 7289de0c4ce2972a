//go:build long

package node_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
)

// TestHostileTenantMemory is TestHostileTenant at full size, against real processes with default
// settings. None may ever have more memory than the manual asks for.
func TestHostileTenantMemory(t *testing.T) {
	program := filepath.Join(t.TempDir(), "holdfast")
	build := exec.CommandContext(t.Context(), "go", "build", "-o", program, "../../cmd/holdfast")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	allowed := plannedMemory(t, `(\d+) MiB with a full cache`) +
		plannedMemory(t, `many clients write to \| up to (\d+) MiB`)

	source, mirror := runHostileTenant(t, program, tenantSizes{
		depth: 10_000, links: 30_000, locks: 12_000, heavyFiles: 160, crowdedFiles: 16,
		rounds: 10, modeChanges: 5_000,
	})

	for _, n := range slices.Concat(source.Nodes, mirror.Nodes) {
		peak := source.PeakMemory(n)
		t.Logf("node %s at %s had %d of %d MiB", n.Name, n.Peer, peak>>20, allowed>>20)
		if peak > allowed {
			t.Errorf("node %s at %s has exceeded the manual's memory", n.Name, n.Peer)
		}
	}
}

// plannedMemory returns a figure from the manual, in bytes.
func plannedMemory(t *testing.T, pattern string) uint64 {
	page, err := os.ReadFile("../../docs/how-to/plan-a-cluster.md")
	if err != nil {
		t.Fatal(err)
	}
	match := regexp.MustCompile(pattern).FindSubmatch(page)
	if match == nil {
		t.Fatalf("the manual does not say %q", pattern)
	}
	mebibytes, err := strconv.ParseUint(string(match[1]), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return mebibytes << 20
}
