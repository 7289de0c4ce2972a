//go:build faults

package lab

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/tenant"
)

var clusterNFSAddr = net.JoinHostPort(clusterAddr, strconv.Itoa(clusterNFSPort))

// attack lets a hostile tenant use an export of its own while the faults go on. A snapshot and a
// backup then take its files, and the export is deleted.
func (x *chaos) attack() {
	x.t.Helper()
	x.done["tenants"]++
	export := fmt.Sprint("/tenant", x.done["tenants"])
	x.logf("a hostile tenant uses %s", export)
	x.awaitSpace()
	command(x.t, awaitHealthy(x.t, x.c), "export", "add", clusterVolume, export, "--mode", "0777",
		"--client", "10.94.0.0/24:rw,insecure,no_root_squash")

	finished := make(chan struct{})
	defer func() { <-finished }()
	go func() {
		defer close(finished)
		x.t.Run(export[1:], func(t *testing.T) {
			sizes := tenant.Sizes{
				Depth: 1000, Links: 2000, Locks: 1000, HeavyFiles: 32, CrowdedFiles: 2, Rounds: 3, ModeChanges: 1000,
			}
			attacker := tenant.New(t, x.callContext(t), clusterNFSAddr, export, sizes)
			attacker.Build()
			for range sizes.Rounds {
				attacker.Churn()
			}
		})
	}()

	x.keepsSpace = true
	for !wait.Ended(finished) {
		x.round()
	}
	x.keepsSpace = false

	leader := awaitHealthy(x.t, x.c)
	command(x.t, leader, "backup", "run", clusterVolume)
	command(x.t, leader, "export", "remove", clusterVolume, export, "--delete-data", "--yes="+export)
}

// callContext returns a function that makes the context for one call from the hub.
func (x *chaos) callContext(t *testing.T) func() context.Context {
	return func() context.Context {
		ctx, cancel := context.WithTimeout(x.c.lab.Net.InHub(t.Context()), 2*longWait)
		t.Cleanup(cancel)
		return ctx
	}
}

// awaitSpace waits until a full disk can no longer cause refusals.
func (x *chaos) awaitSpace() {
	if len(x.full) > 0 {
		wait.Pause(x.t.Context(), time.Until(x.full[len(x.full)-1].end))
	}
}

// overloads are the troubles of `./dev bench -overload`. Each affects all nodes until ctx ends.
var overloads = []struct {
	name  string
	cause func(ctx context.Context, x *chaos, node *Node) error
}{
	{"a crowd of clients, and a tenth of a CPU", crowdStarvedNode},
	{"pauses", pauseRepeatedly},
	{"slow flushes", slowFlushes},
}

// overloadLength is the least time that an overload lasts.
const overloadLength = 30 * time.Second

// overload puts all nodes into the next kind of trouble. The clients must be served meanwhile.
func (x *chaos) overload() {
	x.t.Helper()
	trouble := overloads[x.done["overloads"]%len(overloads)]
	x.done["overloads"]++
	x.logf("all nodes are overloaded: %s", trouble.name)
	awaitHealthy(x.t, x.c)
	x.awaitSpace()
	start := time.Now()

	var causes sync.WaitGroup
	defer causes.Wait()
	ctx, end := context.WithCancel(x.t.Context())
	defer end()
	for _, node := range x.c.Nodes {
		causes.Go(func() {
			if err := trouble.cause(ctx, x, node); err != nil {
				x.t.Errorf("%s on node %s: %v", trouble.name, node.Name, err)
			}
		})
	}

	wait.Pause(ctx, overloadLength)
	x.awaitBack(ctx, "half a minute of overload", time.Now())
	x.logf("  longest gaps %v", x.gaps(start))
	x.checkNodes()
}

// crowdStarvedNode limits a node's CPU time, and adds 300 clients that send a request every ten
// seconds.
func crowdStarvedNode(ctx context.Context, x *chaos, node *Node) error {
	if err := node.Cgroup.LimitCPU(10); err != nil {
		return err
	}

	ctx = x.c.lab.Net.InHub(ctx)
	var clients sync.WaitGroup
	for range 300 {
		clients.Go(func() {
			cfg := nfsclient.Config{Address: clusterNFSAddr, Export: "/crowd", Slots: 2, DialTimeout: time.Minute}
			client, err := nfsclient.Mount(ctx, cfg)
			if err == nil {
				defer client.Close(ctx)
			}
			for err == nil && wait.Pause(ctx, 10*time.Second) {
				_, err = client.GetAttr(ctx, client.Root())
			}
			if ctx.Err() == nil {
				x.t.Errorf("a client of the crowd: %v", err)
			}
		})
	}
	clients.Wait()
	return node.Cgroup.LimitCPU(0)
}

// pauseRepeatedly stops a node for a second after every two to four seconds.
func pauseRepeatedly(ctx context.Context, _ *chaos, node *Node) error {
	running := 2*time.Second + time.Duration(node.Name[0]-'a')*900*time.Millisecond
	for wait.Pause(ctx, running) {
		if err := node.Process.Signal(syscall.SIGSTOP); err != nil {
			return err
		}
		wait.Pause(ctx, time.Second)
		if err := node.Process.Signal(syscall.SIGCONT); err != nil {
			return err
		}
	}
	return nil
}

// slowFlushes slows down the disk that has a node's log.
func slowFlushes(ctx context.Context, _ *chaos, node *Node) error {
	heal := cmp.Or(node.FastDisk, node.Disk).Crawl(30 * time.Millisecond)
	<-ctx.Done()
	return heal()
}
