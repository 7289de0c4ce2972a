package volumeserver

import (
	"fmt"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/server/placement"
)

const (
	// runnerSilence is how long the process that runs the agents may fail to report.
	runnerSilence = 10 * time.Second
	// publishLimit is how long a leader tries to publish an address that leads elsewhere before
	// another node is preferred. The leader then counts as unfit for publishPenalty, which doubles
	// with each such leadership, so that a fault that all nodes share moves the volume ever less.
	publishLimit   = 30 * time.Second
	publishPenalty = 5 * time.Minute
	maxPenalty     = 6 * time.Hour
	// wakeFor is how long clients are tickled after the address is published, once every wakeEvery.
	// The tickles at the takeover are answered to the previous leader, and a cloud applies a change
	// some time after it has accepted it.
	wakeFor   = 10 * time.Second
	wakeEvery = 500 * time.Millisecond
)

// publication is this node's knowledge of the resource agent that publishes the volume's address.
// It is safe for concurrent use.
type publication struct {
	mu         sync.Mutex
	claim      string // the leadership that lastReport refers to
	lastReport api.Publication
	// reportedAt is the time of the last report, or of the first query if there has been no report.
	reportedAt     time.Time
	publishedAt    time.Time // when the address was last newly published
	wokeAt         time.Time
	unfitUntil     time.Time
	penalty        time.Duration
	penalizedClaim string // the leadership that last raised the penalty
}

// failing reports whether a leader should give way to another node, because the address has been
// routed elsewhere for publishLimit. An address that merely cannot be verified does not count: it
// may well be routed here, and no other node could publish it while the cloud's API is down.
func failing(report api.Publication) bool {
	return !report.Published && report.Misdirected && report.For >= publishLimit
}

// note records a report of the agent, and returns whether clients should be tickled now. claim is
// the Server.LeadershipID under which the agent ran.
func (p *publication) note(now time.Time, claim string, report api.Publication) (wake bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	leads := claim != ""
	switch {
	case leads && report.Published:
		wake = p.notePublished(now, claim)
	case leads && failing(report):
		p.penalize(now, claim)
	}

	p.claim = claim
	p.lastReport = report
	p.reportedAt = now
	return wake
}

// notePublished lifts any penalty, and returns whether clients should be tickled now. p.mu must be
// held.
func (p *publication) notePublished(now time.Time, claim string) (wake bool) {
	p.unfitUntil = time.Time{}
	p.penalty = 0
	p.penalizedClaim = ""
	if claim != p.claim || !p.lastReport.Published {
		p.publishedAt = now
	}

	recent := now.Sub(p.publishedAt) < wakeFor
	due := now.Sub(p.wokeAt) >= wakeEvery
	if !recent || !due {
		return false
	}
	p.wokeAt = now
	return true
}

// penalize makes this node unfit for a time, which doubles once per leadership. p.mu must be held.
func (p *publication) penalize(now time.Time, claim string) {
	if claim != p.penalizedClaim {
		raised := max(2*p.penalty, publishPenalty)
		p.penalty = min(raised, maxPenalty)
		p.penalizedClaim = claim
	}
	p.unfitUntil = now.Add(p.penalty)
}

// silence returns the time since the last report. p.mu must be held.
func (p *publication) silence(now time.Time) time.Duration {
	if p.reportedAt.IsZero() {
		// The process gets its time to report from the first query on.
		p.reportedAt = now
	}
	return now.Sub(p.reportedAt)
}

// status returns the state of the address as the named agent has reported it. claim is the current
// result of Server.LeadershipID.
func (p *publication) status(now time.Time, agent, claim string) *api.Publication {
	p.mu.Lock()
	defer p.mu.Unlock()

	// A report about another term or another agent says nothing about the present state.
	status := api.Publication{Agent: agent}
	if claim != "" && p.claim == claim && p.lastReport.Agent == agent {
		status = p.lastReport
	}
	if silent := p.silence(now); silent >= runnerSilence {
		status.Problem = "holdfast-groups.service, which runs the agent, is not running"
		status.For = silent
	}
	return &status
}

// unfit reports whether this node would probably fail to publish the address.
func (p *publication) unfit(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	switch {
	case p.silence(now) >= runnerSilence:
		return true
	case p.claim != "":
		// A leader is judged by its present attempt, and not by its penalty.
		return failing(p.lastReport)
	}
	return now.Before(p.unfitUntil) || p.lastReport.Problem != ""
}

// LeadershipID returns an ID of this node's current leadership, made of the volume's number and the
// term. It is empty if the node is not serving. The ID ties an agent's report to the term for which
// it ran.
func (s *Server) LeadershipID() string {
	if !s.IsServing() {
		return ""
	}
	return fmt.Sprintf("%d/%d", s.number, s.replica.Status().Term)
}

// NotePublication records the progress of the address's agent, and tickles the clients if the
// address was published recently. claim is the result of Server.LeadershipID with which the agent
// was started.
func (s *Server) NotePublication(claim string, report api.Publication) {
	wake := s.publication.note(time.Now(), claim, report)
	if !wake {
		return
	}

	for _, m := range s.spec.Load().FloatingMounts() {
		if err := s.listeners.network.Tickle(m.Addr, s.clientsToTickle()); err != nil {
			s.log.Debug("not all clients could be tickled; they reconnect when they retransmit", "err", err)
		}
	}
}

// agentObstacles returns the obstacles that stem from the address's agent.
func (s *Server) agentObstacles() placement.Reasons {
	if s.spec.Load().Address.Agent != "" && s.publication.unfit(time.Now()) {
		return placement.Unpublished
	}
	return 0
}
