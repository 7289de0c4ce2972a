package evidence

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
)

// TestNoFieldHoldsFreeText keeps a later change from adding a field that could carry a name.
func TestNoFieldHoldsFreeText(t *testing.T) {
	var check func(path string, typ reflect.Type)
	check = func(path string, typ reflect.Type) {
		switch typ.Kind() {
		case reflect.Bool, reflect.Int, reflect.Int64, reflect.Uint64, reflect.Float64:
		case reflect.Pointer, reflect.Slice:
			check(path, typ.Elem())
		case reflect.Struct:
			for _, field := range reflect.VisibleFields(typ) {
				check(path+"."+field.Name, field.Type)
			}
		default:
			if typ != reflect.TypeFor[Word]() {
				t.Errorf("%s: got the type %v, want a number or a Word", path, typ)
			}
		}
	}
	check("Report", reflect.TypeFor[Report]())
}

// TestDescribeNodes covers what a test's real nodes lack: custom builds, named disks, and the
// findings of release 1.0.
func TestDescribeNodes(t *testing.T) {
	disks := []api.DiskStatus{{Name: "zebra", Path: "/zebra", Fast: &api.FastStatus{Path: "/zebra-ssd"}}}
	status := &api.Status{Nodes: []api.NodeStatus{
		{Name: "zebra1", Role: "data", Zone: "zebra", Release: "1.1.0+zebra", Disks: disks},
		{Name: "zebra2", Role: "data", Release: "1.0.0"},
	}}
	describe := describer{status: status, volume: &api.VolumeStatus{Disk: "zebra", Members: []string{"zebra1"}}}

	findings := []api.Finding{{ID: "fast:/zebra", Status: api.FindingWarning, Found: "zebra"}}
	for id, facts := range map[string]api.MachineFacts{
		"cpu":                   {Cores: 4, Architecture: "arm64"},
		"memory":                {MemoryBytes: 8 << 30},
		"kernel":                {Kernel: "6.12.9-zebra"},
		"peers":                 {RoundTrips: map[string]time.Duration{"zebra2": time.Millisecond}},
		"fsync":                 {DiskKind: "virtual"},
		"fsync:zebra":           {DiskKind: "rotating", Flush: 12 * time.Millisecond},
		"filesystem:zebra":      {Filesystem: "xfs"},
		"fsync:/zebra-ssd":      {DiskKind: "nvme", Flush: 50 * time.Microsecond},
		"filesystem:/zebra-ssd": {Filesystem: "zebrafs"},
	} {
		findings = append(findings, api.Finding{ID: id, Status: api.FindingOK, Facts: &facts})
	}
	report := Report{Nodes: []Node{
		describe.node(&status.Nodes[0], findings),
		describe.node(&status.Nodes[1], []api.Finding{{ID: "cpu", Status: api.FindingOK}}),
	}}

	want := "| 1 | data, zone 1 | 1.1.0 (unreleased) | 4 x arm64 | 8.0 GiB | 6.12.9 | " +
		"xfs on rotating, flush 12 ms; fast part: other on nvme, flush 0.05 ms | " +
		"1.00 ms to node 2 | 9 passed, fast: warning |\n" +
		"| 2 | data, not used by the volume | 1.0.0 | ? | ? | ? | ? |  | 1 passed |\n"
	if got := report.Markdown(); !strings.Contains(got, want) {
		t.Errorf("got:\n%s\nwant the rows:\n%s", got, want)
	}

	encoded, err := json.Marshal(report)
	if err != nil || strings.Contains(string(encoded), "zebra") {
		t.Errorf("got %s and %v, want JSON without names", encoded, err)
	}
}
