//go:build scale

package lab

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// volumeCounts configures TestManyVolumes. Its network has enough addresses for 150 volumes.
var volumeCounts = flag.String("volumes", "25,50", "how many volumes to serve, one `number` after the other")

// manyVolumes returns a file for `holdfast config apply` with count volumes, and their addresses.
func manyVolumes(count int) (file string, addrs []string) {
	var text strings.Builder
	text.WriteString("volumes:\n")
	for i := range count {
		addr := fmt.Sprintf("10.94.0.%d", 100+i)
		fmt.Fprintf(&text, "  - name: v%d\n"+
			"    address: {kind: ip, ip: %s/24}\n"+
			"    reserve: 64MiB\n"+
			"    exports: [{path: /data, clients: [{match: \"*\", options: [rw, no_root_squash]}]}]\n", i, addr)
		addrs = append(addrs, fmt.Sprintf("%s:%d", addr, clusterNFSPort))
	}
	return text.String(), addrs
}

// TestManyVolumes kills the busiest of three nodes that serve 25 and then 50 volumes, or the
// numbers given by -volumes. Clients of all volumes must get replies again.
func TestManyVolumes(t *testing.T) {
	lab := ForTest(t)
	cluster, err := lab.FormNodes(t.Context(), ClusterOptions{
		Binary: holdfastBinary(t),
		Roles:  DataNodes(3),
		Tick:   DefaultTick,
	})
	if err != nil {
		t.Fatal(err)
	}
	checkLogs(t, cluster)

	for word := range strings.SplitSeq(*volumeCounts, ",") {
		count, err := strconv.Atoi(word)
		if err != nil {
			t.Fatal(err)
		}

		start := time.Now()
		addrs := serveVolumes(t, cluster, count)
		t.Logf("%d volumes are served after %v; %d leases have run out",
			count, time.Since(start).Round(time.Millisecond), lapses(t, cluster))

		busiest := busiestNode(t, cluster)
		start = time.Now()
		if err := busiest.Process.Kill(); err != nil {
			t.Fatal(err)
		}
		awaitAll(t, lab, addrs)
		t.Logf("%d volumes: all are served again %v after node %s was killed",
			count, time.Since(start).Round(time.Millisecond), busiest.Name)
		awaitAll(t, lab, addrs) // and they keep getting replies

		if err := busiest.Start(); err != nil {
			t.Fatal(err)
		}
		start = time.Now()
		for {
			_, err := busiest.api.Status(t.Context(), true /* local */)
			if err == nil {
				break
			}
			if time.Since(start) > formTimeout {
				t.Fatalf("status of the restarted node %s: got %v, want an answer", busiest.Name, err)
			}
			time.Sleep(pollEvery)
		}
	}
}

// serveVolumes makes a cluster serve count volumes and returns their addresses.
func serveVolumes(t *testing.T, cluster *Cluster, count int) []string {
	t.Helper()
	text, addrs := manyVolumes(count)
	file := filepath.Join(t.TempDir(), "volumes.yaml")
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}

	if _, err := cluster.Nodes[0].Holdfast(t.Context(), "config", "apply", "--yes", "-f", file); err != nil {
		t.Fatal(err)
	}
	awaitAll(t, cluster.lab, addrs)
	return addrs
}

// awaitAll waits until a client has received a reply from each address.
func awaitAll(t *testing.T, lab *Lab, addrs []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	var all sync.WaitGroup
	errs := make([]error, len(addrs))
	for i, addr := range addrs {
		all.Go(func() {
			for {
				errs[i] = answer(ctx, lab, addr)
				if errs[i] == nil || ctx.Err() != nil {
					return
				}
				time.Sleep(pollEvery)
			}
		})
	}
	all.Wait()

	if err := errors.Join(errs...); err != nil {
		t.Fatalf("volumes do not answer: %v", err)
	}
}

// lapses returns the number of lease expirations so far.
func lapses(t *testing.T, cluster *Cluster) (count int) {
	t.Helper()
	for _, node := range cluster.Nodes {
		text, err := os.ReadFile(node.Process.LogPath)
		if err != nil {
			t.Fatal(err)
		}
		count += strings.Count(string(text), "lease expired because too few nodes are responding")
	}
	return count
}

// busiestNode returns the node that serves the most volumes.
func busiestNode(t *testing.T, cluster *Cluster) *Node {
	t.Helper()
	busiest := cluster.Nodes[0]
	most := -1

	for _, node := range cluster.Nodes {
		status, err := node.api.Status(t.Context(), true /* local */)
		if err != nil {
			t.Fatal(err)
		}

		serving := 0
		for i := range status.Volumes {
			if status.Volumes[i].Serving {
				serving++
			}
		}
		if serving > most {
			busiest = node
			most = serving
		}
	}
	return busiest
}
