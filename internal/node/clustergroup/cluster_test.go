package clustergroup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peerapi/apitest"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/node/capacity"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/storage/vfs"
)

var (
	quiet   = slog.New(slog.DiscardHandler)
	started = time.Now() // real time
)

// testCluster is a cluster of real members on an in-memory network, inside a synctest bubble.
type testCluster struct {
	t     *testing.T
	first *identity.Identity
	hints join.Hints
	dir   string
	began time.Time

	mu      sync.Mutex
	nodes   map[uint64]*testNode // running nodes
	cut     map[uint64]bool      // nodes whose messages are dropped
	forward func() error         // unless nil, replaces the outcome of a forwarded command
}

type testNode struct {
	*Member
	c      *testCluster
	number uint64
	ctx    context.Context
	stop   func()
}

// newCluster returns a cluster of size data nodes, led by node 1.
func newCluster(t *testing.T, size uint64) *testCluster {
	// Replicas count ticks from the start of the process, and a bubble starts in the year 2000.
	time.Sleep(time.Until(started.Add(time.Hour)))
	t.Cleanup(func() { time.Sleep(time.Minute) }) // a replica's ticker stops at its next tick
	c := &testCluster{t: t, dir: t.TempDir(), began: time.Now(), nodes: map[uint64]*testNode{}, cut: map[uint64]bool{}}
	var err error
	if c.first, err = join.Init(join.Options{Data: c.data(1), Name: "n1", Peer: "127.0.0.1:7001"}); err != nil {
		t.Fatal(err)
	}
	if c.hints, err = join.LoadHints(c.data(1)); err != nil {
		t.Fatal(err)
	}
	n := c.start(1)
	c.await("the cluster is made", func() bool { return len(n.State().SealedBy) > 0 })
	for number := uint64(2); number <= size; number++ {
		c.admit(number)
		c.start(number)
	}
	c.awaitVoters(n, int(size))
	return c
}

func (c *testCluster) data(number uint64) string { return filepath.Join(c.dir, fmt.Sprint(number)) }

func (c *testCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *testCluster) await(what string, holds func() bool) {
	c.t.Helper()
	for end := time.Now().Add(time.Minute); !holds(); time.Sleep(LeaderPoll) {
		if time.Now().After(end) {
			c.t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func (c *testCluster) awaitVoters(n *testNode, count int) {
	c.t.Helper()
	c.await(fmt.Sprint(count, " nodes vote"), func() bool { return len(n.replica.Voters()) == count && !n.Status().Joint })
	time.Sleep(time.Second) // let the followers catch up
}

func token(id string) cluster.Command {
	return cluster.Command{AddToken: &cluster.Token{ID: id, Hash: []byte(id), Role: cluster.RoleData, Expires: time.Now().Add(time.Hour)}}
}

func (n *testNode) mustDo(cmd cluster.Command) {
	n.c.t.Helper()
	r, err := n.Do(n.ctx, "root", cmd)
	n.c.must(errors.Join(err, r.Err()))
}

// admit adds a node to the state without starting it.
func (c *testCluster) admit(number uint64) {
	name := fmt.Sprint("n", number)
	node := cluster.Node{Name: name, Peer: fmt.Sprint("127.0.0.1:", 7000+number), MaxVersion: clusterversion.Newest}
	c.node(1).mustDo(token(name))
	c.node(1).mustDo(cluster.Command{AddNode: &cluster.AddNode{Token: name, Hash: []byte(name), Node: node}})
}

// node returns a node if it is running and not cut off, or nil.
func (c *testCluster) node(number uint64) *testNode {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cut[number] {
		return nil
	}
	return c.nodes[number]
}

func (c *testCluster) with(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

var errStillRuns = errors.New("the group still runs")

func (c *testCluster) open(number uint64) (*testNode, error) {
	id, data := *c.first, c.data(number)
	id.Node, id.Name = number, fmt.Sprint("n", number)
	c.must(os.MkdirAll(join.Dir(data), 0o700))
	book, err := ledger.Load(data)
	c.must(err)
	ctx, cancel := context.WithCancel(c.t.Context())
	n := &testNode{c: c, number: number, ctx: ctx, stop: cancel}
	n.Member, err = Open(ctx, Config{
		Identity: &id, Data: data, Disk: &capacity.Disk{Data: data, Log: quiet}, Ledger: book, Log: quiet, Peers: n,
		Fail: func(err error) { c.t.Errorf("node %d fails: %v", number, err) }, Note: func(cluster.Event) {},
		MayConfirm: func(*cluster.GroupEnded) error {
			return api.Errorf(http.StatusConflict, "%v, says node %d", errStillRuns, number)
		},
	})
	return n, err
}

// start runs a node on the in-memory network. It replaces Join, whose transport needs sockets.
func (c *testCluster) start(number uint64) *testNode {
	n, err := c.open(number)
	c.must(err)
	_, known := n.cfg.Ledger.Get(cluster.OwnGroup)
	n.replica, err = replica.New(replica.Config{
		ID: replica.MemberID(number), Peers: []replica.MemberID{1}, Fresh: !known, Timing: Timing(c.hints.Timing),
		Log: n.wal, Meta: durable.MetaFile{FS: vfs.OS(), Name: filepath.Join(join.Dir(n.cfg.Data), metaFile)},
		Incarnations: n.cfg.Ledger.Incarnations(cluster.OwnGroup), StateMachine: machine{n.machine, n.Member},
		Transport: n, Clock: c, Applied: n.applied, Event: n.event, Fatal: n.cfg.Fail, Logger: quiet,
	})
	c.must(err)
	c.must(n.cfg.Ledger.Add(cluster.OwnGroup, ledger.Entry{}))
	c.with(func() { c.nodes[number] = n })
	n.run()
	return n
}

func (n *testNode) run() {
	n.Start()
	var governing sync.WaitGroup
	governing.Go(func() { n.Reconcile(n.ctx) })
	cancel := n.stop
	n.stop = sync.OnceFunc(func() {
		n.c.with(func() { delete(n.c.nodes, n.number) })
		cancel()
		governing.Wait()
		if err := n.Close(); err != nil {
			n.c.t.Error(err)
		}
	})
	n.c.t.Cleanup(n.stop)
}

func (c *testCluster) MonotonicNS() int64 { return int64(time.Hour + time.Since(c.began)) }

// peer returns another node if this node can reach it, or nil.
func (n *testNode) peer(number uint64) *testNode {
	if n.c.node(n.number) == nil {
		return nil
	}
	return n.c.node(number)
}

func (n *testNode) Answers(_ context.Context, node uint64) bool { return n.peer(node) != nil }

func (n *testNode) Client(node uint64, by string) (*peerapi.Client, error) {
	leader := n.peer(node)
	if leader == nil {
		return nil, io.ErrClosedPipe
	}
	return apitest.Client(n.c.t.Context(), func(cmd cluster.Command) (cluster.Result, error) {
		r, err := leader.Do(leader.ctx, by, cmd)
		var forward func() error
		if n.c.with(func() { forward, n.c.forward = n.c.forward, nil }); forward != nil {
			err = forward()
		}
		return r, err
	}), nil
}

func (n *testNode) Send(msgs []replica.Message) {
	for i := range msgs {
		if to := n.peer(msgs[i].To); to != nil {
			var m replica.Message // a copy that shares no memory
			b, err := msgs[i].Marshal()
			if err = errors.Join(err, m.Unmarshal(b)); err != nil {
				n.c.t.Error(err)
			}
			to.replica.Receive([]replica.Message{m})
		}
	}
}

func (n *testNode) OpenSnapshot(context.Context, replica.MemberID) (transport.Stream, error) {
	return nil, errors.New("the logs of these tests are never truncated")
}

// closedPort is a listener that accepts nothing.
type closedPort struct{}

func (closedPort) Accept() (net.Conn, error) { return nil, net.ErrClosed }
func (closedPort) Close() error              { return nil }
func (closedPort) Addr() net.Addr            { return &net.TCPAddr{} }

// TestCommandSurvivesItsLeader loses the leader between committing a forwarded command and
// answering. A second execution would be refused, because the token exists.
func TestCommandSurvivesItsLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.with(func() {
			c.forward = func() error {
				c.with(func() { c.cut[1] = true })
				return api.Errorf(http.StatusServiceUnavailable, "no longer the leader")
			}
		})
		n := c.node(2)
		n.mustDo(token("once"))
		if n.State().Token("once") == nil || c.node(1) != nil {
			t.Errorf("the tokens are %+v", n.State().Tokens)
		}
	})
}

func TestHugeCommandIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newCluster(t, 1).node(1)
		huge := cluster.Command{Note: &cluster.Event{Text: strings.Repeat("x", segmentBytes)}}
		if _, err := n.Do(t.Context(), "test", huge); !errors.Is(err, replica.ErrTooLarge) {
			t.Errorf("a command that fits no segment: %v", err)
		}
		n.mustDo(token("afterwards"))
	})
}

func TestIsolatedLeaderDecidesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		old := c.node(1)
		c.with(func() { c.cut[1] = true })
		ctx, cancel := context.WithTimeout(old.ctx, LeaderTimeout)
		defer cancel()
		if _, err := old.Propose(ctx, token("lost")); !errors.Is(err, ErrUnknownOutcome) || ctx.Err() != nil {
			t.Errorf("the command in flight got %v", err)
		}
		var refusal *api.Error
		if _, err := old.Do(old.ctx, "root", token("refused")); !errors.As(err, &refusal) || refusal.Status != http.StatusServiceUnavailable {
			t.Errorf("a command without a majority got %v", err)
		}
		if old.Leads() || old.ServingTerm() != 0 {
			t.Error("the isolated node still leads")
		}

		c.node(2).mustDo(token("kept"))
		c.with(func() { c.cut[1] = false })
		old.mustDo(token("later"))
		var ids []string
		for _, token := range old.State().Tokens {
			ids = append(ids, token.ID)
		}
		if slices.Sort(ids); !slices.Equal(ids, []string{"kept", "later"}) {
			t.Errorf("the tokens are %q", ids)
		}
	})
}

// TestLeaderChecksConfirmation checks that the leader can reject an administrator's confirmation
// that a group has stopped. Only the leader receives reports from the nodes that run failover
// groups.
func TestLeaderChecksConfirmation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newCluster(t, 2).node(2)
		_, err := n.Do(n.ctx, "root", cluster.Command{GroupEnded: &cluster.GroupEnded{Name: "web", How: cluster.EndingConfirmed}})
		if want := errStillRuns.Error() + ", says node 1"; err == nil || err.Error() != want {
			t.Errorf("got %v, want %q", err, want)
		}
	})
}

func TestUnsealedCommandHasNoEffect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.node(1).stop()
		n := c.start(1) // the count of sealed commands must continue after a restart
		n.mustDo(token("before"))
		cmd := token("forged")
		cmd.Time, cmd.Count = time.Now(), n.State().Count+1
		entry, err := cmd.Encode()
		c.must(err)
		c.must(n.replica.Propose(n.ctx, entry))
		n.mustDo(token("after"))
		if n.State().Token("forged") != nil {
			t.Error("a command without a seal took effect")
		}
	})
}

func TestAbsentNodeBlocksNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.admit(2)
		c.admit(3)
		c.start(3)
		c.awaitVoters(c.node(1), 2)
		if voters := c.node(1).replica.Voters(); slices.Contains(voters, 2) {
			t.Errorf("the voters are %v", voters)
		}
		c.start(2)
		c.awaitVoters(c.node(1), 3)
	})
}

// TestContinueAlone checks that a node that abandons the others never admits them after its
// restart, and ends up as the only voter.
func TestContinueAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.node(1).stop()
		c.node(3).stop()
		n := c.node(2)
		if n.Refuses(identity.Peer{Node: 1}) {
			t.Error("a member is refused before the decision")
		}
		c.must(n.ContinueAlone("root", time.Now(), nil, nil))
		n.stop()

		n, err := c.open(2)
		c.must(err)
		checkRefusals := func(when string) {
			for node, want := range []bool{false, true, false, true} { // 0 is an administrator
				if got := n.Refuses(identity.Peer{Node: uint64(node)}); got != want {
					t.Errorf("%s: Refuses(%d) = %v", when, node, got)
				}
			}
		}
		checkRefusals("at the start")
		dial := func(context.Context, uint64, string) (*link.Conn, error) { return nil, net.ErrClosed }
		tr, err := transport.New(transport.Config{ID: 2, Dial: dial, Logger: quiet}, closedPort{})
		c.must(err)
		t.Cleanup(func() { _ = tr.Close() })
		c.must(n.Join(tr, c.hints))
		n.run()
		c.await("the decision is carried out", func() bool { return n.aloneDecision.Load() == nil })
		checkRefusals("afterwards")
		n.mustDo(token("alone"))
		if _, err := os.Stat(n.aloneName()); len(n.State().Nodes) != 1 || !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the nodes are %+v; the decision's file: %v", n.State().Nodes, err)
		}
	})
}
