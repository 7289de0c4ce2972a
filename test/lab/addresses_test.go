//go:build faults

package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
)

// TestAddresses uses IPv4 and IPv6 clients on two networks. The clients survive the loss of the
// leader and of the leader's link to one of the networks. If no other node can do better, an alert
// names the address.
func TestAddresses(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	addrs := []string{clusterAddr, "10.95.0.100", "fd94::100"}
	cluster, err := lab.FormNodes(t.Context(), ClusterOptions{
		Binary: holdfastBinary(t),
		Roles:  DataNodes(3),
		Volume: []string{"--address", addrs[1] + "/24"},
	})
	if err != nil {
		t.Fatal(err)
	}
	checkLogs(t, cluster)

	secondPorts := make(map[*Node]string)
	for _, n := range cluster.Nodes {
		_, port, err := lab.Net.addPeerLink(n.Name, n.netns, n.Addr)
		if err != nil {
			t.Fatal(err)
		}
		secondPorts[n] = port
	}

	netns, err := lab.Net.AddNode("client", writerAddr)
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := lab.Net.addPeerLink("client", netns, writerAddr); err != nil {
		t.Fatal(err)
	}

	if err := cluster.CreateVolume(t.Context()); err != nil {
		t.Fatal(err)
	}
	command(t, cluster.Nodes[0], "export", "set", clusterVolume, "/data", "--client", "10.94.0.0/15:rw,no_root_squash",
		"--client", "fd94::/64:rw,no_root_squash")

	// The IPv6 address is added to the cluster file, on a line below the second address.
	secondAddress := regexp.MustCompile(`( *- ).*` + addrs[1] + `.*\n`)
	spec := secondAddress.ReplaceAllString(command(t, cluster.Nodes[0], "config", "show"), `$0$1"`+addrs[2]+"/64\"\n")
	file := filepath.Join(lab.Dir, "spec.yaml")
	if err := os.WriteFile(file, []byte(spec), 0o600); err != nil {
		t.Fatal(err)
	}
	command(t, cluster.Nodes[0], "config", "apply", "--yes", "-f", file)

	var writers []*Writer
	for i, addr := range addrs {
		export := cluster.Export()
		export.Addr = addr
		if strings.Contains(addr, ":") {
			export.Addr = "[" + addr + "]"
		}
		w, err := lab.startWriter(t.Context(), netns, export, fmt.Sprint("written", i))
		if err != nil {
			t.Fatal(err)
		}
		writers = append(writers, w)
	}

	awaitAll := func(begun time.Time, writers ...*Writer) {
		t.Helper()
		for _, w := range writers {
			awaitWrites(t, w, begun)
		}
	}

	leader := awaitHealthy(t, cluster)
	begun := time.Now()
	if err := leader.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	awaitAll(begun, writers...)
	if err := leader.Start(); err != nil {
		t.Fatal(err)
	}

	for _, fault := range []struct {
		name       string
		begin, end func(port string) error
	}{{"no carrier", lab.Net.LinkDown, lab.Net.LinkUp}, {"silent cut", lab.Net.Cut, lab.Net.Reconnect}} {
		t.Run(fault.name, func(t *testing.T) {
			// The leader loses the second network, and another node serves all addresses.
			leader := awaitHealthy(t, cluster)
			begun := time.Now()
			if err := fault.begin(secondPorts[leader]); err != nil {
				t.Fatal(err)
			}
			awaitAll(begun, writers...)

			// All nodes lose it, and only the address on that network is lost.
			begun = time.Now()
			for _, n := range cluster.Nodes {
				if err := fault.begin(secondPorts[n]); err != nil {
					t.Fatal(err)
				}
			}

			ctx, cancel := context.WithTimeout(t.Context(), longWait)
			defer cancel()
			isLost := func(volume *api.VolumeStatus) bool {
				lost := volume.Lost()
				return len(lost) == 1 && lost[0].Address == addrs[1]+":2049"
			}
			if _, err := cluster.AwaitStatus(ctx, "the address to be lost", isLost); err != nil {
				t.Error(err)
			}
			awaitAll(begun, writers[0], writers[2])

			for _, n := range cluster.Nodes {
				if err := fault.end(secondPorts[n]); err != nil {
					t.Fatal(err)
				}
			}
			ctx, cancel = context.WithTimeout(t.Context(), longWait)
			defer cancel()
			if err := writers[1].Await(ctx, time.Now()); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestConnectDuringMove makes clients connect continuously while leadership moves. A connection
// opened during a transfer is not in the log, so the new leader cannot tickle it.
func TestConnectDuringMove(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster, err := lab.FormNodes(t.Context(), ClusterOptions{Binary: holdfastBinary(t), Roles: DataNodes(3)})
	if err != nil {
		t.Fatal(err)
	}
	checkLogs(t, cluster)
	if err := cluster.CreateVolume(t.Context()); err != nil {
		t.Fatal(err)
	}

	// The reserved ports are soon used up.
	command(t, cluster.Nodes[0], "export", "set", clusterVolume, "/data", "--client",
		writerAddr+":rw,no_root_squash,insecure")
	netns, err := lab.Net.AddNode("client", writerAddr)
	if err != nil {
		t.Fatal(err)
	}

	var writers []*Writer
	for i := range 6 {
		w, err := lab.startWriter(t.Context(), netns, cluster.Export(), fmt.Sprint("written", i), "-remount")
		if err != nil {
			t.Fatal(err)
		}
		writers = append(writers, w)
	}

	const moves = 8
	for i := range moves + 1 {
		leader := awaitHealthy(t, cluster)
		if i < moves {
			command(t, leader, "move", clusterVolume)
		} else if err := leader.Process.Stop(t.Context()); err != nil {
			t.Fatal(err)
		}

		moved := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), stallTime)
		for _, w := range writers {
			if err := w.Await(ctx, moved); err != nil {
				t.Fatalf("after move %d: %v", i+1, err)
			}
		}
		cancel()
	}
}
