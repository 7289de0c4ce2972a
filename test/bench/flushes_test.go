//go:build bench

package bench

import (
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"holdfast/test/lab"
)

func buildHoldfast(t *testing.T) (binary string) {
	binary = filepath.Join(t.TempDir(), "holdfast")
	build := exec.Command("go", "build", "-o", binary, "holdfast/cmd/holdfast")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build holdfast: %v: %s", err, out)
	}
	return binary
}

// TestLimitsHold checks that no server gets more than its link and its share of a CPU. A busy
// machine only keeps them further below.
func TestLimitsHold(t *testing.T) {
	const megabits, percent = 400, 20
	options := Options{
		Holdfast:     buildHoldfast(t),
		Version:      "4.2",
		Rounds:       1,
		Log:          t.Output(),
		Profiles:     []string{"gigabit"},
		Servers:      []string{"holdfast", "ganesha"},
		Workloads:    []string{"large-write"},
		LinkMegabits: megabits,
		CPUPercent:   percent,
	}
	reports, err := Run(t.Context(), options)
	if err != nil {
		t.Fatal(err)
	}

	for _, server := range reports[0].Servers {
		round := server.Rounds["large-write"][0]
		if got := round.rate() * 8 * (1 << 20) / 1e6; got > megabits {
			t.Errorf("%s has received %.0f Mbit/s, want at most %d", server.Name, got, megabits)
		}

		// The kernel counts CPU time in ticks, and the lab reads it a little early and late.
		for _, seconds := range round.CPUSeconds {
			if got := 100 * seconds / round.Seconds; got > 1.25*percent {
				t.Errorf("%s has used %.0f%% of a CPU, want %d%%", server.Name, got, percent)
			}
		}
	}
}

// TestFlushesAreCounted runs the benchmark on both kinds of machine. Run verifies the delays.
func TestFlushesAreCounted(t *testing.T) {
	if reason := lab.Missing() + missing("ping", "mount.nfs", "rpc.nfsd", "drbdadm", "ganesha.nfsd"); reason != "" {
		t.Fatalf("the benchmark cannot run here: %s", reason)
	}

	options := Options{
		Holdfast:  buildHoldfast(t),
		Version:   "4.2",
		Duration:  time.Second,
		Rounds:    1,
		Log:       t.Output(),
		Profiles:  []string{"stretched"},
		Servers:   []string{"holdfast", "knfsd-async", "drbd", "drbd-fua", "ganesha"},
		Workloads: []string{"maildir"},
	}
	reports, err := Run(t.Context(), options)
	if err != nil {
		t.Fatal(err)
	}

	flushes := func(server string) float64 {
		return reports[0].find(server).figure("maildir", Measurement.flushes).median
	}
	with := flushes("drbd-fua")
	without := flushes("drbd")
	if with >= without {
		t.Errorf("%.1f flushes for a message with FUA, want fewer than the %.1f without", with, without)
	}

	// Creating, syncing and renaming take a flush each.
	if got := flushes("ganesha"); got < 3 {
		t.Errorf("Ganesha has made %.1f flushes for a message, want at least 3", got)
	}

	for _, server := range reports[0].Servers {
		round := server.Rounds["maildir"][0]
		onHost := server.Name == "holdfast" || server.Name == "ganesha"
		if known := round.cpu(0) > 0; known != onHost {
			t.Errorf("%s: got the CPU time %v, want one for the servers on the host and no others",
				server.Name, round.CPUSeconds)
		}

		durable := float64(round.Disks[0].Flushes) >= round.Ops
		wantDurable := server.Name != "knfsd-async"
		if durable != wantDurable {
			t.Errorf("%s: got %d flushes for %v messages, want at least one for each: %v",
				server.Name, round.Disks[0].Flushes, round.Ops, wantDurable)
		}
	}
}
