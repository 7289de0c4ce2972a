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
		Holdfast: filepath.Join(t.TempDir(), "holdfast"), Version: "4.2", Delegations: "none", Duration: time.Second, Rounds: 1, Log: t.Output(),
		Profiles: []string{"cloud"}, Servers: []string{"holdfast", "knfsd-async", "drbd"}, Workloads: []string{"maildir"},
	}
	if out, err := exec.Command("go", "build", "-o", o.Holdfast, "holdfast/cmd/holdfast").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	reports, err := Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range reports[0].Servers {
		m, _ := c.median("maildir")
		if durable := float64(m.Disks[0].Flushes) >= m.Ops; durable == (c.Name == "knfsd-async") {
			t.Errorf("%s: %d flushes for %v messages", c.Name, m.Disks[0].Flushes, m.Ops)
		}
	}
}
