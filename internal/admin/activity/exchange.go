package activity

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

const (
	// shareTimeout ends a round before the next step does.
	shareTimeout = 4 * time.Second
	// fetchInterval is how often a node compares its history with that of a node in steady contact.
	fetchInterval = 10 * time.Minute
	fetchTimeout  = 30 * time.Second
	// fetchBytes is the size at which a reply ends, and fetchPause the time until the next request.
	// They leave slow links to replication.
	fetchBytes = 128 << 10
	fetchPause = 200 * time.Millisecond
)

// Receipt is the reply to Share. It has a fixed size, because a witness may send it.
type Receipt struct {
	// Wall and Shared are the node's wall clock and its sharedClock.
	Wall   time.Time `json:"wall,omitzero"`
	Shared time.Time `json:"shared,omitzero"`
	Agreed bool      `json:"agreed,omitzero"`
	// Machine is the last step of a witness.
	Machine *machineTotals `json:"machine,omitzero"`
}

// Inventory has the digests of consecutive slots.
type Inventory struct {
	Tier    int      `json:"tier,omitzero"`
	First   int64    `json:"first,omitzero"`
	Digests []uint32 `json:"digests,omitzero"`
}

// Fetched is the reply to Fetch. It covers the first Compared slots of the inventory.
type Fetched struct {
	Frames   []Frame `json:"frames,omitzero"`
	Compared int     `json:"compared,omitzero"`
}

// Share implements Peer.
func (s *Service) Share(_ context.Context, frames []Frame) (Receipt, error) {
	for _, frame := range frames {
		s.store.put(frame)
	}
	return Receipt{
		Wall:    s.cfg.Now(),
		Shared:  s.clock.now(),
		Agreed:  s.clock.agreed.Load(),
		Machine: s.lastStep.Load(),
	}, nil
}

// Fetch implements Peer.
func (s *Service) Fetch(_ context.Context, have Inventory) (Fetched, error) {
	if have.Tier < 0 || have.Tier >= len(tiers) {
		return Fetched{}, api.Errorf(http.StatusBadRequest, "the history has no tier %d", have.Tier)
	}

	var reply Fetched
	size := 0
	for ; reply.Compared < len(have.Digests) && size < fetchBytes; reply.Compared++ {
		frames := s.store.at(have.Tier, have.First+int64(reply.Compared))
		if digest(frames) == have.Digests[reply.Compared] {
			continue
		}
		for _, frame := range frames {
			reply.Frames = append(reply.Frames, frame)
			size += usualOverhead + len(frame.Data)
		}
	}
	return reply, nil
}

// exchange shares this node's newest frames, and fills its gaps, until ctx is done.
func (s *Service) exchange(ctx context.Context, newest <-chan []Frame) {
	// Fetching can take long, and must not hold up the newest frames.
	contacts := make(chan []uint64, 1)
	var fetching sync.WaitGroup
	fetching.Go(func() { s.fillGaps(ctx, contacts) })
	defer fetching.Wait()
	defer close(contacts)

	// A new node must get the history before the node that it replaces is gone, so the first round
	// waits only for the list of nodes, and not for a step.
	for s.cfg.State().Node(s.cfg.Self) == nil {
		if !wait.Pause(ctx, fetchPause) {
			return
		}
	}

	var frames []Frame
	for {
		reached := s.shareWithAll(ctx, frames)
		select {
		case contacts <- reached:
		default:
		}

		select {
		case frames = <-newest:
		case <-ctx.Done():
			return
		}
	}
}

// shareWithAll sends frames to the data nodes, records the steps of the witnesses, and corrects the
// clock. It returns the other data nodes that have responded.
func (s *Service) shareWithAll(ctx context.Context, frames []Frame) (reached []uint64) {
	ctx, cancel := context.WithTimeout(ctx, shareTimeout)
	defer cancel()

	nodes := s.cfg.State().Nodes
	votes := make([]*clockVote, len(nodes))
	errs := make([]error, len(nodes))
	var all sync.WaitGroup
	for i := range nodes {
		all.Go(func() { votes[i], errs[i] = s.shareWith(ctx, &nodes[i], frames) })
	}
	all.Wait()

	var cast []clockVote
	for i := range nodes {
		if votes[i] != nil {
			cast = append(cast, *votes[i])
		}
		number := nodes[i].Number
		if nodes[i].Role != cluster.RoleData || number == s.cfg.Self {
			continue
		}

		if errs[i] == nil {
			reached = append(reached, number)
		}
		if refusal, ok := errors.AsType[*api.Error](errs[i]); ok && refusal.Status == http.StatusNotFound {
			s.release10.Store(number, true)
		} else {
			s.release10.Delete(number)
		}
	}

	s.clock.correct(cast, len(nodes))
	return reached
}

// shareWith calls Share on one node. The vote is nil if the reply was too slow to tell the time.
func (s *Service) shareWith(ctx context.Context, node *cluster.Node, frames []Frame) (vote *clockVote, err error) {
	peer, err := s.peer(node.Number)
	if err != nil {
		return nil, err
	}

	witness := node.Role != cluster.RoleData
	given := []Frame{}
	if !witness {
		given = append(given, frames...)
	}
	sent := s.clock.now()
	receipt, err := peer.Share(ctx, given)
	if err != nil {
		return nil, err
	}
	halfTrip := s.clock.now().Sub(sent) / 2

	if witness && receipt.Machine != nil && len(frames) > 0 {
		s.recordWitness(node.Number, frames[finest].Slot, receipt.Machine)
	}
	if halfTrip <= clockTolerance {
		read := sent.Add(halfTrip)
		vote = &clockVote{
			wall:    receipt.Wall.Sub(read),
			shared:  receipt.Shared.Sub(read),
			agreed:  receipt.Agreed,
			witness: witness,
		}
	}
	return vote, nil
}

// recordWitness stores the step of a witness, unless another data node has supplied it already.
func (s *Service) recordWitness(node uint64, slot int64, machine *machineTotals) {
	if s.store.frame(finest, slot, node).Steps == 0 {
		began := tiers[finest].end(slot - 1)
		s.store.record(node, began, &content{machine: *machine})
	}
}

// fillGaps fetches from each node that has come into contact, and again after fetchInterval. It
// takes them in turn, so that a gap is transferred only once.
func (s *Service) fillGaps(ctx context.Context, contacts <-chan []uint64) {
	due := map[uint64]time.Time{}
	var previous []uint64
	for reached := range contacts {
		// A node that was lost may have given its last frames to only some of the others.
		if !slices.Equal(reached, previous) {
			clear(due)
		}
		previous = reached

		for _, node := range reached {
			if time.Now().Before(due[node]) {
				continue
			}
			gained, err := s.fetchFrom(ctx, node)
			if gained {
				s.updateTrends()
			}
			if err == nil {
				due[node] = time.Now().Add(fetchInterval)
			}
		}
	}
}

// fetchFrom copies the frames that a node has and this one lacks.
func (s *Service) fetchFrom(ctx context.Context, node uint64) (gained bool, err error) {
	peer, err := s.peer(node)
	if err != nil {
		return false, err
	}

	// The coarsest tier comes first, because it covers all the others.
	for tier := hourly; tier >= finest; tier-- {
		first, last := tiers[tier].window(s.clock.now())
		have := Inventory{Tier: tier, First: first}
		for slot := first; slot <= last; slot++ {
			have.Digests = append(have.Digests, digest(s.store.at(tier, slot)))
		}

		for {
			limited, cancel := context.WithTimeout(ctx, fetchTimeout)
			reply, err := peer.Fetch(limited, have)
			cancel()
			if err != nil {
				return gained, err
			}

			for _, frame := range reply.Frames {
				stored := s.store.put(frame)
				gained = gained || stored
			}
			if reply.Compared <= 0 || reply.Compared >= len(have.Digests) {
				break
			}

			have.First += int64(reply.Compared)
			have.Digests = have.Digests[reply.Compared:]
			wait.Pause(ctx, fetchPause)
		}
	}
	return gained, nil
}

// peer returns any node, including this one.
func (s *Service) peer(number uint64) (Peer, error) {
	if number == s.cfg.Self {
		return s, nil
	}
	return s.cfg.Peer(number)
}
