package alert

import (
	"strings"
	"testing"

	"holdfast/client/api"
)

// TestRebuildNeedsSpareBytes checks that no automatic rebuild is promised that would not fit.
func TestRebuildNeedsSpareBytes(t *testing.T) {
	const used, reserve = 10 << 30, 1 << 30
	volume := &api.VolumeStatus{UsedBytes: used, Replicas: make([]api.ReplicaStatus, 2)}
	volume.Space.ReserveBytes = reserve

	for spare, want := range map[uint64]bool{RebuildSpareBytes - 1: true, RebuildSpareBytes: false} {
		disk := api.DiskStatus{TotalBytes: 1 << 40, FreeBytes: used + reserve + spare}
		status := &view{Status: &api.Status{Nodes: []api.NodeStatus{{Name: "a", Disks: []api.DiskStatus{disk}}}}}
		if got := status.lacksRoomToRebuild(volume, "a"); got != want {
			t.Errorf("with %d bytes to spare, the copy lacks room: %t, want %t", spare, got, want)
		}
	}
}

// TestDamageOnGroupStorageNamesCheck expects the only command that ends the alert.
func TestDamageOnGroupStorageNamesCheck(t *testing.T) {
	found := new(view).damageAlert(&api.VolumeStatus{Name: "main", Group: "nfs"}, &api.Fault{Node: "a"})
	if want := "holdfast volume check main"; !strings.Contains(found.Remedy.text, want) {
		t.Errorf("got the remedy %q, want it to name %q", found.Remedy.text, want)
	}
}
