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

// nodeEnv is the variable that names a node configuration file. If it is set, this binary runs as
// that node instead of running tests, because nodes that are killed must be processes.
const nodeEnv = "HOLDFAST_TEST_NODE"

// These are the files in a volume's directory.
const (
	storeDir      = "store"
	replicaFile   = "replica.json"
	receivingFile = "receiving"   // present while a copy is being received
	damagedFile   = "damage.json" // present if the replica is damaged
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

// fakeNameServer, if set, replaces the machine's name server. Tests cannot replace
// net.DefaultResolver itself, because every dial reads it.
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

// testTuning truncates the log early, so that a node that was down for a few seconds needs a
// snapshot.
var testTuning = tuning{segmentBytes: 1 << 20, checkpointBytes: 512 << 10, retainBytes: 1 << 20, retainMaxBytes: 2 << 20}

// failedHere is set when an in-process node has stopped with a failure. A failed node closes
// nothing because it expects its process to exit, so its goroutines keep running.
var failedHere atomic.Bool

// checkGoroutines fails the test if goroutines of this program remain after cleanup, unless they
// may belong to a node that failed in an earlier test.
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

// ourGoroutines returns the stacks of the goroutines that run our code, excluding this test's
// goroutine.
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

// await polls until ok returns true. The conditions are visible only from outside, so there is no
// event to wait on.
func await(t testing.TB, limit time.Duration, ok func() bool, why func() string) {
	t.Helper()
	for end := time.Now().Add(limit); !ok(); {
		if time.Now().After(end) {
			t.Fatalf("waited %v: %s", limit, why())
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// occupy binds a TCP address until free is called.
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
