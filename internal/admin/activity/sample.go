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

// sample holds the node's load during the time span window, which ended at takenAt. lookups counts
// the files whose paths were sought. Only one query at a time may use a sample.
type sample struct {
	takenAt time.Time
	window  time.Duration
	volumes []*volumeSample
	lookups int
}

// volumeSample is one volume's part of a sample.
type volumeSample struct {
	name  string
	names Names
	load  api.Load
	lists [listCount][]entry

	sought map[uint64]bool // the files whose paths were sought
	paths  map[uint64]string
}

// copyPeriods returns copies of the previous and the current period, in that order, so that
// requests need not wait while they are read.
func (m *Meter) copyPeriods() (both [2]period, open bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	// The previous tables no longer change, so only the current ones need a deep copy.
	both = [2]period{m.previous, m.current}
	for i := range listCount {
		both[1].tables[i].buckets = slices.Clone(m.current.tables[i].buckets)
	}
	return both, !m.closed
}

// takeSample returns the load of each open volume that had requests in the last two periods.
func (r *Recorder) takeSample() *sample {
	var periods [][2]period // in the order of result.volumes

	r.mu.Lock()
	// Counts are divided by the window, so it must not be close to zero just after the start.
	result := &sample{window: max(time.Since(r.previousStart), time.Second)}
	for _, meter := range r.meters {
		both, open := meter.copyPeriods()
		ops := both[0].total.Ops + both[1].total.Ops
		if open && ops > 0 {
			volume := &volumeSample{
				name:   meter.volume,
				names:  meter.names,
				sought: map[uint64]bool{},
				paths:  map[uint64]string{},
			}
			result.volumes = append(result.volumes, volume)
			periods = append(periods, both)
		}
	}
	r.mu.Unlock()

	sums := map[key]Counts{}
	for i, volume := range result.volumes {
		previous := &periods[i][0]
		current := &periods[i][1]
		volume.fill(previous, current, result.window, sums)
	}

	result.takenAt = time.Now()
	return result
}

// fill sets the volume's load and lists to the sum of two periods. sums is scratch space.
func (v *volumeSample) fill(previous, current *period, window time.Duration, sums map[key]Counts) {
	total := current.total
	total.add(&previous.total)
	v.load = total.load(window)

	for list := range listCount {
		clear(sums)
		previous.tables[list].addTo(sums)
		current.tables[list].addTo(sums)
		for source, counts := range sums {
			v.lists[list] = append(v.lists[list], entry{volume: v, key: source, load: counts.load(window)})
		}
	}
}

// findPaths looks up the paths of the files in entries, and stores them in each volume's paths. A
// sample looks up each file only once, and at most maxLookups files. The volumes are asked
// concurrently, because each may wait for its disk.
func (s *sample) findPaths(ctx context.Context, entries []*entry) {
	wanted := map[*volumeSample][]uint64{}
	for _, file := range entries {
		volume := file.volume
		inode := file.key.number()
		if !volume.sought[inode] && s.lookups < maxLookups {
			volume.sought[inode] = true
			wanted[volume] = append(wanted[volume], inode)
			s.lookups++
		}
	}

	var all sync.WaitGroup
	for volume, inodes := range wanted {
		all.Go(func() {
			found := volume.names.FilePaths(ctx, inodes)
			maps.Copy(volume.paths, found)
		})
	}
	all.Wait()
}
