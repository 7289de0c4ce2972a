package activity

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
)

const (
	// sampleLife is how long queries reuse a sample.
	sampleLife = time.Second
	// maxLookups is the number of files after which a sample seeks no more paths.
	maxLookups = 10 * api.MaxTopRows
)

// sample holds the answers to all possible queries at one moment. It serves one query at a time.
type sample struct {
	taken   time.Time
	window  time.Duration
	volumes []*volumeSample
	lookups int
}

type volumeSample struct {
	name  string
	names Names
	load  api.Load
	best  map[string]*[lists][]entry // the longest lists that a query may ask for, in each order

	sought map[uint64]bool // the files whose paths were sought
	paths  map[uint64]string
}

// snapshot returns a copy of both periods, so that requests need not wait while they are read.
func (m *Meter) snapshot() (both [2]period, open bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	both = [2]period{m.previous, m.current}
	for i := range lists { // the previous tables no longer change
		both[1].tables[i].buckets = slices.Clone(m.current.tables[i].buckets)
	}
	return both, !m.closed
}

func (r *Recorder) takeSample() *sample {
	var periods [][2]period
	r.mu.Lock()
	s := &sample{window: max(time.Since(r.previous), time.Second)}
	for _, m := range r.meters {
		if both, open := m.snapshot(); open && both[0].total.Ops+both[1].total.Ops > 0 {
			v := &volumeSample{name: m.volume, names: m.names, best: map[string]*[lists][]entry{}, sought: map[uint64]bool{}, paths: map[uint64]string{}}
			s.volumes, periods = append(s.volumes, v), append(periods, both)
		}
	}
	r.mu.Unlock()

	sums := map[key]Counts{}
	var all []entry
	for i, v := range s.volumes {
		previous, current := &periods[i][0], &periods[i][1]
		current.total.add(&previous.total)
		v.load = current.total.load(s.window)
		for sort := range orders {
			v.best[sort] = new([lists][]entry)
		}
		for list := range lists {
			clear(sums)
			previous.tables[list].sum(sums)
			current.tables[list].sum(sums)
			all = all[:0]
			for k, c := range sums {
				all = append(all, entry{v, k, c.load(s.window)})
			}
			for sort, best := range v.best {
				best[list] = busiest(all, orders[sort])
			}
		}
	}
	s.taken = time.Now()
	return s
}

// busiest returns the first api.MaxTopRows entries of a volume, in the order of query.insert.
func busiest(all []entry, measure func(*api.Load) float64) []entry {
	type rank struct {
		measure float64
		*entry
	}
	compare := func(a, b rank) int {
		switch {
		case a.measure != b.measure:
			return cmp.Compare(b.measure, a.measure)
		case a.load.Ops != b.load.Ops:
			return cmp.Compare(b.load.Ops, a.load.Ops)
		}
		return slices.Compare(a.key[:], b.key[:])
	}
	ranks := make([]rank, 0, api.MaxTopRows+1)
	for i := range all {
		r := rank{measure(&all[i].load), &all[i]}
		if len(ranks) < api.MaxTopRows || compare(r, ranks[len(ranks)-1]) < 0 {
			at, _ := slices.BinarySearchFunc(ranks, r, compare)
			ranks = slices.Insert(ranks, at, r)[:min(len(ranks)+1, api.MaxTopRows)]
		}
	}
	best := make([]entry, len(ranks))
	for i, r := range ranks {
		best[i] = *r.entry
	}
	return best
}

// findPaths seeks the paths that have not been sought yet. It asks the volumes concurrently,
// because each may wait for its disk.
func (s *sample) findPaths(ctx context.Context, entries []entry) {
	wanted := map[*volumeSample][]entry{}
	for _, e := range entries {
		if !e.volume.sought[e.key[1]] && s.lookups < maxLookups {
			wanted[e.volume] = append(wanted[e.volume], e)
		}
	}
	var all sync.WaitGroup
	for v, entries := range wanted {
		if len(v.sought) > 0 && s.lookups < maxLookups {
			// A volume's second lookup covers all queries, so that there is no third.
			for _, best := range v.best {
				entries = append(entries, best[files]...)
			}
		}
		var inodes []uint64
		for _, e := range entries {
			if inode := e.key[1]; !v.sought[inode] {
				v.sought[inode], inodes = true, append(inodes, inode)
			}
		}
		s.lookups += len(inodes)
		all.Go(func() { maps.Copy(v.paths, v.names.FilePaths(ctx, inodes)) })
	}
	all.Wait()
}
