package sim

import (
	"encoding/binary"
	"fmt"
	"math"
)

// holder is the holder of a counter's lock, according to the replies that clients received.
type holder struct {
	process    *clientProcess
	generation int
	value      uint64          // the highest value that was acknowledged
	written    map[uint64]bool // all of them
}

// increment locks a counter, reads it, increments it, and unlocks it.
func (p *clientProcess) increment(file *simFile, then func()) {
	p.openFile(file, func(id string) {
		if id == "" {
			then() // the session was lost
			return
		}

		wait := p.rng.chance(0.5)
		p.lock(file, id, wait, 0 /* tries */, then)
	})
}

// lockTries bounds a process's attempts to take a contended lock.
const lockTries = 40

// lock is the first step of increment. It requests the lock until it is granted or the process
// gives up. open is the stateid of the counter's open.
func (p *clientProcess) lock(file *simFile, open string, wait bool, tries int, then func()) {
	world := p.client.world
	retry := func() {
		if p.generation != p.client.session.generation || p.client.session.id == "" {
			then() // the open was lost with its session
			return
		}
		p.lock(file, open, wait, tries+1, then)
	}

	var sent int64
	var seq uint32
	p.stateful(cacheReply, func(args *compound) {
		// A retransmission gets its original reply, so it keeps its original time.
		if seq != p.seq+1 {
			seq = p.seq + 1
			sent = world.now
		}
		world.oracle.claims(p, file)
		p.appendLock(args, file, open, wait)
	}, func(reply *results) {
		reply.skip(opPutFH, opLock)
		switch reply.last {
		case stOK:
			id := string(reply.Fixed(stateIDBytes))
			if status := reply.check(); status != stOK {
				p.unexpected("LOCK", status)
				return
			}

			p.locks[file.fh] = id
			world.oracle.locked(p, file)
			if world.err == nil {
				p.readCounter(file, then)
			}
		case stDenied, stGrace:
			switch {
			case reply.last == stGrace:
				world.oracle.deferred(p, file)
			case wait:
				world.oracle.held(p, file, sent) // the lock may be granted before the process asks again
			default:
				world.oracle.denied(p, file, sent)
			}

			// The final reads never give up: no active client holds the lock then, so it becomes
			// free when an absent holder's lease expires.
			mayGiveUp := tries == lockTries || !world.working
			if world.oracle.readingBack || !mayGiveUp {
				world.after(p.rng.between(2*msec, 60*msec), retry)
				return
			}

			if wait {
				// The server is not told that the process stops waiting, and may still reserve the
				// lock for it.
				world.oracle.released(p, file)
				world.oracle.deserted[file.fh] = true
			}
			then()
		case stLost:
			then()
		default:
			p.unexpected("LOCK", reply.last)
		}
	})
}

// appendLock appends PUTFH and LOCK for a counter.
func (p *clientProcess) appendLock(args *compound, file *simFile, open string, wait bool) {
	args.putFH(file.fh).op(opLock)
	if wait {
		args.Uint32(blockingWriteLock)
	} else {
		args.Uint32(writeLock)
	}
	args.Bool(false) // no reclaim
	args.Uint64(0)   // offset
	args.Uint64(counterBytes)

	if lock := p.locks[file.fh]; lock != "" {
		args.Bool(false) // an existing lock-owner
		args.Fixed([]byte(lock))
		args.Uint32(0) // seqid
		return
	}

	args.Bool(true) // a new lock-owner
	args.Uint32(0)  // seqid of the open-owner
	args.Fixed([]byte(open))
	args.Uint32(0) // seqid of the lock-owner
	args.Uint64(p.client.session.clientID)
	args.String(fmt.Sprintf("locker %d", p.num))
}

// readCounter reads a locked counter, and continues with writeCounter.
func (p *clientProcess) readCounter(file *simFile, then func()) {
	p.stateful(noCache, func(args *compound) {
		args.putFH(file.fh).op(opRead)
		args.Fixed([]byte(p.locks[file.fh]))
		args.Uint64(0) // offset
		args.Uint32(counterBytes)
	}, func(reply *results) {
		reply.skip(opPutFH, opRead)
		if reply.last == stLost {
			then()
			return
		}

		reply.Bool() // end of file
		data := reply.Opaque(counterBytes)
		if status := reply.check(); status != stOK {
			p.unexpected("READ under a lock", status)
			return
		}

		// A counter that was never written is empty, and counts as zero.
		var whole [counterBytes]byte
		copy(whole[:], data)
		p.writeCounter(file, binary.BigEndian.Uint64(whole[:])+1, then)
	})
}

// writeCounter writes a locked counter, and then unlocks it.
func (p *clientProcess) writeCounter(file *simFile, value uint64, then func()) {
	raised := p.client.world.oracle.raising(p, file, value)
	p.write4(file.fh, p.locks[file.fh], 0, binary.BigEndian.AppendUint64(nil, value), func(status nfsStatus) {
		switch status {
		case stOK:
			if raised() {
				p.unlock(file, then)
			}
		case stLost:
			then()
		default:
			p.unexpected("WRITE under a lock", status)
		}
	})
}

func (p *clientProcess) unlock(file *simFile, then func()) {
	p.client.world.oracle.unlocking(p, file)
	p.stateful(cacheReply, func(args *compound) {
		args.putFH(file.fh).op(opLockU)
		args.Uint32(writeLock)
		args.Uint32(0) // seqid
		args.Fixed([]byte(p.locks[file.fh]))
		args.Uint64(0) // offset
		args.Uint64(counterBytes)
	}, func(reply *results) {
		reply.skip(opPutFH, opLockU)
		switch reply.last {
		case stOK:
			p.locks[file.fh] = string(reply.Fixed(stateIDBytes))
			p.client.world.oracle.released(p, file)
		case stLost: // the lock is gone with the session
		default:
			p.unexpected("LOCKU", reply.last)
			return
		}
		then()
	})
}

// locked records that a client was granted the lock. No other client that can still rely on its
// lease may hold it. NFSv3 clients have no lease and keep their locks.
func (o *oracle) locked(process *clientProcess, file *simFile) {
	current := o.holders[file.fh]
	if current == nil {
		current = &holder{written: map[uint64]bool{}}
		o.holders[file.fh] = current
	}

	if current.process != nil && current.process != process {
		owner := current.process.client
		if owner.v3 || owner.session.protects(current.generation) {
			o.world.fail("client %d gets the lock of %s while client %d holds it",
				process.client.num, file.name, current.process.client.num)
		}
	}

	current.process = process
	current.generation = process.generation
}

// raising is called before a client writes a counter under the lock, and raised when the write is
// acknowledged. raised reports whether the value is unique, and higher than all that had been
// acknowledged before the write. Higher ones may precede its reply, if that outlasts the lease.
func (o *oracle) raising(process *clientProcess, file *simFile, value uint64) (raised func() bool) {
	current := o.holders[file.fh]
	before := current.value
	return func() bool {
		if value <= before || current.written[value] {
			o.world.fail("client %d writes %d to %s under the lock; %d was written before",
				process.client.num, value, file.name, max(before, value))
			return false
		}
		current.value = max(current.value, value)
		current.written[value] = true
		return true
	}
}

// unlocking records that a client is about to release the lock.
func (o *oracle) unlocking(process *clientProcess, file *simFile) {
	if current := o.holders[file.fh]; current != nil && current.process == process {
		current.process = nil
	}
}

// Whatever reply it received, a process may hold a lock from the time it requests the lock until it
// knows that it does not hold it, or until its client's session is replaced. A denial is valid only
// if such a process exists.

const stillClaimed = math.MaxInt64

// claims records that a process is requesting the lock.
func (o *oracle) claims(process *clientProcess, file *simFile) {
	if o.claimed[file.fh] == nil {
		o.claimed[file.fh] = map[*clientProcess]int64{}
	}
	o.claimed[file.fh][process] = stillClaimed
}

// released records that a process knows that it does not hold the lock.
func (o *oracle) released(process *clientProcess, file *simFile) {
	o.claimed[file.fh][process] = o.world.now
}

// begins records that a client has a new session and that its previous state is gone.
func (o *oracle) begins(client *simClient) {
	for _, claimed := range o.claimed {
		for process, until := range claimed {
			if process.client == client && until == stillClaimed {
				claimed[process] = o.world.now
			}
		}
	}
}

// denied records that a request sent at the given time was denied because another process holds the
// lock.
func (o *oracle) denied(process *clientProcess, file *simFile, sent int64) {
	o.released(process, file)
	o.needsHolder(process, file, sent)
}

// deferred records that a request was told to wait for the end of the grace period, which only the
// inherited lock justifies.
func (o *oracle) deferred(process *clientProcess, file *simFile) {
	o.released(process, file)
	if !o.world.inherits || file != &o.tree.counters[0] {
		o.world.fail("client %d has to wait for a grace period to lock %s", process.client.num, file.name)
	}
}

// held checks the denial of a request that waits for the lock, and so keeps its claim. The check is
// skipped once an NFSv4 client has silently stopped waiting, because the lock may be reserved for
// it.
func (o *oracle) held(process *clientProcess, file *simFile, sent int64) {
	if !o.deserted[file.fh] {
		o.needsHolder(process, file, sent)
	}
}

// needsHolder fails the run unless another process may have held the lock since the given time.
func (o *oracle) needsHolder(process *clientProcess, file *simFile, sent int64) {
	for other, until := range o.claimed[file.fh] {
		if other != process && until >= sent {
			return
		}
	}
	o.world.fail("client %d was denied the lock on %s, which no process can be holding", process.client.num, file.name)
}
