// Package paircontrol is a node's part in a cluster of two: it talks to the other node and to what
// works the fencing device, and does what package pair decides.
package paircontrol

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/failover/pair"
	"holdfast/internal/raft/replica"
)

// Config is what a controller works with.
type Config struct {
	Self    uint64 // this node's number
	Name    string // and name
	Cluster Cluster
	Peers   Peers
	// Members returns this node's members of all raft groups, by the numbers of those.
	Members func() map[uint32]pair.Member
	// Off is told of the node whose machine was off since it was heard of last; 0: there is none.
	Off func(node uint64)
	// Mute ends all talk of this node's raft groups, and Fail the node.
	Mute func()
	Fail func(error)
	// Note writes an event, in the background, when the cluster can.
	Note  func(cluster.Event)
	Clock Clock
	Log   *slog.Logger
}

// Clock is the part of clock.System that a controller uses.
type Clock interface {
	// MonotonicNS returns a time that never steps.
	MonotonicNS() int64
	// ID returns a unique name.
	ID() string
}

// Cluster is the cluster's own group at this node.
type Cluster interface {
	// State returns the cluster's state as far as this node knows it.
	State() *cluster.State
	// Leader returns the number of the node that leads the cluster, or 0.
	Leader() uint64
}

// Peers are the other nodes.
type Peers interface {
	// Client returns a client of a node's API that speaks for somebody.
	Client(node uint64, by string) (*api.Client, error)
}

// Controller is that part.
type Controller struct {
	cfg Config
	// status is as of the last decision. Who asks for it must not wait for a raft group.
	status atomic.Pointer[pair.Status]
	// farewells has a token for each time that the other node was told that this one leaves.
	farewells chan struct{}

	mu   sync.Mutex
	node *pair.Node
}

const (
	// askEvery is how often the other node is asked, and askPatience how long its answer may take.
	askEvery    = 250 * time.Millisecond
	askPatience = 2 * time.Second
	// leavePatience bounds each of the two steps of leaving.
	leavePatience = 2 * time.Second
)

// New returns the controller of a node that has just started.
func New(cfg Config) *Controller {
	c := &Controller{cfg: cfg, farewells: make(chan struct{}, 2)}
	c.node = pair.New(cfg.Clock.ID(), c.now())
	c.status.Store(&pair.Status{Behind: []uint32{cluster.OwnGroup}})
	return c
}

func (c *Controller) now() time.Duration { return time.Duration(c.cfg.Clock.MonotonicNS()) }

// decide calls f with what is so now, and makes known what has come of it.
func (c *Controller) decide(f func(v *pair.View) pair.Reason) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.cfg.Cluster.State()
	// No lease is longer than an election timeout.
	lease := max(time.Duration(s.Timing.Tick)*time.Duration(s.Timing.Election), time.Duration(s.Timing.Lease), replica.DefaultTiming().Lease)
	v := &pair.View{Now: c.now(), Hold: s.HoldTime(), Lease: lease, Members: c.cfg.Members()}
	other := s.Partner(c.cfg.Self)
	if other != nil && s.IsPair() {
		v.Device, v.First = other.Fence, s.FencesFirst() == c.cfg.Self
		v.Devices = fmt.Sprintln(s.Nodes[0].Number, s.Nodes[0].Fence, s.Nodes[1].Number, s.Nodes[1].Fence)
		if !v.Device.TurnsOff() {
			v.Device = s.Node(c.cfg.Self).Fence // each machine has its own name for the disk
		}
	}
	if c.node.Dispensable(v) {
		// A member that reads its log from a disk that hangs does not answer at all. Then this node
		// cannot even say that it leaves, and is fenced.
		defer time.AfterFunc(2*v.DiskPatience(), c.giveUp).Stop()
	}
	went := f(v)
	st := c.node.Status(v)
	if was := c.status.Swap(&st); was.Off && !st.Off {
		c.cfg.Off(0)
	}
	if went == 0 || other == nil {
		return
	}
	if st.Off {
		c.cfg.Off(other.Number)
	}
	text := fmt.Sprintf("goes on alone: node %s %s", other.Name, reasons[went])
	c.cfg.Log.Warn("this node " + text)
	c.cfg.Note(cluster.Event{Kind: cluster.EventNode, Node: c.cfg.Name, Text: text})
}

// ErrDiskHangs is why a node of a pair ends by itself.
var ErrDiskHangs = errors.New("this node's disk hangs, so it ends, and the other node goes on alone. Look at the disk, and at the kernel's log (`dmesg`)")

func (c *Controller) giveUp() {
	c.cfg.Fail(ErrDiskHangs)
	c.cfg.Mute()
}

var reasons = map[pair.Reason]string{
	pair.TurnedOff: "was silent, and its fencing device has turned it off",
	pair.LockedOut: "was silent, and has lost its key on the shared disk",
	pair.Left:      "was stopped, or has given up as its disk hangs",
	pair.Confirmed: "is off, as a person has confirmed",
}

// Run keeps in touch with the other node, until ctx ends.
func (c *Controller) Run(ctx context.Context) {
	for ; ctx.Err() == nil; wait.Pause(ctx, askEvery) {
		c.decide(func(v *pair.View) pair.Reason {
			// A volume may be left over from a pair. A cluster that has a leader has been heard.
			if waits := c.status.Load().Waits; len(waits) > 0 && v.Device.IsZero() && c.cfg.Cluster.Leader() != 0 {
				for _, m := range v.Members {
					m.Resume()
				}
			}
			return 0
		})
		if c.status.Load().InTheWay {
			c.Leave()
			c.giveUp()
			return
		}
		s := c.cfg.Cluster.State()
		if other := s.Partner(c.cfg.Self); other != nil && (s.IsPair() || len(c.status.Load().Waits) > 0) {
			c.ask(ctx, other.Number)
		} else {
			wait.Pause(ctx, wait.UntilBeat(time.Second))
		}
	}
}

// ask asks the other node once. If that fails, its silence says all.
func (c *Controller) ask(ctx context.Context, other uint64) {
	peer, err := c.cfg.Peers.Client(other, "")
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, askPatience)
	defer cancel()
	asked := c.now()
	if w, err := peer.AskPartner(ctx, c.node.Question()); err == nil {
		c.decide(func(v *pair.View) pair.Reason { return c.node.Heard(v, asked, w) })
	}
}

// Answer implements api.Pair.
func (c *Controller) Answer(q pair.Question) (w pair.Word) {
	c.decide(func(v *pair.View) pair.Reason {
		w = c.node.Answer(v, q)
		return 0
	})
	if w.Leaving {
		select {
		case c.farewells <- struct{}{}:
		default:
		}
	}
	return w
}

// Turn implements api.Pair.
func (c *Controller) Turn(r pair.Report) (o pair.Order) {
	c.decide(func(v *pair.View) (went pair.Reason) {
		o, went = c.node.Turn(v, r)
		return went
	})
	return o
}

// ConfirmOff implements api.Pair.
func (c *Controller) ConfirmOff(name string) (api.WentOn, error) {
	s := c.cfg.Cluster.State()
	switch n := s.NodeNamed(name); {
	case n == nil:
		return api.WentOn{}, api.Errorf(http.StatusNotFound, "there is no node %q", name)
	case n.Number == c.cfg.Self:
		return api.WentOn{}, api.Errorf(http.StatusConflict, "this is node %s: name the node that is off", name)
	case !s.IsPair() && len(c.status.Load().Waits) == 0:
		return api.WentOn{}, api.Errorf(http.StatusConflict, "this is for a cluster of two nodes with fencing devices. Here, `holdfast group confirm-stopped` frees a failover group, and `holdfast recover` goes on without nodes that are lost for good")
	}
	var err error
	c.decide(func(v *pair.View) pair.Reason {
		if err = c.node.Confirm(v); err != nil {
			return 0
		}
		return pair.Confirmed
	})
	switch {
	case errors.Is(err, pair.ErrAnswers):
		return api.WentOn{}, api.Errorf(http.StatusConflict, "node %s has not been silent for %v yet: look again whether it is off", name, s.HoldTime()/2)
	case err != nil:
		return api.WentOn{}, api.Errorf(http.StatusConflict, "%v. Start node %s, and nothing is lost. If it is gone for good: `holdfast recover`", err, name)
	}
	return api.WentOn{Node: c.cfg.Name, Behind: volumeNames(s, c.status.Load().Behind)}, nil
}

// Leave has the other node go on alone without fencing this one, which stops.
func (c *Controller) Leave() {
	if !c.cfg.Cluster.State().IsPair() || c.status.Load().Lost {
		return
	}
	// What was handed over a moment ago has no voucher before the new leader has committed.
	for end := c.now() + leavePatience; c.now() < end; time.Sleep(askEvery / 10) {
		if c.decide(func(*pair.View) pair.Reason { return 0 }); c.status.Load().Vouches {
			break
		}
	}
	c.cfg.Mute()
	c.decide(func(*pair.View) pair.Reason { c.node.Leave(); return 0 })
	limit := time.After(leavePatience)
	for range cap(c.farewells) { // who asks again has read the first answer
		select {
		case <-c.farewells:
		case <-limit:
			c.cfg.Log.Warn("the other node has not heard that this one stops, and may fence it")
			return
		}
	}
}
