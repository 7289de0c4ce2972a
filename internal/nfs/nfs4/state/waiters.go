package state

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// Who waits for a lock of a file stands in one queue, whichever protocol he speaks (RFC 8881
// section 9.6). A client of NFSv3 gets its lock in apply. One of NFSv4 has to ask for it: when
// nothing stands against it any longer it has its turn, and is told. Whoever would wait for the
// same bytes does so until it has asked, or for turnTime. Who would not wait gets a lock that is
// free: that the turn of another refuses him would be to refuse a lock that nobody has.
//
// Clients of NFSv4 do not say when they wait no longer, and where programs wait for so long only,
// most of a queue can be gone. So when one does not come for his turn, all of the file are passed
// over, and asked whether they still wait: who does has his place again, and the lock if it is
// free.
//
// The queue is replicated, so the next leader knows whose turn it is and tells him again.

// keyWaiter is the table of waiters of NFSv4, by what takes their places in the queue.
const keyWaiter = 'j'

// turnTime is for how long a turn keeps others out who would wait as well, in nanoseconds: a client
// that is told asks within a few milliseconds.
const turnTime = 500e6

// TurnTime is how long a waiter of NFSv4 may take to use its turn before others go first.
const TurnTime = time.Duration(turnTime)

// waiterName is how a client of NFSv4 names who waits.
type waiterName struct {
	client ClientID
	owner  string
}

// ahead returns the turn of another, if somebody who waits as well would take its lock. Where the
// queue is full there are those who have no place in it, and would never have a turn.
func (t *Tables) ahead(f *file, client ClientID, owner string, r rangelock.Range, write bool) (Denied, bool) {
	if len(f.waiters) >= t.limits.WaitersPerFile {
		return Denied{}, false
	}
	for _, w := range f.waiters {
		if w.turn && !t.isLate(w) && inTheWay(w, client, owner, r, write) {
			typ := LockRead
			if w.Type.write() {
				typ = LockWrite
			}
			return Denied{Offset: w.wants.Start, Length: w.wants.Length(), Type: typ, Client: w.Client, Owner: w.Owner, turn: true}, true
		}
	}
	return Denied{}, false
}

// isLate reports whether somebody has not come for his turn in time.
func (t *Tables) isLate(w *Waiter) bool {
	since := t.now - w.since
	return w.turn && (since < 0 || since >= turnTime)
}

// passLate is for a request that would wait: if another has not come for his turn, all are passed
// over. It returns whom to tell.
func (t *Tables) passLate(kv KV, f *file, client ClientID, owner string) []Waiter {
	if !slices.ContainsFunc(f.waiters, func(w *Waiter) bool { return t.isLate(w) && (w.Client != client || w.Owner != owner) }) {
		return nil
	}
	return t.passAll(kv, f)
}

// passAll passes over all who wait for a file by NFSv4. It returns whom to tell: they are asked
// whether they still wait.
func (t *Tables) passAll(kv KV, f *file) (tell []Waiter) {
	for _, w := range f.waiters {
		if !w.Passed {
			t.pass(kv, w)
			tell = append(tell, *w)
		}
	}
	return append(tell, t.wake(kv, f)...)
}

func (t *Tables) pass(kv KV, w *Waiter) {
	w.turn, w.Passed = false, true
	t.turns[w.ID] = w
	t.putWaiter(kv, w)
}

// wait gives a denied request a place in the queue, or leaves it the one that it has. A request
// without one is not told, and finds out by polling. It returns whom to tell, and ErrDeadlock for a
// request that would wait for ever.
func (t *Tables) wait(kv KV, f *file, c *client, owner string, a *LockArgs) ([]Waiter, Status) {
	r, _ := rangelock.FromOffset(a.Offset, a.Length)
	var before *Waiter
	asked := uint64(0)
	for _, w := range f.waiters {
		if w.Client == c.id && w.Owner == owner && w.Type == a.Type && w.wants == r {
			before, asked = w, w.asked
		}
	}
	certain, tell := t.deadlock(f, c.lockOwners[owner], r, a.Type.write(), asked)
	switch {
	case certain:
		if t.forget(kv, f, c.id, owner) {
			tell = t.wake(kv, f)
		}
		return tell, ErrDeadlock
	case before == nil:
		turn := t.forget(kv, f, c.id, owner)
		t.enqueueV4(kv, f, c, owner, a, r)
		if turn {
			tell = append(tell, t.wake(kv, f)...)
		}
		return tell, ErrDenied
	}
	turn := before.turn
	before.asked, before.turn, before.Passed = t.take(), false, false
	delete(t.turns, before.ID)
	t.putMeta(kv)
	t.putWaiter(kv, before)
	if turn { // somebody was faster
		tell = append(tell, t.wake(kv, f)...)
	}
	return tell, ErrDenied
}

func (t *Tables) enqueueV4(kv KV, f *file, c *client, owner string, a *LockArgs, r rangelock.Range) {
	if len(f.waiters) >= t.limits.WaitersPerFile || t.waiting >= t.limits.Waiters || len(a.Handle) > maxHandleBytes ||
		len(t.waits[waiterName{c.id, owner}]) >= t.limits.WaitersPerOwner {
		return
	}
	w := &Waiter{Client: c.id, Ino: f.ino, Handle: string(a.Handle), Owner: owner, Type: a.Type, wants: r}
	if !t.room(c.host, w.bytes()) {
		t.met = "" // nothing is refused because of it
		return
	}
	w.ID = t.take()
	w.asked = w.ID
	t.putMeta(kv)
	t.addV4Waiter(f, w)
	t.putWaiter(kv, w)
}

// bytes is what a waiter counts for.
func (w *Waiter) bytes() int { return waiterBytes + len(w.Handle) + len(w.Owner) }

func (t *Tables) addV4Waiter(f *file, w *Waiter) {
	f.waiters = append(f.waiters, w)
	t.waiting++
	t.charge(t.clients[w.Client], w.bytes())
	name := waiterName{w.Client, w.Owner}
	t.waits[name] = append(t.waits[name], w)
	if w.turn || w.Passed {
		t.turns[w.ID] = w
	}
}

// forget removes the waiting request of a lock owner, who has at most one per file. It reports
// whether the owner had its turn: then others may have theirs now.
func (t *Tables) forget(kv KV, f *file, id ClientID, owner string) bool {
	return t.dismiss(kv, f, func(w *Waiter) bool { return w.Client == id && w.Owner == owner })
}

// dismiss removes waiters of a file, and reports whether one of them had its turn.
func (t *Tables) dismiss(kv KV, f *file, which func(w *Waiter) bool) (turn bool) {
	if len(f.waiters) == 0 {
		return false
	}
	f.waiters = slices.DeleteFunc(f.waiters, func(w *Waiter) bool {
		if !which(w) {
			return false
		}
		turn = turn || w.turn
		delete(t.turns, w.ID)
		name := waiterName{w.Client, w.Owner}
		if t.waits[name] = slices.DeleteFunc(t.waits[name], func(x *Waiter) bool { return x == w }); len(t.waits[name]) == 0 {
			delete(t.waits, name)
		}
		t.waiting--
		t.charge(t.clients[w.Client], -w.bytes())
		kv.Del(t.numberKey(keyWaiter, w.ID))
		return true
	})
	return turn
}

// setTurn says whether a waiter has its turn, and reports whether that is new.
func (t *Tables) setTurn(kv KV, w *Waiter, turn bool) bool {
	if w.turn == turn {
		return false
	}
	if w.turn = turn; turn {
		w.since = t.now
		t.turns[w.ID] = w
	} else {
		delete(t.turns, w.ID)
	}
	t.putWaiter(kv, w)
	return true
}

// wake goes through a file's queue after something came free. It gives clients of NFSv3 the locks
// that they wait for, and returns those of NFSv4 whose turn it is from now on.
func (t *Tables) wake(kv KV, f *file) (woken []Waiter) {
	for again := true; again; {
		again = false
		queue, waiters := slices.Clone(f.queue), f.waiters
		var turns []*Waiter // of those who came before
		for len(queue) > 0 || len(waiters) > 0 {
			if len(waiters) == 0 || len(queue) > 0 && queue[0].id < waiters[0].ID {
				w := queue[0]
				queue = queue[1:]
				if !anyInTheWay(turns, 0, "", span(w.offset, w.length), w.write) {
					again = t.grant(kv, f, w) || again
				}
				continue
			}
			w := waiters[0]
			if waiters = waiters[1:]; w.Passed {
				continue
			}
			_, locked := f.locks.Conflict(orNobody(t.clients[w.Client].lockOwners[w.Owner]), w.wants, w.Type.write())
			turn := !locked && !anyInTheWay(turns, w.Client, w.Owner, w.wants, w.Type.write())
			if t.setTurn(kv, w, turn) && turn {
				woken = append(woken, *w)
			}
			if turn {
				turns = append(turns, w)
			}
		}
	}
	return woken
}

// inTheWay reports whether a waiter wants what another does.
func inTheWay(w *Waiter, client ClientID, owner string, r rangelock.Range, write bool) bool {
	return (write || w.Type.write()) && overlap(w.wants, r) && (w.Client != client || w.Owner != owner)
}

func anyInTheWay(turns []*Waiter, client ClientID, owner string, r rangelock.Range, write bool) bool {
	return slices.ContainsFunc(turns, func(w *Waiter) bool { return inTheWay(w, client, owner, r, write) })
}

// Turns returns the waiters of NFSv4 who are to ask, as it is their turn or they were passed over,
// in the order in which they came.
func (t *Tables) Turns() []Waiter {
	var out []Waiter
	for _, id := range slices.Sorted(maps.Keys(t.turns)) {
		out = append(out, *t.turns[id])
	}
	return out
}

// PassOver is for somebody who is to ask and does not. Who was told waits no longer.
func (t *Tables) PassOver(kv KV, id uint64, told bool) (d Dropped) {
	w := t.turns[id]
	if w == nil {
		return d
	}
	f, late := t.files[w.Ino], !w.Passed
	if told {
		t.dismiss(kv, f, func(o *Waiter) bool { return o == w })
	} else if late {
		t.pass(kv, w)
	}
	if late {
		d.Notify = t.passAll(kv, f)
	}
	return d
}

func (t *Tables) putWaiter(kv KV, w *Waiter) {
	e := t.begin()
	e.Uint64(uint64(w.Client))
	e.Uint64(uint64(w.Ino))
	e.String(w.Handle)
	e.String(w.Owner)
	e.Uint32(uint32(w.Type))
	e.Uint64(w.wants.Start)
	e.Uint64(w.wants.End)
	e.Bool(w.turn)
	e.Bool(w.Passed)
	e.Uint64(w.asked)
	e.Int64(w.since)
	kv.Put(t.numberKey(keyWaiter, w.ID), e.Bytes())
}

func (l *loader) waiter(key []byte, d *xdr.Decoder) error {
	w := &Waiter{ID: binary.BigEndian.Uint64(key[1:]), Client: ClientID(d.Uint64()), Ino: volume.Ino(d.Uint64())}
	w.Handle, w.Owner, w.Type = d.String(maxOpaque), d.String(maxOpaque), LockType(d.Uint32())
	w.wants = rangelock.Range{Start: d.Uint64(), End: d.Uint64()}
	w.turn, w.Passed, w.asked, w.since = d.Bool(), d.Bool(), d.Uint64(), d.Int64()
	f := l.t.files[w.Ino]
	if f == nil || l.t.clients[w.Client] == nil || !w.Type.Valid() || w.wants.End < w.wants.Start {
		return corrupt(key, "no file, no client, or bad lock")
	}
	l.t.addV4Waiter(f, w)
	return nil
}
