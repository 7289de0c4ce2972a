package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/monitor"
	"holdfast/internal/server/outage"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/server/placement"
	"holdfast/internal/storage/store"
)

// mover moves the volume's leadership to other nodes: on request, and as its placer decides.
type mover struct {
	environment
	replica   *Member
	isServing func() bool
	placer    *placer
	clients   *clientState
	reporter  *reporter
	monitor   *monitor.Monitor
	damage    *damage
	stalls    *stalls
}

// moveOnRequest implements peerapi.OpTransfer. by names the requesting user.
func (mv *mover) moveOnRequest(ctx context.Context, by, to string) (api.TransferResult, error) {
	state := mv.host.State()
	none := api.TransferResult{}
	var number uint64
	if to != "" {
		target := state.NodeNamed(to)
		v := state.VolumeByID(mv.number)
		switch {
		case target == nil:
			return none, api.ErrorFrom(cause.Missing("node", to,
				"node %q not found; volume %s is on %s", to, mv.name, api.List(mv.members(v))))
		case target.Role == cluster.RoleWitness:
			return none, api.Errorf(http.StatusBadRequest, "node %s is a witness: it holds no data and cannot serve", to)
		case v == nil || !slices.Contains(v.Members, target.Number):
			return none, api.Errorf(http.StatusConflict, "node %s holds no copy of volume %s, which is on %s", to, mv.name, api.List(mv.members(v)))
		case target.Number == mv.node.Number:
			return api.TransferResult{Volume: mv.name, From: to, To: to}, nil
		}
		number = target.Number
	}
	d, err := mv.placer.request(ctx, mv.replica.News(), number, mv.slack())
	if err != nil {
		return none, fmt.Errorf("volume %s: %w", mv.name, err)
	}
	if d.To == 0 {
		return none, api.Errorf(http.StatusConflict, "volume %s stays on node %s: %s; see `holdfast explain %[1]s`", mv.name, mv.node.Name, d.Why)
	}
	mv.prepare(ctx, d.To)
	began := time.Now()
	switch err := transferLeadership(ctx, mv.replica, mv.node.Number, d.To, number == 0, outage.Handover{Cause: d.Why, By: by}, mv.slack()); {
	case errors.Is(err, core.ErrNoSuccessor):
		return none, api.Errorf(http.StatusConflict, "volume %s stays on node %s: node %s fell behind just now; try again", mv.name, mv.node.Name, mv.nodeName(d.To))
	case err != nil:
		return none, fmt.Errorf("volume %s: %w", mv.name, err)
	}
	took := time.Since(began)
	leader := mv.nodeName(mv.replica.Status().Leader.Node())
	return api.TransferResult{Volume: mv.name, From: mv.node.Name, To: leader, Seconds: took.Seconds()}, nil
}

// prepare does the work of a planned move to a node that can be done while clients are served.
func (mv *mover) prepare(ctx context.Context, to uint64) {
	ctx, cancel := context.WithTimeout(ctx, prepareTimeout)
	defer cancel()
	mv.clients.prepareHandover(ctx)
	awaitApplied(ctx, mv.replica.Status, to)
}

const (
	// prepareTimeout bounds mover.prepare.
	prepareTimeout = 2 * time.Second
	// shortLag is the delay of a follower that keeps up: it applies and reports at each heartbeat.
	shortLag = 50 * time.Millisecond
)

// awaitApplied waits until a node is about as far with applying entries as it can get. A node that
// has just returned has the whole log long before that, and as the leader it would make clients
// wait for the rest.
func awaitApplied(ctx context.Context, status func() core.Status, node uint64) {
	for before := prepareTimeout; ; {
		began, commit := time.Now(), status().Commit
		behind := func(p core.PeerStatus) bool { return p.ID.Node() == node && p.Active && p.Applied < commit }
		for slices.ContainsFunc(status().Peers, behind) {
			if !wait.Pause(ctx, shortLag/10) {
				return
			}
		}
		lag := time.Since(began)
		if lag <= shortLag || lag >= before {
			return
		}
		before = lag
	}
}

// handOver implements Server.HandOver.
func (mv *mover) handOver(ctx context.Context) {
	f := mv.facts()
	if f == nil || !mv.replica.Serving() {
		return
	}
	d := placement.BeforeShutdown(f)
	if d.To == 0 {
		mv.log.Warn("clients must wait until this node is back or another node can lead", "why", d.Why)
		return
	}
	mv.prepare(ctx, d.To)
	if err := mv.replica.Transfer(ctx, d.To, outage.Handover{Cause: d.Why}); err != nil {
		mv.log.Warn("failed to transfer the volume before stopping; another node takes over when the lease expires", "err", err)
	}
}

// moveTimeout bounds one attempt to transfer leadership.
const moveTimeout = 3 * time.Second

// move carries out a decision of the placer.
func (mv *mover) move(d placement.Decision) error {
	if !d.Urgent() {
		mv.prepare(mv.ctx, d.To)
	}
	// Do not use the leadership's context, which is canceled during the transfer.
	limited, cancel := context.WithTimeout(mv.ctx, moveTimeout+mv.slack())
	defer cancel()
	h := outage.Handover{Cause: d.Why, Failing: d.Urgent()}
	if n := mv.host.State().Node(mv.node.Number); n != nil && d.Cause == placement.Evacuation {
		h.By = n.StandbyBy
	}
	if d.Cause == placement.Frozen || d.Cause == placement.Slow {
		h.Cause = fmt.Sprintf("on node %s, %s", mv.node.Name, d.Why)
		if stall := mv.stalls.current.Load(); stall != nil && d.Cause == placement.Frozen {
			h.Stalled = stall.NoProgress
		}
		// An orderly transfer would wait for the requests that are stuck.
		return mv.replica.Resign(limited, d.To, h)
	}
	err := mv.replica.Transfer(limited, d.To, h)
	if err != nil && d.Cause == placement.Unreachable && mv.isServing() {
		mv.log.Warn("graceful leadership transfer failed; stepping down", "err", err)
		again, cancel := context.WithTimeout(mv.ctx, moveTimeout+mv.slack())
		defer cancel()
		err = mv.replica.Resign(again, d.To, h)
	}
	return err
}

// members lists the nodes that hold a volume's data.
func (mv *mover) members(v *cluster.Volume) []string {
	if v == nil {
		return nil
	}
	var names []string
	for _, m := range mv.host.State().Servers(v) {
		names = append(names, mv.nodeName(m))
	}
	return names
}

// transferLeadership transfers leadership from this node (self) to a successor. If the successor is
// too slow, an election follows. The transfer still succeeds if the successor wins that election
// or, with anyNode set, if any other node wins. If this node wins, the transfer is retried.
func transferLeadership(ctx context.Context, r movableMember, self, to uint64, anyNode bool, h outage.Handover, slack time.Duration) error {
	for try := 1; ; try++ {
		err := r.Transfer(ctx, to, h)
		if !errors.Is(err, core.ErrNotTakenOver) {
			return err
		}
		switch leader := awaitElection(ctx, r, self, electionTimeout+slack); {
		case leader != self && leader != 0 && (anyNode || leader == to):
			return nil
		case leader != self || try == moveTries:
			return err
		}
	}
}

// electionTimeout is how long to wait for a leader.
const electionTimeout = 10 * time.Second

// awaitElection waits for a leader and returns it, or 0 on timeout. If the leader is self, it also
// waits until self is ready to transfer.
func awaitElection(ctx context.Context, r movableMember, self uint64, timeout time.Duration) uint64 {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var leader uint64
	elected := func() bool {
		leader = r.Status().Leader.Node()
		return leader != 0 && (leader != self || r.Serving())
	}
	if r.News().Until(limited, elected) != nil {
		return 0
	}
	return leader
}

// moveTries is the number of attempts for a move whose successor is too slow, as on a busy machine.
const moveTries = 3

// movableMember is the interface that a leadership transfer needs from a volume's replica. Member
// implements it.
type movableMember interface {
	Transfer(ctx context.Context, node uint64, h outage.Handover) error
	Status() core.Status
	Serving() bool
	News() *wait.Changes
}

// escape handles a request that failed with err because the replica is damaged. It waits until this
// node has tried to transfer leadership to an undamaged replica, and reports whether the request
// should be retried. A false result means that there is no undamaged replica, and the client gets
// the error.
func (mv *mover) escape(err error) bool {
	if errors.Is(err, store.ErrNotWritten) { // nothing is damaged, and a restart repeats the write
		mv.replica.Fail(err)
		return true
	}
	mv.damage.record(err, false)
	return !mv.placer.stranded(mv.ctx)
}

// facts implements leaderOps.
func (mv *mover) facts() *placement.Facts {
	state := mv.host.State()
	st := mv.replica.Status()
	v := state.VolumeByID(mv.number)
	if v == nil || st.Role != core.RoleLeader {
		return nil
	}
	return mv.factsOf(state, v, &st)
}

// factsOf gathers the facts from the leader's status.
func (mv *mover) factsOf(state *cluster.State, v *cluster.Volume, st *core.Status) *placement.Facts {
	var own peerreport.Report
	mv.reporter.fitness(&own)
	f := placement.Gather(time.Now(), state, v, &own, st)
	if mv.isServing() {
		f.Network = mv.monitor.Observation()
		if stall := mv.stalls.current.Load(); stall != nil {
			f.Stall = *stall
		}
	}
	return f
}
