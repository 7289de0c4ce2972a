package clustergroup

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/node/vault"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/storage/vfs"
)

// These tests need the inside of one member. Package node tests members together.

var (
	quiet        = slog.New(slog.DiscardHandler)
	errStillRuns = errors.New("the group still runs")
)

// founder is a cluster's first member, which reaches no other node.
type founder struct {
	*Member
	t    *testing.T
	on   *platformtest.Machine
	id   *identity.Identity
	data string
	stop func()
}

// withFounder runs a test in virtual time.
func withFounder(t *testing.T, test func(t *testing.T, n *founder)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // a replica's ticker stops at its next tick
		n := &founder{t: t, on: platformtest.NewNetwork(t).NewMachine(), data: t.TempDir()}
		var err error
		n.id, err = join.Init(n.on.Context(t.Context()), join.Options{Data: n.data, Name: "n1", Peer: "127.0.0.1:7001"})
		n.must(err)

		n.start(func() {})
		test(t, n)
	})
}

func (n *founder) must(errs ...error) {
	n.t.Helper()
	if err := errors.Join(errs...); err != nil {
		n.t.Fatal(err)
	}
}

// start opens the member, calls opened, and lets it run for a while.
func (n *founder) start(opened func()) {
	ctx, cancel := context.WithCancel(n.on.Context(n.t.Context()))
	book, ledgerErr := ledger.Load(vfs.OS(), n.data)
	hints, hintsErr := join.LoadHints(n.data)
	listener, err := platform.Listen(ctx, "tcp", n.id.PeerAddress)
	n.must(ledgerErr, hintsErr, err)

	keys, err := vault.Open(identity.Dir(n.data), n.id, platform.From(ctx).Now, quiet)
	n.must(err)

	n.Member, err = Open(ctx, Config{
		Identity:   n.id,
		Vault:      keys,
		Data:       n.data,
		Disk:       &capacity.Disk{Data: n.data, Log: quiet},
		Ledger:     book,
		Clock:      platform.From(ctx),
		Log:        quiet,
		Peers:      noPeers{},
		Fail:       func(err error) { n.t.Errorf("the member failed: %v", err) },
		Note:       func(event.Event) {},
		MayConfirm: func(*cluster.GroupEnded) error { return errStillRuns },
	})
	n.must(err)
	opened()

	peerTransport, err := transport.New(transport.Config{ID: 1, Dial: noPeers{}.dial, Logger: quiet}, listener)
	n.must(err)
	n.must(n.Join(peerTransport, peerTransport /* relayed */, hints))
	n.Start()

	var running sync.WaitGroup
	running.Go(func() { n.Reconcile(ctx) })
	n.stop = sync.OnceFunc(func() {
		cancel()
		running.Wait()
		_ = peerTransport.Close()
		n.must(n.Close())
	})
	n.t.Cleanup(n.stop)

	time.Sleep(10 * time.Second)
}

type noPeers struct{}

func (noPeers) Answers(context.Context, uint64) bool                     { return false }
func (noPeers) Client(uint64, string) (*peerapi.Client, error)           { return nil, net.ErrClosed }
func (noPeers) dial(context.Context, uint64, string) (*link.Conn, error) { return nil, net.ErrClosed }

func token(id string) cluster.Command {
	return cluster.Command{
		AddToken: &cluster.Token{ID: id, Hash: []byte(id), Role: cluster.RoleData, Expires: time.Now().Add(time.Hour)},
	}
}

func (n *founder) mustDo(cmd cluster.Command) {
	n.t.Helper()
	result, err := n.Do(n.t.Context(), "root", cmd)
	n.must(err, result.Err())
}

func TestHugeCommandIsRefused(t *testing.T) {
	withFounder(t, func(t *testing.T, n *founder) {
		huge := cluster.Command{Note: &event.Event{Text: strings.Repeat("x", segmentBytes)}}
		if _, err := n.Do(t.Context(), "test", huge); !errors.Is(err, replica.ErrTooLarge) {
			t.Errorf("a command that fits no segment: got %v, want %v", err, replica.ErrTooLarge)
		}
		n.mustDo(token("afterwards"))
	})
}

// TestLeaderChecksConfirmation checks that the leader can reject an administrator's confirmation
// that a group has stopped. Other nodes cannot judge, because they receive no reports.
func TestLeaderChecksConfirmation(t *testing.T) {
	withFounder(t, func(t *testing.T, n *founder) {
		for _, leads := range []bool{true, false} {
			n.leading.Store(leads)
			confirmation := &cluster.GroupEnded{Name: "web", How: cluster.EndingConfirmed}
			_, err := n.Do(t.Context(), "root", cluster.Command{GroupEnded: confirmation})
			if errors.Is(err, errStillRuns) != leads {
				t.Errorf("as leader %v: got %v, want %q from the leader and only from it", leads, err, errStillRuns)
			}
		}
	})
}

func TestUnsealedCommandHasNoEffect(t *testing.T) {
	withFounder(t, func(t *testing.T, n *founder) {
		n.stop()
		n.start(func() {}) // the count of sealed commands must continue after a restart
		n.mustDo(token("before"))

		cmd := token("forged")
		cmd.Time = time.Now()
		cmd.Count = n.State().Count + 1
		entry, err := cmd.Encode()
		n.must(err, n.replica.Propose(t.Context(), entry))

		n.mustDo(token("after"))
		if n.State().Token("forged") != nil {
			t.Error("a command without a seal took effect")
		}
	})
}

// TestContinueAlone checks that a node that abandons the others never admits them after its
// restart.
func TestContinueAlone(t *testing.T) {
	withFounder(t, func(t *testing.T, n *founder) {
		n.mustDo(token("n2"))
		second := cluster.Node{Name: "n2", Peer: "127.0.0.1:7002", MaxVersion: clusterversion.Newest}
		n.mustDo(cluster.Command{AddNode: &cluster.AddNode{Token: "n2", Hash: []byte("n2"), Node: second}})
		if n.Refuses(identity.Peer{Node: 2}) {
			t.Error("a member is refused before the decision")
		}

		n.must(n.ContinueAlone("root", time.Now(), nil, nil))
		n.stop()
		checkRefusals := func() {
			for node, want := range []bool{false, false, true} { // 0 is an administrator
				if got := n.Refuses(identity.Peer{Node: uint64(node)}); got != want {
					t.Errorf("Refuses(%d) = %v, want %v", node, got, want)
				}
			}
		}
		n.start(checkRefusals)
		checkRefusals()

		n.mustDo(token("alone"))
		if _, err := os.Stat(n.alonePath()); len(n.State().Nodes) != 1 || !errors.Is(err, os.ErrNotExist) {
			t.Errorf("got the nodes %+v, and %v for the decision's file; want one node and no file",
				n.State().Nodes, err)
		}
	})
}

// TestOutcomeIsUnknown loses leadership while a command is in flight.
func TestOutcomeIsUnknown(t *testing.T) {
	withFounder(t, func(t *testing.T, n *founder) {
		cmd := token("lost")
		cmd.ID = "in flight"
		n.commands.begin(cmd.ID)
		time.AfterFunc(time.Second, func() { n.handleRaftEvent(core.Event{Kind: core.LeaderLost}) })

		ctx, cancel := context.WithTimeout(t.Context(), LeaderTimeout)
		defer cancel()
		if _, err := n.Propose(ctx, cmd); !errors.Is(err, ErrUnknownOutcome) || ctx.Err() != nil || n.Leads() {
			t.Errorf("got %v, timeout %v, leading %v; want ErrUnknownOutcome, nil, false", err, ctx.Err(), n.Leads())
		}
	})
}
