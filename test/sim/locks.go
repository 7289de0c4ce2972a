package sim

import (
	"encoding/binary"
	"fmt"
	"math"
)

// holder is the holder of a counter's lock, according to the replies that clients received.
type holder struct {
	p          *process
	generation int
	value      uint64          // the highest value that was acknowledged
	written    map[uint64]bool // all of them
}

// increment locks a counter, reads it, increments it, and unlocks it.
func (p *process) increment(f *file, then func()) {
	p.openFile(f, func(id string) {
		if id == "" {
			then()
			return
		}
		p.lock(f, id, p.rng.chance(0.5), 0, then)
	})
}

// lockTries bounds a process's attempts to take a contended lock.
const lockTries = 40

func (p *process) lock(f *file, open string, wait bool, tries int, then func()) {
	w := p.c.w
	var sent int64
	var seq uint32
	p.stateful(true, func(c *compound) {
		if seq != p.seq+1 { // otherwise the request is a retransmission and gets its original reply
			seq, sent = p.seq+1, w.now
		}
		w.oracle.claims(p, f)
		c.putFH(f.fh).op(opLock)
		if wait {
			c.Uint32(4) // WRITEW_LT
		} else {
			c.Uint32(2) // WRITE_LT
		}
		c.Bool(false)
		c.Uint64(0)
		c.Uint64(counterBytes)
		if lock := p.locks[f.fh]; lock != "" {
			c.Bool(false)
			c.Fixed([]byte(lock))
			c.Uint32(0)
			return
		}
		c.Bool(true)
		c.Uint32(0)
		c.Fixed([]byte(open))
		c.Uint32(0)
		c.Uint64(p.c.session.clientID)
		c.String(fmt.Sprintf("locker %d", p.num))
	}, func(r *results) {
		r.skip(opPutFH, opLock)
		switch r.last {
		case stOK:
			id := string(r.Fixed(stateIDBytes))
			if st := r.check(); st != stOK {
				p.unexpected("LOCK", st)
				return
			}
			p.locks[f.fh] = id
			w.oracle.locked(p, f)
			if w.err == nil {
				p.readCounter(f, then)
			}
		case stDenied, stGrace:
			if r.last == stGrace {
				w.oracle.deferred(p, f)
			} else if wait {
				w.oracle.held(p, f, sent) // the lock may be granted before the process asks again
			} else {
				w.oracle.denied(p, f, sent)
			}
			// At the end, no active client holds the lock. It becomes free when an absent holder's
			// lease expires.
			if !w.oracle.last && (tries == lockTries || !w.working) {
				if wait {
					w.oracle.released(p, f)
					w.oracle.deserted[f.fh] = true
				}
				then()
				return
			}
			w.after(p.rng.between(2*msec, 60*msec), func() {
				if p.generation != p.c.session.generation || p.c.session.id == "" {
					then()
					return
				}
				p.lock(f, open, wait, tries+1, then)
			})
		case stLost:
			then()
		default:
			p.unexpected("LOCK", r.last)
		}
	})
}

func (p *process) readCounter(f *file, then func()) {
	p.stateful(false, func(c *compound) {
		c.putFH(f.fh).op(opRead)
		c.Fixed([]byte(p.locks[f.fh]))
		c.Uint64(0)
		c.Uint32(counterBytes)
	}, func(r *results) {
		r.skip(opPutFH, opRead)
		if r.last == stLost {
			then()
			return
		}
		r.Bool()
		b := r.Opaque(counterBytes)
		if st := r.check(); st != stOK {
			p.unexpected("READ under a lock", st)
			return
		}
		var whole [counterBytes]byte
		copy(whole[:], b)
		p.writeCounter(f, binary.BigEndian.Uint64(whole[:])+1, then)
	})
}

func (p *process) writeCounter(f *file, value uint64, then func()) {
	raised := p.c.w.oracle.raising(p, f, value)
	p.write4(f.fh, p.locks[f.fh], 0, binary.BigEndian.AppendUint64(nil, value), func(st status) {
		switch st {
		case stOK:
			if raised() {
				p.unlock(f, then)
			}
		case stLost:
			then()
		default:
			p.unexpected("WRITE under a lock", st)
		}
	})
}

func (p *process) unlock(f *file, then func()) {
	p.c.w.oracle.unlocking(p, f)
	p.stateful(true, func(c *compound) {
		c.putFH(f.fh).op(opLockU)
		c.Uint32(2)
		c.Uint32(0)
		c.Fixed([]byte(p.locks[f.fh]))
		c.Uint64(0)
		c.Uint64(counterBytes)
	}, func(r *results) {
		r.skip(opPutFH, opLockU)
		switch r.last {
		case stOK:
			p.locks[f.fh] = string(r.Fixed(stateIDBytes))
			p.c.w.oracle.released(p, f)
		case stLost:
		default:
			p.unexpected("LOCKU", r.last)
			return
		}
		then()
	})
}

// locked records that a client was granted the lock. No other client that can still rely on its
// lease may hold it. NFSv3 clients have no lease and keep their locks.
func (o *oracle) locked(p *process, f *file) {
	h := o.holders[f.fh]
	if h == nil {
		h = &holder{written: map[uint64]bool{}}
		o.holders[f.fh] = h
	}
	if h.p != nil && h.p != p {
		ss := h.p.c.session
		if h.p.c.v3 || (ss.generation == h.generation && ss.id != "" && o.w.now-ss.renewed < int64(o.w.cfg.Lease)) {
			o.w.fail("client %d gets the lock of %s while client %d holds it", p.c.num, f.name, h.p.c.num)
		}
	}
	h.p, h.generation = p, p.generation
}

// raising is called before a client writes a counter under the lock, and raised when the write is
// acknowledged. raised reports whether the value is unique, and higher than all that had been
// acknowledged before the write. Higher ones may precede its reply, if that outlasts the lease.
func (o *oracle) raising(p *process, f *file, value uint64) (raised func() bool) {
	h := o.holders[f.fh]
	before := h.value
	return func() bool {
		if value <= before || h.written[value] {
			o.w.fail("client %d writes %d to %s under the lock; %d was written before", p.c.num, value, f.name, max(before, value))
			return false
		}
		h.value, h.written[value] = max(h.value, value), true
		return true
	}
}

// unlocking records that a client is about to release the lock.
func (o *oracle) unlocking(p *process, f *file) {
	if h := o.holders[f.fh]; h != nil && h.p == p {
		h.p = nil
	}
}

// Whatever reply it received, a process may hold a lock from the time it requests the lock until it
// knows that it does not hold it, or until its client's session is replaced. A denial is valid only
// if such a process exists.

const stillClaimed = math.MaxInt64

// claims records that a process is requesting the lock.
func (o *oracle) claims(p *process, f *file) {
	if o.claimed[f.fh] == nil {
		o.claimed[f.fh] = map[*process]int64{}
	}
	o.claimed[f.fh][p] = stillClaimed
}

// released records that a process knows that it does not hold the lock.
func (o *oracle) released(p *process, f *file) { o.claimed[f.fh][p] = o.w.now }

// begins records that a client has a new session and that its previous state is gone.
func (o *oracle) begins(c *client) {
	for _, claimed := range o.claimed {
		for p, until := range claimed {
			if p.c == c && until == stillClaimed {
				claimed[p] = o.w.now
			}
		}
	}
}

// denied records that a request sent at the given time was denied because another process holds the
// lock.
func (o *oracle) denied(p *process, f *file, sent int64) {
	o.released(p, f)
	o.needsHolder(p, f, sent)
}

// deferred records that a request was told to wait for the end of the grace period, which only the
// inherited lock justifies.
func (o *oracle) deferred(p *process, f *file) {
	o.released(p, f)
	if !o.w.inherits || f != &o.tree.counters[0] {
		o.w.fail("client %d has to wait for a grace period to lock %s", p.c.num, f.name)
	}
}

// held is like denied, for a process that may wait for the lock. NFSv4 clients do not report when
// they stop waiting, so they may still be granted the lock.
func (o *oracle) held(p *process, f *file, sent int64) {
	if !o.deserted[f.fh] {
		o.needsHolder(p, f, sent)
	}
}

// needsHolder fails the run unless another process may have held the lock since the given time.
func (o *oracle) needsHolder(p *process, f *file, sent int64) {
	for other, until := range o.claimed[f.fh] {
		if other != p && until >= sent {
			return
		}
	}
	o.w.fail("client %d was denied the lock on %s, which no process can be holding", p.c.num, f.name)
}
