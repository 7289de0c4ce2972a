package sim

import (
	"encoding/binary"
	"fmt"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// NFSv3 clients take the same locks as other clients, through the lock manager. Waiting clients
// poll until they have the lock, because the leader's callbacks are not simulated and real clients
// may miss them.

// Lock manager procedures and status codes.
const (
	nlmLock   = 2
	nlmCancel = 3
	nlmUnlock = 4

	nlmGranted = 0
	nlmDenied  = 1
	nlmNoLocks = 2
	nlmBlocked = 3
	nlmGrace   = 4
	nlmStale   = 7
)

// callLocker makes a lock manager call for a counter's lock.
func (p *process) callLocker(proc uint32, f *file, wait bool, done func(st uint32)) {
	var e xdr.Encoder
	e.String("cookie")
	if proc != nlmUnlock {
		e.Bool(wait)
		e.Bool(true) // exclusive
	}
	e.String(fmt.Sprintf("client %d", p.c.num))
	e.String(f.fh)
	e.String("owner")
	e.Uint32(uint32(p.num))
	e.Uint64(0)
	e.Uint64(counterBytes)
	if proc == nlmLock {
		e.Bool(p.reclaiming)
		e.Uint32(1)
	}
	p.c.send(rpc.ProgNLM, 4, proc, e.Bytes(), func(b []byte) {
		d := xdr.NewDecoder(b)
		d.String(maxOpaque)
		st := d.Uint32()
		switch {
		case d.Err() != nil:
			p.unexpected("a call about a lock", stMalformed)
		default:
			done(st)
		}
	})
}

// increment3 is increment over NFSv3.
func (p *process) increment3(f *file, then func()) { p.lock3(f, p.rng.chance(0.7), 0, then) }

func (p *process) lock3(f *file, wait bool, tries int, then func()) {
	w := p.c.w
	sent := w.now
	w.oracle.claims(p, f)
	p.callLocker(nlmLock, f, wait, func(st uint32) {
		switch st {
		case nlmGranted:
			w.oracle.locked(p, f)
			if w.err == nil {
				p.raise3(f, then)
			}
			return
		case nlmNoLocks: // the cluster version has not been raised yet
			w.oracle.released(p, f)
			then()
			return
		case nlmDenied:
			w.oracle.denied(p, f, sent)
		case nlmBlocked:
			w.oracle.held(p, f, sent)
		case nlmGrace:
			w.oracle.deferred(p, f)
		default:
			p.unexpected("NLM_LOCK", status(st))
			return
		}
		w.after(p.rng.between(2*msec, 60*msec), func() {
			if tries == lockTries || !w.working {
				p.cancel3(f, then)
				return
			}
			p.lock3(f, wait, tries+1, then)
		})
	})
}

// cancel3 stops waiting for a lock, which may have been granted in the meantime.
func (p *process) cancel3(f *file, then func()) {
	p.callLocker(nlmCancel, f, true, func(st uint32) {
		if st != nlmGranted {
			p.unlock3(f, then)
			return
		}
		p.c.w.oracle.released(p, f)
		then()
	})
}

func (p *process) raise3(f *file, then func()) {
	p.read3(f, 0, counterBytes, func(b []byte, st status) {
		if st != stOK {
			p.unexpected("READ under a lock", st)
			return
		}
		var whole [counterBytes]byte
		copy(whole[:], b)
		value := binary.BigEndian.Uint64(whole[:]) + 1
		raised := p.c.w.oracle.raising(p, f, value)
		p.write3(f, 0, binary.BigEndian.AppendUint64(nil, value), func(st status) {
			if st != stOK {
				p.unexpected("WRITE under a lock", st)
				return
			}
			if raised() {
				p.unlock3(f, then)
			}
		})
	})
}

func (p *process) unlock3(f *file, then func()) {
	p.c.w.oracle.unlocking(p, f)
	p.callLocker(nlmUnlock, f, false, func(st uint32) {
		if st != nlmGranted {
			p.unexpected("NLM_UNLOCK", status(st))
			return
		}
		p.c.w.oracle.released(p, f)
		then()
	})
}
