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
		t.Fatal(reason)
	}
	o := Options{
		Holdfast: filepath.Join(t.TempDir(), "holdfast"), Version: "4.2", Duration: time.Second, Rounds: 1, Log: t.Output(),
		Profiles: []string{"stretched"}, Servers: []string{"holdfast", "knfsd-async", "drbd", "drbd-fua"}, Workloads: []string{"maildir"},
	}
	if out, err := exec.Command("go", "build", "-o", o.Holdfast, "holdfast/cmd/holdfast").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	reports, err := Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	flushes := func(server string) float64 {
		return reports[0].find(server).figure("maildir", Measurement.flushes).median
	}
	if with, without := flushes("drbd-fua"), flushes("drbd"); with >= without {
		t.Errorf("%.1f flushes for a message with FUA, and %.1f without", with, without)
	}
	for _, c := range reports[0].Servers {
		m := c.Rounds["maildir"][0]
		if known := m.cpu(0) > 0; known != (c.Name == "holdfast") {
			t.Errorf("%s: CPU time %v", c.Name, m.CPUSeconds)
		}
		if durable := float64(m.Disks[0].Flushes) >= m.Ops; durable == (c.Name == "knfsd-async") {
			t.Errorf("%s: %d flushes for %v messages", c.Name, m.Disks[0].Flushes, m.Ops)
		}
	}
}
