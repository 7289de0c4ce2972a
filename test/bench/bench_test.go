package bench

import (
	"maps"
	"strings"
	"testing"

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
