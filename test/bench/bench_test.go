package bench

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/test/lab"
	"holdfast/test/lab/slow"
)

func TestPrint(t *testing.T) {
	chosen, err := choose("server", servers, []string{"guest", "drbd"})
	if err != nil {
		t.Fatal(err)
	}
	r := &Report{Workloads: []string{"untar", "build"}}
	rounds := map[string][]float64{"drbd": {100}, "guest-before": {600}, "guest": {900, 100, 300}}
	for _, s := range withBuilds(chosen, Options{Against: "old"}) {
		for _, ops := range rounds[s.name] {
			r.column(s, Delays{FlushMS: 2.5}).add("untar", Measurement{Ops: ops, Seconds: 1, Disks: []slow.Counts{{Flushes: 600}}, Requests: map[string]int{"OPEN": 200, "CLOSE": 100}})
		}
	}
	var out strings.Builder
	if err := r.Print(&out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"| per second | drbd | guest-before | guest |", "| untar, files | 100 | 600 | 300 (0.50, 3.00) |", "| build, sources | - | - | - |",
		"| untar | 6.00 / 3.0 | 1.00 / 0.5 | 2.00 / 1.0 |", "| flushed write, ms | 2.50 |",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the tables lack %q:\n%s", want, out.String())
		}
	}
}

func TestCountRequests(t *testing.T) {
	const mount = "device a:/ mounted on /mnt/1 with fstype nfs4\n\tage:\t7\n\tper-op statistics\n\t        READ: 3 3 0 1\n\t       WRITE: 1 1 0 1\n\n"
	if got, want := countRequests(mount+mount), map[string]int{"READ": 6, "WRITE": 2}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestUnknownNames(t *testing.T) {
	for _, o := range []Options{{Profiles: []string{"tape"}}, {Servers: []string{"samba"}}, {Workloads: []string{""}}} {
		if _, err := Run(t.Context(), o); err == nil || !strings.Contains(err.Error(), "there is no") {
			t.Errorf("%+v: %v", o, err)
		}
	}
}

// TestFlushesAreCounted runs the benchmark on both kinds of machine. Run verifies the delays.
func TestFlushesAreCounted(t *testing.T) {
	if os.Getenv("LAB_LONG") == "" {
		t.Skip("boots guests; set LAB_LONG")
	}
	if reason := lab.Missing() + missing("ping", "mount.nfs", "rpc.nfsd", "drbdadm"); reason != "" {
		t.Skip(reason)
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
