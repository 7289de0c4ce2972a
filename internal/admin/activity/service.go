package activity

import (
	"context"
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
)

// Peer is another data node.
type Peer interface {
	// LocalTop returns the load that the node itself serves.
	LocalTop(ctx context.Context, o api.TopOptions) (api.Top, error)
	// Steps returns the node's part of a volume's history.
	Steps(ctx context.Context, volume uint32) ([]Step, error)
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
	start   time.Time // of step 0
	history history
}

// New returns a Service, which records nothing until Run is called.
func New(c Config) *Service {
	// Nodes whose clocks agree have the same steps.
	now := c.Now()
	return &Service{cfg: c, history: history{steps: map[uint32][]Step{}}, start: time.Now().Add(-now.Sub(now.Truncate(StepLength)))}
}

// Run records the history until ctx is done.
func (s *Service) Run(ctx context.Context) {
	for end := StepLength; ; {
		wait.Pause(ctx, periodLength-time.Since(s.start)%periodLength)
		if ctx.Err() != nil {
			return
		}
		s.cfg.Recorder.rotate()
		if now := time.Since(s.start); now >= end {
			s.history.add(end, s.cfg.Recorder.endStep())
			end = now.Truncate(StepLength) + StepLength
		}
	}
}

// askAll asks all data nodes concurrently, including this one. It returns their replies, and the
// names of those that gave none.
func askAll[In, Out any](ctx context.Context, s *Service, ask func(Peer, context.Context, In) (Out, error), in In) (parts []Out, missing []string) {
	ctx, cancel := context.WithTimeout(ctx, topTimeout)
	defer cancel()
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, n := range s.cfg.State().Nodes {
		if n.Role != cluster.RoleData {
			continue
		}
		all.Go(func() {
			var part Out
			p, err := Peer(s), error(nil)
			if n.Number != s.cfg.Self {
				p, err = s.cfg.Peer(n.Number)
			}
			if err == nil {
				part, err = ask(p, ctx, in)
			}
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				parts = append(parts, part)
			} else {
				missing = append(missing, n.Name)
			}
		})
	}
	all.Wait()
	slices.Sort(missing)
	return parts, missing
}

// Steps implements Peer.
func (s *Service) Steps(_ context.Context, volume uint32) ([]Step, error) {
	return s.history.of(volume, time.Since(s.start)), nil
}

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
	parts, missing := askAll(ctx, s, Peer.LocalTop, o)
	top := q.combine(parts)
	top.Missing = missing
	return top, nil
}

// History returns a volume's load during the last hour.
func (s *Service) History(ctx context.Context, volume string, _ api.None) (api.History, error) {
	id, err := s.volume(volume)
	if err != nil {
		return api.History{}, err
	}
	now := s.cfg.Now()
	parts, _ := askAll(ctx, s, Peer.Steps, id) // a missing node leaves a gap
	return api.History{Step: StepLength, Points: points(slices.Concat(parts...), now)}, nil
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
