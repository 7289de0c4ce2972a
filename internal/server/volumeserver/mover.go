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
	"holdfast/internal/base/pace"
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

	counts counts
}

// moveOnRequest implements peerapi.OpTransfer for a user. If the name of the target node is empty,
// the placer chooses one.
func (mv *mover) moveOnRequest(ctx context.Context, caller, to string) (api.TransferResult, error) {
	state := mv.host.State()
	none := api.TransferResult{}

	var requested uint64
	if to != "" {
		target := state.NodeNamed(to)
		vol := state.VolumeByID(mv.number)
		switch {
		case target == nil:
			return none, api.ErrorFrom(cause.Missing("node", to,
				"node %q not found; volume %s is on %s", to, mv.name, api.List(mv.members(vol))))
		case target.Role == cluster.RoleWitness:
			return none, api.Errorf(http.StatusBadRequest, "node %s is a witness: it holds no data and cannot serve",
				to)
		case vol == nil || !slices.Contains(vol.Members, target.Number):
			return none, api.Errorf(http.StatusConflict, "node %s holds no copy of volume %s, which is on %s",
				to, mv.name, api.List(mv.members(vol)))
		case target.Number == mv.node.Number:
			return api.TransferResult{Volume: mv.name, From: to, To: to}, nil
		}
		requested = target.Number
	}

	decision, err := mv.placer.request(ctx, mv.replica.News(), requested, mv.slack())
	if err != nil {
		return none, fmt.Errorf("volume %s: %w", mv.name, err)
	}
	if stays := decision.To == 0; stays {
		return none, api.Errorf(http.StatusConflict, "volume %s stays on node %s: %s; see `holdfast explain %[1]s`",
			mv.name, mv.node.Name, decision.Why)
	}

	mv.prepare(ctx, decision.To)
	began := time.Now()
	anyNode := requested == 0
	handover := outage.Handover{Cause: decision.Why, By: caller}
	err = transferLeadership(ctx, mv.replica, mv.node.Number, decision.To, anyNode, handover, mv.slack())
	switch {
	case errors.Is(err, core.ErrNoSuccessor):
		return none, api.Errorf(http.StatusConflict,
			"volume %s stays on node %s: node %s fell behind just now; try again",
			mv.name, mv.node.Name, mv.nodeName(decision.To))
	case err != nil:
		return none, fmt.Errorf("volume %s: %w", mv.name, err)
	}

	took := time.Since(began)
	leader := mv.nodeName(mv.replica.Status().Leader.Node())
	return api.TransferResult{Volume: mv.name, From: mv.node.Name, To: leader, Seconds: took.Seconds()}, nil
}

// prepare shortens the pause of a planned move while this node is still serving. It recalls
// delegations, and waits for the target node to apply the log. It gives up after prepareTimeout.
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

// awaitApplied waits until a node's lag in applying entries is short or has stopped shrinking, or
// ctx is done. A node that has just returned receives the whole log long before it has applied it,
// and as the leader it would make clients wait until it has.
func awaitApplied(ctx context.Context, status func() core.Status, node uint64) {
	previousLag := prepareTimeout
	for {
		began := time.Now()
		commit := status().Commit

		// A round measures how long the node takes to apply what is committed now.
		behind := func(p core.PeerStatus) bool { return p.ID.Node() == node && p.Active && p.Applied < commit }
		for slices.ContainsFunc(status().Peers, behind) {
			if !wait.Pause(ctx, shortLag/10) {
				return
			}
		}

		// More entries were committed meanwhile. Another round helps only while the lag shrinks.
		lag := time.Since(began)
		if lag <= shortLag || lag >= previousLag {
			return
		}
		previousLag = lag
	}
}

// handOver implements Server.HandOver.
func (mv *mover) handOver(ctx context.Context, why string) {
	facts := mv.facts()
	if facts == nil || !mv.replica.Serving() {
		return
	}

	decision := placement.BeforeShutdown(facts, why)
	if decision.To == 0 {
		mv.log.Warn("clients must wait until this node is back or another node can lead", "why", decision.Why)
		return
	}

	mv.prepare(ctx, decision.To)
	if err := mv.replica.Transfer(ctx, decision.To, outage.Handover{Cause: decision.Why}); err != nil {
		mv.log.Warn("failed to transfer the volume before stopping; another node takes over when the lease expires",
			"err", err)
	}
}

// moveTimeout bounds one attempt to transfer leadership.
const moveTimeout = 3 * time.Second

// move carries out a decision of the placer.
func (mv *mover) move(decision placement.Decision) error {
	if !decision.Urgent() {
		mv.prepare(mv.ctx, decision.To)
	}

	// Do not use the leadership's context, which is canceled during the transfer.
	limited, cancel := context.WithTimeout(mv.ctx, moveTimeout+mv.slack())
	defer cancel()

	handover := outage.Handover{Cause: decision.Why, Failing: decision.Urgent()}
	if n := mv.host.State().Node(mv.node.Number); n != nil && decision.Cause == placement.Evacuation {
		// The report names the administrator that has put this node in standby.
		handover.By = n.StandbyBy
	}

	if decision.Cause == placement.Frozen || decision.Cause == placement.Slow {
		handover.Cause = fmt.Sprintf("on node %s, %s", mv.node.Name, decision.Why)
		if stall := mv.stalls.current.Load(); stall != nil && decision.Cause == placement.Frozen {
			handover.Stalled = stall.NoProgress
		}
		// An orderly transfer would wait for the requests that are stuck.
		return mv.replica.Resign(limited, decision.To, handover)
	}

	err := mv.replica.Transfer(limited, decision.To, handover)
	if err != nil && decision.Cause == placement.Unreachable && mv.isServing() {
		mv.log.Warn("graceful leadership transfer failed; stepping down", "err", err)
		again, cancel := context.WithTimeout(mv.ctx, moveTimeout+mv.slack())
		defer cancel()
		err = mv.replica.Resign(again, decision.To, handover)
	}
	return err
}

// members lists the nodes that hold a volume's data.
func (mv *mover) members(vol *cluster.Volume) []string {
	if vol == nil {
		return nil
	}

	var names []string
	for _, m := range mv.host.State().Servers(vol) {
		names = append(names, mv.nodeName(m))
	}
	return names
}

// transferLeadership transfers leadership from this node (self) to a successor. If the successor is
// too slow, an election follows. The transfer still succeeds if the successor wins that election
// or, with anyNode set, if any other node wins. If this node wins, the transfer is retried. slack
// is added to the timeout for the election.
func transferLeadership(
	ctx context.Context,
	member movableMember,
	self, to uint64,
	anyNode bool,
	handover outage.Handover,
	slack time.Duration,
) error {
	for try := 1; ; try++ {
		err := member.Transfer(ctx, to, handover)
		if !errors.Is(err, core.ErrNotTakenOver) {
			return err
		}

		leader := awaitElection(ctx, member, self, electionTimeout+slack)
		moved := leader != self && leader != 0
		acceptable := anyNode || leader == to
		if moved && acceptable {
			return nil
		}
		if leader != self || try == moveTries {
			return err
		}
	}
}

// electionTimeout is how long to wait for a leader.
const electionTimeout = 10 * time.Second

// awaitElection waits for a leader and returns it, or 0 on timeout. If the leader is self, it also
// waits until self is ready to transfer.
func awaitElection(ctx context.Context, member movableMember, self uint64, timeout time.Duration) uint64 {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var leader uint64
	elected := func() bool {
		leader = member.Status().Leader.Node()
		if leader == 0 {
			return false
		}
		if leader == self {
			return member.Serving()
		}
		return true
	}
	if err := member.News().Until(limited, elected); err != nil {
		return 0
	}
	return leader
}

// moveTries is the number of attempts for a move whose successor is too slow, as on a busy machine.
const moveTries = 3

// movableMember is the interface that a leadership transfer needs from a volume's replica. Member
// implements it.
type movableMember interface {
	Transfer(ctx context.Context, node uint64, handover outage.Handover) error
	Status() core.Status
	Serving() bool
	News() *wait.Changes
}

// escapeDamage handles a request that failed with err because the replica is damaged. It waits
// until this node has tried to transfer leadership to an undamaged replica, and reports whether the
// request should be retried. A false result means that there is no undamaged replica, and the
// client gets the error.
func (mv *mover) escapeDamage(err error) bool {
	if errors.Is(err, store.ErrNotWritten) {
		// Nothing is damaged, and a restart repeats the write.
		mv.replica.Fail(err)
		return true
	}

	mv.damage.record(err, false /* stops */)
	return !mv.placer.stranded(mv.ctx)
}

// facts implements leaderOps.
func (mv *mover) facts() *placement.Facts {
	state := mv.host.State()
	raft := mv.replica.Status()
	vol := state.VolumeByID(mv.number)
	if vol == nil || raft.Role != core.RoleLeader {
		return nil
	}
	return mv.factsOf(state, vol, &raft)
}

// factsOf gathers the facts from the leader's status.
func (mv *mover) factsOf(state *cluster.State, vol *cluster.Volume, raft *core.Status) *placement.Facts {
	var own peerreport.Report
	mv.reporter.fillFitness(&own)

	facts := placement.Gather(time.Now(), state, vol, &own, raft)
	facts.Allowance = pace.From(mv.ctx).Allowance()
	facts.Stalled = pace.From(mv.ctx).Stalled()
	facts.CPU = mv.reporter.cpu()
	facts.MarkOutdated(mv.counts.due())
	if mv.isServing() {
		facts.Network = mv.monitor.Observation()
		if stall := mv.stalls.current.Load(); stall != nil {
			facts.Stall = *stall
		}
	}
	return facts
}
