//go:build clients

package lab

import (
	"fmt"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"holdfast/test/lab/work"
)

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

	// The scrapes and the first use of buffers allocate megabytes, so small writes must be many.
	size := work.BenchSize{SyncWrites: 2000, SmallFiles: 100, FileBytes: 96 << 20}
	for _, most := range []struct {
		phase                string
		entries, allocatedKB float64
	}{
		{"sync-1", 1.1, 46},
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
