//go:build scale

package lab

import (
	"os"
	"testing"
)

// TestAttacks runs attacks against three nodes, none of which may succeed. It prints their impact
// on a legitimate client, which depends on the machine's other load. LAB_ATTACK selects attacks by
// a substring of their names.
func TestAttacks(t *testing.T) {
	l := ForTest(t)
	c, err := l.FormNodes(t.Context(), ClusterOptions{Binary: holdfastBinary(t), Roles: DataNodes(3)})
	if err != nil {
		t.Fatal(err)
	}
	checkLogs(t, c)
	// The addresses of the bystander, the neighbor and the unauthenticated peer; see the attack
	// command.
	from := []string{"10.94.0.60", "10.94.0.61", "10.94.0.66"}
	for _, addr := range from {
		if err := ip(l.Net.hub, "addr", "add", addr+"/24", "dev", bridge); err != nil {
			t.Fatal(err)
		}
	}
	command(t, c.Nodes[0], "volume", "create", clusterVolume, "--address", clusterAddr+"/24", "--reserve", "64MiB",
		"--export", "/secret", "--client", from[0]+":rw,no_root_squash")
	command(t, c.Nodes[0], "export", "add", clusterVolume, "/pub", "--client", from[1]+":rw,no_root_squash")
	awaitHealthy(t, c)
	binary, err := build(t.Context(), l.Dir, "holdfast/test/lab/attack", "attack")
	if err != nil {
		t.Fatal(err)
	}
	out, err := l.Net.Command(t.Context(), binary, "-server", clusterAddr+":2049", "-from", from[0]+","+from[1]+","+from[2], "-match", os.Getenv("LAB_ATTACK")).CombinedOutput()
	t.Logf("\n%s", out)
	if err != nil {
		t.Error(err)
	}
	checkEqual(t, c)
}
