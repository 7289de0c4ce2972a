package activity

import (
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

// sample holds the load at one moment. It serves one query at a time.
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
	lists [lists][]entry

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
			v := &volumeSample{name: m.volume, names: m.names, sought: map[uint64]bool{}, paths: map[uint64]string{}}
			s.volumes = append(s.volumes, v)
			periods = append(periods, both)
		}
	}
	r.mu.Unlock()

	sums := map[key]Counts{}
	for i, v := range s.volumes {
		previous := &periods[i][0]
		current := &periods[i][1]
		current.total.add(&previous.total)
		v.load = current.total.load(s.window)
		for list := range lists {
			clear(sums)
			previous.tables[list].sum(sums)
			current.tables[list].sum(sums)
			for k, c := range sums {
				v.lists[list] = append(v.lists[list], entry{v, k, c.load(s.window)})
			}
		}
	}
	s.taken = time.Now()
	return s
}

// findPaths seeks the paths that have not been sought yet. It asks the volumes concurrently,
// because each may wait for its disk.
func (s *sample) findPaths(ctx context.Context, entries []*entry) {
	wanted := map[*volumeSample][]uint64{}
	for _, e := range entries {
		if v, inode := e.volume, e.key[1]; !v.sought[inode] && s.lookups < maxLookups {
			v.sought[inode], wanted[v] = true, append(wanted[v], inode)
			s.lookups++
		}
	}
	var all sync.WaitGroup
	for v, inodes := range wanted {
		all.Go(func() { maps.Copy(v.paths, v.names.FilePaths(ctx, inodes)) })
	}
	all.Wait()
}
