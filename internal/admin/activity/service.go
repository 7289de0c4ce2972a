package activity

import (
	"context"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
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

// Peer is another node. A witness is only asked to Share, and is given no frames.
type Peer interface {
	// LocalTop returns the load that the node itself serves.
	LocalTop(ctx context.Context, options api.TopOptions) (api.Top, error)
	// Steps returns the node's part of a volume's last hour. It is the protocol of release 1.0.
	Steps(ctx context.Context, volume uint32) ([]Step, error)
	// Share gives the node the caller's newest frames.
	Share(ctx context.Context, frames []Frame) (Receipt, error)
	// Fetch returns the frames of the slots in which the node differs from the caller.
	Fetch(ctx context.Context, have Inventory) (Fetched, error)
}

// Config holds the dependencies of a Service.
type Config struct {
	Self     uint64 // this node's number
	Recorder *Recorder
	State    func() *cluster.State
	Peer     func(node uint64) (Peer, error)
	// Now reads the wall clock.
	Now func() time.Time

	// Witness is set if this node only measures its machine, and keeps no history.
	Witness bool
	// Read measures the node.
	Read func() Reading
	// Path is the file of the history. Its content counts only for the cluster with ClusterID.
	Path, ClusterID string
	// HasRoom reports whether the file's disk can spare that many bytes.
	HasRoom func(bytes uint64) bool
	Log     *slog.Logger
}

// Service reports the load of the whole cluster. It implements Peer for the other nodes.
type Service struct {
	cfg      Config
	clock    sharedClock
	store    *store
	lastStep atomic.Pointer[machineTotals] // on a witness

	trends         atomic.Pointer[trends]
	updatingTrends sync.Mutex

	// release10 holds the numbers of the data nodes that do not know Share.
	release10 sync.Map
}

// New returns a Service, which records nothing until Run is called.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg}
	s.clock.set(cfg.Now())
	s.store = newStore(s.clock.now)
	s.trends.Store(new(trends))
	return s
}

// Run records the history until ctx is done. Measuring waits neither for the file nor for other
// nodes.
func (s *Service) Run(ctx context.Context) {
	newest := make(chan []Frame, 1)
	if s.cfg.Witness {
		s.measure(ctx, newest)
		return
	}

	saved := make(chan struct{})
	go func() {
		defer close(saved)
		s.keepFile(ctx)
	}()

	var work sync.WaitGroup
	work.Go(func() { s.exchange(ctx, newest) })
	s.measure(ctx, newest)
	work.Wait()

	select {
	case <-saved:
	case <-time.After(lastSaveTimeout):
	}
}

// measure rotates the meters, and ends a step after every second period. It sends the frames that
// a step has changed to newest.
func (s *Service) measure(ctx context.Context, newest chan<- []Frame) {
	before := s.cfg.Read()
	began := time.Now()

	for {
		now := s.clock.now()
		periodEnd := now.Truncate(periodLength).Add(periodLength)
		if !wait.Pause(ctx, periodEnd.Sub(now)) {
			return
		}

		s.cfg.Recorder.rotate()
		// The clock may have been corrected in the meantime, or the process paused.
		now = s.clock.now().Round(periodLength)
		elapsed := time.Since(began)
		endsStep := now.Equal(now.Truncate(StepLength)) || elapsed >= StepLength
		if !endsStep {
			continue
		}

		began = time.Now()
		volumes := s.cfg.Recorder.endStep()
		after := s.cfg.Read()
		step := newContent(&before, &after, elapsed, volumes)
		before = after
		if s.cfg.Witness {
			s.lastStep.Store(&step.machine)
			continue
		}

		frames := s.store.record(s.cfg.Self, now.Add(-StepLength), step)
		select {
		case newest <- frames:
		default: // the other nodes will fetch them
		}
		if s.trends.Load().hour != tiers[hourly].slotAt(s.clock.now()) {
			s.updateTrends()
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
		peer, err := service.peer(number)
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
	// The call checks that the volume exists and that this is a data node.
	if _, err := s.volumeIDs(options.Volume); err != nil {
		return api.Top{}, err
	}

	parts, missing := askAll(ctx, s, Peer.LocalTop, options)
	top := query.combine(parts)
	top.Missing = missing
	return top, nil
}

// state returns the cluster's state. It fails if this node cannot know the cluster's load.
func (s *Service) state() (*cluster.State, error) {
	state := s.cfg.State()
	switch self := state.Node(s.cfg.Self); {
	case self == nil:
		return nil, api.Errorf(http.StatusServiceUnavailable,
			"this node has not joined the cluster yet, or was removed: ask another data node")
	case self.Role != cluster.RoleData:
		// This is the usual refusal of a witness, which refers to a data node.
		return nil, cluster.PartyWitness.CheckRight(right.Read)
	}
	return state, nil
}

// volumeIDs returns the idsOf the named volume, or none for no name. It also fails if state does.
func (s *Service) volumeIDs(name string) ([]uint32, error) {
	state, err := s.state()
	if err != nil || name == "" {
		return nil, err
	}

	var names []string
	for i := range state.Volumes {
		volume := &state.Volumes[i]
		if volume.Spec.Name == name {
			return idsOf(volume), nil
		}
		names = append(names, volume.Spec.Name)
	}
	return nil, api.NotFound("volume", name, names)
}

// idsOf returns a volume's ID, followed by those that it had before recoveries.
func idsOf(volume *cluster.Volume) []uint32 {
	return append([]uint32{volume.ID}, volume.FormerGroups...)
}
