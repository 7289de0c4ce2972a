package serving

import (
	"context"

	"holdfast/internal/base/limit"
)

// A request takes read slots according to the processor time that it needs.
const (
	bytesPerSlot = 128 << 10 // of file data; every request takes at least one slot
	// shortListingSlots is for the first part of a listing, which is all of most directories.
	shortListingSlots = 8
	// longListingSlots is for any further part, and stands for a whole processor.
	longListingSlots = 32
)

// newReadSlots limits the concurrent read requests of each address. An address may have many small
// reads in progress, because those mostly wait for the disk, which serves them in parallel. Its
// directory listings may occupy all processors but one. While all processors are busy, the runtime
// polls the network only every 10 ms, and other clients and the leader's heartbeats would wait that
// long at each step.
func newReadSlots(processors int) *limit.Semaphores {
	// With one slot less, there is no room for a long listing on the last processor. A machine with
	// only one processor must still allow one.
	return limit.NewSemaphores(longListingSlots*max(2, processors) - 1)
}

// weight returns the number of read slots that a request needs.
func (r *Request) weight() int {
	cookie, lists := r.Listing()
	switch {
	case !lists:
		return min(1+int(r.Target.Reads/bytesPerSlot), longListingSlots)
	case cookie == 0: // The listing starts at the beginning.
		return shortListingSlots
	}
	return longListingSlots
}

// WorkBytes returns the processor time that a read needs beyond that of a small request, as the
// amount of file data that takes as long.
func (r *Request) WorkBytes() int { return (r.weight() - 1) * bytesPerSlot }

func (s *Server) slotsFor(req *Request) *limit.Semaphores {
	if req.MaySeek {
		return s.seekSlots
	}
	return s.slots
}

// SlotsFree reports whether AcquireSlots would return at once.
func (s *Server) SlotsFree(req *Request) bool {
	return s.slotsFor(req).Available(req.Client.Addr(), req.weight())
}

// AcquireSlots waits until the request has its read slots, or ctx is done.
func (s *Server) AcquireSlots(ctx context.Context, req *Request) {
	weight := req.weight()
	if s.slotsFor(req).Acquire(ctx, req.Client.Addr(), weight) {
		req.heldSlots = weight
	}
}

func (s *Server) releaseSlots(req *Request) {
	if req.heldSlots > 0 {
		s.slotsFor(req).Release(req.Client.Addr(), req.heldSlots)
		req.heldSlots = 0
	}
}
