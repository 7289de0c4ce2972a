package activity

import (
	"hash/crc32"
	"slices"
	"sync"
	"time"

	"holdfast/internal/cluster"
)

const (
	// StepLength is the period of the finest points in the history.
	StepLength = 10 * time.Second
	day        = 24 * time.Hour

	// maxFrameBytes is enough for a node that leads thousands of volumes.
	maxFrameBytes = 512 << 10
	// maxFramesPerSlot lets every node be replaced twice during a slot.
	maxFramesPerSlot = 3 * cluster.MaxNodes
)

// tier is one resolution of the history. Its slots are numbered from the Unix epoch.
type tier struct {
	step, kept time.Duration
}

// tiers reach a little further than an hour, a day, a week and 30 days, so that a query for such a
// period is not given the next coarser tier. Their order and steps are part of the format.
var tiers = [...]tier{
	{step: StepLength, kept: 70 * time.Minute},
	{step: 2 * time.Minute, kept: 36 * time.Hour},
	{step: 15 * time.Minute, kept: 7*day + 2*time.Hour},
	{step: time.Hour, kept: 31 * day},
}

// The indexes of the first and the last tier.
const (
	finest = 0
	hourly = len(tiers) - 1
)

func (t tier) slots() int64 { return int64(t.kept / t.step) }

func (t tier) slotAt(at time.Time) int64 { return at.Unix() / int64(t.step.Seconds()) }

func (t tier) end(slot int64) time.Time { return time.Unix((slot+1)*int64(t.step.Seconds()), 0) }

// window returns the slots that are kept at present. It includes the next one, which another node
// may already have begun.
func (t tier) window(now time.Time) (first, last int64) {
	last = t.slotAt(now) + 1
	return last - t.slots() + 1, last
}

// Frame is what one node has measured during one slot of one tier.
type Frame struct {
	Tier int    `json:"tier,omitzero"`
	Slot int64  `json:"slot,omitzero"`
	Node uint64 `json:"node,omitzero"`
	// Steps counts the steps in Data, and serves as its version.
	Steps uint64 `json:"steps,omitzero"`
	// Data is encoded content. It is never modified.
	Data []byte `json:"data,omitzero"`

	saved bool // this version is in the file
}

// store holds the frames of all nodes. It is safe for concurrent use.
//
// Each tier is a ring, in which a slot gives way only to another that needs its place. Nothing is
// dropped for its age, so a clock that is wrong by years destroys no more than is recorded
// meanwhile. The frames in one place have the same slot and different nodes.
type store struct {
	now func() time.Time

	mu    sync.Mutex
	rings [len(tiers)][][]Frame
}

func newStore(now func() time.Time) *store {
	s := &store{now: now}
	for i, tier := range tiers {
		s.rings[i] = make([][]Frame, tier.slots())
	}
	return s
}

func (s *store) placeLocked(tier int, slot int64) *[]Frame {
	ring := s.rings[tier]
	return &ring[uint64(slot)%uint64(len(ring))]
}

// at returns the frames of a slot.
func (s *store) at(tier int, slot int64) []Frame {
	s.mu.Lock()
	defer s.mu.Unlock()

	frames := *s.placeLocked(tier, slot)
	if len(frames) == 0 || frames[0].Slot != slot {
		return nil
	}
	return slices.Clone(frames)
}

// frame returns a node's frame, which has no steps if there is none.
func (s *store) frame(tier int, slot int64, node uint64) Frame {
	for _, frame := range s.at(tier, slot) {
		if frame.Node == node {
			return frame
		}
	}
	return Frame{Tier: tier, Slot: slot, Node: node}
}

// put stores a frame if it is valid and newer than the stored one, and reports whether it did.
func (s *store) put(frame Frame) bool {
	if frame.Tier < 0 || frame.Tier >= len(tiers) || len(frame.Data) > maxFrameBytes {
		return false
	}
	first, last := tiers[frame.Tier].window(s.now())

	s.mu.Lock()
	defer s.mu.Unlock()

	place := s.placeLocked(frame.Tier, frame.Slot)
	if len(*place) > 0 && (*place)[0].Slot != frame.Slot {
		if occupant := (*place)[0].Slot; first <= occupant && occupant <= last {
			return false
		}
		*place = nil
	}

	i := slices.IndexFunc(*place, func(other Frame) bool { return other.Node == frame.Node })
	switch {
	case i < 0 && len(*place) < maxFramesPerSlot:
		*place = slices.Concat(*place, []Frame{frame}) // append would double the capacity
	case i >= 0 && frame.Steps > (*place)[i].Steps:
		(*place)[i] = frame
	default:
		return false
	}
	return true
}

// record adds a node's step, which began at the given time, to each tier. It returns the frames.
func (s *store) record(node uint64, began time.Time, step *content) []Frame {
	var frames []Frame
	for i, tier := range tiers {
		frame := s.frame(i, tier.slotAt(began), node)
		sum := decode(frame.Data, allVolumes)
		sum.extend(step)

		frame.Data = sum.encode()
		frame.Steps++
		frame.saved = false
		s.put(frame)
		frames = append(frames, frame)
	}
	return frames
}

// takeForSaving returns all frames, or those that are not saved, and marks them as saved.
func (s *store) takeForSaving(all bool) (taken []Frame) {
	s.each(func(frame *Frame) {
		if all || !frame.saved {
			frame.saved = true
			taken = append(taken, *frame)
		}
	})
	return taken
}

// each visits all frames, with the store locked.
func (s *store) each(visit func(*Frame)) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, ring := range s.rings {
		for _, frames := range ring {
			for i := range frames {
				visit(&frames[i])
			}
		}
	}
}

// digest identifies the versions of a slot's frames, in any order.
func digest(frames []Frame) (sum uint32) {
	for _, frame := range frames {
		sum += crc32.ChecksumIEEE(appendNumbers(nil, frame.Node, frame.Steps))
	}
	return sum
}
