package alert

import (
	"slices"
	"strings"
	"testing"

	"holdfast/client/api"
)

// inodesAt uses a percentage of the 1000 inodes of node b's disk or fast part.
func inodesAt(percent uint64, fastPart bool) func(*api.Status) {
	return func(s *api.Status) {
		inodes := &api.InodeStatus{Nodes: []string{"b"}, FastPart: fastPart, Used: 10 * percent}
		inodes.Available = 1000 - inodes.Used
		inodes.Warning = inodes.Fill().Warning(0)
		s.Volumes[0].Space.Inodes = inodes
	}
}

// quotaAt stores some bytes in an export that has a quota of 100 GiB.
func quotaAt(bytes uint64, claim string) func(*api.Status) {
	return summary(api.DatasetSummary{ExportQuotas: []api.QuotaUse{
		{Path: "/home", Claim: claim, Used: api.Usage{Bytes: bytes}, Limit: api.Usage{Bytes: 100 << 30}},
	}})
}

// onlyAlert returns the alert of a status that must have exactly one.
func onlyAlert(t *testing.T, s *api.Status) api.Alert {
	t.Helper()
	alerts, _ := judged(s)
	if len(alerts) != 1 {
		t.Fatalf("got the alerts %+v, want one", alerts)
	}
	return alerts[0]
}

// TestWorstShortageOfDisk checks which alert a disk has when both bytes and inodes are short, and
// when it may advise the deletion of a snapshot.
func TestWorstShortageOfDisk(t *testing.T) {
	for _, tt := range []struct {
		name                   string
		bytes, inodes          uint64 // in percent
		code                   string
		aboutInodes, deletesIt bool
	}{
		{"the first warning destroys nothing", 80, 0, codeSpaceLow, false, false},
		{"nor does it just below the second", 89, 0, codeSpaceLow, false, false},
		{"the second warning", 90, 0, codeNearlyFull, false, true},
		{"bytes are scarcer", 90, 85, codeNearlyFull, false, true},
		{"both are as scarce", 90, 90, codeNearlyFull, false, true},
		{"inodes are scarcer", 85, 90, codeNearlyFull, true, false},
		{"only inodes are scarce", 10, 95, codeNearlyFull, true, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := healthy()
			diskAt(tt.bytes)(s)
			inodesAt(tt.inodes, false /* fastPart */)(s)
			s.Volumes[0].Datasets.Snapshots = 1
			s.Volumes[0].Datasets.Reclaim = &api.Reclaim{Path: "/home", Name: "old", Bytes: 500 << 30}

			got := onlyAlert(t, s)
			if got.Code != tt.code || strings.Contains(got.Text, "inodes") != tt.aboutInodes ||
				strings.Contains(got.Remedy, "snapshot") != tt.deletesIt {
				t.Errorf("got %+v, want %s, about inodes: %t, deleting a snapshot: %t",
					got, tt.code, tt.aboutInodes, tt.deletesIt)
			}
		})
	}
}

// TestFirstWarningKeepsSnapshots has snapshots that hold most of the space.
func TestFirstWarningKeepsSnapshots(t *testing.T) {
	reclaim := &api.Reclaim{Path: "/home", Name: "old", Bytes: 600 << 30}
	for name, fill := range map[string]func(*api.Status){"disk": diskAt(80), "size": usedOf(80, reclaim)} {
		t.Run(name, func(t *testing.T) {
			s := healthy()
			fill(s)
			s.Volumes[0].Datasets = &api.DatasetSummary{Snapshots: 1, SnapshotBytes: 600 << 30, Reclaim: reclaim}

			got := onlyAlert(t, s)
			deletes := strings.Contains(got.Remedy, "snapshot remove") || strings.Contains(got.Remedy, "delet")
			if deletes || !strings.Contains(got.Detail, "snapshots would free") {
				t.Errorf("got %+v, want a detail that names the snapshots, and a remedy that keeps them", got)
			}
		})
	}
}

// TestKeyVolume has two sets of disks, each of which two volumes share.
func TestKeyVolume(t *testing.T) {
	for code, space := range map[string]api.SpaceStatus{
		codeSpaceLow:   {Node: "a", Warning: api.SpaceLow},
		codeNearlyFull: {Node: "a", Warning: api.SpaceNearlyFull},
		codeFull:       {Node: "a", Full: true},
	} {
		s := healthy()
		s.Volumes = []api.VolumeStatus{
			volume("main", 3, "a", "b", "c"), volume("two", 3, "a", "b", "c"),
			volume("db", 2, "a", "b", "w"), volume("logs", 2, "a", "b", "w"),
		}
		for i := range s.Volumes {
			s.Volumes[i].Space = space
		}

		alerts, _ := judged(s)
		var keys []string
		for i := range alerts {
			keys = append(keys, alerts[i].Code+" "+KeyVolume(&alerts[i]))
		}
		slices.Sort(keys)
		if want := []string{code + " db", code + " main"}; !slices.Equal(keys, want) {
			t.Errorf("got the keys %q, want %q", keys, want)
		}
	}

	if got := KeyVolume(&api.Alert{Code: codeDiskFull, Node: "a", Affects: []string{"main"}}); got != "" {
		t.Errorf("an alert about a node: got the volume %q, want none", got)
	}
}

func TestExportQuotaSeverity(t *testing.T) {
	for _, tt := range []struct {
		name        string
		bytes       uint64
		claim       string
		want        api.Severity
		cannotWrite bool
	}{
		{"below the warning", 90<<30 - 1, "", api.SeverityOK, false},
		{"at the warning", 90 << 30, "", api.SeverityAttention, false},
		{"room for a write", 100<<30 - 1<<20, "", api.SeverityAttention, false},
		{"no room for a write", 100<<30 - 900<<10, "", api.SeverityAttention, true},
		{"beyond the quota", 120 << 30, "", api.SeverityAttention, true},
		{"a full claim", 100 << 30, "shop/db", api.SeverityAttention, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := healthy()
			quotaAt(tt.bytes, tt.claim)(s)
			Fill(s)

			cannotWrite := len(s.Alerts) > 0 && strings.Contains(s.Alerts[0].Text, "cannot write")
			if s.Verdict.Severity != tt.want || cannotWrite != tt.cannotWrite {
				t.Errorf("got %v and %+v, want %s, refusing writes: %t", s.Verdict, s.Alerts, tt.want, tt.cannotWrite)
			}
			if s.Volumes[0].Down || strings.Contains(s.Verdict.Text, "no response") {
				t.Errorf("got %v and Down = %t, want a volume that responds", s.Verdict, s.Volumes[0].Down)
			}
		})
	}
}
