package sim

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// In half of the runs, some clients use NFSv4.0 in place of 4.1. They do the same work and are
// subject to the same checks. Their client ID stands in for the session, and this file adds what
// SEQUENCE otherwise provides: the sequence numbers of owners, OPEN_CONFIRM and RENEW.

const (
	opOpenConfirm        = 20
	opRenew              = 30
	opSetClientID        = 35
	opSetClientIDConfirm = 36

	// These are offsets in OPEN4resok, and in the arguments of LOCK and LOCKU.
	openFlagsAt = stateIDBytes + 20
	lockerAt    = 24
	unlockSeqAt = 4

	openNeedsConfirm = 2
)

// speaks40 reports whether a client that does not use NFSv3 uses NFSv4.0. The first one makes the
// tree, and never does.
func (w *World) speaks40(num int) bool {
	switch mutation := w.cfg.Mutation; {
	case num == 0 || w.rack != nil:
		return false
	case mutation == ForgetXIDs || mutation == ForgetOwners:
		return true
	case mutation != NoMutation:
		return false
	}
	// The first draw is the same for all clients of a run, and the second is the client's own.
	return w.stream("minor 0").chance(0.5) && w.stream("minor 0", uint64(num)).chance(0.6)
}

// setClientID establishes the client ID.
func (ss *clientSession) setClientID() {
	args := newCompound().op(opSetClientID)
	args.minorVersion(0)
	args.Uint64(ss.verifier)
	args.String(fmt.Sprintf("client %d", ss.client.num))
	args.Uint32(callbackProgram)
	args.String("tcp")
	args.String("0.0.0.0.0.0") // the callback address is unused, because recalls are delivered directly
	args.Uint32(0)             // callback identifier

	ss.client.sendCompound(args.Bytes(), func(data []byte) {
		reply := parseResults(data)
		if status := reply.next(opSetClientID); status != stOK {
			ss.retry("SETCLIENTID", status, ss.setClientID)
			return
		}

		ss.clientID = reply.Uint64()
		args := newCompound().op(opSetClientIDConfirm)
		args.minorVersion(0)
		args.Uint64(ss.clientID)
		args.Uint64(reply.Uint64()) // the server's verifier

		began := ss.client.world.now
		ss.client.sendCompound(args.Bytes(), func(data []byte) {
			if status := parseResults(data).next(opSetClientIDConfirm); status != stOK {
				ss.retry("SETCLIENTID_CONFIRM", status, ss.setClientID) // the record may have expired
				return
			}
			ss.established(fmt.Sprint(ss.clientID), began) // the client ID stands in for a session ID
		})
	})
}

// owners40 holds the sequence numbers of a process's open-owner and lock-owner.
type owners40 struct {
	open, lock uint32
	confirmed  string // the stateid that OPEN_CONFIRM returned
}

// request40 is a COMPOUND of minor version 0.
type request40 struct {
	*compound
	generation int
	renews     bool // it begins with RENEW
	// advance lists the sequence numbers that it uses.
	advance []*uint32
}

// call40 builds and sends an NFSv4.0 request, with a RENEW if the lease is running out. changes
// says that the request must not be executed twice.
func (p *clientProcess) call40(changes bool, build func(args *compound), done func(reply *results)) {
	world := p.client.world
	session := p.client.session
	p.renew()

	req := &request40{compound: newCompound(), generation: session.generation}
	req.client = p.client
	req.minorVersion(0)
	req.renews = world.now-session.renewed > int64(world.cfg.Lease)*2/3
	if req.renews {
		req.op(opRenew).Uint64(session.clientID)
	}

	build(req.compound)
	p.number(req)

	dropsReplies := world.chaos && world.faults.Weights[faultClientDrop] > 0
	unsequenced := changes && req.stateOp == 0
	if unsequenced && dropsReplies && p.rng.chance(0.05) {
		p.client.doomedXID = p.client.xid + 1 // only the XID identifies its retransmission
	}

	p.exchange40(req, func(raw []byte, reply *results) {
		if reply.last == stLost || len(req.advance) == 0 {
			done(reply)
			return
		}

		// Some requests are repeated to check the server's record of the owner's last reply. That
		// record exists from the owner's first successful OPEN on, and a delayed request would run
		// again.
		recorded := reply.all == stOK || p.owners.confirmed != ""
		if recorded && p.rng.chance(0.1) && reply.all != stDelay {
			p.repeat40(req, raw, func() { p.confirm40(req, reply, done) }, done)
		} else {
			p.confirm40(req, reply, done)
		}
	})
}

// number fills in the sequence numbers, which the workload leaves zero.
func (p *clientProcess) number(req *request40) {
	use := func(seqid *uint32, at int) {
		req.PutUint32(req.stateAt+at, *seqid)
		req.advance = append(req.advance, seqid)
	}
	word := func(at int) uint32 { return binary.BigEndian.Uint32(req.Bytes()[req.stateAt+at:]) }

	owners := &p.owners
	switch req.stateOp {
	case opOpen:
		// NFSv4.0 has no wishes about delegations.
		const accessAt = 4
		req.PutUint32(req.stateAt+accessAt, word(accessAt)&shareBoth)
		use(&owners.open, 0)
	case opClose:
		use(&owners.open, 0)
	case opOpenConfirm:
		use(&owners.open, stateIDBytes)
	case opLockU:
		use(&owners.lock, unlockSeqAt)
	case opLock:
		// A flag is followed by the open's seqid, a stateid and the lock's seqid for a new
		// lock-owner, and by only the last two otherwise.
		if newOwner := word(lockerAt) != 0; newOwner {
			use(&owners.open, lockerAt+4)
			use(&owners.lock, lockerAt+8+stateIDBytes)
		} else {
			use(&owners.lock, lockerAt+4+stateIDBytes)
		}
	}
}

// exchange40 sends a request until it has been executed or the client ID is lost.
func (p *clientProcess) exchange40(req *request40, done func(raw []byte, reply *results)) {
	world := p.client.world
	session := p.client.session
	began := world.now
	session.send40(req, func(raw []byte) {
		reply := parseResults(raw)
		answered := reply.left
		switch {
		case req.generation != session.generation:
			reply = &results{last: stLost}
		case reply.all == stExpired:
			session.lost(req.generation, reply.all)
			reply = &results{last: stLost}
		case reply.all == stDelay && answered == 1: // nothing was executed
			world.after(20*msec, func() { p.exchange40(req, done) })
			return
		case req.renews:
			reply.next(opRenew)
		}

		// Sequence numbers advance only if the server got as far as the operation that has them.
		reached := reply.last != stLost && req.stateOp != 0 && answered >= int(req.stateIndex)
		if reached || (req.renews && reply.last == stOK) {
			session.renewed = max(session.renewed, began)
		}

		if !reached {
			req.advance = nil
		}
		for _, seqid := range req.advance {
			*seqid++ // the errors that would not advance it fail the run
		}
		done(raw, reply)
	})
}

// send40 sends a request. The end of a lease frees the removed files that the client had open, and
// PUTFH then fails before any operation can report the expiry. So a client whose lease may have
// ended follows NFS4ERR_STALE with RENEW, and takes that reply instead if it reports the expiry.
func (ss *clientSession) send40(req *request40, done func(reply []byte)) {
	ss.client.sendCompound(req.Bytes(), func(raw []byte) {
		if parseResults(raw).all != stStale || ss.withinLease() {
			done(raw)
			return
		}

		args := newCompound().op(opRenew)
		args.minorVersion(0)
		args.Uint64(ss.clientID)
		ss.client.sendCompound(args.Bytes(), func(renewal []byte) {
			if parseResults(renewal).all == stExpired {
				raw = renewal
			}
			done(raw)
		})
	})
}

// repeat40 sends an owner's last request again under a new XID, perhaps to another leader. The
// owner's record must supply the same reply.
func (p *clientProcess) repeat40(req *request40, first []byte, then func(), lost func(reply *results)) {
	world := p.client.world
	again := *req
	again.advance = nil // the first reply has advanced the sequence numbers

	world.after(p.rng.Int64N(200*msec), func() {
		p.exchange40(&again, func(second []byte, reply *results) {
			world.stats.Repeated++
			switch {
			case reply.last == stLost:
				lost(reply)
			case bytes.Equal(first, second) || reply.all == stStale: // a CLOSE may free its file
				then()
			default:
				world.fail("client %d: operation %d gets another reply when it is repeated:\n%x\n%x",
					p.client.num, req.stateOp, first, second)
			}
		})
	})
}

// confirm40 sends OPEN_CONFIRM if the reply to an OPEN asks for it, and puts the confirmed stateid
// into that reply.
func (p *clientProcess) confirm40(req *request40, reply *results, done func(reply *results)) {
	if req.stateOp != opOpen || reply.all != stOK {
		done(reply)
		return
	}

	// A second decoder leaves the reply unread for done.
	ahead := results{Decoder: xdr.NewDecoder(reply.Rest()), left: reply.left}
	ahead.next(opPutFH)
	result := ahead.Rest()[8:] // after the operation's number and status
	if binary.BigEndian.Uint32(result[openFlagsAt:])&openNeedsConfirm == 0 {
		done(reply)
		return
	}

	id := ahead.openResult()
	fh := ahead.getFH()
	p.stateful(cacheReply, func(args *compound) {
		args.putFH(fh).op(opOpenConfirm)
		args.Fixed([]byte(id))
		args.Uint32(0) // seqid
	}, func(confirmed *results) {
		switch status := confirmed.skip(opPutFH, opOpenConfirm); status {
		case stOK:
			p.owners.confirmed = string(confirmed.Fixed(stateIDBytes))
			reply.Decoder = xdr.NewDecoder(bytes.Replace(reply.Rest(), []byte(id), []byte(p.owners.confirmed), 1))
			done(reply)
		case stLost:
			done(confirmed)
		default:
			p.unexpected("OPEN_CONFIRM", status)
		}
	})
}

// noReplies is a reply cache that records nothing (ForgetXIDs).
type noReplies struct{}

// Record implements nfs4.ReplyCache.
func (noReplies) Record(_ *volume.Tx, _ *volume.Request, _ *xdr.Encoder, run func() []byte) { run() }
