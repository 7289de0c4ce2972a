package nfs4

import (
	"context"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// askTime is how long a client whose turn it is may take to ask for the lock. One whose program has
// given up never asks, and one that waited when its leader was lost is heard of when it has
// something to say: Linux asks again after half a minute.
const askTime = int64(2 * time.Second)

// turn is what the leader knows of a waiter who may have his lock.
type turn struct {
	since int64 // from when its time counts; 0: from the next look on
	told  bool
}

// beginTurns is for apply, which it must not hold up.
func (f *Front) beginTurns(waiters []state.Waiter) {
	f.mu.Lock()
	for _, w := range waiters {
		delete(f.turns, w.ID) // of an earlier turn
	}
	f.mu.Unlock()
	f.enqueue(waiters)
	select {
	case f.turnBegan <- struct{}{}:
	default:
	}
}

// turnPoll is how often WatchTurns looks while a turn is open.
const turnPoll = state.TurnTime / 10

// WatchTurns passes over waiters that do not use their turn within state.TurnTime, until ctx ends.
// Those behind a dead waiter send nothing that would do so, and Expired is called too rarely.
// propose submits a command; if that fails, Expired makes up for it.
func (f *Front) WatchTurns(ctx context.Context, propose func(command []byte) error) {
	var seen map[uint64]time.Duration
	for ctx.Err() == nil {
		if len(seen) == 0 {
			select {
			case <-f.turnBegan:
			case <-ctx.Done():
			}
		}
		wait.Pause(ctx, turnPoll)
		var turns []state.Waiter
		f.v.View(func(*volume.Tx) { turns = f.p.tables.Turns() })
		before := seen
		seen = make(map[uint64]time.Duration)
		for _, w := range turns {
			switch age := before[w.ID] + turnPoll; {
			case w.Passed:
			case age < state.TurnTime:
				seen[w.ID] = age
			default:
				_ = propose(passOverCommand(w.ID, false))
			}
		}
	}
}

func passOverCommand(waiter uint64, told bool) []byte {
	e := xdr.NewEncoder([]byte{commandPassOver})
	e.Uint64(waiter)
	e.Bool(told)
	return e.Bytes()
}

// told notes that a client has heard that it may have a lock.
func (f *Front) told(id uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.turns[id] = turn{told: true}
}

// lookAtTurns tells those again who have not heard that it is their turn, also of a turn that began
// under an earlier leader. It returns the commands that pass over those who do not come. The
// volume's lock is held, and f.mu.
func (f *Front) lookAtTurns(nowNS int64) (commands [][]byte) {
	known := f.turns
	f.turns = make(map[uint64]turn)
	var untold []state.Waiter
	for _, w := range f.p.tables.Turns() {
		at := known[w.ID]
		if at.since == 0 {
			at.since = max(nowNS, 1)
		}
		f.turns[w.ID] = at
		if !at.told {
			untold = append(untold, w)
		}
		if nowNS-at.since > askTime && (at.told || !w.Passed) {
			commands = append(commands, passOverCommand(w.ID, at.told))
		}
	}
	f.enqueue(untold)
	return commands
}

// reached tells a client whose back channel has just come of its turns.
func (f *Front) reached(id state.ClientID) {
	f.v.View(func(*volume.Tx) {
		for _, w := range f.p.tables.Turns() {
			if w.Client == id {
				f.enqueue([]state.Waiter{w})
			}
		}
	})
}
