package activity

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/test/seed"
)

var discard = slog.New(slog.DiscardHandler)

// fakeNames knows export 1 and the paths in the map.
type fakeNames map[uint64]string

func (fakeNames) ExportPath(id uint32) string {
	if id == 1 {
		return "/data"
	}
	return ""
}

func (f fakeNames) FilePaths(context.Context, []uint64) map[uint64]string { return f }

// address returns the address of client number i, in 10.0.0.0/16.
func address(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}) }

// names returns the names of the rows, separated by commas.
func names(rows []api.TopRow) string {
	var all []string
	for _, r := range rows {
		all = append(all, r.Name)
	}
	return strings.Join(all, ",")
}

func localTop(t testing.TB, recorder *Recorder, options api.TopOptions) api.Top {
	t.Helper()
	q, err := newQuery(options)
	if err != nil {
		t.Fatal(err)
	}

	top, err := recorder.top(t.Context(), q)
	if err != nil {
		t.Error(err)
	}
	return top
}

// TestHeavyHitters hides a source of each kind of load among 10,000 clients and files that are used
// once. Each has less than 1% of the requests, and starts when the tables are already full.
func TestHeavyHitters(t *testing.T) {
	recorder := NewRecorder(discard)
	meter := recorder.Open(1, "main", fakeNames{})
	quiet := recorder.Open(2, "quiet", fakeNames{})
	quiet.Count(&Request{Client: address(1), User: Anonymous, Export: 1, File: 5})

	rnd := seed.Rand(t)
	hashSeed = [3]uint64{rnd.Uint64(), rnd.Uint64(), rnd.Uint64() | 1}

	const requests, late = 200_000, 50_000
	for i := range requests {
		meter.Count(&Request{
			Client: address(rnd.IntN(10_000)),
			User:   User(i % 5000),
			File:   uint64(100 + i),
			Read:   100,
			Took:   100 * time.Microsecond,
		})
		if i >= late && i%150 == 0 {
			meter.Count(&Request{Client: address(20_001), User: 9001, File: 1})
		}
		if i >= late && i%15_000 == 0 {
			meter.Count(&Request{Client: address(20_002), User: 9002, File: 2, Written: 1 << 20})
			meter.Count(&Request{Client: netip.MustParseAddr("fd00::3"), User: 9003, File: 3, Took: time.Second})
		}
	}

	for _, tt := range []struct {
		sort, want string
		ops        float64
	}{
		{api.SortOps, "10.0.78.33 uid 9001 inode 1", 1000},
		{api.SortBytes, "10.0.78.34 uid 9002 inode 2", 10},
		{api.SortLatency, "fd00::3 uid 9003 inode 3", 10},
	} {
		top := localTop(t, recorder, api.TopOptions{Sort: tt.sort, Limit: 1})
		if got := names(top.Clients) + " " + names(top.Users) + " " + names(top.Files); got != tt.want {
			t.Errorf("by %s: %s, want %s", tt.sort, got, tt.want)
		}
		if ops := math.Round(top.Files[0].Ops * top.Window.Seconds()); ops > tt.ops || ops < 0.9*tt.ops {
			t.Errorf("by %s: the file has %v requests, want %v", tt.sort, ops, tt.ops)
		}
	}

	top := localTop(t, recorder, api.TopOptions{Volume: "quiet"})
	const want = "quiet anonymous /data inode 5"
	got := fmt.Sprint(names(top.Volumes), " ", names(top.Users), " ", names(top.Exports), " ", names(top.Files))
	if got != want {
		t.Errorf("the top of a quiet volume next to a busy one: got %q, want %q", got, want)
	}
}

func TestMemoryIsBounded(t *testing.T) {
	recorder := NewRecorder(discard)
	memory := func() (bytes int) {
		for _, meter := range recorder.meters {
			for i := range listCount {
				buckets := len(meter.previous.tables[i].buckets) + len(meter.current.tables[i].buckets)
				bytes += buckets * int(unsafe.Sizeof(bucket{}))
			}
		}
		return bytes
	}

	for id := range uint32(100) {
		recorder.Open(id, fmt.Sprint(id), fakeNames{})
	}
	for range 2 {
		recorder.rotate()
		for i := range 1500 {
			for _, meter := range recorder.meters {
				meter.Count(&Request{Client: address(i), User: User(i), Export: uint32(i), File: uint64(i)})
			}
		}
	}

	if got := memory(); got > 13<<20 || got < 8<<20 {
		t.Errorf("100 busy volumes use %d bytes, want 8 to 13 MiB", got)
	}

	// One volume is closed, and the others fall idle.
	recorder.meters[0].Close()
	recorder.endStep()
	recorder.rotate()
	recorder.rotate()
	got := memory()
	used := recorder.budget.used.Load()
	if got != 0 || used != 0 || len(recorder.meters) != 99 {
		t.Errorf("%d idle volumes use %d bytes and %d buckets of the budget, want 99 that use nothing",
			len(recorder.meters), got, used)
	}
}

func TestSlowLogIsLimited(t *testing.T) {
	var log bytes.Buffer
	recorder := NewRecorder(slog.New(slog.NewTextHandler(&log, nil)))
	meter := recorder.Open(1, "main", fakeNames{})

	for step := range 2 {
		for i := range 10 {
			want := i < slowLines
			if got := meter.MayLogSlow(); got != want {
				t.Errorf("MayLogSlow in step %d, request %d: got %v, want %v", step, i, got, want)
			}
		}
		recorder.endStep()
	}
	recorder.endStep()

	if text := log.String(); strings.Count(text, "omitted=7\n") != 2 || strings.Count(text, "\n") != 2 {
		t.Errorf("got the log %q, want two lines that end with omitted=7", text)
	}
}

// testCluster has the data nodes 1 to 3, the witness 4, and the volume "main".
type testCluster struct {
	t     *testing.T
	state cluster.State
	mu    sync.Mutex
	nodes map[uint64]*testNode
	dir   string
	began time.Time
	// release10 is the number of a node that neither sends nor accepts frames.
	release10 uint64
}

type testNode struct {
	*Service
	meter   *Meter
	stop    func()
	cluster *testCluster
	offset  atomic.Int64 // of its clock
}

func newTestCluster(t *testing.T) *testCluster {
	c := &testCluster{t: t, nodes: map[uint64]*testNode{}, dir: t.TempDir(), began: time.Now()}
	for i, name := range []string{"a", "b", "c", "w"} {
		c.state.Nodes = append(c.state.Nodes, cluster.Node{Number: uint64(i + 1), Name: name, Role: cluster.RoleData})
	}
	c.state.Nodes[3].Role = cluster.RoleWitness

	c.state.Volumes = []cluster.Volume{{ID: 7, Spec: config.VolumeSpec{Name: "main"}}}
	return c
}

// start starts a node whose clock is ahead by offset.
func (c *testCluster) start(number uint64, offset time.Duration, names fakeNames) *testNode {
	recorder := NewRecorder(discard)
	ctx, stop := context.WithCancel(c.t.Context())
	node := &testNode{meter: recorder.Open(7, "main", names), cluster: c}
	node.offset.Store(int64(offset))
	node.Service = New(Config{
		Self:     number,
		Recorder: recorder,
		State:    func() *cluster.State { return &c.state },
		Now:      func() time.Time { return time.Now().Add(time.Duration(node.offset.Load())) },
		Peer:     func(peer uint64) (Peer, error) { return remote{c: c, from: number, node: peer}, nil },
		Witness:  number == 4,
		Read:     func() Reading { return Reading{} },
		Path:     c.path(number),
		HasRoom:  func(uint64) bool { return true },
		Log:      discard,
	})

	c.mu.Lock()
	c.nodes[number] = node
	c.mu.Unlock()

	var running sync.WaitGroup
	running.Go(func() { node.Run(ctx) })
	node.stop = func() {
		stop()
		running.Wait()
	}
	c.t.Cleanup(node.stop)
	synctest.Wait()
	return node
}

func (c *testCluster) path(number uint64) string { return fmt.Sprint(c.dir, "/", number) }

// kill disconnects and stops a node, if it is running.
func (c *testCluster) kill(number uint64) {
	c.mu.Lock()
	node := c.nodes[number]
	delete(c.nodes, number)
	c.mu.Unlock()

	if node != nil {
		node.stop()
	}
}

// remote is a Peer that hangs while its node is dead.
type remote struct {
	c          *testCluster
	from, node uint64
}

// call runs a request on the peer's node, and passes the reply through JSON as the network would.
func call[T any](ctx context.Context, peer remote, request func(*testNode) (T, error)) (received T, err error) {
	peer.c.mu.Lock()
	node := peer.c.nodes[peer.node]
	peer.c.mu.Unlock()
	if node == nil {
		<-ctx.Done()
		return received, ctx.Err()
	}

	sent, err := request(node)
	text, encodeErr := json.Marshal(sent)
	err = errors.Join(err, encodeErr, json.Unmarshal(text, &received))
	return received, err
}

func (r remote) LocalTop(ctx context.Context, options api.TopOptions) (api.Top, error) {
	r.expectDataNode()
	return call(ctx, r, func(node *testNode) (api.Top, error) { return node.LocalTop(ctx, options) })
}

func (r remote) Steps(ctx context.Context, volume uint32) ([]Step, error) {
	r.expectDataNode()
	return call(ctx, r, func(node *testNode) ([]Step, error) { return node.Steps(ctx, volume) })
}

func (r remote) Share(ctx context.Context, frames []Frame) (Receipt, error) {
	if len(frames) > 0 {
		r.expectDataNode()
	}
	if r.from == r.c.release10 || r.node == r.c.release10 {
		return Receipt{}, api.Errorf(http.StatusNotFound, "no such route")
	}
	return call(ctx, r, func(node *testNode) (Receipt, error) { return node.Share(ctx, frames) })
}

func (r remote) Fetch(ctx context.Context, have Inventory) (Fetched, error) {
	r.expectDataNode()
	return call(ctx, r, func(node *testNode) (Fetched, error) { return node.Fetch(ctx, have) })
}

func (r remote) expectDataNode() {
	if r.node == 4 {
		r.c.t.Error("the witness got a request that is only for data nodes")
	}
}

// serve answers rate requests in the middle of each second.
func (n *testNode) serve(seconds, rate int) {
	for range seconds {
		time.Sleep(time.Second / 2)
		for range rate {
			n.meter.Count(&Request{
				Client:  address(1),
				Export:  1,
				File:    9,
				Written: 1000,
				Took:    time.Duration(rate) * time.Millisecond,
			})
		}
		time.Sleep(time.Second / 2)
	}
}

func TestTopOfTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fixture := newTestCluster(t)
		nodeA := fixture.start(1, 0, fakeNames{})
		nodeB := fixture.start(2, 0, fakeNames{9: "/data/f"})
		nodeA.serve(4, 10)
		nodeB.serve(4, 30) // the volume has moved

		top, err := nodeA.Top(t.Context(), api.TopOptions{Volume: "main"})
		want := api.TopRow{
			Volume: "main",
			Name:   "/data/f",
			Inode:  9,
			Load: api.Load{
				Ops:          20,
				WrittenBytes: 20_000,
				Latency:      25 * time.Millisecond,
				MaxLatency:   30 * time.Millisecond,
			},
		}
		if err != nil || top.Window != 8*time.Second || !slices.Equal(top.Files, []api.TopRow{want}) ||
			!slices.Equal(top.Missing, []string{"c"}) {
			t.Errorf("Top: got %+v, %v; want a window of 8s, the one file %+v, and node c missing", top, err, want)
		}
		for _, rows := range [][]api.TopRow{top.Volumes, top.Clients, top.Users, top.Exports} {
			if len(rows) != 1 || rows[0].Load != want.Load {
				t.Errorf("got the rows %+v, want one with the load %+v", rows, want.Load)
			}
		}

		time.Sleep(StepLength)
		if top, err := nodeB.Top(t.Context(), api.TopOptions{}); err != nil || len(top.Volumes) != 0 ||
			top.Files == nil {
			t.Errorf("Top after the load: got %+v, %v; want no volumes, and files that are not nil", top, err)
		}

		for _, options := range []api.TopOptions{{Volume: "other"}, {Sort: "size"}, {Limit: api.MaxTopRows + 1}} {
			if _, err := nodeA.Top(t.Context(), options); err == nil {
				t.Errorf("the invalid options %+v were accepted", options)
			}
		}

		witness := New(Config{Self: 4, State: nodeA.cfg.State, Now: time.Now})
		if _, err := witness.Top(t.Context(), api.TopOptions{}); err == nil {
			t.Error("Top on a witness succeeded, want an error")
		}
	})
}

// BenchmarkCount measures the cost of a request in the usual case, and with full tables.
func BenchmarkCount(b *testing.B) {
	rnd := seed.Rand(b)
	for _, tt := range []struct{ clients, files int }{{10, 100}, {10_000, 10_000_000}} {
		b.Run(fmt.Sprintf("clients=%d,files=%d", tt.clients, tt.files), func(b *testing.B) {
			meter := NewRecorder(discard).Open(1, "main", fakeNames{})
			b.ReportAllocs()
			for b.Loop() {
				meter.Count(&Request{
					Client: address(rnd.IntN(tt.clients)),
					User:   User(rnd.IntN(10)),
					Export: 1,
					File:   uint64(1 + rnd.IntN(tt.files)),
				})
			}
		})
	}
}

// BenchmarkTop measures a query for a volume with full tables.
func BenchmarkTop(b *testing.B) {
	rnd := seed.Rand(b)
	recorder := NewRecorder(discard)
	meter := recorder.Open(1, "main", fakeNames{})
	for i := range 100_000 {
		meter.Count(&Request{Client: address(rnd.IntN(10_000)), Export: 1, File: uint64(i)})
		if i == 50_000 {
			recorder.rotate()
		}
	}

	for b.Loop() {
		recorder.sample.Store(nil)
		localTop(b, recorder, api.TopOptions{})
	}
}

// countedNames counts the files whose paths are sought.
type countedNames struct {
	fakeNames
	calls atomic.Int32
}

func (c *countedNames) FilePaths(_ context.Context, files []uint64) map[uint64]string {
	c.calls.Add(int32(len(files)))
	paths := map[uint64]string{}
	for _, f := range files {
		paths[f] = fmt.Sprint("/", f)
	}
	return paths
}

// TestQueriesShareTheirWork sends hundreds of different queries at once.
func TestQueriesShareTheirWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		recorder := NewRecorder(discard)
		named := &countedNames{}
		meter := recorder.Open(1, "main", named)

		for second := range int32(2) {
			for i := range uint32(300) {
				meter.Count(&Request{File: uint64(1 + i), Read: i, Took: time.Duration(i % 150)})
			}
			ops := localTop(t, recorder, api.TopOptions{Limit: 1}).Volumes[0].Ops
			meter.Count(&Request{})

			var all sync.WaitGroup
			for limit := range api.MaxTopRows {
				for sort := range orders {
					all.Go(func() {
						top := localTop(t, recorder, api.TopOptions{Sort: sort, Limit: uint64(limit + 1)})
						unnamed := strings.Contains(names(top.Files), "inode")
						if top.Volumes[0].Ops != ops || len(top.Files) != limit+1 || unnamed {
							t.Errorf("by %s: got %+v, want %v requests per second and %d files with paths",
								sort, top, ops, limit+1)
						}
					})
				}
			}
			all.Wait()

			if got := named.calls.Load(); got > 300*(second+1) {
				t.Fatalf("paths were sought %d times in %d s, want at most 300 per second", got, second+1)
			}
			time.Sleep(time.Second)
		}
	})
}
