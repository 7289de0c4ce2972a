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
	l := ForTest(t)
	c, guests := startClusterOf(t, l, ClusterOptions{Roles: DataNodes(3), Volume: []string{"--node-port", fmt.Sprint(forwardPort)}}, 1)
	g := guests[0]
	at := func(addr string) Export {
		return Export{Addr: addr, Path: "/data", Port: forwardPort, MountPort: forwardPort}
	}
	t.Run("node", func(t *testing.T) {
		entry := other(t, c, awaitHealthy(t, c))
		// The export rules apply to the client, not to the forwarding node.
		command(t, entry, "export", "set", clusterVolume, "/data", "--client", g.Addr+":rw,no_root_squash")
		s := fixedExport{c, at(entry.Addr)}
		checkTop(t, g, entry, s.Export(), "4.2")
		loads := startLoads(t, s, guests, "4.2")
		for _, how := range []Loss{LossKill, LossLink} {
			if runFreely(t, c, loads) == entry {
				if err := c.Transfer(t.Context(), entry, other(t, c, entry)); err != nil {
					t.Fatal(err)
				}
			}
			gap := loseLeader(t, c, loads, how)
			t.Logf("by a node that does not lead, %s of the leader: longest gap %v", how, gap)
		}
		if leader := runFreely(t, c, loads); leader != entry {
			start := time.Now()
			if err := c.Transfer(t.Context(), leader, entry); err != nil {
				t.Fatal(err)
			}
			gap := awaitProgress(t, loads, start, "the move to the node in between")
			t.Logf("a move to the node in between: longest gap %v", gap)
		}
		stopLoads(t, s, guests, loads, "4.2")
		mount(t, g, s.Export(), "3", "/mnt")
		fileStep(t, g, work.FileStep{Path: "/mnt/v3", Do: "write", Size: 1 << 20}, "")
		unmount(t, g, "/mnt")
	})
	t.Run("haproxy", func(t *testing.T) {
		if _, err := exec.LookPath("haproxy"); err != nil {
			t.Fatal("haproxy is not installed; apt-get install haproxy")
		}
		startHaproxy(t, l, c)
		command(t, c.Nodes[0], "export", "set", clusterVolume, "/data", "--client", balancerAddr+":rw,no_root_squash,insecure")
		s := fixedExport{c, at(balancerAddr)}
		load := startProbe(t, g, s.Export())
		for _, how := range []Loss{LossTransfer, LossKill, LossLink} {
			gap := loseLeader(t, c, []*Load{load}, how)
			t.Logf("through haproxy, %s of the leader: longest gap %v", how, gap)
		}
		stopProbe(t, load)
		unmount(t, g, "/mnt")
	})
	checkEqual(t, c)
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
	l := ForTest(t)
	// Use two networks, because the port must also be open on the client network.
	c := formCluster(t, l, ClusterOptions{Roles: DataNodes(3), TwoNetworks: true, Volume: []string{"--node-port", fmt.Sprint(forwardPort)}})
	on := awaitHealthy(t, c)
	w, err := on.StartWriter(t.Context(), Export{Addr: on.Addr, Path: "/data", Port: forwardPort})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	to := other(t, c, on)
	start := time.Now()
	command(t, on, "move", clusterVolume, "--to", to.Name)
	awaitWrites(t, w, start)
	start = time.Now()
	command(t, on, "move", clusterVolume, "--to", on.Name)
	awaitWrites(t, w, start)
	command(t, on, "move", clusterVolume, "--to", to.Name)
	start = time.Now()
	if err := to.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	if _, err := c.AwaitLeader(ctx, to); err != nil {
		t.Fatal(err)
	}
	awaitWrites(t, w, start)
}
