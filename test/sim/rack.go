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

	started int // worlds whose clients have started
	// Client counts; see hoarder.
	hoarders, ready, cleaned int
}

// settled reports whether all clients have created their initial files, so that space may now run
// out.
func (r *rack) settled() bool { return r.started == len(r.worlds) && r.ready == r.hoarders }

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

	// Only a run that leaves everything else to the seed may draw several volumes.
	plain := Config{Seed: cfg.Seed, Duration: cfg.Duration, Log: cfg.Log, Volumes: 1}
	world := World{cfg: *cfg}
	switch {
	case slices.Contains([]Mutation{EndlessLogs, GrowOnFullDisk, NoBallast}, cfg.Mutation):
		cfg.Volumes = rackVolumes
	case slices.Equal(plain.Args(), cfg.Args()) && cfg.Faults == nil && world.stream("volumes").chance(0.05):
		cfg.Volumes = 2 + world.stream("volumes", 1).IntN(2)
	}
}

// newRack prepares a run with several volumes and returns the first world, which represents the
// whole run.
func newRack(cfg Config) *World {
	machines := &rack{disks: map[uint64]*sharedDisk{}}
	cfg.Nodes = 3
	cfg.Kind = Fixed
	if cfg.Duration == 0 {
		cfg.Duration = 15 * time.Second
	}
	cfg.Faults = &Faults{Interval: time.Hour, RetainBytes: sharedRetain}
	cfg.Off = []string{faultRollback.String()}

	for i := range cfg.Volumes {
		world := &World{cfg: cfg, rack: machines, number: i}
		machines.worlds = append(machines.worlds, world)
		world.init()
	}
	machines.rng = machines.worlds[0].stream("rack")
	return machines.worlds[0]
}

// disk returns a machine's disk, which it creates on first use.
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

	// Each world runs as a coroutine that yields before every event.
	var turns []turn
	for _, world := range r.worlds {
		next, stop := iter.Pull(func(yield func(struct{}) bool) {
			world.turn = func() bool { return yield(struct{}{}) }
			_ = world.runAlone() // the loop below reads the error
			r.ended++

			// The world keeps running, because its logs may hold space that the other worlds need.
			for world.err == nil {
				if stepped := world.step(math.MaxInt64); !stepped {
					break
				}
			}
		})
		next() // to its first event
		turns = append(turns, turn{w: world, next: next, stop: stop})
	}

	first := r.worlds[0]
	first.after(100*msec, r.housekeeping) // the machines have started
	first.after(0, r.crowd)

	var err error
	for err == nil && r.ended < len(turns) {
		earliest := turns[0]
		for _, t := range turns[1:] {
			if len(t.w.queue) > 0 && t.w.queue[0].at < earliest.w.queue[0].at {
				earliest = t
			}
		}
		earliest.next()
		err = earliest.w.Err()
	}
	for _, t := range turns {
		t.stop()
	}

	// The first world represents the whole run.
	for i, world := range r.worlds[1:] {
		first.digest = first.digest*31 + world.digest
		first.stats.add(&world.stats)
		if err != nil && err == world.Err() {
			first.err = fmt.Errorf("volume %d: %w", i+1, err)
			first.class = world.class
		}
	}
	return first.Err()
}

func (s *Stats) add(other *Stats) {
	s.Events += other.Events
	s.Calls += other.Calls
	s.Retries += other.Retries
	s.Entries += other.Entries
	s.Leaders += other.Leaders
	s.Snapshots += other.Snapshots
	s.Refused += other.Refused
	s.FullWaits += other.FullWaits
	s.Defragmented += other.Defragmented
	s.Packed += other.Packed
	s.Fetched += other.Fetched
	s.Folds += other.Folds
	s.Resumed += other.Resumed
	s.ReadRepairs += other.ReadRepairs
	s.Unrepaired += other.Unrepaired
	s.Void += other.Void
	s.LostAppends += other.LostAppends
}

// housekeeping mirrors the disk-related part of package node's maintenance loop.
func (r *rack) housekeeping() {
	world := r.worlds[0]
	world.after(sec, r.housekeeping)

	for _, id := range world.first {
		disk := r.disks[id]
		if !disk.started {
			continue
		}

		have, err := disk.capacity.Usage()
		if err == nil && have.Free > roomToPrepare*diskScale && have.Inodes.Free > inodesToPrepare {
			disk.prepared = true // from now on, the node must be able to start on a full disk
		}

		if world.cfg.Mutation == NoBallast {
			continue
		}
		if err := disk.capacity.EnsureBallast(); err != nil {
			world.logf("node %d: %v", id, err)
		}
	}
}

// crowd starts the faults, on disks that other programs also use.
func (r *rack) crowd() {
	world := r.worlds[0]
	if !r.settled() {
		world.after(100*msec, r.crowd)
		return
	}

	for _, id := range world.first {
		r.disks[id].crowded(r.rng)
	}
	r.strike()
}

// strike takes down one machine at a time, for longer than the logs can be retained for it, and
// makes other programs fill the disks.
func (r *rack) strike() {
	world := r.worlds[0]
	if !world.chaos {
		return
	}

	disk := r.disks[pick(r.rng, world.first...)]
	away := r.rng.between(500*msec, 8*sec)
	noBallast := world.cfg.Mutation == NoBallast
	if r.rng.chance(0.3) || noBallast {
		world.note("steal", disk.node, uint64(away))
		if r.rng.chance(0.5) || noBallast { // it has to start on a full disk
			disk.down(world.now, away/8, r.rng.chance(0.5) /* losesPower */)
		}
		disk.steal(true /* all */)
		world.after(away/4, func() { disk.steal(false /* all */) })
	} else {
		world.note("machine down", disk.node, uint64(away))
		disk.down(world.now, away, r.rng.chance(0.5) /* losesPower */)
	}
	world.after(away+r.rng.between(sec, 3*sec), r.strike)
}
