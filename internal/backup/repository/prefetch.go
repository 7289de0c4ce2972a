package repository

import (
	"context"
	"iter"
	"slices"
	"sync"

	"holdfast/internal/backup/bucket"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

const (
	// prefetchRounds is the number of rounds that a prefetcher holds or has in flight.
	prefetchRounds = 4
	// roundFrames and roundExtents bound a round.
	roundFrames  = 32
	roundExtents = 1 << 13
	// prefetchRequests bounds the requests in flight.
	prefetchRequests = 16
	// longFetchBytes is the length from which a read takes a hard disk longer than a seek.
	longFetchBytes = 1 << 20
)

// prefetcher requests the frames of a known sequence of extents before they are needed. It divides
// the sequence into rounds, and reads the neighboring frames of a round with one request. It
// reports no errors: whatever it cannot deliver, the frameReader reads again.
type prefetcher struct {
	repo *Repository
	ctx  context.Context
	// next returns the frame of the next extent.
	next func() (place, bool)
	// planned counts the calls of next, and reached the extents that the reader has come to.
	planned, reached uint64
	rounds           []round
	// recent has the frames that the reader will still have in its cache.
	recent cache[place, struct{}]

	requests sync.WaitGroup
	slots    chan struct{}
	lastLong *fetch
}

// round has the requests for the extents up to the one with the number last, counted from 1.
type round struct {
	last    uint64
	fetches []*fetch
}

// fetch is a request for the frames of a pack from first to the one at lastOff.
type fetch struct {
	first   place
	lastOff uint32
	done    chan struct{}
	data    []byte // nil after an error
}

// prefetch makes f read ahead until stop is called. frames yields the frame of each extent to come,
// and the caller must call nextExtent for each of them, even if it does not read it.
func (f *frameReader) prefetch(ctx context.Context, frames iter.Seq[place]) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	next, stopFrames := iter.Pull(frames)
	f.ahead = &prefetcher{repo: f.repo, ctx: ctx, next: next, slots: make(chan struct{}, prefetchRequests)}
	f.ahead.recent.limit = f.frames.limit / 2

	return func() {
		cancel()
		stopFrames()
		f.ahead.requests.Wait()
		f.ahead = nil
	}
}

// nextExtent moves on in the sequence that was passed to prefetch, if there is one.
func (f *frameReader) nextExtent() {
	if f.ahead != nil {
		f.ahead.reached++
	}
}

// read returns the content of the current extent's frame, if it was fetched and is intact. p may be
// nil.
func (p *prefetcher) read(frame place) (content []byte, ok bool) {
	if p == nil {
		return nil, false
	}

	p.rounds = slices.DeleteFunc(p.rounds, func(r round) bool { return r.last < p.reached })
	for len(p.rounds) < prefetchRounds {
		fetches := p.join(p.nextFrames())
		for _, request := range fetches {
			p.start(request)
		}
		p.rounds = append(p.rounds, round{last: p.planned, fetches: fetches})
	}

	for _, request := range p.rounds[0].fetches {
		if frame.Pack != request.first.Pack || frame.Off < request.first.Off || frame.Off > request.lastOff {
			continue
		}
		<-request.done
		start := min(int(frame.Off-request.first.Off), len(request.data))
		content, err := p.repo.openFrame(request.data[start:], frame.Pack.in(packsDir), int(frame.Off))
		return content, err == nil
	}
	return nil, false
}

// nextFrames returns the frames of the next round, in the order of the repository.
func (p *prefetcher) nextFrames() (frames []place) {
	frameBytes := p.repo.limits.frameBytes
	limit := min(max(p.repo.cacheBytes/2/frameBytes, 1), roundFrames)
	last := max(p.planned, p.reached) + roundExtents

	for len(frames) < limit && p.planned < last {
		frame, ok := p.next()
		if !ok {
			break
		}
		p.planned++
		if p.planned < p.reached {
			continue // a resumed restore has skipped it
		}

		if _, cached := p.recent.get(frame); !cached {
			p.recent.put(frame, struct{}{}, frameBytes)
			frames = append(frames, frame)
		}
	}

	slices.SortFunc(frames, place.compare)
	return frames
}

// storedBytes is the most that a frame of file data takes. Only the frame itself has its length.
func (p *prefetcher) storedBytes() int { return p.repo.limits.frameBytes + frameOverhead }

// join returns the requests for sorted frames.
func (p *prefetcher) join(frames []place) (fetches []*fetch) {
	var open *fetch
	for _, frame := range frames {
		follows := open != nil && open.first.Pack == frame.Pack && int(frame.Off-open.lastOff) <= p.storedBytes()
		if !follows {
			open = &fetch{first: frame, done: make(chan struct{})}
			fetches = append(fetches, open)
		}
		open.lastOff = frame.Off
	}
	return fetches
}

// start sends a request in the background.
func (p *prefetcher) start(request *fetch) {
	length := int(request.lastOff-request.first.Off) + p.storedBytes()

	// Long reads from a directory take turns. The kernel reads ahead in each, and a hard disk would
	// seek back and forth between them.
	var turn chan struct{}
	if _, isDir := p.repo.bucket.(bucket.Dir); isDir && length >= longFetchBytes {
		if p.lastLong != nil {
			turn = p.lastLong.done
		}
		p.lastLong = request
	}

	p.requests.Go(func() {
		defer close(request.done)
		if turn != nil {
			<-turn
		}
		p.slots <- struct{}{}
		defer func() { <-p.slots }()

		name := request.first.Pack.in(packsDir)
		if data, err := p.repo.bucket.Get(p.ctx, name, int64(request.first.Off), int64(length)); err == nil {
			request.data = data
		}
	})
}

// scout returns the frames of the extents that a walk from top will meet. It finds them with a walk
// of its own, which reads no data, and leaves the records in the cache for w.
func (w *walker) scout(ctx context.Context, top schema.FileID) iter.Seq[place] {
	return func(yield func(place) bool) {
		scout := newWalker(w.frames, w.indexes)
		scout.onLoss = func(Loss) {}
		scout.preview = func(_ *snapdiff.Change, extent *record) error {
			if extent != nil && !yield(extent.frame) {
				return context.Canceled
			}
			return nil
		}
		_ = scout.run(ctx, top, "" /* name */) // w reports what it cannot read
	}
}
