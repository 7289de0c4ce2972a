//go:build long

package security

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"holdfast/test/nodetest"
	"holdfast/test/tenant"
)

// TestHostileTenantMemory is TestHostileTenant at full size, against real processes with default
// settings. None may ever have more memory than the manual asks for.
func TestHostileTenantMemory(t *testing.T) {
	program := filepath.Join(t.TempDir(), "holdfast")
	build := exec.CommandContext(t.Context(), "go", "build", "-o", program, "../../../cmd/holdfast")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	// The manual's figure is for a node of this size, whatever the test's machine has.
	t.Setenv("GOMEMLIMIT", "3GiB")

	node := plannedMemory(t, `(\d+) MiB with a full cache`)
	busyVolume := plannedMemory(t, `large extended attributes \| up to (\d+) MiB`)
	backup := plannedMemory(t, `each running backup.* about (\d+) MiB`)

	source, mirror := runHostileTenant(t, program, tenant.Sizes{
		Depth: 10_000, Links: 30_000, Locks: 12_000, HeavyFiles: 160, CrowdedFiles: 16,
		Rounds: 10, ModeChanges: 5_000,
	})

	checkPeakMemory(source, "source", node+busyVolume+backup)
	checkPeakMemory(mirror, "mirror", node+busyVolume)
}

func checkPeakMemory(c *nodetest.Cluster, site string, allowed uint64) {
	for _, n := range c.Nodes {
		peak := c.PeakMemory(n)
		c.T.Logf("node %s of the %s had %d of %d MiB", n.Name, site, peak>>20, allowed>>20)
		if peak > allowed {
			c.T.Errorf("node %s of the %s had %d MiB, want at most the manual's %d",
				n.Name, site, peak>>20, allowed>>20)
		}
	}
}

// plannedMemory returns a figure from the manual, in bytes.
func plannedMemory(t *testing.T, pattern string) uint64 {
	page, err := os.ReadFile("../../../docs/guide/plan-a-cluster.md")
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
