//go:build clients

package lab

import (
	"testing"

	"holdfast/test/lab/work"
)

// TestPortmap mounts over NFSv3 without specifying ports, as is common. The client queries port 111
// on the volume's address.
func TestPortmap(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 1)
	guest := guests[0]
	export := Export{Addr: clusterAddr, Path: "/data"}

	mount(t, guest, export, "3", "/mnt")
	fileStep(t, guest, work.FileStep{Path: "/mnt/f", Do: "write", Size: 1 << 20}, "")
	unmount(t, guest, "/mnt")

	leader := awaitHealthy(t, cluster)
	heal, err := cluster.Lose(t.Context(), leader, LossKill)
	if err != nil {
		t.Fatal(err)
	}

	mount(t, guest, export, "3", "/mnt")
	fileStep(t, guest, work.FileStep{Path: "/mnt/f", Do: "digest"}, "")
	unmount(t, guest, "/mnt")

	if err := heal(); err != nil {
		t.Fatal(err)
	}
}
