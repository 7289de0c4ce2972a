package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/base/wait"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/identity/identitytest"
	"holdfast/internal/network/link"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/durable/durabletest"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
	"holdfast/test/seed"
)

// cluster is a group of Replicas in one process, with real transports and logs.
type cluster struct {
	t     testing.TB
	ctx   context.Context
	dir   string
	ids   *identitytest.Cluster
	creds map[uint64]*identity.Credentials
	addrs map[uint64]string
	first []uint64 // members of the initial configuration; one additional node has an address
	mu    sync.Mutex
	nodes map[uint64]*clusterNode
	begun map[uint64]bool // the nodes that have hosted the group before
	tweak func(*Config)
}

type clusterNode struct {
	id      uint64
	port    *port
	tr      *transport.Transport
	group   *transport.Group
	log     *wal.Log
	sm      *durabletest.ToySM
	replica *Replica
	events  chan core.Event
	mu      sync.Mutex
	waiting map[uint64]chan struct{}
	fatal   atomic.Pointer[error]
}

func newCluster(t testing.TB, n int, tweak func(*Config)) *cluster {
	var ids []uint64
	for id := range uint64(n) {
		ids = append(ids, id+1)
	}
	return newClusterOf(t, ids, tweak)
}

func newClusterOf(t testing.TB, ids []uint64, tweak func(*Config)) *cluster {
	group := &cluster{
		ctx:   platformtest.Local(t),
		t:     t,
		dir:   t.TempDir(),
		ids:   identitytest.New(t),
		creds: map[uint64]*identity.Credentials{},
		addrs: map[uint64]string{},
		nodes: map[uint64]*clusterNode{},
		begun: map[uint64]bool{},
		tweak: tweak,
	}

	listeners := map[uint64]net.Listener{}
	group.first = ids
	for _, id := range append(slices.Clone(ids), uint64(len(ids))+1) {
		listener := platformtest.Listen(group.ctx, t, "127.0.0.1:0")
		group.addrs[id] = listener.Addr().String()
		group.creds[id] = group.ids.Node(id)
		if slices.Contains(ids, id) {
			listeners[id] = listener
		} else {
			_ = listener.Close()
		}
	}

	for _, id := range ids {
		group.start(id, listeners[id], durabletest.NewToySM())
	}
	t.Cleanup(func() {
		for id := range group.addrs {
			group.stop(id)
		}
	})
	return group
}

// start starts a node on the files that it has. Without a listener, it listens on the node's
// address again.
func (c *cluster) start(id uint64, listener net.Listener, sm *durabletest.ToySM) *clusterNode {
	c.t.Helper()
	if listener == nil {
		listener = platformtest.Listen(c.ctx, c.t, c.addrs[id])
	}

	node := &clusterNode{id: id, sm: sm, events: make(chan core.Event, 1000), waiting: map[uint64]chan struct{}{}}
	dir := filepath.Join(c.dir, fmt.Sprint(id))
	var err error
	if node.log, err = wal.Open(vfs.OS(), dir+"/log", wal.Options{SegmentBytes: 16 << 20, Spares: 2}); err != nil {
		c.t.Fatal(err)
	}

	node.port = c.serve(c.creds[id], listener)
	node.tr, err = transport.New(transport.Config{ID: id, Peers: c.addrs, Dial: node.port.dial, Logger: quiet},
		node.port.raft)
	if err != nil {
		c.t.Fatal(err)
	}

	lateGroup := &lateTransport{}
	cfg := Config{
		ID:           transport.MemberID(id),
		Peers:        durable.MemberIDs(c.first),
		Fresh:        !c.begun[id],
		Log:          node.log,
		Meta:         durable.MetaFile{FS: vfs.OS(), Name: dir + "/replica.json"},
		StateMachine: sm,
		Seed:         seed.Rand(c.t).Uint64(),
		Transport:    lateGroup,
		Clock:        wallClock{},
		Applied:      node.applied,
		Logger:       quiet,
		Event: func(e core.Event) {
			node.events <- e
		},
		Fatal: func(err error) { node.fatal.Store(&err) },
	}
	if c.tweak != nil {
		c.tweak(&cfg)
	}
	if node.replica, err = New(cfg); err != nil {
		c.t.Fatal(err)
	}
	c.begun[id] = true

	node.group = node.tr.Join(7, transport.MemberID(id), node.replica)
	lateGroup.Group = node.group
	node.replica.Start()

	c.mu.Lock()
	c.nodes[id] = node
	c.mu.Unlock()
	return node
}

// port is a node's listening port.
type port struct {
	on     platform.Platform
	dialer link.Dialer
	raft   net.Listener
	mux    *link.Mux
	served chan error
}

func (c *cluster) serve(creds *identity.Credentials, listener net.Listener) *port {
	p := &port{
		on:     platform.From(c.ctx),
		dialer: link.Dialer{Creds: creds},
		mux:    link.Listen(listener, creds, link.Options{Logger: quiet}),
		served: make(chan error, 1),
	}
	p.raft = p.mux.Listener(link.ProtoRaft)
	go func() { p.served <- p.mux.Serve(context.Background()) }()
	return p
}

func (p *port) dial(ctx context.Context, id uint64, addr string) (*link.Conn, error) {
	return p.dialer.Dial(platform.With(ctx, p.on), addr, id, link.ProtoRaft)
}

func (p *port) close() error {
	_ = p.mux.Close() // Serve reports any error
	return <-p.served
}

// lateTransport gets its group later, because a replica has to exist before it can join one.
type lateTransport struct{ *transport.Group }

// stop stops a node so that the others see a crash: its listener and its connections close.
func (c *cluster) stop(id uint64) *clusterNode {
	c.mu.Lock()
	node := c.nodes[id]
	delete(c.nodes, id)
	c.mu.Unlock()
	if node == nil {
		return nil
	}

	if err := node.port.close(); err != nil {
		c.t.Error(err)
	}
	_ = node.tr.Close()
	if err := node.replica.Close(); err != nil && node.fatal.Load() == nil {
		c.t.Error(err)
	}
	if err := node.log.Close(); err != nil && node.fatal.Load() == nil {
		c.t.Error(err)
	}
	return node
}

func (c *cluster) all() []*clusterNode {
	c.mu.Lock()
	defer c.mu.Unlock()
	var all []*clusterNode
	for _, id := range slices.Sorted(maps.Keys(c.nodes)) {
		all = append(all, c.nodes[id])
	}
	return all
}

// leader waits for a node to start serving.
func (c *cluster) leader() *clusterNode {
	c.t.Helper()
	for deadline := time.Now().Add(30 * time.Second); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		for _, node := range c.all() {
			if node.replica.Serving() {
				return node
			}
		}
	}

	for _, node := range c.all() {
		c.t.Logf("%+v", node.replica.Status())
	}
	c.t.Fatal("no replica is serving")
	return nil
}

func (n *clusterNode) applied(_ uint64, entry, _ []byte, _ bool) {
	n.mu.Lock()
	defer n.mu.Unlock()

	number := binary.BigEndian.Uint64(entry)
	if done := n.waiting[number]; done != nil {
		close(done)
		delete(n.waiting, number)
	}
}

// currentStatus waits for the run loop, unlike Status, which waits only briefly and then returns an
// earlier status.
func currentStatus(t testing.TB, replica *Replica) (s core.Status) {
	t.Helper()
	if err := replica.callAndWait(func(now int64) { s = replica.status(now) }); err != nil {
		t.Fatal(err)
	}
	return s
}

var proposalNumber atomic.Uint64

// do proposes size bytes and waits until they are applied here.
func (n *clusterNode) do(ctx context.Context, size int) error {
	data := make([]byte, size)
	number := proposalNumber.Add(1)
	binary.BigEndian.PutUint64(data, number)

	done := make(chan struct{})
	n.mu.Lock()
	n.waiting[number] = done
	n.mu.Unlock()

	if err := n.replica.Propose(ctx, data); err != nil {
		return err
	}
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// mustDo calls callAndWait on node, and returns node.
func (c *cluster) mustDo(node *clusterNode, size int) *clusterNode {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.ctx, time.Minute)
	defer cancel()
	if err := node.do(ctx, size); err != nil {
		c.t.Fatal(err)
	}
	return node
}

// agree waits until all nodes have applied the same entries.
func (c *cluster) agree() {
	c.t.Helper()
	deadline := time.Now().Add(20 * time.Second)
	for {
		leader := c.leader()
		want, hash := leader.sm.Hash()
		same := true
		for _, node := range c.all() {
			if durable.IsWitness(node.id) {
				continue
			}
			applied, nodeHash := node.sm.Hash()
			same = same && applied == want && nodeHash == hash
		}
		if same {
			return
		}

		if time.Now().After(deadline) {
			for _, node := range c.all() {
				c.t.Logf("%+v", node.replica.Status())
			}
			c.t.Fatal("the replicas do not agree")
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func TestReplicasFailOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		group := newCluster(t, 3, nil)
		leader := group.leader()
		for range 100 {
			leader = group.mustDo(leader, 1000)
		}

		applied := leader.sm.Applied()
		began := time.Now()
		dead := group.stop(leader.id)
		next := group.leader()
		if took := time.Since(began); took > time.Second {
			t.Errorf("another leader serves %v after a crash, want at most 1s", took)
		}
		if got := next.sm.Applied(); got < applied {
			t.Fatalf("the new leader has applied %d entries, want at least %d", got, applied)
		}
		group.mustDo(next, 1000)

		back := group.start(dead.id, nil, dead.sm)
		group.mustDo(next, 1000)
		group.agree()
		if back.sm.Redone == 0 {
			t.Error("a restart without a checkpoint repeats nothing")
		}
	})
}

func TestReplicasHandOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		group := newCluster(t, 3, nil)
		for range 3 {
			leader := group.leader()
			ctx, cancel := context.WithCancel(t.Context())
			var load sync.WaitGroup
			for range 4 {
				load.Go(func() {
					for ; ctx.Err() == nil; time.Sleep(100 * time.Microsecond) {
						err := leader.do(ctx, 1000)
						handedOver := errors.Is(err, core.ErrNotLeader) || errors.Is(err, core.ErrTransferring)
						if err != nil && !handedOver && ctx.Err() == nil {
							t.Error(err)
						}
					}
				})
			}
			for range 20 {
				group.mustDo(leader, 1000)
			}

			began := time.Now()
			if err := leader.replica.Transfer(ctx, 0, ""); err != nil {
				t.Error(err)
			}
			if next := group.leader(); next == leader || time.Since(began) > 200*time.Millisecond {
				t.Errorf("node %d serves %v after a transfer from node %d, want another node within 200ms",
					next.id, time.Since(began), leader.id)
			}

			cancel()
			load.Wait()
		}
		group.agree()
	})
}

func TestReplicaKeepsLeadershipWithoutSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		group := newCluster(t, 1, nil)
		leader := group.leader()
		if err := leader.replica.Transfer(t.Context(), 0, ""); !errors.Is(err, core.ErrNoSuccessor) {
			t.Errorf("Transfer returns %v, want ErrNoSuccessor", err)
		}
		group.mustDo(leader, 100)
	})
}

func TestReplicaCatchesUpWithSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		group := newCluster(t, 3, func(cfg *Config) {
			cfg.RetainBytes = 1 << 20
			cfg.RetainMaxBytes = 2 << 20
			cfg.CheckpointBytes = 2 << 20
			cfg.CheckpointInterval = 50 * time.Millisecond
		})
		group.outrun()
	})
}

// pausingSM has snapshots that call pause when they claim to be a quarter done.
type pausingSM struct {
	durable.StateMachine
	pause func()
}

type pausingSnapshot struct {
	durable.Snapshot
	pause func()
}

func (s pausingSM) Snapshot(since uint64) (durable.Snapshot, error) {
	snapshot, err := s.StateMachine.Snapshot(since)
	return pausingSnapshot{Snapshot: snapshot, pause: s.pause}, err
}

func (pausingSnapshot) Progress() float64 { return 0.25 }

func (s pausingSnapshot) WriteTo(w io.Writer) (int64, error) {
	s.pause()
	return s.Snapshot.WriteTo(w)
}

func TestSnapshotShowsTimeLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var group *cluster
		var left atomic.Int64
		pause := func() {
			wait.Pause(t.Context(), time.Second)
			for _, peer := range group.leader().replica.Status().Peers {
				left.CompareAndSwap(0, peer.SnapshotLeftNS)
			}
		}
		group = newCluster(t, 3, func(cfg *Config) {
			cfg.RetainBytes = 1 << 20
			cfg.RetainMaxBytes = 2 << 20
			cfg.CheckpointBytes = 2 << 20
			cfg.CheckpointInterval = 50 * time.Millisecond
			cfg.StateMachine = pausingSM{StateMachine: cfg.StateMachine, pause: pause}
		})
		group.outrun()

		if got := time.Duration(left.Load()).Round(time.Second); got != 3*time.Second {
			t.Errorf("after a second for a quarter: got %v left, want 3s", got)
		}
	})
}

// TestReplicaLimitsItsLog uses a disk with little space for the log that a lagging member would
// need.
func TestReplicaLimitsItsLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		group := newCluster(t, 3, nil)
		for _, node := range group.all() {
			node.replica.LimitLog(4 << 20)
		}
		group.outrun()
	})
}

// outrun stops a member until the others have dropped log entries that it needs.
func (c *cluster) outrun() {
	leader := c.mustDo(c.leader(), 100)
	c.agree()

	var victim *clusterNode
	for _, node := range c.all() {
		if node != leader {
			victim = node
		}
	}
	c.stop(victim.id)

	for _, node := range c.all() {
		node.sm.PadSnapshots(5 << 20)
	}
	for leader.log.FirstIndex() < 100 {
		leader = c.mustDo(leader, 256<<10)
		if leader.log.LastIndex() > 1000 {
			c.t.Fatalf("the log begins at %d after 1000 entries, want at least 100", leader.log.FirstIndex())
		}
	}

	c.start(victim.id, nil, victim.sm)
	c.agree()
	c.mustDo(c.leader(), 100)
	c.agree()
}

func TestReplicaThatLostItsDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		group := newCluster(t, 3, nil)
		leader := group.leader()
		for range 10 {
			leader = group.mustDo(leader, 1000)
		}

		var victim uint64
		for _, node := range group.all() {
			if node != leader {
				victim = node.id
			}
		}
		group.stop(victim)
		if err := os.RemoveAll(filepath.Join(group.dir, fmt.Sprint(victim))); err != nil {
			t.Fatal(err)
		}

		back := group.start(victim, nil, durabletest.NewToySM())
		for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(5 * time.Millisecond) {
			if s := back.replica.Status(); s.Role == core.RoleFollower && !s.Recovering && s.Applied > 10 {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("the status is %+v, want a follower that has recovered and applied more than 10 entries",
					back.replica.Status())
			}
		}
		group.mustDo(group.leader(), 1000)
		group.agree()
	})
}

func TestReplicaStopsWhenItsLogFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broken := errors.New("disk is broken")
		log := &durabletest.MemLog{}
		fatal := make(chan error, 1)
		replica, err := New(Config{
			ID:           1,
			Peers:        []transport.MemberID{1},
			Fresh:        true,
			Log:          log,
			Meta:         &durabletest.MemMeta{},
			StateMachine: durabletest.NewToySM(),
			Transport:    noTransport{},
			Clock:        wallClock{},
			Fatal:        func(err error) { fatal <- err },
			Logger:       quiet,
		})
		if err != nil {
			t.Fatal(err)
		}
		replica.Start()
		defer time.Sleep(time.Second) // for the last tick
		for !replica.Serving() {
			time.Sleep(time.Millisecond)
		}

		log.Fail(broken)
		if err := replica.Propose(context.Background(), []byte("12345678")); err != nil {
			t.Fatal(err)
		}

		if err := <-fatal; !errors.Is(err, broken) {
			t.Errorf("fatal error is %v, want %v", err, broken)
		}
		if replica.Serving() {
			t.Error("the replica still serves after its log has failed")
		}
		if err := replica.Propose(context.Background(), []byte("12345678")); !errors.Is(err, ErrStopped) {
			t.Errorf("Propose returns %v, want ErrStopped", err)
		}
		if err := replica.Close(); !errors.Is(err, broken) {
			t.Errorf("Close returns %v, want %v", err, broken)
		}
	})
}

// TestFailureBeforeStart checks that no work joins a replica for which Close may be waiting.
func TestFailureBeforeStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replica, err := New(Config{
			ID:           1,
			Peers:        []transport.MemberID{1},
			Fresh:        true,
			Log:          &durabletest.MemLog{},
			Meta:         &durabletest.MemMeta{},
			StateMachine: durabletest.NewToySM(),
			Transport:    noTransport{},
			Clock:        wallClock{},
			Fatal:        func(error) {},
			Logger:       quiet,
		})
		if err != nil {
			t.Fatal(err)
		}

		broken := errors.New("disk is broken")
		replica.Fail(broken)
		replica.Start()
		defer time.Sleep(time.Second) // for the last tick
		synctest.Wait()

		if replica.enter() {
			replica.wg.Done()
			t.Error("the failed replica admits more work")
		}
		if err := replica.Close(); !errors.Is(err, broken) {
			t.Errorf("Close returns %v, want %v", err, broken)
		}
	})
}

type noTransport struct{}

func (noTransport) Send([]raftpb.Message) {}
func (noTransport) OpenSnapshot(context.Context, transport.MemberID) (transport.Stream, error) {
	return nil, errors.New("no transport")
}

func TestStartRefusesMissingFiles(t *testing.T) {
	config := func() Config {
		return Config{
			ID:           1,
			Peers:        []transport.MemberID{1},
			Log:          &durabletest.MemLog{},
			Meta:         &durabletest.MemMeta{},
			StateMachine: durabletest.NewToySM(),
			Transport:    noTransport{},
			Clock:        wallClock{},
			Fatal:        func(error) {},
			Logger:       quiet,
		}
	}
	tests := []struct {
		name  string
		spoil func(*Config)
		want  error
	}{
		{"log without meta", func(c *Config) { c.Log.(*durabletest.MemLog).State.Term = 3 }, durable.ErrNoMeta},
		{
			"state without meta",
			func(c *Config) { c.StateMachine.(*durabletest.ToySM).State.Applied = 3 },
			durable.ErrNoMeta,
		},
		{"state without log", func(c *Config) {
			c.StateMachine.(*durabletest.ToySM).State.Applied = 3
			_ = c.Meta.Save(&durable.Meta{
				Files: durable.Files{Member: 1},
				Conf:  durable.ConfState{Voters: []uint64{1}},
			})
		}, durable.ErrNoLog},
		{"nothing to replay", func(c *Config) {
			c.StateMachine.(*durabletest.ToySM).State.Applied = 3
			c.Log.(*durabletest.MemLog).Truncated = 3
			_ = c.Meta.Save(&durable.Meta{
				Files: durable.Files{Member: 1},
				Conf:  durable.ConfState{Voters: []uint64{1}},
			})
		}, durable.ErrReplay},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			cfg := config()
			tt.spoil(&cfg)
			if _, err := New(cfg); !errors.Is(err, tt.want) {
				t.Errorf("New returns %v, want %v", err, tt.want)
			}
		})
	}
}

func BenchmarkPropose(b *testing.B) {
	for _, inflight := range []int{1, 64} {
		b.Run(fmt.Sprintf("inflight=%d", inflight), func(b *testing.B) {
			group := newCluster(b, 3, nil)
			leader := group.leader()
			ctx := context.Background()
			b.SetBytes(4096)
			b.ReportAllocs()
			var next atomic.Int64
			var wg sync.WaitGroup

			b.ResetTimer()
			for range inflight {
				wg.Go(func() {
					for next.Add(1) <= int64(b.N) {
						if err := leader.do(ctx, 4096); err != nil {
							b.Error(err)
							return
						}
					}
				})
			}
			wg.Wait()
			b.StopTimer()

			if s := leader.replica.Status(); s.MissedTicks > 0 {
				b.ReportMetric(float64(s.MissedTicks), "missed-ticks")
			}
		})
	}
}

// TestReplicasWithWitness runs two data members and a witness over real connections and logs. The
// witness needs no state machine, and either data member may be lost.
func TestReplicasWithWitness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const theWitness = durable.WitnessBit | 3
		group := newClusterOf(t, []uint64{1, 2, theWitness}, func(cfg *Config) {
			if durable.IsWitness(cfg.ID.Node()) {
				cfg.StateMachine = nil
				cfg.CheckpointBytes = 1 << 10
				cfg.RetainBytes = 1 << 10
			}
		})
		leader := group.leader()
		for range 200 {
			leader = group.mustDo(leader, 1000)
		}

		for range 3 {
			for leader = group.leader(); !currentStatus(t, leader.replica).InSync; leader = group.leader() {
				time.Sleep(time.Millisecond)
			}

			dead := group.stop(leader.id)
			next := group.leader()
			if next.id == theWitness {
				t.Fatal("the witness leads")
			}
			next = group.mustDo(next, 1000)
			if status := currentStatus(t, next.replica); !status.OneCopy {
				t.Errorf("after the loss of a data member the status is %+v, want OneCopy", status)
			}

			group.start(dead.id, nil, dead.sm)
			group.mustDo(group.leader(), 1000)
		}

		for !group.leader().replica.Status().InSync {
			time.Sleep(time.Millisecond)
		}
		if node := group.nodes[theWitness]; node.log.FirstIndex() == 1 {
			t.Error("the witness keeps all of the log")
		}
		group.agree()
	})
}

var quiet = slog.New(slog.DiscardHandler)
