package pace

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
)

const (
	// slowUse is the duration from which a client counts as having waited for the disk. Cached data
	// and an SSD with capacity to spare are faster, and so never hold a job back.
	slowUse = 2 * time.Millisecond
	// contendedFor is how long turns stay short after a client has waited.
	contendedFor = 5 * time.Second
	// thinkTime is how long the disk is kept free for the next request of a client that has waited.
	thinkTime = 2 * time.Millisecond

	// MaxTurnBytes is the most that a turn transfers. A hard disk that alternates between two jobs
	// then spends an eighth of its time seeking.
	MaxTurnBytes = 8 << 20
	longTurnTime = 100 * time.Millisecond
	// A hard disk transfers shortTurnBytes in less time than a seek takes.
	shortTurnBytes = 1 << 20
	shortTurnTime  = 15 * time.Millisecond
	// maxSeeks is the number of separate places in a turn that keeps an SSD or a large array busy.
	maxSeeks = 128

	// After a turn, clients have the disk for up to restFactor times as long.
	restFactor = 2
	// maxWait limits a rest, and the wait for a turn. A job that hangs must not stop the others.
	maxWait = 2 * time.Second
)

// Disk divides the time of one disk between clients and the background jobs of all its volumes.
//
// Clients never wait for it, and only report when they use the disk. Jobs take turns, because a
// hard disk that serves two scans at once seeks between them. While clients are waiting for the
// disk, a turn lasts about two seeks, and the next begins when the clients are done. Jobs get a
// third of the time even if that never happens.
//
// The kernel's I/O priorities would not do: they belong to threads, only some schedulers honor
// them, and they end at the queue of a RAID controller or a cloud volume.
//
// A Disk is safe for concurrent use. The zero value is ready, and a nil Disk never waits.
type Disk struct {
	// users counts the unfinished uses in two generations, and newest is the one that new uses
	// join. That tells one long use from a stream of short ones.
	users    [2]atomic.Int32
	newest   atomic.Uint32
	waitedAt atomic.Pointer[time.Time] // the end of the last slow use

	setup sync.Once
	free  chan struct{} // holds a value while no job has a turn

	// These fields belong to the job that has the turn.
	restUntil time.Time
	seeks     int // how many places the disk can reach in the time of a turn
	wasShort  bool
}

// Use is something that a client is waiting for, and that may need the disk.
type Use struct {
	disk       *Disk
	began      time.Time
	generation uint32
}

// Begin starts a Use, which the caller must end. It never blocks.
func (d *Disk) Begin() Use {
	if d == nil {
		return Use{}
	}
	generation := d.newest.Load()
	d.users[generation].Add(1)
	return Use{disk: d, began: time.Now(), generation: generation}
}

// End ends the use. It does nothing for the zero Use.
func (u Use) End() {
	if u.disk == nil {
		return
	}
	if time.Since(u.began) >= slowUse {
		u.disk.waitedAt.Store(new(time.Now()))
	}
	u.disk.users[u.generation].Add(-1)
}

// Contended reports whether a client has waited for the disk in the last few seconds.
func (d *Disk) Contended() bool { return d != nil && d.clientWaitedWithin(contendedFor) }

func (d *Disk) clientWaitedWithin(period time.Duration) bool {
	at := d.waitedAt.Load()
	return at != nil && time.Since(*at) < period
}

// Turn says how much a job may ask of the disk at once.
type Turn struct {
	// Bytes is the amount to read or write.
	Bytes int

	seeksLeft  int
	wantedMore bool      // TrySeek has failed
	deadline   time.Time // zero if there is no Disk
}

// TrySeek reports whether the turn has room for a request that does not follow the last one on the
// disk, and counts it. The first call succeeds. The job should submit all its requests together:
// the limit then settles at what the disk can do in parallel.
func (t *Turn) TrySeek() bool {
	if t.seeksLeft == 0 {
		t.wantedMore = true
		return false
	}
	t.seeksLeft--
	return true
}

func (t *Turn) isOver() bool { return !t.deadline.IsZero() && time.Now().After(t.deadline) }

// Do waits for a turn and calls work, which must neither wait for the network nor take another
// turn. The caller must not hold a lock that clients need. Do fails only if ctx ends first.
func (d *Disk) Do(ctx context.Context, work func(turn *Turn)) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if d == nil {
		work(&Turn{Bytes: MaxTurnBytes, seeksLeft: maxSeeks})
		return nil
	}

	d.setup.Do(func() {
		d.free = make(chan struct{}, 1)
		d.free <- struct{}{}
		d.seeks = 1
	})
	timeout := time.NewTimer(maxWait)
	defer timeout.Stop()

	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-timeout.C:
		work(&Turn{Bytes: shortTurnBytes, seeksLeft: 1, deadline: time.Now().Add(shortTurnTime)})
	case <-d.free:
		defer wait.Notify(d.free)
		d.rest(ctx)
		if err := ctx.Err(); err != nil {
			return err
		}
		d.runTurn(work)
	}
	return nil
}

// Each calls step for the numbers from 0 to count-1, as many in each turn as there is time for. It
// returns the first error. The rules of Do apply.
func (d *Disk) Each(ctx context.Context, count int, step func(i int) error) error {
	var stepErr error
	for next := 0; next < count && stepErr == nil; {
		err := d.Do(ctx, func(turn *Turn) {
			for {
				stepErr = step(next)
				next++
				if stepErr != nil || next == count || turn.isOver() {
					return
				}
			}
		})
		if err != nil {
			return err
		}
	}
	return stepErr
}

// rest waits until no client is waiting for the disk, or the clients have had their share.
func (d *Disk) rest(ctx context.Context) {
	if !d.Contended() {
		return
	}

	busy := d.users[0].Load()+d.users[1].Load() > 0
	for time.Until(d.restUntil) >= slowUse {
		if !busy && !d.clientWaitedWithin(thinkTime) {
			return
		}

		// Only uses that outlast the pause count, so new ones must join the other generation.
		older := 1 - d.newest.Load()
		if d.users[older].Load() == 0 {
			older = d.newest.Swap(older)
		}
		if !wait.Pause(ctx, slowUse/2) {
			return
		}
		busy = d.users[older].Load() > 0
	}
}

// runTurn calls work, and adapts the next turn to the time that it took.
func (d *Disk) runTurn(work func(turn *Turn)) {
	bytes, target := MaxTurnBytes, longTurnTime
	short := d.Contended()
	if short {
		bytes, target = shortTurnBytes, shortTurnTime
	}
	if short && !d.wasShort {
		d.seeks = 1
	}
	d.wasShort = short

	began := time.Now()
	turn := Turn{Bytes: bytes, seeksLeft: d.seeks, deadline: began.Add(target)}
	work(&turn)
	took := time.Since(began)
	d.restUntil = time.Now().Add(min(restFactor*took, maxWait))

	used := d.seeks - turn.seeksLeft
	switch {
	case took > target && used > 1:
		d.seeks = max(used*3/4, 1)
	case took <= target && turn.wantedMore:
		d.seeks = min(d.seeks+d.seeks/4+1, maxSeeks)
	}
}
