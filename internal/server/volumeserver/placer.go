package volumeserver

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/backing"
	"holdfast/internal/server/placement"
)

const (
	// placeInterval is how often a leader reevaluates its placement if nothing wakes it sooner.
	placeInterval = 500 * time.Millisecond
	// placeRetry is the pause after a failed transfer.
	placeRetry = 50 * time.Millisecond
	// requestTimeout is how long a request to move waits for a successor that is slightly behind.
	requestTimeout = 2 * time.Second
)

// leaderOps is the interface that the placer needs from a volume's server.
type leaderOps interface {
	// facts returns the leader's facts, or nil if this node does not lead.
	facts() *placement.Facts
	// move carries out a decision to transfer leadership.
	move(d placement.Decision) error
}

// placer runs the only loop that transfers a volume's leadership automatically. The loop never
// waits for the disk, so it also runs on a leader whose disk hangs.
type placer struct {
	ops   leaderOps
	log   *slog.Logger
	woken chan struct{}
	// obstaclesChanged is called after a move, because a move may change what placer.obstacles
	// returns.
	obstaclesChanged func()

	mu      sync.Mutex
	history placement.History
	next    *round // the next round, which has not gathered its facts yet

	// The remaining fields are owned by run.
	leads       bool
	loggedCause placement.Cause // the last cause that was logged because it did not result in a move
}

// round is one pass of the loop.
type round struct {
	done chan struct{}
	// stranded is set, before done is closed, if the leader should move and has no successor.
	stranded bool
}

func newPlacer(ops leaderOps, log *slog.Logger, obstaclesChanged func()) *placer {
	return &placer{
		ops:              ops,
		log:              log,
		obstaclesChanged: obstaclesChanged,
		woken:            make(chan struct{}, 1),
		next:             &round{done: make(chan struct{})},
	}
}

// wake makes the loop decide again immediately.
func (p *placer) wake() { wait.Notify(p.woken) }

// run makes decisions until ctx is done. On a follower it sleeps until it is woken.
func (p *placer) run(ctx context.Context) {
	for {
		// Callers of stranded that arrive from now on wait for the next round, because this one may
		// miss what they have observed.
		p.mu.Lock()
		current := p.next
		p.next = &round{done: make(chan struct{})}
		p.mu.Unlock()

		failed := p.place(current)
		close(current.done)
		if failed {
			wait.Pause(ctx, placeRetry)
		}

		var beat <-chan time.Time
		if p.leads {
			beat = wait.Beat(placeInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-p.woken:
		case <-beat:
		}
	}
}

// place makes one placement decision and carries it out, and reports whether a transfer failed. It
// sets current.stranded if the volume must move urgently but has no successor.
func (p *placer) place(current *round) (failed bool) {
	facts := p.ops.facts()
	if facts == nil {
		p.leads = false
		p.loggedCause = placement.None
		return false
	}

	p.mu.Lock()
	p.history.Observe(facts)
	decision := placement.Decide(facts, &p.history)
	p.mu.Unlock()
	p.leads = true

	if decision.To == 0 {
		// The volume stays here, either because all is well or for lack of a successor.
		current.stranded = decision.Urgent()
		if decision.Urgent() && decision.Cause != p.loggedCause {
			p.log.Error("this node is failing its clients but remains the leader", "why", decision.Why)
		}
		p.loggedCause = decision.Cause
		return false
	}

	err := p.ops.move(decision)
	if errors.Is(err, core.ErrNotLeader) || errors.Is(err, core.ErrTransferring) {
		return true // Raft is between leaders
	}
	if err != nil && decision.Cause != p.loggedCause {
		p.log.Warn("failed to transfer leadership; retrying",
			"to", facts.State.NodeName(decision.To), "why", decision.Why, "err", err)
		p.loggedCause = decision.Cause
	}

	// With ErrNoSuccessor, clients were not disrupted, so the attempt does not count as a move.
	if !errors.Is(err, core.ErrNoSuccessor) {
		p.mu.Lock()
		p.history.NoteMove(time.Now(), decision)
		p.mu.Unlock()
		p.obstaclesChanged()
	}
	return err != nil
}

// stranded triggers a new placement decision and waits for it, so that the decision reflects
// everything the caller has observed. It reports whether this node remains the leader although it
// is failing its clients.
func (p *placer) stranded(ctx context.Context) bool {
	p.mu.Lock()
	next := p.next
	p.mu.Unlock()

	p.wake()
	select {
	case <-next.done:
		return next.stranded
	case <-ctx.Done():
		return false
	}
}

// request decides on an administrator's request to move to a node, or to the best node if node is
// 0. news is signaled when the facts may have changed. If the successor may soon be ready, it waits
// for up to requestTimeout plus slack. It does not carry the decision out.
func (p *placer) request(
	ctx context.Context, news *wait.Changes, node uint64, slack time.Duration,
) (placement.Decision, error) {
	limited, cancel := context.WithTimeout(ctx, requestTimeout+slack)
	defer cancel()

	for {
		changed := news.Next()
		facts := p.ops.facts()
		if facts == nil {
			return placement.Decision{}, core.ErrNotLeader
		}

		decision, waitable := placement.DecideRequest(facts, node)
		if !waitable || limited.Err() != nil {
			return decision, nil
		}
		_ = wait.For(limited, changed) // after the timeout, the next decision is final
	}
}

// explain reports why this node leads the volume, or why the volume is about to move.
func (p *placer) explain(facts *placement.Facts) string {
	if why := backing.Of(&facts.Volume.Spec).WhyPlaced(); why != "" {
		return why
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	// This works on a copy, because only the loop's own observations count.
	history := p.history
	history.Observe(facts)
	return placement.Decide(facts, &history).Why
}

// obstacles returns the obstacles that this node reports because it recently failed its clients.
func (p *placer) obstacles() placement.Reasons {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.history.Obstacles(time.Now())
}
