//go:build groups

package lab

import (
	"testing"

	"holdfast/client/api"
	"holdfast/test/lab/work"
)

// TestVolumeOnGroupAddress moves a volume that listens on an address of its group. `holdfast
// import` generates this if other resources of the group may need the address.
func TestVolumeOnGroupAddress(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	booted := startGuests(t, l, 1)
	pair := newDiskPair(t, l, groupTick)
	command(t, pair.a, "group", "set", "disk", "--exec", l.Dir+"/disk.sh", "--address", clusterAddr+"/24", "--volumes",
		pair.at+"/holdfast")
	pair.awaitGroup(api.GroupRunning, pair.a)
	command(t, pair.a, "volume", "create", clusterVolume, "--group", "disk", "--listen", clusterAddr+":2049",
		"--reserve", "64MiB",
		"--export", "/data", "--client", "10.94.0.0/24:rw,no_root_squash")

	guest := booted()[0]
	mount(t, guest, pair.c.Export(), "4.2", "/mnt")
	fileStep(t, guest, work.FileStep{Path: "/mnt/f", Do: "write", Size: 10}, "")

	command(t, pair.a, "move", clusterVolume)
	pair.awaitGroup(api.GroupRunning, pair.b)
	fileStep(t, guest, work.FileStep{Path: "/mnt/g", Do: "write", Size: 10}, "")
	unmount(t, guest, "/mnt")
}
