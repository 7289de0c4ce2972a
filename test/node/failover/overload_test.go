package failover

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/node"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// The tests in this file are the cases of `./dev bench -overload`, in virtual time.

// calmAfter is the time within which a cluster forgets an overload.
const calmAfter = 2 * time.Minute

// lightLoad is a client that overwrites a small file up to 20 times a second.
type lightLoad struct {
	client nfsclient.Client
	stop   func()

	mu      sync.Mutex
	writes  int
	longest time.Duration
}

// startLightLoad starts a lightLoad, which fails the test if it gets an error.
func startLightLoad(c *nodetest.Cluster) *lightLoad {
	c.T.Helper()
	ctx, cancel := context.WithCancel(c.Context())
	load := &lightLoad{client: c.Mount("4.1", "/data")}
	file, err := load.client.Open(ctx, load.client.Root(), "light", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	c.Must(err)

	var writer sync.WaitGroup
	writer.Go(func() {
		for wait.Pause(ctx, 50*time.Millisecond) {
			began := time.Now()
			if err := file.Write(ctx, []byte("light"), 0); err != nil && ctx.Err() == nil {
				c.T.Errorf("write: %v", err)
				return
			}
			load.record(time.Since(began))
		}
	})

	load.stop = func() {
		cancel()
		writer.Wait()
	}
	c.T.Cleanup(load.stop)
	return load
}

func (l *lightLoad) record(waited time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writes++
	l.longest = max(l.longest, waited)
}

// results returns the number of writes so far, and the longest time that one has taken.
func (l *lightLoad) results() (writes int, longest time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.writes, l.longest
}

// writesIn waits, and returns how many writes were completed meanwhile.
func (l *lightLoad) writesIn(duration time.Duration) int {
	before, _ := l.results()
	time.Sleep(duration)
	after, _ := l.results()
	return after - before
}

// limitCPUs gives each running node a share of a core, or lifts the limits if share is 0.
func limitCPUs(c *nodetest.Cluster, share float64) {
	for _, n := range c.Nodes {
		if n.Running() {
			n.LimitCPU(share)
		}
	}
}

// timesLogged returns how often the logs of all nodes contain text. Unlike the status, the logs can
// be read without adding to a node's load.
func timesLogged(c *nodetest.Cluster, text string) (count int) {
	c.T.Helper()
	for _, n := range c.Nodes {
		log, err := os.ReadFile(n.Log)
		c.Must(err)
		count += strings.Count(string(log), text)
	}
	return count
}

// expectTakeovers runs event, and fails the test if a node starts to serve more than limit times
// meanwhile. A leader that is deposed and elected again counts too, because it drops its clients.
func expectTakeovers(c *nodetest.Cluster, limit int, event func()) {
	c.T.Helper()
	const takeover = "this node is now serving the volume"
	before := timesLogged(c, takeover)
	if before == 0 {
		c.T.Fatalf("no node has logged %q, want it from the first leader", takeover)
	}

	event()
	count := timesLogged(c, takeover) - before
	c.T.Logf("%d takeovers", count)
	if count > limit {
		c.T.Errorf("got %d takeovers, want at most %d", count, limit)
	}
}

// expectBlame checks that the status names the leader's scarce resource, and that no alert sends
// the administrator after another cause.
func expectBlame(c *nodetest.Cluster, resource api.Resource) {
	c.T.Helper()
	leader := c.Leader()
	status, err := leader.API().Status(c.Context(), false /* local */)
	c.Must(err)

	if usage := status.NodeNamed(leader.Name).Resources; usage == nil || usage.Scarce != resource {
		c.T.Errorf("the leader has the resources %+v, want a lack of %s", usage, resource.Noun())
	}
	for _, alert := range status.Alerts {
		aboutDeadNode := slices.ContainsFunc(c.Nodes, func(n *nodetest.Node) bool {
			return n.Name == alert.Node && !n.Running()
		})
		namesResource := strings.Contains(strings.ToLower(alert.Remedy), string(resource))
		if !aboutDeadNode && !namesResource {
			c.T.Errorf("got the alert %s: %q, want only a lack of %s", alert.Code, alert.String(), resource.Noun())
		}
	}
}

// expectCalm checks that an overload that has just ended leaves no trace: calmAfter later, the
// status is OK, and a killed leader is replaced as fast as in a fresh cluster.
func expectCalm(c *nodetest.Cluster) {
	c.T.Helper()
	time.Sleep(calmAfter)

	leader := c.Leader()
	status, err := leader.API().Status(c.Context(), false /* local */)
	c.Must(err)
	if status.Verdict.Severity != api.SeverityOK {
		c.T.Errorf("the status is %v with %q, want OK", status.Verdict, status.Warnings())
	}

	// The first step by which the timing grows makes the election timeout alone this long.
	const limit = 400 * time.Millisecond
	waited := c.LongestWait(func() { c.Kill(leader) })
	c.T.Logf("afterward, a failover took %v", waited)
	if waited >= limit {
		c.T.Errorf("a client waited %v for a failover, want less than %v", waited, limit)
	}
}

// TestOverloadByCrowd disturbs the leader of many clients once, on nodes with little CPU. The
// reconnections must not depose its successor.
func TestOverloadByCrowd(t *testing.T) {
	for _, tt := range []struct {
		name     string
		clients  int
		recovery time.Duration
		disturb  func(c *nodetest.Cluster, leader *nodetest.Node)
	}{
		{"leader paused", 750, 10 * time.Second, func(_ *nodetest.Cluster, n *nodetest.Node) {
			n.Pause(time.Second / 2)
		}},
		{"leader killed", 1200, 15 * time.Second, func(c *nodetest.Cluster, n *nodetest.Node) { c.Kill(n) }},
	} {
		nodetest.Subtest(t, tt.name, func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{})
			leader := c.Leader()
			crowd := c.Crowd(tt.clients, 10*time.Second)
			load := startLightLoad(c)
			limitCPUs(c, 0.05)

			const window = 3 * time.Second
			before := load.writesIn(window)
			expectTakeovers(c, 1, func() {
				recovered := time.After(tt.recovery)
				tt.disturb(c, leader)
				<-recovered

				expectBlame(c, api.ResourceCPU)
				if after := load.writesIn(window); after < before*3/4 {
					t.Errorf("%d writes in %v, want about the earlier %d", after, window, before)
				}
			})
			if served := crowd.Served(); served != tt.clients {
				t.Errorf("%d clients are served, want all %d", served, tt.clients)
			}

			limitCPUs(c, 0)
			load.stop()
			crowd.Stop()
			if !leader.Running() {
				c.Start(leader)
			}
			expectCalm(c)
		})
	}
}

// pauseRepeatedly pauses every node for 1 s in each of several rounds of 3 s. Each node's pause
// begins stagger after that of the previous node.
func pauseRepeatedly(c *nodetest.Cluster, stagger time.Duration) {
	const rounds, period = 8, 3 * time.Second
	for range rounds {
		end := time.Now().Add(period)
		for _, n := range c.Nodes {
			n.Pause(time.Second)
			time.Sleep(stagger)
		}
		time.Sleep(time.Until(end))
	}
}

// TestOverloadByPauses pauses all nodes again and again, as a busy hypervisor does.
func TestOverloadByPauses(t *testing.T) {
	for _, stagger := range []time.Duration{0, 300 * time.Millisecond, time.Second} {
		nodetest.Subtest(t, fmt.Sprint(stagger, " apart"), func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{})
			load := startLightLoad(c)

			// The pattern shows when the second leader is back, and the third may be paused by
			// then.
			expectTakeovers(c, 3, func() { pauseRepeatedly(c, stagger) })
			expectBlame(c, api.ResourceCPU)
			load.stop()
			writes, longest := load.results()
			t.Logf("%d writes, of which the slowest took %v", writes, longest)

			if writes < 200 || longest > 3*time.Second {
				t.Errorf("got %d writes and a wait of %v, want at least 200 and at most 3s", writes, longest)
			}

			// The wait costs more than the rest, and all cases end with the same timing.
			if stagger == time.Second {
				expectCalm(c)
			}
		})
	}
}

// TestOverloadOfOneCopy checks that a pause costs the clients of a single node no more than its
// length. No other node can take over, so the node has no reason to give anything up.
func TestOverloadOfOneCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode})
		load := startLightLoad(c)

		const margin = 100 * time.Millisecond
		for _, pause := range []time.Duration{500 * time.Millisecond, 2 * time.Second, 10 * time.Second} {
			expectTakeovers(c, 0, func() {
				c.Nodes[0].Pause(pause)
				time.Sleep(pause - margin)
				conn, err := c.Clients.Start().Dial(c.Context(), "tcp", c.Addr, net.Dialer{Timeout: margin})
				if err != nil {
					t.Fatalf("late in a pause of %v: %v, want the machine to keep the address", pause, err)
				}
				conn.Close()

				if load.writesIn(2*margin) == 0 {
					t.Errorf("no write was completed right after a pause of %v", pause)
				}
				time.Sleep(time.Second)
			})
		}

		if reconnects := load.client.Stats().Reconnects; reconnects > 0 {
			t.Errorf("the client has reconnected %d times, want it to keep its connection", reconnects)
		}
		for _, complaint := range []string{"releasing the address", "too few nodes"} {
			if timesLogged(c, complaint) > 0 {
				t.Errorf("the node has logged %q, want it to keep its lease and address", complaint)
			}
		}
	})
}

// starve lets the running nodes run only in short bursts between pauses of random length.
func starve(c *nodetest.Cluster, duration time.Duration) {
	const burst, shortestPause = 50 * time.Millisecond, 300 * time.Millisecond
	random := seed.Rand(c.T)
	nextPause := map[*nodetest.Node]time.Duration{}

	for now := time.Duration(0); now < duration; now += burst {
		for _, n := range c.Nodes {
			if n.Running() && now >= nextPause[n] {
				pause := shortestPause + burst*time.Duration(random.IntN(8))
				n.Pause(pause)
				nextPause[n] = now + pause + burst
			}
		}
		time.Sleep(burst)
	}
}

// TestOverloadOfPair starves both nodes of a pair, so that hardly any answer arrives within the
// default election timeout. They must keep serving, and must fence only a node that has failed.
func TestOverloadOfPair(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, orders := nodetest.NewPair(t, false /* devicesHang */)
		c.AwaitStatus(c.Nodes[0], nodetest.NoRisk)
		load := startLightLoad(c)

		expectTakeovers(c, 2, func() { starve(c, 30*time.Second) })
		load.stop()
		writes, longest := load.results()
		t.Logf("%d writes, of which the slowest took %v", writes, longest)
		if writes < 15 {
			t.Errorf("got %d writes, want at least 15", writes)
		}
		for n, fenced := range orders {
			if len(fenced) > 0 {
				t.Fatalf("node %s has fenced its partner, which was only slow", n.Name)
			}
		}
		expectBlame(c, api.ResourceCPU)

		load = startLightLoad(c)
		c.Kill(c.Leader())
		before, _ := load.results()
		starve(c, 30*time.Second)
		writes, longest = load.results()
		t.Logf("the survivor served after %v", longest)
		if writes == before {
			t.Error("the starved survivor has completed no write, want it to take over")
		}
	})
}

// writeRate overwrites a file with 16 MiB in flight, and returns the bytes per second.
func writeRate(c *nodetest.Cluster, file nfsclient.File, mebibytes int) float64 {
	c.T.Helper()
	const inFlight = 16
	ctx := c.Context()
	block := seed.Bytes(c.T, 1<<20)
	began := time.Now()

	var writers errgroup.Group
	writers.SetLimit(inFlight)
	for i := range mebibytes {
		writers.Go(func() error { return file.Write(ctx, block, uint64(i%inFlight*len(block))) })
	}
	c.Must(writers.Wait())
	return float64(mebibytes*len(block)) / time.Since(began).Seconds()
}

// TestOverloadBySlowFlushes slows the flushes of disks that were fast, as when burst credits run
// out. Large writes must share their flushes.
func TestOverloadBySlowFlushes(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const diskRate = 50 << 20
		c := nodetest.NewWithVolume(t, nodetest.Options{Tuning: node.Tuning{SegmentBytes: 16 << 20}})
		client, err := c.TryMount(c.Context(), nfsclient.Config{Export: "/data", Version: "3"})
		c.Must(err)
		file, err := client.Open(c.Context(), client.Root(), "f", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
		c.Must(err)
		writeRate(c, file, 4)

		for _, n := range c.Nodes {
			n.Disk.SetSpeed(nodetest.Speed{Flush: 30 * time.Millisecond, BytesPerSecond: diskRate})
		}
		expectTakeovers(c, 0, func() {
			writeRate(c, file, 48) // lets flow control notice the change
			share := writeRate(c, file, 48) / diskRate
			t.Logf("the client got %.2f of the disk's speed", share)
			if share < 0.7 {
				t.Errorf("the client got %.2f of the disk's speed, want at least 0.7", share)
			}
		})

		// Small writes keep the disks just as busy, and cost the test less.
		for began := time.Now(); time.Since(began) < api.ResourceWindow*3/4; {
			c.Must(file.Write(c.Context(), []byte("small"), 0))
		}
		expectBlame(c, api.ResourceDisk)

		for _, n := range c.Nodes {
			n.Disk.SetSpeed(nodetest.Speed{})
		}
		expectCalm(c)
	})
}

// TestStarvedLeader gives the leader of many clients too little CPU. It hands over if that helps.
func TestStarvedLeader(t *testing.T) {
	const share = 0.05
	for _, othersShare := range []float64{0, share} {
		nodetest.Subtest(t, fmt.Sprint("the others have ", othersShare), func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{})
			leader := c.Leader()
			crowd := c.Crowd(100, time.Second/8)
			defer crowd.Stop()

			limitCPUs(c, othersShare)
			leader.LimitCPU(share)
			time.Sleep(25 * time.Second)

			failovers, err := leader.API().Failovers(c.Context(), api.FailoverOptions{Name: "v"})
			c.Must(err)
			handedOver := strings.Contains(fmt.Sprint(failovers), "has CPU to spare")
			if want := othersShare == 0; handedOver != want || (want && c.Leader() == leader) {
				t.Errorf("node %s leads after node %s, want a handover = %t", c.Leader().Name, leader.Name, want)
			}
		})
	}
}
