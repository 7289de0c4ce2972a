//go:build bench

package bench

import (
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"holdfast/test/lab"
)

// TestFlushesAreCounted runs the benchmark on both kinds of machine. Run verifies the delays.
func TestFlushesAreCounted(t *testing.T) {
	if reason := lab.Missing() + missing("ping", "mount.nfs", "rpc.nfsd", "drbdadm"); reason != "" {
		t.Fatalf("the benchmark cannot run here: %s", reason)
	}

	options := Options{
		Holdfast:  filepath.Join(t.TempDir(), "holdfast"),
		Version:   "4.2",
		Duration:  time.Second,
		Rounds:    1,
		Log:       t.Output(),
		Profiles:  []string{"stretched"},
		Servers:   []string{"holdfast", "knfsd-async", "drbd", "drbd-fua"},
		Workloads: []string{"maildir"},
	}
	build := exec.Command("go", "build", "-o", options.Holdfast, "holdfast/cmd/holdfast")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build holdfast: %v: %s", err, out)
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

	for _, server := range reports[0].Servers {
		round := server.Rounds["maildir"][0]
		if known := round.cpu(0) > 0; known != (server.Name == "holdfast") {
			t.Errorf("%s: got the CPU time %v, want one for holdfast and no other server",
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
