// Package paircontrol implements a node's role in a two-node cluster. It communicates with the
// other node and with the process that operates the fencing device, and carries out the decisions
// of package pair.
package paircontrol

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/failover/failoverapi"
	"holdfast/internal/failover/pair"
)

// Config holds a controller's dependencies.
type Config struct {
	Self    uint64 // this node's number
	Name    string // this node's name
	Cluster Cluster
	Peers   Peers
	// Members returns this node's members of all Raft groups, keyed by group ID.
	Members func() map[uint32]pair.Member
	// Unusable returns the IDs of the volumes whose member on this node has failed or cannot be
	// opened.
	Unusable func() []uint32
	// SetPoweredOff is called with the number of the other node once that node has been powered
	// off, and with 0 when contact resumes.
	SetPoweredOff func(node uint64)
	// Mute stops all communication of this node's Raft groups, and Fail stops the node.
	Mute func()
	Fail func(error)
	// Note records an event in the background, as soon as the cluster can accept it.
	Note  func(event.Event)
	Clock Clock
	Pace  *pace.Meter
	Log   *slog.Logger
}

// Clock is the part of clock.Clock that a controller uses.
type Clock interface {
	// MonotonicNS returns the monotonic time in nanoseconds.
	MonotonicNS() int64
	// Random returns a random number.
	Random() uint64
}

// Cluster is this node's member of the cluster's Raft group.
type Cluster interface {
	// State returns this node's view of the cluster state.
	State() *cluster.State
	// Leader returns the number of the node that leads the cluster, or 0.
	Leader() uint64
}

// Peers provides access to the other nodes.
type Peers interface {
	// Client returns a client for a node's API that acts on behalf of the user named in by.
	Client(node uint64, by string) (*peerapi.Client, error)
}

// Controller runs a node's side of a pair.
type Controller struct {
	cfg Config
	// status is the status as of the last decision. It is cached so that readers never wait for a
	// Raft group.
	status atomic.Pointer[pair.Status]
	// leaveNotices receives a token each time the other node is notified that this node is leaving.
	leaveNotices chan struct{}

	mu   wait.Mutex
	node *pair.Node
}

const (
	// askEvery is the interval between questions to the other node, and askTimeout is their
	// timeout.
	askEvery   = 250 * time.Millisecond
	askTimeout = 2 * time.Second
	// leaveTimeout limits each of the two steps of leaving.
	leaveTimeout = 2 * time.Second
)

// New returns the controller of a node that has just started.
func New(cfg Config) *Controller {
	const noticesNeeded = 2 // see Leave
	c := &Controller{cfg: cfg, leaveNotices: make(chan struct{}, noticesNeeded)}
	incarnation := strconv.FormatUint(cfg.Clock.Random(), 36)
	c.node = pair.New(incarnation, c.now())

	// A node that has just started has no vouchers, so it counts as behind.
	c.status.Store(&pair.Status{Behind: []uint32{cluster.OwnGroup}})
	return c
}

func (c *Controller) now() time.Duration { return time.Duration(c.cfg.Clock.MonotonicNS()) }

// devicesOf returns the pair.View.Devices of a pair. The nodes compare this text, so it must be the
// same in all releases, and needs the parameters that config.Fence hides when it is printed.
func devicesOf(state *cluster.State) string {
	var words []string
	for i := range state.Nodes {
		node := &state.Nodes[i]
		words = append(words, strconv.FormatUint(node.Number, 10), node.Fence.Agent)
		words = append(words, node.Fence.With...)
	}
	return strings.Join(words, " ") + "\n"
}

// view returns this node's current situation. other is the other node, or nil if there is none.
func (c *Controller) view(state *cluster.State, other *cluster.Node) *pair.View {
	view := &pair.View{
		Now:        c.now(),
		GroupLease: state.BaseLease(),
		Extension:  state.LongestExtension(),
		Members:    c.cfg.Members(),
	}
	if other == nil || !state.IsPair() {
		return view
	}

	view.Unusable = c.cfg.Unusable()
	view.FencesFirst = state.FirstFencer() == c.cfg.Self
	view.Devices = devicesOf(state)
	view.Device = other.Fence
	if !view.Device.PowersOff() {
		view.Device = state.Node(c.cfg.Self).Fence // each machine has its own name for the disk
	}
	return view
}

// decide calls decision with the current view, and publishes the resulting status. decision returns
// why this node has continued alone, or pair.NoReason.
func (c *Controller) decide(decision func(view *pair.View) pair.Reason) {
	c.mu.Lock()
	defer c.mu.Unlock()

	state := c.cfg.Cluster.State()
	other := state.Partner(c.cfg.Self)
	view := c.view(state, other)
	if c.node.Dispensable(view) {
		// A member that is reading its log from a hung disk blocks the calls below, so stop the
		// node on a timer. The node then cannot announce that it is leaving, and is fenced instead.
		timer := time.AfterFunc(2*view.DiskTimeout(), c.failOnHungDisk)
		defer timer.Stop()
	}

	reason := decision(view)
	status := c.node.Status(view)
	previous := c.status.Swap(&status)
	if previous.Off && !status.Off {
		c.cfg.SetPoweredOff(0) // the other node is back
	}

	if reason == pair.NoReason || other == nil {
		return
	}
	if status.Off {
		c.cfg.SetPoweredOff(other.Number)
	}
	text := fmt.Sprintf("is continuing alone: node %s %s", other.Name, reasons[reason])
	if reason == pair.LostCopy {
		text = fmt.Sprintf("is continuing alone with %s: node %s cannot use its copy",
			describeGroups(state, status.Alone), other.Name)
	}
	c.cfg.Log.Warn("this node " + text)
	c.cfg.Note(event.Event{Kind: event.Node, Severity: event.Warning, Node: c.cfg.Name, Text: text})
}

// ErrDiskHangs is the error that stops a node of a pair when its disk hangs.
var ErrDiskHangs = errors.New("this node's disk is hung or full, so the node is stopping and the other node will " +
	"continue alone. Check the disk and the kernel log (`dmesg`)")

// failOnHungDisk stops this node and silences its Raft groups.
func (c *Controller) failOnHungDisk() {
	c.cfg.Fail(ErrDiskHangs)
	c.cfg.Mute()
}

var reasons = map[pair.Reason]string{
	pair.TurnedOff: "stopped responding and was powered off by its fencing device",
	pair.LockedOut: "stopped responding and was locked out of the shared disk",
	pair.Left:      "was shut down, or stopped itself because its disk is hung or full",
	pair.Confirmed: "was confirmed to be off by an administrator",
}

// Run polls the other node until ctx is canceled.
func (c *Controller) Run(ctx context.Context) {
	for ctx.Err() == nil {
		c.decide(func(view *pair.View) pair.Reason {
			// A volume may have been left in the waiting state when the cluster stopped being a
			// pair. A known cluster leader proves that this node is in contact with the cluster, so
			// the volume can resume.
			leftWaiting := len(c.status.Load().Waits) > 0 && view.Device.IsZero()
			if leftWaiting && c.cfg.Cluster.Leader() != 0 {
				for _, member := range view.Members {
					member.Resume()
				}
			}
			return pair.NoReason
		})

		if c.status.Load().Blocking {
			c.Leave()
			c.failOnHungDisk()
			return
		}

		state := c.cfg.Cluster.State()
		other := state.Partner(c.cfg.Self)
		needsContact := state.IsPair() || len(c.status.Load().Waits) > 0
		if other != nil && needsContact {
			c.ask(ctx, other.Number)
		} else {
			wait.Pause(ctx, wait.UntilBeat(time.Second)) // with no node to ask, it polls less often
		}
		wait.Pause(ctx, askEvery)
	}
}

// ask queries the other node once. Errors are ignored, because they show up as silence.
func (c *Controller) ask(ctx context.Context, other uint64) {
	peer, err := c.cfg.Peers.Client(other, "" /* by */)
	if err != nil {
		return
	}

	ctx, cancel := pace.WithTimeout(ctx, askTimeout)
	defer cancel()
	asked := c.now()
	response, err := failoverapi.OpAskPartner.Call(ctx, peer.Conn, c.node.Question())
	if err != nil {
		return
	}

	c.decide(func(view *pair.View) pair.Reason { return c.node.HandleResponse(view, asked, response) })
}

// Routes returns the routes of the controller.
func (c *Controller) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(failoverapi.OpAskPartner,
			func(_ context.Context, question pair.Question) (pair.Response, error) { return c.Answer(question), nil }),
		apiserver.Handle(failoverapi.OpFence, func(_ context.Context, report pair.Report) (pair.Order, error) {
			return c.HandleReport(report), nil
		}),
	}
}

// Answer implements failoverapi.OpAskPartner. It lets Leave know each time the other node is told
// that this one is leaving.
func (c *Controller) Answer(question pair.Question) (response pair.Response) {
	c.decide(func(view *pair.View) pair.Reason {
		response = c.node.Answer(view, question)
		return pair.NoReason
	})
	if response.Leaving {
		wait.Notify(c.leaveNotices)
	}
	return response
}

// HandleReport implements failoverapi.OpFence. It takes the runner's report on the fencing device,
// and returns the next order for it.
func (c *Controller) HandleReport(report pair.Report) (order pair.Order) {
	c.decide(func(view *pair.View) (reason pair.Reason) {
		order, reason = c.node.HandleReport(view, report)
		return reason
	})
	return order
}

// ConfirmOff implements workflow.Pair. It continues alone on an administrator's word that the named
// node is powered off.
func (c *Controller) ConfirmOff(name string) (api.OffResult, error) {
	state := c.cfg.Cluster.State()
	node := state.NodeNamed(name)
	switch {
	case node != nil && node.Number == c.cfg.Self:
		return api.OffResult{}, api.Errorf(http.StatusConflict, "this is node %s; specify the node that is off", name)
	case !state.IsPair() && len(c.status.Load().Waits) == 0:
		return api.OffResult{}, api.ErrNoPair
	case node == nil:
		return api.OffResult{}, api.ErrorFrom(cause.Missing("node", name, "node %q not found", name))
	}

	var err error
	c.decide(func(view *pair.View) pair.Reason {
		if err = c.node.Confirm(view); err != nil {
			return pair.NoReason
		}
		return pair.Confirmed
	})
	switch {
	case errors.Is(err, pair.ErrResponding):
		return api.OffResult{}, api.Errorf(http.StatusConflict,
			"node %s responded within the last %v; check again that it is off", name, state.BaseLease()/2)
	case err != nil:
		return api.OffResult{}, api.Errorf(http.StatusConflict,
			"%v. Start node %s to avoid losing data. If it is permanently lost, run `holdfast recover`", err, name)
	}
	status := c.status.Load()
	notServed := volumeNames(state, slices.Concat(status.Behind, status.Unusable))
	return api.OffResult{Alone: c.cfg.Name, Behind: notServed}, nil
}

// Leave lets the other node continue alone without fencing this node, which is shutting down.
func (c *Controller) Leave() {
	if !c.cfg.Cluster.State().IsPair() || c.status.Load().Lost {
		return
	}

	// After a recent leadership transfer, a group has no voucher until the new leader has committed
	// an entry. This polls, because it concerns all groups at once, and a commit sends no signal.
	// If the other node has just returned, this node's last question to it may also still hang.
	deadline := c.now() + leaveTimeout + c.cfg.Pace.Allowance()
	for c.now() < deadline {
		c.decide(func(*pair.View) pair.Reason { return pair.NoReason }) // only refreshes the status
		if status := c.status.Load(); status.Vouches && !status.Unintroduced {
			break
		}
		time.Sleep(askEvery / 10)
	}

	// The members must fall silent first, or they would regain their votes after the notice.
	c.cfg.Mute()
	c.decide(func(*pair.View) pair.Reason {
		c.node.Leave()
		return pair.NoReason
	})

	// Two notices are needed, because only a second question shows that the first response arrived.
	limit := time.After(leaveTimeout + c.cfg.Pace.Allowance())
	for range cap(c.leaveNotices) {
		select {
		case <-c.leaveNotices:
		case <-limit:
			c.cfg.Log.Warn("the other node has not acknowledged this node's shutdown and may fence it")
			return
		}
	}
}
