package sim

import (
	"fmt"
	"iter"
	"math"
	"slices"
	"time"
)

// rack is a set of machines with several volumes.
type rack struct {
	worlds []*World
	disks  map[uint64]*sharedDisk
	rng    stream
	ended  int // worlds whose runs have finished

	manned int // worlds whose clients have started
	// Client counts; see hoarder.
	hoarders, ready, cleaned int
}

// settled reports whether all clients have created their initial files, so that space may now run
// out.
func (r *rack) settled() bool { return r.manned == len(r.worlds) && r.ready == r.hoarders }

// A node sets aside its ballast when this many bytes and inodes are free.
const (
	roomToPrepare   = 256 << 10
	inodesToPrepare = 2100
)

// rackVolumes is the default number of volumes in a rack.
const rackVolumes = 3

// drawVolumes chooses how many volumes share the disks.
func drawVolumes(cfg *Config) {
	if cfg.Volumes != 0 {
		return
	}
	cfg.Volumes = 1
	plain := Config{Seed: cfg.Seed, Duration: cfg.Duration, Log: cfg.Log, Volumes: 1}
	w := World{cfg: *cfg}
	switch {
	case slices.Contains([]Mutation{EndlessLogs, GrowOnFullDisk, NoBallast}, cfg.Mutation):
		cfg.Volumes = rackVolumes
	case slices.Equal(plain.Args(), cfg.Args()) && cfg.Faults == nil && w.stream("volumes").chance(0.05):
		cfg.Volumes = 2 + w.stream("volumes", 1).IntN(2)
	}
}

// newRack prepares a run with several volumes and returns the first world, which represents the
// whole run.
func newRack(cfg Config) *World {
	r := &rack{disks: map[uint64]*sharedDisk{}}
	cfg.Nodes = 3
	cfg.Kind = Fixed
	if cfg.Duration == 0 {
		cfg.Duration = 15 * time.Second
	}
	cfg.Faults = &Faults{Interval: time.Hour, RetainBytes: sharedRetain}
	cfg.Off = []string{faultRollback.String()}
	for i := range cfg.Volumes {
		w := &World{cfg: cfg, rack: r, number: i}
		r.worlds = append(r.worlds, w)
		w.init()
	}
	r.rng = r.worlds[0].stream("rack")
	return r.worlds[0]
}

// disk returns a machine's disk.
func (r *rack) disk(node uint64) *sharedDisk {
	if r.disks[node] == nil {
		inodes := uint64(sharedInodes)
		if r.worlds[0].stream("inodes").chance(0.3) {
			inodes = fewInodes
		}
		r.disks[node] = newSharedDisk(r, node, inodes)
	}
	return r.disks[node]
}

// run interleaves the worlds, always advancing the world with the earliest next event.
func (r *rack) run() error {
	type turn struct {
		w    *World
		next func() (struct{}, bool)
		stop func()
	}
	var turns []turn
	for _, w := range r.worlds {
		next, stop := iter.Pull(func(yield func(struct{}) bool) {
			w.turn = func() bool { return yield(struct{}{}) }
			_ = w.runAlone()
			r.ended++
			for w.err == nil && w.step(math.MaxInt64) { // its logs may hold space that the other worlds need
			}
		})
		next() // to its first event
		turns = append(turns, turn{w, next, stop})
	}
	first := r.worlds[0]
	first.after(100*msec, r.housekeeping) // the machines have started
	first.after(0, r.crowd)
	var err error
	for err == nil && r.ended < len(turns) {
		best := turns[0]
		for _, t := range turns[1:] {
			if len(t.w.queue) > 0 && t.w.queue[0].at < best.w.queue[0].at {
				best = t
			}
		}
		best.next()
		err = best.w.Err()
	}
	for _, t := range turns {
		t.stop()
	}
	for i, w := range r.worlds[1:] {
		first.digest = first.digest*31 + w.digest
		first.stats.add(&w.stats)
		if err != nil && err == w.Err() {
			first.err = fmt.Errorf("volume %d: %w", i+1, err)
			first.class = w.class
		}
	}
	return first.Err()
}

func (s *Stats) add(o *Stats) {
	s.Events += o.Events
	s.Calls += o.Calls
	s.Retries += o.Retries
	s.Entries += o.Entries
	s.Leaders += o.Leaders
	s.Snapshots += o.Snapshots
	s.Refused += o.Refused
	s.FullWaits += o.FullWaits
	s.Packed += o.Packed
	s.Fetched += o.Fetched
	s.Folds += o.Folds
	s.Resumed += o.Resumed
	s.ReadRepairs += o.ReadRepairs
	s.Unrepaired += o.Unrepaired
	s.Void += o.Void
	s.LostAppends += o.LostAppends
}

// housekeeping mirrors the disk-related part of package node's maintenance loop.
func (r *rack) housekeeping() {
	w := r.worlds[0]
	w.after(sec, r.housekeeping)
	for _, id := range w.first {
		d := r.disks[id]
		if !d.started {
			continue
		}
		have, err := d.capacity.Usage()
		d.prepared = d.prepared || (err == nil && have.Free > roomToPrepare*diskScale && have.Inodes.Free > inodesToPrepare)
		if w.cfg.Mutation == NoBallast {
			continue
		}
		if err := d.capacity.KeepBallast(); err != nil {
			w.logf("node %d: %v", id, err)
		}
	}
}

// crowd starts the faults, on disks that other programs also use.
func (r *rack) crowd() {
	w := r.worlds[0]
	if !r.settled() {
		w.after(100*msec, r.crowd)
		return
	}
	for _, id := range w.first {
		r.disks[id].crowded(r.rng)
	}
	r.strike()
}

// strike takes down one machine at a time, for longer than the logs can be retained for it, and
// makes other programs fill the disks.
func (r *rack) strike() {
	w := r.worlds[0]
	if !w.chaos {
		return
	}
	d := r.disks[w.first[r.rng.IntN(len(w.first))]]
	away := r.rng.between(500*msec, 8*sec)
	if bare := w.cfg.Mutation == NoBallast; r.rng.chance(0.3) || bare {
		w.note("steal", d.node, uint64(away))
		if r.rng.chance(0.5) || bare { // it has to start on a full disk
			d.down(w.now, away/8, r.rng.chance(0.5))
		}
		d.steal(true)
		w.after(away/4, func() { d.steal(false) })
	} else {
		w.note("machine down", d.node, uint64(away))
		d.down(w.now, away, r.rng.chance(0.5))
	}
	w.after(away+r.rng.between(sec, 3*sec), r.strike)
}
