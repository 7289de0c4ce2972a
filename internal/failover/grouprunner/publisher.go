package grouprunner

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
)

const (
	// verifyEvery is how often a published address is verified. For lateCallWindow after a change
	// it is verified every verifySoon, because a call of the previous holder may still take effect.
	verifyEvery    = 5 * time.Second
	verifySoon     = time.Second
	lateCallWindow = 30 * time.Second
	// The pause after a failed attempt doubles from minBackoff to maxBackoff.
	minBackoff = 500 * time.Millisecond
	maxBackoff = 10 * time.Second
	// maxRepairs is the number of repairs, less than lateCallWindow apart, that suggest a rival.
	maxRepairs = 3
)

// publisher keeps an address directed to this machine through a resource agent. A cloud's API
// cannot be fenced, so the last call wins. The publisher therefore keeps verifying the address, and
// repairs it by starting the agent again, without a stop. It never gives up.
type publisher struct {
	name  string
	agent resource
	limit func(action string) time.Duration
	log   *slog.Logger

	mu           sync.Mutex
	state        api.Publication
	troubleSince time.Time // when the present trouble began; zero if there is none
}

func newPublisher(name string, agent resource, log *slog.Logger) *publisher {
	return &publisher{
		name:         name,
		agent:        agent,
		limit:        agent.limit,
		log:          log.With("agent", name),
		troubleSince: time.Now(),
	}
}

// status returns the state of the address. Any goroutine may call it.
func (p *publisher) status() api.Publication {
	p.mu.Lock()
	defer p.mu.Unlock()

	status := p.state
	status.Agent = p.name
	if !p.troubleSince.IsZero() {
		// For must not be 0, which would mean that there is no trouble.
		status.For = max(time.Since(p.troubleSince), time.Nanosecond)
	}
	return status
}

// set records whether the address is published, and the agent's problem, if any. The duration of
// the trouble is counted anew whenever published changes.
func (p *publisher) set(published bool, problem error) {
	next := api.Publication{Published: published}
	if problem != nil {
		next.Problem = problem.Error()
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	if next.Problem != "" && next.Problem != p.state.Problem {
		p.log.Warn("the address's agent has a problem; retrying", "published", published, "err", problem)
	}

	switch {
	case published && problem == nil:
		p.troubleSince = time.Time{}
	case p.troubleSince.IsZero() || published != p.state.Published:
		p.troubleSince = time.Now()
	}
	// The evidence that the address leads elsewhere holds only while the attempts keep failing.
	next.Misdirected = p.state.Misdirected && !published && problem != nil
	p.state = next
}

// markMisdirected records evidence that the address does not lead here.
func (p *publisher) markMisdirected() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.state.Misdirected = true
}

func (p *publisher) check(ctx context.Context) (condition, error) {
	return withTimeout(ctx, p.limit("monitor"), p.agent.check)
}

// do runs f, which must perform the named action of the agent, with the timeout of that action.
func (p *publisher) do(ctx context.Context, action string, f func(context.Context) error) error {
	limit := p.limit(action)
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("%s timed out after %v", action, limit))
	defer cancel()
	return f(ctx)
}

// keepPublished publishes the address until ctx is canceled. It runs the agent only while mayRun
// returns true. onAttempt, if not nil, receives the result of each attempt.
func (p *publisher) keepPublished(ctx context.Context, mayRun func() bool, onAttempt func(error)) {
	var (
		published  bool
		started    bool         // whether the agent has been started, even in vain
		directedAt = time.Now() // when the address was last directed here
		repairs    int
		backoff    = minBackoff
	)

	for ctx.Err() == nil {
		if !mayRun() {
			wait.Pause(ctx, stepInterval)
			continue
		}

		if time.Since(directedAt) > lateCallWindow {
			// Only repairs in quick succession suggest that another machine is publishing the
			// address.
			repairs = 0
		}
		state, err := p.check(ctx)
		if ctx.Err() != nil || !mayRun() {
			continue
		}

		healthy := state == up && err == nil
		if !healthy {
			if state == down && published {
				p.log.Warn("the address was directed elsewhere; repairing it", "why", err)
				published = false
				repairs++
				p.set(false /* published */, err)
			}

			// An agent that has never been started reports down without asking the cloud, which
			// proves nothing.
			elsewhere := state == down && started
			started = true
			err = p.do(ctx, "start", p.agent.start)
			cannotLeadHere := elsewhere || isUnable(err)
			if err == nil {
				p.log.Info("the address is published")
				directedAt = time.Now()
			} else if !published && cannotLeadHere {
				p.markMisdirected()
			}
		}
		if ctx.Err() != nil {
			return
		}

		pause := verifyEvery
		problem := err
		switch {
		case err != nil:
			pause = backoff/2 + rand.N(backoff/2)
			backoff = min(2*backoff, maxBackoff)
		case repairs >= maxRepairs:
			problem = errors.New("the address keeps being directed elsewhere; another machine may be publishing it")
		case time.Since(directedAt) < lateCallWindow:
			pause = verifySoon
		}
		if err == nil {
			published = true
			backoff = minBackoff
		}

		p.set(published, problem)
		if onAttempt != nil {
			onAttempt(err)
		}
		wait.Pause(ctx, pause)
	}
}

// withdraw stops the agent, and returns an error if it could not do so or if the agent cannot run
// here. An agent whose address leads elsewhere reports that it is not running, but may still have
// local state, so it is stopped regardless.
func (p *publisher) withdraw(ctx context.Context) error {
	if state, err := p.check(ctx); state == unclear {
		return err
	}
	return p.do(ctx, "stop", p.agent.stop)
}

// cloudProvider is the provider of Holdfast's own resource agents, which all publish addresses.
const cloudProvider = "holdfast"

// publishWait is how long the start of a group waits for an address to be published.
const publishWait = 15 * time.Second

// cloudAddress is a group's resource that a publisher keeps up. While it is started, it never
// fails: restarting the group's storage and services would not fix the cloud's API. Its problems
// are reported in the status instead.
type cloudAddress struct {
	*publisher
	mayRun func() bool
	cancel context.CancelFunc // nil unless the publisher is running
	work   sync.WaitGroup
}

// isPublishing reports whether the publisher is running.
func (a *cloudAddress) isPublishing() bool {
	return a.cancel != nil
}

// newCloudAddress returns a resource that publishes an address through agent. A timeout of 0 keeps
// the agent's own timeouts.
func (g *group) newCloudAddress(name string, timeout time.Duration, agent resource) *cloudAddress {
	log := g.runner.cfg.Log.With("group", g.order.Spec.Name)
	a := &cloudAddress{publisher: newPublisher(name, agent, log), mayRun: g.mayRun}
	if timeout != 0 {
		a.publisher.limit = func(string) time.Duration { return timeout }
	}
	return a
}

// start starts the publisher, and waits up to publishWait for it to succeed. It fails only if the
// agent cannot run on this machine.
func (a *cloudAddress) start(ctx context.Context) error {
	_ = a.close() // ends the publisher of an earlier start

	// The publisher runs until stop, not just until start returns.
	keeping, cancel := context.WithCancel(context.Background())
	a.cancel = cancel

	settled := make(chan error, 1)
	onAttempt := func(err error) {
		if err != nil && !isUnable(err) {
			return // a later attempt may succeed
		}
		select {
		case settled <- err:
		default:
		}
	}
	a.work.Go(func() { a.keepPublished(keeping, a.mayRun, onAttempt) })

	select {
	case err := <-settled:
		if err != nil {
			_ = a.close()
		}
		return err
	case <-time.After(publishWait):
	case <-ctx.Done():
	}
	return nil
}

func (a *cloudAddress) stop(ctx context.Context) error {
	_ = a.close()
	a.set(false /* published */, nil)
	return a.agent.stop(ctx)
}

// check reports an address without a publisher as stopped, whatever the cloud says. The group's
// start then starts a publisher even if this process has inherited the group, and its stop needs no
// API.
func (a *cloudAddress) check(context.Context) (condition, error) {
	if !a.isPublishing() {
		return down, errors.New("the address is not being published")
	}
	return up, nil
}

// close ends the publisher, if it is running. It never fails.
func (a *cloudAddress) close() error {
	if a.isPublishing() {
		a.cancel()
		a.work.Wait()
		a.cancel = nil
	}
	return nil
}

func (a *cloudAddress) limit(action string) time.Duration { return a.publisher.limit(action) }

// publications returns the state of the group's cloud addresses. Any goroutine may call it.
func (g *group) publications() []api.Publication {
	var all []api.Publication
	for _, res := range g.resources {
		if a, ok := res.(*cloudAddress); ok {
			all = append(all, a.status())
		}
	}
	return all
}
