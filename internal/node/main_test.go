package node

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"holdfast/internal/cluster/config"
)

// nodeEnv names the file of the node that this binary is to run as, in place of tests: nodes that
// are killed must be processes.
const nodeEnv = "HOLDFAST_TEST_NODE"

// What is in the folder of a volume.
const (
	storeFolder   = "store"
	replicaFile   = "replica.json"
	receivingFile = "receiving"   // while a copy comes
	damagedFile   = "damage.json" // if the copy is damaged
)

func TestMain(m *testing.M) {
	if path := os.Getenv(nodeEnv); path != "" {
		if err := runAsNode(path); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: dialNameServer}
	os.Exit(m.Run())
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// fakeNameServer, if set, takes the place of the machine's name server. Tests cannot replace
// net.DefaultResolver itself, as every dial reads that.
var fakeNameServer atomic.Pointer[dialFunc]

func useNameServer(t *testing.T, dial dialFunc) {
	fakeNameServer.Store(&dial)
	t.Cleanup(func() { fakeNameServer.Store(nil) })
}

func dialNameServer(ctx context.Context, network, address string) (net.Conn, error) {
	if dial := fakeNameServer.Load(); dial != nil {
		return (*dial)(ctx, network, address)
	}
	return new(net.Dialer).DialContext(ctx, network, address)
}

func runAsNode(path string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	local, err := config.LoadLocal(path)
	if err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	return run(ctx, local, "test", log, testTuning)
}

// testTuning makes the log go soon, so that a node that was away for a few seconds needs a
// snapshot.
var testTuning = tuning{segmentBytes: 1 << 20, checkpointBytes: 512 << 10, retainBytes: 1 << 20, retainMaxBytes: 2 << 20}

// failedHere: a node that is no process of its own has ended by a failure. It closes nothing then,
// as its process is to end, so that its goroutines go on.
var failedHere atomic.Bool

// checkGoroutines fails the test if goroutines of this program are left when everything of the test
// is closed, unless they may be those of a node that failed in an earlier one.
func checkGoroutines(t *testing.T) {
	t.Helper()
	t.Cleanup(func() {
		if failedHere.Load() {
			return
		}
		var left []string
		await(t, testTimeout, func() bool {
			left = ourGoroutines()
			return len(left) == 0
		}, func() string {
			return fmt.Sprintf("%d goroutines are left, the first:\n%s", len(left), left[0])
		})
	})
}

// ourGoroutines returns the stacks of goroutines that run our code, but for this test's own.
func ourGoroutines() []string {
	buf := make([]byte, 4<<20)
	buf = buf[:runtime.Stack(buf, true)]
	var out []string
	for _, g := range strings.Split(string(buf), "\n\n") {
		if strings.Contains(g, "holdfast/internal/") && !strings.Contains(g, "testing.tRunner") && !strings.Contains(g, "testing.(*T).Run") {
			out = append(out, g)
		}
	}
	return out
}

// await looks until ok is true. What it waits for is seen from outside only, so that there is no
// event to wait for.
func await(t testing.TB, limit time.Duration, ok func() bool, why func() string) {
	t.Helper()
	for end := time.Now().Add(limit); !ok(); {
		if time.Now().After(end) {
			t.Fatalf("waited %v: %s", limit, why())
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// occupy takes a TCP address until free is called.
func occupy(t *testing.T, addr string) (free func()) {
	t.Helper()
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	free = sync.OnceFunc(func() { ln.Close() })
	t.Cleanup(free)
	return free
}
