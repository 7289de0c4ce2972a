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
	p := newDiskPair(t, l, groupTick)
	command(t, p.a, "group", "set", "disk", "--exec", l.Dir+"/disk.sh", "--address", clusterAddr+"/24", "--volumes", p.at+"/holdfast")
	p.awaitGroup(api.GroupRunning, p.a)
	command(t, p.a, "volume", "create", clusterVolume, "--group", "disk", "--listen", clusterAddr+":2049", "--reserve", "64MiB",
		"--export", "/data", "--client", "10.94.0.0/24:rw,no_root_squash")
	g := booted()[0]
	mount(t, g, p.c.Export(), "4.2", "/mnt")
	fileStep(t, g, work.FileStep{Path: "/mnt/f", Do: "write", Size: 10}, "")
	command(t, p.a, "move", clusterVolume)
	p.awaitGroup(api.GroupRunning, p.b)
	fileStep(t, g, work.FileStep{Path: "/mnt/g", Do: "write", Size: 10}, "")
	unmount(t, g, "/mnt")
}
