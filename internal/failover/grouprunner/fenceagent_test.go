//go:build long

package grouprunner

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// TestFenceAgent runs a real agent from the fence-agents package, passing the power-off request on
// standard input.
func TestFenceAgent(t *testing.T) {
	t.Parallel()
	if _, err := os.Stat("/usr/sbin/fence_dummy"); err != nil {
		t.Fatal("the package fence-agents is not installed")
	}

	power := filepath.Join(t.TempDir(), "power")
	if err := os.WriteFile(power, []byte("on"), 0o600); err != nil {
		t.Fatal(err)
	}
	fake := newOffice()
	device := config.Fence{Agent: "fence_dummy", With: []string{"type=file", "status_file=" + power}}
	fake.answer.Fences = []failover.Fence{
		{Node: 2, Device: device},
		{Node: 3, Device: config.Fence{Agent: "fence_none"}},
	}
	fencer := start(t, t.TempDir(), fake, nil)

	found := func(node uint64, matches func(f failover.FenceReport) bool) func(r *failover.Report) bool {
		return func(r *failover.Report) bool {
			for _, f := range r.Fences {
				if f.Node == node {
					return matches(f)
				}
			}
			return false
		}
	}

	fake.await(t, "a look at the device", found(2, func(f failover.FenceReport) bool { return f.Problem == "" }))
	fake.await(t, "a look at one that is not there", found(3, func(f failover.FenceReport) bool {
		return strings.Contains(f.Problem, "install the fence-agents package")
	}))

	fake.set(func() { fake.answer.Fences = []failover.Fence{{Node: 2, Device: device, Order: "1-1", StayOff: true}} })
	fake.await(t, "the machine to be off", found(2, func(f failover.FenceReport) bool {
		return f.Order == "1-1" && f.Done
	}))
	fake.set(func() { fake.answer.Fences = []failover.Fence{{Node: 2, Device: device, StayOff: true}} })
	fake.await(t, "the next look at the device", found(2, func(f failover.FenceReport) bool { return f.Order == "" }))
	if b, err := os.ReadFile(power); string(b) != "off" {
		t.Errorf("the power with StayOff: got %q, %v; want off", b, err)
	}

	fencer.end(t) // waits until the machine is on again
	if b, err := os.ReadFile(power); string(b) != "on" {
		t.Errorf("the power after the runner has ended: got %q, %v; want on", b, err)
	}
}
