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
	l := ForTest(t)
	c, guests := startCluster(t, l, 1)
	g := guests[0]
	e := Export{Addr: clusterAddr, Path: "/data"}
	mount(t, g, e, "3", "/mnt")
	fileStep(t, g, work.FileStep{Path: "/mnt/f", Do: "write", Size: 1 << 20}, "")
	unmount(t, g, "/mnt")
	leader := awaitHealthy(t, c)
	heal, err := c.Lose(t.Context(), leader, LossKill)
	if err != nil {
		t.Fatal(err)
	}
	mount(t, g, e, "3", "/mnt")
	fileStep(t, g, work.FileStep{Path: "/mnt/f", Do: "digest"}, "")
	unmount(t, g, "/mnt")
	if err := heal(); err != nil {
		t.Fatal(err)
	}
}
