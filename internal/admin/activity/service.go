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
	LocalTop(ctx context.Context, options api.TopOptions) (api.Top, error)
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
func New(cfg Config) *Service {
	// Steps are aligned with the wall clock, so that nodes whose clocks agree have the same steps.
	now := cfg.Now()
	intoStep := now.Sub(now.Truncate(StepLength))
	return &Service{cfg: cfg, history: history{steps: map[uint32][]Step{}}, start: time.Now().Add(-intoStep)}
}

// Run records the history until ctx is done.
func (s *Service) Run(ctx context.Context) {
	stepEnd := StepLength
	for {
		intoPeriod := time.Since(s.start) % periodLength
		wait.Pause(ctx, periodLength-intoPeriod)
		if ctx.Err() != nil {
			return
		}

		s.cfg.Recorder.rotate()
		if now := time.Since(s.start); now >= stepEnd {
			steps := s.cfg.Recorder.endStep()
			s.history.add(stepEnd, steps)
			stepEnd = now.Truncate(StepLength) + StepLength
		}
	}
}

// askAll asks all data nodes concurrently, including this one. It returns their replies, and the
// names of those that gave none.
func askAll[In, Out any](
	ctx context.Context, service *Service, ask func(Peer, context.Context, In) (Out, error), request In,
) (parts []Out, missing []string) {
	ctx, cancel := context.WithTimeout(ctx, topTimeout)
	defer cancel()

	askNode := func(number uint64) (Out, error) {
		if number == service.cfg.Self {
			return ask(service, ctx, request)
		}
		peer, err := service.cfg.Peer(number)
		if err != nil {
			var none Out
			return none, err
		}
		return ask(peer, ctx, request)
	}

	var mu sync.Mutex
	var all sync.WaitGroup
	for _, node := range service.cfg.State().Nodes {
		if node.Role != cluster.RoleData {
			continue
		}

		all.Go(func() {
			part, err := askNode(node.Number)

			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				parts = append(parts, part)
			} else {
				missing = append(missing, node.Name)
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
func (s *Service) LocalTop(ctx context.Context, options api.TopOptions) (api.Top, error) {
	query, err := newQuery(options)
	if err != nil {
		return api.Top{}, err
	}
	return s.cfg.Recorder.top(ctx, query)
}

// Top returns the busiest sources of load in the cluster.
func (s *Service) Top(ctx context.Context, options api.TopOptions) (api.Top, error) {
	query, err := newQuery(options)
	if err != nil {
		return api.Top{}, err
	}
	// The ID is not needed. The call checks that the volume exists and that this is a data node.
	if _, err := s.volumeID(options.Volume); err != nil {
		return api.Top{}, err
	}

	parts, missing := askAll(ctx, s, Peer.LocalTop, options)
	top := query.combine(parts)
	top.Missing = missing
	return top, nil
}

// History returns a volume's load during the last hour.
func (s *Service) History(ctx context.Context, volume string, _ api.None) (api.History, error) {
	id, err := s.volumeID(volume)
	if err != nil {
		return api.History{}, err
	}

	now := s.cfg.Now()
	parts, _ := askAll(ctx, s, Peer.Steps, id) // a missing node leaves a gap
	return api.History{Step: StepLength, Points: points(slices.Concat(parts...), now)}, nil
}

// volumeID returns the ID of the named volume, or 0 for no name. It fails if this node cannot know
// the cluster's load.
func (s *Service) volumeID(name string) (uint32, error) {
	state := s.cfg.State()
	switch self := state.Node(s.cfg.Self); {
	case self == nil:
		return 0, api.Errorf(http.StatusServiceUnavailable,
			"this node has not joined the cluster yet, or was removed: ask another data node")
	case self.Role != cluster.RoleData:
		// This node is a witness. May returns the usual refusal, which refers to a data node.
		return 0, cluster.PartyWitness.CheckRight(right.Read)
	case name == "":
		return 0, nil
	}

	var names []string
	for i := range state.Volumes {
		volume := &state.Volumes[i]
		if volume.Spec.Name == name {
			return volume.ID, nil
		}
		names = append(names, volume.Spec.Name)
	}
	return 0, api.NotFound("volume", name, names)
}
