//go:build clients

package lab

import (
	"context"
	"fmt"
	"os/exec"
	"testing"
	"time"

	"holdfast/test/lab/work"
)

// TestForward mounts through the address of a follower and through a load balancer, as on networks
// where addresses cannot move.
func TestForward(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster, guests := startClusterOf(t, lab,
		ClusterOptions{Roles: DataNodes(3), Volume: []string{"--node-port", fmt.Sprint(forwardPort)}}, 1)
	guest := guests[0]
	exportAt := func(addr string) Export {
		return Export{Addr: addr, Path: "/data", Port: forwardPort, MountPort: forwardPort}
	}

	t.Run("node", func(t *testing.T) {
		entry := other(t, cluster, awaitHealthy(t, cluster))
		// The export rules apply to the client, not to the forwarding node.
		command(t, entry, "export", "set", clusterVolume, "/data", "--client", guest.Addr+":rw,no_root_squash")
		server := fixedExport{Server: cluster, export: exportAt(entry.Addr)}
		checkTop(t, guest, entry, server.Export(), "4.2")

		loads := startLoads(t, server, guests, "4.2")
		for _, how := range []Loss{LossKill, LossLink} {
			if runFreely(t, cluster, loads) == entry {
				if err := cluster.Transfer(t.Context(), entry, other(t, cluster, entry)); err != nil {
					t.Fatal(err)
				}
			}
			gap := loseLeader(t, cluster, loads, how)
			t.Logf("by a node that does not lead, %s of the leader: longest gap %v", how, gap)
		}

		if leader := runFreely(t, cluster, loads); leader != entry {
			start := time.Now()
			if err := cluster.Transfer(t.Context(), leader, entry); err != nil {
				t.Fatal(err)
			}
			gap := awaitProgress(t, loads, start, "the move to the node in between")
			t.Logf("a move to the node in between: longest gap %v", gap)
		}
		stopLoads(t, server, guests, loads, "4.2")

		mount(t, guest, server.Export(), "3", "/mnt")
		fileStep(t, guest, work.FileStep{Path: "/mnt/v3", Do: "write", Size: 1 << 20}, "")
		unmount(t, guest, "/mnt")
	})

	t.Run("haproxy", func(t *testing.T) {
		if _, err := exec.LookPath("haproxy"); err != nil {
			t.Fatal("haproxy is not installed; apt-get install haproxy")
		}

		startHaproxy(t, lab, cluster)
		command(t, cluster.Nodes[0], "export", "set", clusterVolume, "/data", "--client",
			balancerAddr+":rw,no_root_squash,insecure")
		server := fixedExport{Server: cluster, export: exportAt(balancerAddr)}

		load := startProbe(t, guest, server.Export())
		for _, how := range []Loss{LossTransfer, LossKill, LossLink} {
			gap := loseLeader(t, cluster, []*Load{load}, how)
			t.Logf("through haproxy, %s of the leader: longest gap %v", how, gap)
		}
		stopProbe(t, load)
		unmount(t, guest, "/mnt")
	})

	checkEqual(t, cluster)
}

// fixedExport is a server with its mount location overridden.
type fixedExport struct {
	Server
	export Export
}

func (f fixedExport) Export() Export { return f.export }

// TestProgramsOnNodes writes to a volume from a node that is sometimes the leader. It uses the
// node's own address, because the volume's address would take the local end of the connection with
// it when it moves.
func TestProgramsOnNodes(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	// Use two networks, because the port must also be open on the client network.
	cluster := formCluster(t, lab, ClusterOptions{
		Roles:       DataNodes(3),
		TwoNetworks: true,
		Volume:      []string{"--node-port", fmt.Sprint(forwardPort)},
	})
	local := awaitHealthy(t, cluster)
	writer, err := local.StartWriter(t.Context(), Export{Addr: local.Addr, Path: "/data", Port: forwardPort})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	remote := other(t, cluster, local)
	start := time.Now()
	command(t, local, "move", clusterVolume, "--to", remote.Name)
	awaitWrites(t, writer, start)

	start = time.Now()
	command(t, local, "move", clusterVolume, "--to", local.Name)
	awaitWrites(t, writer, start)

	command(t, local, "move", clusterVolume, "--to", remote.Name)
	start = time.Now()
	if err := remote.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	if _, err := cluster.AwaitLeader(ctx, remote); err != nil {
		t.Fatal(err)
	}
	awaitWrites(t, writer, start)
}
