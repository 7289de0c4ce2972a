package lab

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"holdfast/internal/cli/loadgen"
	"holdfast/internal/cluster/config"
	"holdfast/test/lab/work"
)

// cost is the nodes' resource usage per operation or per second.
type cost struct {
	cpu      time.Duration
	switches float64
	calls    float64 // system calls that read or write
	written  float64 // bytes, to files and sockets
}

func costOf(u loadgen.Usage, n float64) cost {
	return cost{time.Duration(u.CPUSeconds / n * 1e9), float64(u.Switches) / n, float64(u.Calls) / n, float64(u.Written) / n}
}

func (c cost) String() string {
	return fmt.Sprintf("%v of CPU, %.1f switches of threads, %.1f reads and writes, %.0f bytes written", c.cpu.Round(time.Microsecond), c.switches, c.calls, c.written)
}

func pidsOf(c *Cluster) (pids loadgen.Processes) {
	for _, n := range c.Nodes {
		pids = append(pids, n.Process.Pid())
	}
	return pids
}

// costDuring returns the average cost per process per second over span.
func costDuring(pids loadgen.Processes, span time.Duration) cost {
	start, before := time.Now(), pids.Usage()
	time.Sleep(span)
	return costOf(pids.Usage().Since(before), time.Since(start).Seconds()*float64(len(pids)))
}

// steadyCost is like costDuring, over a span long enough to measure CPU time and to include
// infrequent work.
func steadyCost(pids loadgen.Processes) cost {
	time.Sleep(10 * time.Second) // skip startup activity
	return costDuring(pids, 15*time.Second)
}

// idleCost returns the average cost per node per second. It uses the quietest of several intervals,
// because the first ones include startup activity.
func idleCost(c *Cluster) cost {
	var spans []cost
	for range 4 {
		spans = append(spans, costDuring(pidsOf(c), 2*time.Second))
	}
	return slices.MinFunc(spans, func(a, b cost) int { return int(a.switches - b.switches) })
}

// scrape returns a node's metrics.
func scrape(t *testing.T, n *Node) string {
	t.Helper()
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(_ context.Context, network, addr string) (c net.Conn, err error) {
			err = inNamespace(n.netns, func() error { c, err = net.Dial(network, addr); return err })
			return c, err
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
		t.Errorf("%s: %.1f, and should be %.1f at most", what, got, most)
	}
}

// TestCostOfIdling bounds the per-second cost of an idle node in a three-node cluster with several
// volumes.
func TestCostOfIdling(t *testing.T) {
	c, err := newLab(t).FormNodes(t.Context(), ClusterOptions{Binary: holdfastBinary(t), Roles: DataNodes(3)})
	if err != nil {
		t.Fatal(err)
	}
	showLogs(t, c)
	serveVolumes(t, c, 4)
	got := idleCost(c)
	t.Log(got)
	atMost(t, "switches of threads", got.switches, 350)
	atMost(t, "reads and writes", got.calls, 450)
}

// TestCostOfIdlingAlone bounds the same cost for a single node.
func TestCostOfIdlingAlone(t *testing.T) {
	long(t)
	c, err := newLab(t).FormNodes(t.Context(), ClusterOptions{Binary: holdfastBinary(t), Roles: DataNodes(1)})
	if err != nil {
		t.Fatal(err)
	}
	showLogs(t, c)
	serveVolumes(t, c, 1)
	got := steadyCost(pidsOf(c))
	t.Log(got)
	atMost(t, "switches of threads", got.switches, 120)
	atMost(t, "percent of a CPU", got.cpu.Seconds()*100, 1)
}

// TestCostOfWork bounds the total cost of Linux client operations on three nodes, to catch
// performance regressions. Unlike timings, these counts vary little on a busy machine.
func TestCostOfWork(t *testing.T) {
	c, guests := startCluster(t, newLab(t), 1)
	mount(t, guests[0], c.Export(), "4.2", "/mnt")
	size := work.BenchSize{SyncWrites: 400, SmallFiles: 100, FileBytes: 96 << 20}
	for _, most := range []struct {
		phase                                 string
		entries, switches, calls, allocatedKB float64
	}{
		{"sync-1", 1.1, 16, 21, 50},
		{"untar", 6.3, 90, 100, 250},
		{"write", 1.5, 350, 200, 2700}, // 3,300 KB if no buffer is reused
	} {
		t.Run(most.phase, func(t *testing.T) {
			bytes, entries := allocated(t, c), committed(t, c)
			before := pidsOf(c).Usage()
			var m work.Measure
			if err := guests[0].Run(t.Context(), "bench", work.BenchArgs{Dir: "/mnt", Phase: most.phase, Size: size}, &m); err != nil {
				t.Fatal(err)
			}
			ops := float64(m.Ops)
			got := costOf(pidsOf(c).Usage().Since(before), ops)
			logged, kb := float64(committed(t, c)-entries)/ops, (allocated(t, c)-bytes)/ops/1e3
			seconds := m.Seconds / ops // heartbeats continue for as long as it takes
			t.Logf("%.1f ms, %.2f entries, %v, %.0f KB allocated", seconds*1e3, logged, got, kb)
			atMost(t, "entries", logged, most.entries+2*seconds)
			atMost(t, "switches of threads", got.switches, most.switches+2000*seconds)
			atMost(t, "reads and writes", got.calls, most.calls+1500*seconds)
			atMost(t, "KB allocated", kb, most.allocatedKB+1500*seconds)
		})
	}
	t.Run("scrape", func(t *testing.T) {
		const scrapes = 20
		leader, text := awaitHealthy(t, c), ""
		before := pidsOf(c).Usage()
		for range scrapes {
			text = scrape(t, leader)
		}
		got := costOf(pidsOf(c).Usage().Since(before), scrapes)
		t.Log(got)
		atMost(t, "percent of a CPU, with a scrape every 15 s", got.cpu.Seconds()/15*100, 1)
		// These are the rules of `promtool check metrics`.
		if problems, err := promlint.New(strings.NewReader(text)).Lint(); err != nil || len(problems) > 0 {
			t.Errorf("%v, %v", problems, err)
		}
	})
	checkEqual(t, c)
	unmount(t, guests[0], "/mnt")
}
