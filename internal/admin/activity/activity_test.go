package activity

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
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

func (fakeNames) ExportPath(id uint32) string { return map[uint32]string{1: "/data"}[id] }

func (f fakeNames) FilePaths(context.Context, []uint64) map[uint64]string { return f }

func address(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}) }

func names(rows []api.TopRow) string {
	var all []string
	for _, r := range rows {
		all = append(all, r.Name)
	}
	return strings.Join(all, ",")
}

func localTop(t testing.TB, r *Recorder, o api.TopOptions) api.Top {
	t.Helper()
	q, err := newQuery(o)
	if err != nil {
		t.Fatal(err)
	}
	top, err := r.top(t.Context(), q)
	if err != nil {
		t.Error(err)
	}
	return top
}

// TestHeavyHitters hides a source of each kind of load among 10,000 clients and files that are used
// once. Each has less than 1% of the requests, and starts when the tables are already full.
func TestHeavyHitters(t *testing.T) {
	r := NewRecorder(discard)
	m := r.Open(1, "main", fakeNames{})
	quiet := r.Open(2, "quiet", fakeNames{})
	quiet.Count(&Request{Client: address(1), User: Anonymous, Export: 1, File: 5})
	rnd := seed.Rand(t)
	hashSeed = [3]uint64{rnd.Uint64(), rnd.Uint64(), rnd.Uint64() | 1}
	const requests, late = 200_000, 50_000
	for i := range requests {
		m.Count(&Request{Client: address(rnd.IntN(10_000)), User: User(i % 5000), File: uint64(100 + i), Read: 100, Took: 100 * time.Microsecond})
		if i >= late && i%150 == 0 {
			m.Count(&Request{Client: address(20_001), User: 9001, File: 1})
		}
		if i >= late && i%15_000 == 0 {
			m.Count(&Request{Client: address(20_002), User: 9002, File: 2, Written: 1 << 20})
			m.Count(&Request{Client: netip.MustParseAddr("fd00::3"), User: 9003, File: 3, Took: time.Second})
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
		top := localTop(t, r, api.TopOptions{Sort: tt.sort, Limit: 1})
		if got := names(top.Clients) + " " + names(top.Users) + " " + names(top.Files); got != tt.want {
			t.Errorf("by %s: %s, want %s", tt.sort, got, tt.want)
		}
		if ops := math.Round(top.Files[0].Ops * top.Window.Seconds()); ops > tt.ops || ops < 0.9*tt.ops {
			t.Errorf("by %s: the file has %v requests, want %v", tt.sort, ops, tt.ops)
		}
	}
	top := localTop(t, r, api.TopOptions{Volume: "quiet"})
	if got := fmt.Sprint(names(top.Volumes), " ", names(top.Users), " ", names(top.Exports), " ", names(top.Files)); got != "quiet anonymous /data inode 5" {
		t.Errorf("next to a busy volume: %s", got)
	}
}

func TestMemoryIsBounded(t *testing.T) {
	r := NewRecorder(discard)
	memory := func() (bytes int) {
		for _, m := range r.meters {
			for i := range lists {
				bytes += (len(m.previous.tables[i].buckets) + len(m.current.tables[i].buckets)) * int(unsafe.Sizeof(bucket{}))
			}
		}
		return bytes
	}
	for id := range uint32(100) {
		r.Open(id, fmt.Sprint(id), fakeNames{})
	}
	for range 2 {
		r.rotate()
		for i := range 1500 {
			for _, m := range r.meters {
				m.Count(&Request{Client: address(i), User: User(i), Export: uint32(i), File: uint64(i)})
			}
		}
	}
	if got := memory(); got > 13<<20 || got < 8<<20 {
		t.Errorf("100 busy volumes use %d bytes", got)
	}
	r.meters[0].Close()
	r.endStep()
	r.rotate()
	r.rotate()
	if got, used := memory(), r.budget.used.Load(); got != 0 || used != 0 || len(r.meters) != 99 {
		t.Errorf("%d idle volumes use %d bytes and %d buckets of the budget", len(r.meters), got, used)
	}
}

func TestSlowLogIsLimited(t *testing.T) {
	var log bytes.Buffer
	r := NewRecorder(slog.New(slog.NewTextHandler(&log, nil)))
	m := r.Open(1, "main", fakeNames{})
	for step := range 2 {
		for i := range 10 {
			if got := m.MayLogSlow(); got != (i < slowLines) {
				t.Errorf("step %d, request %d: %v", step, i, got)
			}
		}
		r.endStep()
	}
	r.endStep()
	if text := log.String(); strings.Count(text, "omitted=7\n") != 2 || strings.Count(text, "\n") != 2 {
		t.Error(text)
	}
}

// testCluster has the data nodes 1 to 3, the witness 4, and the volume "main".
type testCluster struct {
	t     *testing.T
	state cluster.State
	mu    sync.Mutex
	nodes map[uint64]*testNode
}

type testNode struct {
	*Service
	meter *Meter
	stop  context.CancelFunc
}

func newTestCluster(t *testing.T) *testCluster {
	c := &testCluster{t: t, nodes: map[uint64]*testNode{}}
	for i, name := range []string{"a", "b", "c", "w"} {
		c.state.Nodes = append(c.state.Nodes, cluster.Node{Number: uint64(i + 1), Name: name, Role: cluster.RoleData})
	}
	c.state.Nodes[3].Role = cluster.RoleWitness
	c.state.Volumes = []cluster.Volume{{ID: 7, Spec: config.VolumeSpec{Name: "main"}}}
	return c
}

// start starts a node whose clock is ahead by offset.
func (c *testCluster) start(number uint64, offset time.Duration, names fakeNames) *testNode {
	r := NewRecorder(discard)
	ctx, stop := context.WithCancel(c.t.Context())
	n := &testNode{meter: r.Open(7, "main", names), stop: stop, Service: New(Config{
		Self: number, Recorder: r, State: func() *cluster.State { return &c.state }, Now: func() time.Time { return time.Now().Add(offset) },
		Peer: func(node uint64) (Peer, error) {
			if node == 4 {
				c.t.Error("the witness was asked")
			}
			return remote{c, node}, nil
		},
	})}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes[number] = n
	go n.Run(ctx)
	return n
}

func (c *testCluster) kill(number uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes[number].stop()
	delete(c.nodes, number)
}

// remote is a Peer that hangs while its node is dead.
type remote struct {
	c    *testCluster
	node uint64
}

func call[T any](ctx context.Context, r remote, f func(*testNode) (T, error)) (received T, err error) {
	r.c.mu.Lock()
	n := r.c.nodes[r.node]
	r.c.mu.Unlock()
	if n == nil {
		<-ctx.Done()
		return received, ctx.Err()
	}
	sent, err := f(n)
	text, encodeErr := json.Marshal(sent)
	err = errors.Join(err, encodeErr, json.Unmarshal(text, &received))
	return received, err
}

func (r remote) LocalTop(ctx context.Context, o api.TopOptions) (api.Top, error) {
	return call(ctx, r, func(n *testNode) (api.Top, error) { return n.LocalTop(ctx, o) })
}

func (r remote) Steps(ctx context.Context, volume uint32) ([]Step, error) {
	return call(ctx, r, func(n *testNode) ([]Step, error) { return n.Steps(ctx, volume) })
}

// serve answers rate requests in the middle of each second.
func (n *testNode) serve(seconds, rate int) {
	for range seconds {
		time.Sleep(time.Second / 2)
		for range rate {
			n.meter.Count(&Request{Client: address(1), Export: 1, File: 9, Written: 1000, Took: time.Duration(rate) * time.Millisecond})
		}
		time.Sleep(time.Second / 2)
	}
}

func TestTopOfTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		a := c.start(1, 0, fakeNames{})
		b := c.start(2, 0, fakeNames{9: "/data/f"})
		a.serve(4, 10)
		b.serve(4, 30) // the volume has moved
		top, err := a.Top(t.Context(), api.TopOptions{Volume: "main"})
		want := api.TopRow{Volume: "main", Name: "/data/f", Inode: 9, Load: api.Load{Ops: 20, WrittenBytes: 20_000, Latency: 25 * time.Millisecond, MaxLatency: 30 * time.Millisecond}}
		if err != nil || top.Window != 8*time.Second || !slices.Equal(top.Files, []api.TopRow{want}) || !slices.Equal(top.Missing, []string{"c"}) {
			t.Errorf("%+v, %v", top, err)
		}
		for _, rows := range [][]api.TopRow{top.Volumes, top.Clients, top.Users, top.Exports} {
			if len(rows) != 1 || rows[0].Load != want.Load {
				t.Errorf("rows %+v", rows)
			}
		}
		time.Sleep(StepLength)
		if top, err := b.Top(t.Context(), api.TopOptions{}); err != nil || len(top.Volumes) != 0 || top.Files == nil {
			t.Errorf("after the load: %+v, %v", top, err)
		}
		for _, o := range []api.TopOptions{{Volume: "other"}, {Sort: "size"}, {Limit: api.MaxTopRows + 1}} {
			if _, err := a.Top(t.Context(), o); err == nil {
				t.Errorf("%+v was accepted", o)
			}
		}
		if _, err := New(Config{Self: 4, State: a.cfg.State, Now: time.Now}).Top(t.Context(), api.TopOptions{}); err == nil {
			t.Error("a witness answered")
		}
	})
}

// TestHistory follows a volume through a move and the loss of a node. The clocks differ.
func TestHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, began := newTestCluster(t), time.Now()
		offsets := map[uint64]time.Duration{1: 0, 2: 3 * time.Hour, 3: -24*time.Hour - 3*time.Second}
		check := func(number uint64, want string) {
			t.Helper()
			h, err := c.nodes[number].History(t.Context(), "main", api.None{})
			var got []string
			for _, p := range h.Points {
				got = append(got, fmt.Sprintf("%.0f:%v", p.Time.Sub(began.Add(offsets[number])).Round(StepLength).Seconds(), p.Ops))
			}
			if err != nil || strings.Join(got, " ") != want {
				t.Errorf("node %d has %v, want %s (%v)", number, got, want, err)
			}
		}
		a := c.start(1, offsets[1], nil)
		b := c.start(2, offsets[2], nil)
		c.start(3, offsets[3], nil)
		a.meter.Lead(true)
		a.serve(20, 5)
		a.serve(10, 0)
		a.serve(15, 7)
		a.meter.Lead(false)
		time.Sleep(21 * time.Second)
		b.meter.Lead(true)
		b.serve(14, 3)
		b.meter.Lead(false)
		time.Sleep(2 * StepLength)
		const want = "10:5 20:5 30:0 40:7 50:7 70:3 80:3"
		check(2, want)
		check(3, want)
		time.Sleep(time.Until(began.Add(retention + 45*time.Second)))
		check(1, "50:7 70:3 80:3")
		c.kill(1)
		check(3, "70:3 80:3")
		time.Sleep(time.Minute)
		synctest.Wait()
		if left := b.history.steps; len(left) != 0 {
			t.Errorf("volumes are left after an hour: %v", left)
		}
	})
}

// BenchmarkCount measures the cost of a request in the usual case, and with full tables.
func BenchmarkCount(b *testing.B) {
	rnd := seed.Rand(b)
	for _, tt := range []struct{ clients, files int }{{10, 100}, {10_000, 10_000_000}} {
		b.Run(fmt.Sprintf("clients=%d,files=%d", tt.clients, tt.files), func(b *testing.B) {
			m := NewRecorder(discard).Open(1, "main", fakeNames{})
			b.ReportAllocs()
			for b.Loop() {
				m.Count(&Request{Client: address(rnd.IntN(tt.clients)), User: User(rnd.IntN(10)), Export: 1, File: uint64(1 + rnd.IntN(tt.files))})
			}
		})
	}
}

// BenchmarkTop measures a query for a volume with full tables.
func BenchmarkTop(b *testing.B) {
	rnd := seed.Rand(b)
	r := NewRecorder(discard)
	m := r.Open(1, "main", fakeNames{})
	for i := range 100_000 {
		m.Count(&Request{Client: address(rnd.IntN(10_000)), Export: 1, File: uint64(i)})
		if i == 50_000 {
			r.rotate()
		}
	}
	for b.Loop() {
		r.sample.Store(nil)
		localTop(b, r, api.TopOptions{})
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
		r := NewRecorder(discard)
		named := &countedNames{}
		m := r.Open(1, "main", named)
		for second := range int32(2) {
			for i := range uint32(300) {
				m.Count(&Request{File: uint64(1 + i), Read: i, Took: time.Duration(i % 150)})
			}
			ops := localTop(t, r, api.TopOptions{Limit: 1}).Volumes[0].Ops
			m.Count(&Request{})
			var all sync.WaitGroup
			for limit := range api.MaxTopRows {
				for sort := range orders {
					all.Go(func() {
						top := localTop(t, r, api.TopOptions{Sort: sort, Limit: uint64(limit + 1)})
						if top.Volumes[0].Ops != ops || len(top.Files) != limit+1 || strings.Contains(names(top.Files), "inode") {
							t.Errorf("by %s: %+v", sort, top)
						}
					})
				}
			}
			all.Wait()
			if got := named.calls.Load(); got > 300*(second+1) {
				t.Fatalf("paths were sought %d times in %d s", got, second+1)
			}
			time.Sleep(time.Second)
		}
	})
}
