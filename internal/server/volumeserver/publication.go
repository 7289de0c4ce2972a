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
	mu    sync.Mutex
	claim string // the leadership that last refers to
	last  api.Publication
	// heard is the time of the last report, or of the first query if there has been no report.
	heard       time.Time
	publishedAt time.Time // when the address was last newly published
	wokeAt      time.Time
	unfitUntil  time.Time
	penalty     time.Duration
	penalized   string // the leadership that last raised the penalty
}

// failing reports whether a leader should make way. An address that merely cannot be verified may
// well lead here, and no other node could publish it while the cloud's API is down.
func failing(r api.Publication) bool { return !r.Published && r.Misdirected && r.For >= publishLimit }

// note records a report, and returns whether clients should be tickled now.
func (p *publication) note(now time.Time, claim string, r api.Publication) (wake bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case claim == "":
	case r.Published:
		p.unfitUntil = (time.Time{})
		p.penalty = 0
		p.penalized = ""
		if claim != p.claim || !p.last.Published {
			p.publishedAt = now
		}
		if wake = now.Sub(p.publishedAt) < wakeFor && now.Sub(p.wokeAt) >= wakeEvery; wake {
			p.wokeAt = now
		}
	case failing(r):
		if claim != p.penalized {
			p.penalty = min(max(2*p.penalty, publishPenalty), maxPenalty)
			p.penalized = claim
		}
		p.unfitUntil = now.Add(p.penalty)
	}
	p.claim = claim
	p.last = r
	p.heard = now
	return wake
}

// silence returns the time since the last report. p.mu must be held.
func (p *publication) silence(now time.Time) time.Duration {
	if p.heard.IsZero() {
		p.heard = now
	}
	return now.Sub(p.heard)
}

// status returns the state of the address under the given leadership.
func (p *publication) status(now time.Time, agent, claim string) *api.Publication {
	p.mu.Lock()
	defer p.mu.Unlock()
	st := api.Publication{Agent: agent}
	if claim != "" && p.claim == claim && p.last.Agent == agent {
		st = p.last
	}
	if silent := p.silence(now); silent >= runnerSilence {
		st.Problem = "holdfast-groups.service, which runs the agent, is not running"
		st.For = silent
	}
	return &st
}

// unfit reports whether this node would probably fail to publish the address.
func (p *publication) unfit(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.silence(now) >= runnerSilence:
		return true
	case p.claim != "":
		return failing(p.last)
	}
	return now.Before(p.unfitUntil) || p.last.Problem != ""
}

// Claim identifies this node's current leadership. It is empty if the node is not serving.
func (s *Server) Claim() string {
	if !s.IsServing() {
		return ""
	}
	return fmt.Sprintf("%d/%d", s.number, s.replica.Status().Term)
}

// NotePublication records the progress of the address's agent under the given claim.
func (s *Server) NotePublication(claim string, r api.Publication) {
	if !s.publication.note(time.Now(), claim, r) {
		return
	}
	for _, m := range s.spec.Load().FloatingMounts() {
		if err := s.listeners.network.Tickle(m.Addr, s.connections()); err != nil {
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
