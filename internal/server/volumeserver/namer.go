package volumeserver

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/volume"
	"holdfast/internal/volume/locate"
	"holdfast/internal/volume/schema"
)

const (
	// namingTimeout is how long a caller waits for paths. The disk may hang.
	namingTimeout = 300 * time.Millisecond
	// searchSlice limits one search through a volume's directories. The next one continues it.
	searchSlice = 50 * time.Millisecond
	// searchShare limits a node's searches to 1% of the time, however often paths are requested.
	searchShare = 100
	// maxSearchCharge limits the cost of one search. One that takes longer has waited for the disk.
	maxSearchCharge = 4 * searchSlice
)

// searchBudget paces the searches of all volumes on a node. The zero value allows a search.
type searchBudget struct {
	mu        sync.Mutex
	paidOffAt time.Time // from then on, the searches so far no longer exceed their share of the time
}

// reserve reports whether a search may begin, which it may while less than one full searchSlice
// remains to be paid off. If so, it charges a searchSlice in advance, so that concurrent searches
// count, and the caller must call settle.
func (b *searchBudget) reserve() bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	if time.Until(b.paidOffAt) >= searchShare*searchSlice {
		return false
	}
	b.charge(searchSlice)
	return true
}

// settle replaces a reservation with the time that the search took.
func (b *searchBudget) settle(took time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.charge(min(took, maxSearchCharge) - searchSlice)
}

// charge adds the time of a search, or refunds it if it is negative. Each unit of searching is paid
// for with searchShare units of waiting. b.mu must be held.
func (b *searchBudget) charge(searched time.Duration) {
	debt := max(time.Until(b.paidOffAt), 0)
	b.paidOffAt = time.Now().Add(debt + searchShare*searched)
}

// namer implements activity.Names.
type namer struct {
	environment
	volume  *volume.Volume
	replica *Member
	users   *wait.Users
	budget  *searchBudget

	busy      chan struct{} // holds a token while finder is in use
	finder    locate.Finder
	lastPaths atomic.Pointer[map[uint64]string] // the latest result, never modified
}

func newNamer(env environment, v *volume.Volume, member *Member, users *wait.Users, budget *searchBudget) *namer {
	n := &namer{
		environment: env,
		volume:      v,
		replica:     member,
		users:       users,
		budget:      budget,
		busy:        make(chan struct{}, 1),
	}
	n.lastPaths.Store(new(map[uint64]string))
	return n
}

// ExportPath implements activity.Names.
func (n *namer) ExportPath(export uint32) string {
	for _, x := range n.volume.Exports() {
		if x.ID == export {
			return x.Path
		}
	}
	return ""
}

// FilePaths implements activity.Names. It returns the previous result if the disk is slow.
func (n *namer) FilePaths(ctx context.Context, files []uint64) map[uint64]string {
	ctx, cancel := context.WithTimeout(ctx, namingTimeout)
	defer cancel()

	// The search runs in the background, so that it can be left behind, and only one runs at a
	// time.
	found := make(chan map[uint64]string, 1)
	select {
	case n.busy <- struct{}{}:
		n.host.Run(func(ctx context.Context) {
			defer func() { <-n.busy }()
			defer n.replica.catch()

			paths := n.find(ctx, files)
			n.lastPaths.Store(&paths)
			found <- paths
		})
	case <-ctx.Done():
	}

	select {
	case paths := <-found:
		return paths
	case <-ctx.Done():
		return *n.lastPaths.Load()
	}
}

// find returns the paths that are known, or that one search within the node's budget finds.
func (n *namer) find(ctx context.Context, files []uint64) map[uint64]string {
	inos := make([]schema.Ino, len(files))
	for i, file := range files {
		inos[i] = schema.Ino(file)
	}

	var found map[schema.Ino]string
	// Files without a path are shown by number. Requests and the scrub report unreadable metadata.
	_ = n.users.Do(ctx, func(ctx context.Context) (err error) {
		var began time.Time // of the search, if one is needed
		// FindPaths calls maySearch only if it must search directories. The first call reserves
		// time from the node's budget, and later calls end the search once that time is used up.
		maySearch := func() bool {
			if began.IsZero() {
				if !n.budget.reserve() {
					return false
				}
				began = time.Now()
			}
			return ctx.Err() == nil && time.Since(began) < searchSlice
		}

		found, err = n.volume.FindPaths(&n.finder, inos, maySearch)
		if !began.IsZero() {
			n.budget.settle(time.Since(began))
		}
		return err
	})

	paths := make(map[uint64]string, len(found))
	for ino, path := range found {
		paths[uint64(ino)] = path
	}
	return paths
}

// paths finds a name for as many of the given files as it can within pathSearchTimeout. It
// overwrites inos.
func (n *namer) paths(ctx context.Context, inos []schema.Ino) (paths map[schema.Ino]string, err error) {
	limited, cancel := context.WithTimeout(ctx, pathSearchTimeout)
	defer cancel()

	slices.Sort(inos)
	err = n.users.Do(limited, func(ctx context.Context) (err error) {
		paths, err = n.volume.Paths(ctx, slices.Compact(inos))
		return err
	})
	return paths, err
}
