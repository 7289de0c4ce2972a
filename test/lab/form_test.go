//go:build faults

package lab

import (
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/test/lab/work"
)

// TestForm forms clusters from scratch, following the README, until a client has mounted and
// written.
func TestForm(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name  string
		roles []cluster.Role
	}{{"one node", DataNodes(1)}, {"two nodes and a witness", TwoPlusWitness()}, {"three nodes", DataNodes(3)}} {
		t.Run(tt.name, func(t *testing.T) {
			l := ForTest(t)
			g := bootGuests(t, l, 1)[0]
			binary := holdfastBinary(t)

			start := time.Now()
			c, err := l.FormNodes(t.Context(), ClusterOptions{Binary: binary, Roles: tt.roles})
			if err != nil {
				t.Fatal(err)
			}
			checkLogs(t, c)
			formed := time.Now()

			command(t, c.Nodes[0], "volume", "create", clusterVolume, "--address", clusterAddr+"/24", "--export",
				"/data", "--client", "10.94.0.0/24:rw,no_root_squash")
			created := time.Now()

			mount(t, g, c.Export(), "4.2", "/mnt")
			fileStep(t, g, work.FileStep{Path: "/mnt/first", Do: "write", Size: 1 << 20}, "")
			took := time.Since(start)

			leader := awaitHealthy(t, c)
			t.Logf("%v from nothing to a client that has written 1 MiB: nodes %v, volume %v; all in sync after %v",
				round(took), round(formed.Sub(start)),
				round(created.Sub(formed)), round(time.Since(start)))
			if len(tt.roles) > 1 {
				// With all nodes in sync, nothing needs attention and the exit code is 0.
				command(t, leader, "status")
			}
		})
	}
}
