//go:build clients

package lab

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"holdfast/internal/cluster/config"
	"holdfast/test/lab/work"
)

// scrape returns a node's metrics.
func scrape(t *testing.T, n *Node) string {
	t.Helper()
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(_ context.Context, network, addr string) (conn net.Conn, err error) {
			err = inNamespace(n.netns, func() error {
				conn, err = net.Dial(network, addr)
				return err
			})
			return conn, err
		},
	}}

	answer, err := client.Get("http://" + config.DefaultMetrics + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()

	text, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// allocated returns the total bytes of memory that the nodes have allocated so far.
func allocated(t *testing.T, c *Cluster) (sum float64) {
	t.Helper()
	for _, n := range c.Nodes {
		_, rest, _ := strings.Cut(scrape(t, n), "\ngo_memstats_alloc_bytes_total ")
		var bytes float64
		if _, err := fmt.Sscan(rest, &bytes); err != nil {
			t.Fatal(err)
		}
		sum += bytes
	}
	return sum
}

func atMost(t *testing.T, what string, got, most float64) {
	t.Helper()
	if got > most {
		t.Errorf("%s: got %.1f, want at most %.1f", what, got, most)
	}
}

// TestCostOfWork bounds the total cost of Linux client operations on three nodes, to catch
// performance regressions. Unlike timings, these counts vary little on a busy machine.
func TestCostOfWork(t *testing.T) {
	t.Parallel()
	l := ForTest(t)

	// The budgets are those of a release, and assertions allocate memory.
	binary, err := buildWithTags(t.Context(), l.Dir, "holdfast/cmd/holdfast", "holdfast", "" /* tags */)
	if err != nil {
		t.Fatal(err)
	}
	cluster, guests := startClusterOf(t, l, ClusterOptions{Binary: binary, Roles: DataNodes(3)}, 1)
	mount(t, guests[0], cluster.Export(), "4.2", "/mnt")

	size := work.BenchSize{SyncWrites: 400, SmallFiles: 100, FileBytes: 96 << 20}
	for _, most := range []struct {
		phase                string
		entries, allocatedKB float64
	}{
		{"sync-1", 1.1, 50},
		{"untar", 5.3, 250},
		{"write", 1.5, 2700}, // 3,300 KB if no buffer is reused
	} {
		t.Run(most.phase, func(t *testing.T) {
			bytes := allocated(t, cluster)
			entries := committed(t, cluster)

			var measure work.Measure
			args := work.BenchArgs{Dir: "/mnt", Phase: most.phase, Size: size}
			if err := guests[0].Run(t.Context(), "bench", args, &measure); err != nil {
				t.Fatal(err)
			}

			ops := float64(measure.Ops)
			logged := float64(committed(t, cluster)-entries) / ops
			kb := (allocated(t, cluster) - bytes) / ops / 1e3
			seconds := measure.Seconds / ops // heartbeats continue for as long as it takes
			t.Logf("%.1f ms, %.2f entries, %.0f KB allocated", seconds*1e3, logged, kb)
			atMost(t, "entries", logged, most.entries+2*seconds)
			atMost(t, "KB allocated", kb, most.allocatedKB+1500*seconds)
		})
	}

	t.Run("scrape", func(t *testing.T) {
		const scrapes = 20
		leader := awaitHealthy(t, cluster)

		var text string
		before := pidsOf(cluster).CPU()
		for range scrapes {
			text = scrape(t, leader)
		}
		seconds := (pidsOf(cluster).CPU() - before).Seconds() / scrapes
		t.Logf("a scrape takes %.0f ms of CPU", seconds*1e3)

		// These are the rules of `promtool check metrics`.
		if problems, err := promlint.New(strings.NewReader(text)).Lint(); err != nil || len(problems) > 0 {
			t.Errorf("linting the metrics: got problems %v and error %v, want neither", problems, err)
		}
	})

	checkEqual(t, cluster)
	unmount(t, guests[0], "/mnt")
}
