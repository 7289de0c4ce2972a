package activity

import (
	"context"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/right"
)

const (
	// periodLength is the time between rotations of the meters.
	periodLength = StepLength / 2
	// topTimeout is how long other nodes may take to report their load.
	topTimeout = time.Second
	// pullDelay follows the end of a step, so that the other nodes have finished theirs.
	pullDelay = time.Second
	// pullTimeout ends a pull in time for the next.
	pullTimeout = StepLength - 2*pullDelay
)

// Peer is another data node.
type Peer interface {
	// LocalTop returns the load that the node itself serves.
	LocalTop(ctx context.Context, o api.TopOptions) (api.Top, error)
	// Steps returns the part of the node's history that follows a cursor.
	Steps(ctx context.Context, c Cursor) (Batch, error)
}

// Config holds the dependencies of a Service.
type Config struct {
	Self     uint64 // this node's number
	Recorder *Recorder
	State    func() *cluster.State
	Peer     func(node uint64) (Peer, error)
	// Now reads the wall clock.
	Now func() time.Time
}

// Service reports the load of the whole cluster. It implements Peer for the other nodes.
type Service struct {
	cfg     Config
	source  uint64
	start   time.Time // of step 0
	history history
}

// New returns a Service, which records nothing until Run is called.
func New(c Config) *Service {
	// Nodes whose clocks agree have the same steps.
	now := c.Now()
	return &Service{cfg: c, source: rand.Uint64(), start: time.Now().Add(-now.Sub(now.Truncate(StepLength)))}
}

// Run records the history and exchanges it with the other data nodes, until ctx is done.
func (s *Service) Run(ctx context.Context) {
	var pulls sync.WaitGroup
	defer pulls.Wait()
	pulls.Go(func() {
		for ctx.Err() == nil {
			s.pull(ctx)
			wait.Pause(ctx, StepLength-(time.Since(s.start)+StepLength-pullDelay)%StepLength)
		}
	})
	for number := int64(0); ; {
		if wait.Pause(ctx, periodLength-time.Since(s.start)%periodLength); ctx.Err() != nil {
			return
		}
		s.cfg.Recorder.rotate()
		if current := int64(time.Since(s.start) / StepLength); current > number {
			step := s.cfg.Recorder.endStep()
			if step.Number, number = number, current; len(step.Idle)+len(step.Totals) > 0 {
				s.history.add(Excerpt{Source: s.source, Age: time.Since(s.start), Steps: []Step{step}})
			}
			s.history.expire()
		}
	}
}

// askOthers calls ask for all other data nodes concurrently, and returns the names of those for
// which it failed.
func (s *Service) askOthers(ask func(p Peer) error) (failed []string) {
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, n := range s.cfg.State().Nodes {
		if n.Number == s.cfg.Self || n.Role != cluster.RoleData {
			continue
		}
		all.Go(func() {
			if p, err := s.cfg.Peer(n.Number); err != nil || ask(p) != nil {
				mu.Lock()
				defer mu.Unlock()
				failed = append(failed, n.Name)
			}
		})
	}
	all.Wait()
	slices.Sort(failed)
	return failed
}

// pull fetches the steps that this node lacks. After a failure, the next pull gets them.
func (s *Service) pull(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, pullTimeout)
	defer cancel()
	s.askOthers(func(p Peer) error {
		for {
			b, err := p.Steps(ctx, s.history.cursor())
			if err != nil {
				return err
			}
			for _, e := range b.Sources {
				s.history.add(e)
			}
			if !b.More {
				return nil
			}
		}
	})
}

// Steps implements Peer.
func (s *Service) Steps(_ context.Context, c Cursor) (Batch, error) { return s.history.after(c), nil }

// LocalTop implements Peer.
func (s *Service) LocalTop(ctx context.Context, o api.TopOptions) (api.Top, error) {
	q, err := newQuery(o)
	if err != nil {
		return api.Top{}, err
	}
	return s.cfg.Recorder.top(ctx, q)
}

// Top returns the busiest sources of load in the cluster.
func (s *Service) Top(ctx context.Context, o api.TopOptions) (api.Top, error) {
	q, err := newQuery(o)
	if err == nil {
		_, err = s.volume(o.Volume)
	}
	if err != nil {
		return api.Top{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, topTimeout)
	defer cancel()
	var mu sync.Mutex
	var parts []api.Top
	ask := func(p Peer) error {
		part, err := p.LocalTop(ctx, o)
		if err == nil {
			mu.Lock()
			defer mu.Unlock()
			parts = append(parts, part)
		}
		return err
	}
	var local sync.WaitGroup
	local.Go(func() { err = ask(s) })
	missing := s.askOthers(ask)
	local.Wait()
	if err != nil {
		missing = append(missing, s.cfg.State().NodeName(s.cfg.Self))
		slices.Sort(missing)
	}
	top := q.combine(parts)
	top.Missing = missing
	return top, nil
}

// History returns a volume's load during the last hour.
func (s *Service) History(_ context.Context, volume string, _ api.None) (api.History, error) {
	id, err := s.volume(volume)
	if err != nil {
		return api.History{}, err
	}
	return api.History{Step: StepLength, Points: s.history.points(id, s.cfg.Now())}, nil
}

// volume returns the ID of the named volume, or 0 for no name. It fails if this node cannot know
// the cluster's load.
func (s *Service) volume(name string) (uint32, error) {
	state := s.cfg.State()
	switch self := state.Node(s.cfg.Self); {
	case self == nil:
		return 0, api.Errorf(http.StatusServiceUnavailable, "this node has not joined the cluster yet, or was removed: ask another data node")
	case self.Role != cluster.RoleData:
		return 0, cluster.PartyWitness.May(right.Read)
	case name == "":
		return 0, nil
	}
	var names []string
	for i := range state.Volumes {
		v := &state.Volumes[i]
		if v.Spec.Name == name {
			return v.ID, nil
		}
		names = append(names, v.Spec.Name)
	}
	return 0, api.NotFound("volume", name, names)
}
