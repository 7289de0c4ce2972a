//go:build scale

package lab

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"holdfast/internal/wire/nfsclient"
)

var (
	clientCount = flag.Int("clients", 10000, "how many clients TestManyClients has")
	// With the default tick and too little CPU, the clients' reconnections depose each new leader.
	crowdTick = flag.Duration("tick", 5*calmTick, "the heartbeat interval in TestManyClients")
)

// crowd is a large set of clients of one volume. They run as a separate process in the hub's
// namespace, because entering the namespace for each connection would cost more than the connection
// itself.
type crowd struct {
	Address string
	From    []netip.Addr
	Clients int
	Change  bool // whether the clients modify or only read
	Leader  int  // the process to kill
	Others  Processes
}

// crowdVariable names the environment variable that describes the crowd for TestManyClients to run.
const crowdVariable = "LAB_CROWD"

// TestManyClients kills the leader of a volume on which 10,000 clients have a file open, just as
// they all send a request. Every client gets a reply and keeps its file open.
func TestManyClients(t *testing.T) {
	if text := os.Getenv(crowdVariable); text != "" {
		var c crowd
		if err := json.Unmarshal([]byte(text), &c); err != nil {
			t.Fatal(err)
		}
		c.run(t)
		return
	}

	t.Run("read", func(t *testing.T) { serveCrowd(t, crowd{Clients: *clientCount}) })
	t.Run("change", func(t *testing.T) { serveCrowd(t, crowd{Clients: *clientCount, Change: true}) })
}

// serveCrowd starts a cluster, and runs the crowd against it in another process.
func serveCrowd(t *testing.T, all crowd) {
	lab := ForTest(t)
	cluster, err := lab.FormNodes(t.Context(), ClusterOptions{
		Binary: holdfastBinary(t),
		Roles:  DataNodes(3),
		Tick:   *crowdTick,
	})
	if err != nil {
		t.Fatal(err)
	}
	checkLogs(t, cluster)

	all.Address = serveVolumes(t, cluster, 1)[0]
	all.Leader = busiestNode(t, cluster).Process.Pid()
	all.Others = slices.DeleteFunc(pidsOf(cluster), func(pid int) bool { return pid == all.Leader })
	for i := range byte(100) {
		all.From = append(all.From, netip.AddrFrom4([4]byte{10, 94, 0, 120 + i}))
	}
	if err := lab.Net.AddHubAddrs(all.From); err != nil {
		t.Fatal(err)
	}

	text, err := json.Marshal(all)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^TestManyClients$", "-test.timeout=10m")
	cmd.Env = append(os.Environ(), crowdVariable+"="+string(text))
	cmd.Stdout = t.Output()
	cmd.Stderr = t.Output()
	if err := inNamespace(lab.Net.hub, cmd.Run); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d leases have run out", lapses(t, cluster))
}

// each calls f for every client, with limited concurrency.
func (c *crowd) each(t testing.TB, atOnce int, f func(i int) error) {
	t.Helper()
	var all sync.WaitGroup
	errs := make([]error, c.Clients)
	for first := range atOnce {
		all.Go(func() {
			for i := first; i < c.Clients; i += atOnce {
				errs[i] = f(i)
			}
		})
	}
	all.Wait()

	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	if len(errs) > 0 {
		t.Fatalf("%d clients failed, want none; the first error: %v", len(errs), errs[0])
	}
}

// run opens a file on each client, kills the leader, and prints how long the next requests take.
func (c *crowd) run(t *testing.T) {
	ctx := context.Background() // all clients would contend on a cancelable context
	clients := make([]nfsclient.Client, c.Clients)
	files := make([]nfsclient.File, c.Clients)
	c.each(t, 64, func(i int) (err error) {
		// As on Linux, TCP retransmits a lost SYN.
		cfg := nfsclient.Config{
			Address:     c.Address,
			From:        c.From[i%len(c.From)],
			Export:      "/data",
			Slots:       2,
			DialTimeout: time.Minute,
		}
		clients[i], err = nfsclient.Mount(ctx, cfg)
		if err != nil {
			return err
		}

		options := nfsclient.OpenOptions{Create: nfsclient.Guarded}
		files[i], err = clients[i].Open(ctx, clients[i].Root(), fmt.Sprint(i), options)
		return err
	})

	runtime.GC()
	debug.SetGCPercent(-1) // the nodes share these CPUs

	self := Processes{os.Getpid()}
	waits := make([]time.Duration, c.Clients)
	start := time.Now()
	nodesCPU := c.Others.CPU()
	ownCPU := self.CPU()

	if err := syscall.Kill(c.Leader, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	c.each(t, c.Clients, func(i int) (err error) {
		if c.Change {
			err = clients[i].SetAttr(ctx, files[i].Handle(), nfsclient.SetAttr{Mode: new(uint32(0o600))})
		} else {
			_, err = clients[i].GetAttr(ctx, files[i].Handle())
		}
		waits[i] = time.Since(start).Round(time.Millisecond)
		return err
	})

	slices.Sort(waits)
	fmt.Printf("%d clients wait %v to %v, %v in the median; CPU of the nodes %.2f s, of the clients %.2f s\n",
		c.Clients, waits[0], waits[c.Clients-1], waits[c.Clients/2], (c.Others.CPU() - nodesCPU).Seconds(),
		(self.CPU() - ownCPU).Seconds())

	c.each(t, 64, func(i int) error { return files[i].Close(ctx) })
}
