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
func (p *clientProcess) callLocker(proc uint32, file *simFile, wait bool, done func(code uint32)) {
	var e xdr.Encoder
	e.String("cookie")
	if proc != nlmUnlock {
		e.Bool(wait)
		e.Bool(true) // exclusive
	}

	// This is an nlm4_lock: the caller's name, the file, the owner, the process and the range.
	e.String(fmt.Sprintf("client %d", p.client.num))
	e.String(file.fh)
	e.String("owner")
	e.Uint32(uint32(p.num))
	e.Uint64(0) // offset
	e.Uint64(counterBytes)
	if proc == nlmLock {
		e.Bool(p.reclaiming)
		e.Uint32(1) // state of the client's status monitor
	}

	p.client.send(rpc.ProgNLM, 4 /* version */, proc, e.Bytes(), func(data []byte) {
		d := xdr.NewDecoder(data)
		d.String(maxOpaque) // cookie
		code := d.Uint32()
		if d.Err() != nil {
			p.unexpected("a call about a lock", stMalformed)
			return
		}
		done(code)
	})
}

// increment3 is increment over NFSv3.
func (p *clientProcess) increment3(file *simFile, then func()) {
	wait := p.rng.chance(0.7)
	p.lock3(file, wait, 0 /* tries */, then)
}

// lock3 requests the lock until the process gives up, or gets it and continues with raise3.
func (p *clientProcess) lock3(file *simFile, wait bool, tries int, then func()) {
	world := p.client.world
	sent := world.now
	world.oracle.claims(p, file)

	p.callLocker(nlmLock, file, wait, func(code uint32) {
		switch code {
		case nlmGranted:
			world.oracle.locked(p, file)
			if world.err == nil {
				p.raise3(file, then)
			}
			return
		case nlmNoLocks: // the cluster version has not been raised yet
			world.oracle.released(p, file)
			then()
			return
		case nlmDenied:
			world.oracle.denied(p, file, sent)
		case nlmBlocked:
			world.oracle.held(p, file, sent)
		case nlmGrace:
			world.oracle.deferred(p, file)
		default:
			p.unexpected("NLM_LOCK", nfsStatus(code))
			return
		}

		world.after(p.rng.between(2*msec, 60*msec), func() {
			if tries == lockTries || !world.working {
				p.cancel3(file, then)
				return
			}
			p.lock3(file, wait, tries+1, then)
		})
	})
}

// cancel3 stops waiting for a lock, which may have been granted in the meantime.
func (p *clientProcess) cancel3(file *simFile, then func()) {
	p.callLocker(nlmCancel, file, true /* wait */, func(code uint32) {
		// For NLM_CANCEL, nlmGranted means success. Otherwise the process may hold the lock.
		if code != nlmGranted {
			p.unlock3(file, then)
			return
		}

		p.client.world.oracle.released(p, file)
		then()
	})
}

// raise3 increments a locked counter, and then unlocks it.
func (p *clientProcess) raise3(file *simFile, then func()) {
	p.read3(file, 0, counterBytes, func(data []byte, status nfsStatus) {
		if status != stOK {
			p.unexpected("READ under a lock", status)
			return
		}

		// A counter that was never written is empty, and counts as zero.
		var whole [counterBytes]byte
		copy(whole[:], data)
		value := binary.BigEndian.Uint64(whole[:]) + 1

		raised := p.client.world.oracle.raising(p, file, value)
		p.write3(file, 0, binary.BigEndian.AppendUint64(nil, value), func(status nfsStatus) {
			if status != stOK {
				p.unexpected("WRITE under a lock", status)
				return
			}
			if raised() {
				p.unlock3(file, then)
			}
		})
	})
}

func (p *clientProcess) unlock3(file *simFile, then func()) {
	p.client.world.oracle.unlocking(p, file)
	p.callLocker(nlmUnlock, file, false /* wait */, func(code uint32) {
		if code != nlmGranted {
			p.unexpected("NLM_UNLOCK", nfsStatus(code))
			return
		}

		p.client.world.oracle.released(p, file)
		then()
	})
}
