package grouprunner

import (
	"log/slog"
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
		t.Skip("the package fence-agents is not installed")
	}
	power := filepath.Join(t.TempDir(), "power")
	if err := os.WriteFile(power, []byte("on"), 0o600); err != nil {
		t.Fatal(err)
	}
	o := newOffice()
	device := config.Fence{Agent: "fence_dummy", With: []string{"type=file", "status_file=" + power}}
	o.answer.Fences = []failover.Fence{{Node: 2, Device: device}, {Node: 3, Device: config.Fence{Agent: "fence_none"}}}
	m := start(t, t.TempDir(), o, nil)
	found := func(node uint64, is func(f failover.FenceReport) bool) func(r *failover.Report) bool {
		return func(r *failover.Report) bool {
			for _, f := range r.Fences {
				if f.Node == node {
					return is(f)
				}
			}
			return false
		}
	}
	o.await(t, "a look at the device", found(2, func(f failover.FenceReport) bool { return f.Problem == "" }))
	o.await(t, "a look at one that is not there", found(3, func(f failover.FenceReport) bool {
		return strings.Contains(f.Problem, "install the fence-agents package")
	}))
	o.set(func() { o.answer.Fences = []failover.Fence{{Node: 2, Device: device, Order: "1-1", StayOff: true}} })
	o.await(t, "the machine to be off", found(2, func(f failover.FenceReport) bool { return f.Order == "1-1" && f.Done }))
	o.set(func() { o.answer.Fences = []failover.Fence{{Node: 2, Device: device, StayOff: true}} })
	o.await(t, "the next look at the device", found(2, func(f failover.FenceReport) bool { return f.Order == "" }))
	if b, err := os.ReadFile(power); string(b) != "off" {
		t.Errorf("the machine is to stay off, and the power is %s: %v", b, err)
	}
	m.end(t) // waits until the machine is on again
	if b, err := os.ReadFile(power); string(b) != "on" {
		t.Errorf("the power is %s: %v", b, err)
	}
}

// TestFenceFails checks that a machine counts as off only if the device confirms it after the
// power-off.
func TestFenceFails(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	r := &Runner{cfg: Config{FenceAgents: dir, Log: slog.New(slog.DiscardHandler)}}
	for _, tt := range []struct {
		name, off, status string
		done              bool
	}{
		{"off", "exit 0", "exit 2", true},
		{"goes-on", "exit 0", "exit 0", false},
		{"refuses", "exit 1", "exit 2", false},
		{"silent", "exit 0", "exit 1", false},
		{"killed", "exit 0", "kill -9 $$", false},
	} {
		script := "#!/bin/sh\nread -r line\nread -r ip\n[ \"$ip\" = ip=10.0.0.9 ] || exit 3\ncase $line in action=off) " + tt.off + " ;; action=status) " + tt.status + " ;; esac\n"
		if err := os.WriteFile(filepath.Join(dir, "fence_"+tt.name), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
		if got := r.turnOff(t.Context(), &config.Fence{Agent: "fence_" + tt.name, With: []string{"ip=10.0.0.9"}}); got.Done != tt.done || got.Done == (got.Problem != "") {
			t.Errorf("%s: %+v", tt.name, got)
		}
	}
}

// TestTurnOnAgain makes a device fail on the first attempt.
func TestTurnOnAgain(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "fence_busy"), []byte("#!/bin/sh\n! mkdir $0.tried\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	r := &Runner{cfg: Config{FenceAgents: dir}}
	if err := r.turnOn(t.Context(), &config.Fence{Agent: "fence_busy"}); err != nil {
		t.Error(err)
	}
}
