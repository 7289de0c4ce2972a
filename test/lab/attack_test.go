//go:build scale

package lab

import (
	"os"
	"strings"
	"testing"
)

// TestAttacks runs attacks against three nodes, none of which may succeed. It prints their impact
// on a legitimate client, which depends on the machine's other load. LAB_ATTACK selects attacks by
// a substring of their names.
func TestAttacks(t *testing.T) {
	lab := ForTest(t)
	cluster, err := lab.FormNodes(t.Context(), ClusterOptions{Binary: holdfastBinary(t), Roles: DataNodes(3)})
	if err != nil {
		t.Fatal(err)
	}
	checkLogs(t, cluster)

	// The addresses of the bystander, the neighbor and the unauthenticated peer; see the attack
	// command.
	from := []string{"10.94.0.60", "10.94.0.61", "10.94.0.66"}
	for _, addr := range from {
		if err := ip(lab.Net.hub, "addr", "add", addr+"/24", "dev", bridge); err != nil {
			t.Fatal(err)
		}
	}

	command(t, cluster.Nodes[0], "volume", "create", clusterVolume, "--address", clusterAddr+"/24", "--reserve",
		"64MiB",
		"--export", "/secret", "--client", from[0]+":rw,no_root_squash")
	command(t, cluster.Nodes[0], "export", "add", clusterVolume, "/pub", "--client", from[1]+":rw,no_root_squash")
	awaitHealthy(t, cluster)

	binary, err := build(t.Context(), lab.Dir, "holdfast/test/lab/attack", "attack")
	if err != nil {
		t.Fatal(err)
	}

	attack := lab.Net.Command(t.Context(), binary,
		"-server", clusterAddr+":2049", "-from", strings.Join(from, ","), "-match", os.Getenv("LAB_ATTACK"))
	out, err := attack.CombinedOutput()
	t.Logf("\n%s", out)
	if err != nil {
		t.Error(err)
	}
	checkEqual(t, cluster)
}
