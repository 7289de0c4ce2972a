package capacity

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/volume"
)

// inodeWarning returns what a gauge says about the inodes of replicas on nodes 1, 2 and so on.
func inodeWarning(gauge *Gauge, reports ...peerreport.Space) api.InodeStatus {
	var verdict Verdict
	for i, report := range reports {
		verdict.add(NodeSpace{Node: uint64(i + 1), Space: report}, volume.Footprint{}, true /* paced */)
	}

	name := func(node uint64) string { return fmt.Sprint(node) }
	if inodes := gauge.Describe(&verdict, volume.Footprint{}, true /* leads */, name).Inodes; inodes != nil {
		return *inodes
	}
	return api.InodeStatus{}
}

// withInodesAt describes a roomy disk that has used a percentage of its million usable inodes.
func withInodesAt(percent uint64) peerreport.Space {
	const all = 1e6 + reservedInodes
	return peerreport.Space{Free: 1 << 39, Total: 1 << 40, Files: all - percent*1e4, AllFiles: all}
}

func TestInodeWarnings(t *testing.T) {
	var gauge Gauge
	for _, step := range []struct {
		percent uint64
		want    int
	}{{79, 0}, {80, 80}, {79, 80}, {90, 90}, {89, 90}, {87, 80}, {77, 0}, {79, 0}} {
		got := inodeWarning(&gauge, withInodesAt(10), withInodesAt(step.percent))
		if got.Warning != step.want || (step.want > 0 && !slices.Equal(got.Nodes, []string{"2"})) {
			t.Errorf("at %d %%: got %+v, want the warning %d for node 2", step.percent, got, step.want)
		}
	}

	got := inodeWarning(new(Gauge), withInodesAt(91), withInodesAt(85), withInodesAt(95))
	if !slices.Equal(got.Nodes, []string{"1", "3"}) || got.Available != 50_000 {
		t.Errorf("got %+v, want nodes 1 and 3, and the figures of node 3", got)
	}

	report, fast := withInodesAt(10), withInodesAt(85)
	report.Fast = peerreport.FastSpace{Free: fast.Free, Total: fast.Total, Files: fast.Files, AllFiles: fast.AllFiles}
	if got := inodeWarning(new(Gauge), report); !got.FastPart || got.Warning != api.SpaceLow {
		t.Errorf("got %+v, want the first warning for the fast part", got)
	}
}

// TestNoWarningOfDynamicInodes has file systems that hold a billion files and are 99 % full.
func TestNoWarningOfDynamicInodes(t *testing.T) {
	const free, files = 10 << 30, 1e9
	for name, inodes := range map[string]Inodes{
		"Btrfs":                 {},
		"ZFS and XFS":           {Free: free / 512, Total: files + free/512},
		"XFS with large inodes": {Free: free / 2048, Total: files + free/2048},
		"unlimited":             {Free: math.MaxUint64 - files, Total: math.MaxUint64},
	} {
		report := peerreport.Space{Free: free, Total: 100 * free, Files: inodes.Free, AllFiles: inodes.Total}
		if got := inodeWarning(new(Gauge), report); got.Warning != 0 {
			t.Errorf("%s: got %+v, want no warning", name, got)
		}
	}
}

// TestBlocksReservedForRoot takes an ext4 of 1000 GiB that df(1) shows as 79 % full.
func TestBlocksReservedForRoot(t *testing.T) {
	own := NodeSpace{Node: 1, Space: peerreport.Space{Total: 1000 << 30, Free: 200 << 30, Unusable: 50 << 30}}
	verdict := Decide(own, volume.Footprint{}, &core.Status{})
	status := new(Gauge).Describe(&verdict, volume.Footprint{}, true /* leads */, func(uint64) string { return "a" })

	if used := status.Disk().Used; used != 750<<30 || status.UsedPercent != 79 || status.Warning != 0 {
		t.Errorf("got %d GiB used, %d %% and the warning %d, want 750, 79 and none",
			used>>30, status.UsedPercent, status.Warning)
	}
}
