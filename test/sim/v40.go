package sim

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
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
	switch m := w.cfg.Mutation; {
	case num == 0 || w.rack != nil:
		return false
	case m == ForgetXIDs || m == ForgetOwners:
		return true
	case m != NoMutation:
		return false
	}
	return w.stream("minor 0").chance(0.5) && w.stream("minor 0", uint64(num)).chance(0.6)
}

// setClientID establishes the client ID.
func (ss *session) setClientID() {
	c := newCompound().op(opSetClientID)
	c.minorVersion(0)
	c.Uint64(ss.verifier)
	c.String(fmt.Sprintf("client %d", ss.c.num))
	c.Uint32(0x40000000)
	c.String("tcp")
	c.String("0.0.0.0.0.0")
	c.Uint32(0)
	ss.c.send(rpc.ProgNFS, 4, 1, c.Bytes(), func(b []byte) {
		r := parseResults(b)
		if st := r.next(opSetClientID); st != stOK {
			ss.retry("SETCLIENTID", st, ss.setClientID)
			return
		}
		ss.clientID = r.Uint64()
		c := newCompound().op(opSetClientIDConfirm)
		c.minorVersion(0)
		c.Uint64(ss.clientID)
		c.Uint64(r.Uint64())
		began := ss.c.w.now
		ss.c.send(rpc.ProgNFS, 4, 1, c.Bytes(), func(b []byte) {
			if st := parseResults(b).next(opSetClientIDConfirm); st != stOK {
				ss.retry("SETCLIENTID_CONFIRM", st, ss.setClientID) // the record may have expired
				return
			}
			ss.established(fmt.Sprint(ss.clientID), began)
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

// call40 is inSession for NFSv4.0.
func (p *process) call40(changes bool, build func(c *compound), done func(r *results)) {
	w, ss := p.c.w, p.c.session
	p.renew()
	q := &request40{compound: newCompound(), generation: ss.generation}
	q.client = p.c
	q.minorVersion(0)
	q.renews = w.now-ss.renewed > int64(w.cfg.Lease)*2/3
	if q.renews {
		q.op(opRenew).Uint64(ss.clientID)
	}
	build(q.compound)
	p.number(q)
	if changes && q.stateOp == 0 && w.chaos && w.faults.Weights[faultClientDrop] > 0 && p.rng.chance(0.05) {
		p.c.doomed = p.c.xid + 1 // only the XID identifies its retransmission
	}
	p.exchange40(q, func(reply []byte, r *results) {
		if r.last == stLost || len(q.advance) == 0 {
			done(r)
			return
		}
		// An owner is recorded from its first successful OPEN on. A delayed request runs again.
		if recorded := r.all == stOK || p.owners.confirmed != ""; recorded && p.rng.chance(0.1) && r.all != stDelay {
			p.repeat40(q, reply, func() { p.confirm40(q, r, done) }, done)
		} else {
			p.confirm40(q, r, done)
		}
	})
}

// number fills in the sequence numbers, which the workload leaves zero.
func (p *process) number(q *request40) {
	use := func(seqid *uint32, at int) {
		q.PutUint32(q.stateAt+at, *seqid)
		q.advance = append(q.advance, seqid)
	}
	word := func(at int) uint32 { return binary.BigEndian.Uint32(q.Bytes()[q.stateAt+at:]) }
	switch o := &p.owners; q.stateOp {
	case opOpen:
		q.PutUint32(q.stateAt+4, word(4)&3) // there are no wishes about delegations
		use(&o.open, 0)
	case opClose:
		use(&o.open, 0)
	case opOpenConfirm:
		use(&o.open, stateIDBytes)
	case opLockU:
		use(&o.lock, unlockSeqAt)
	case opLock:
		if newOwner := word(lockerAt) != 0; newOwner {
			use(&o.open, lockerAt+4)
			use(&o.lock, lockerAt+8+stateIDBytes)
		} else {
			use(&o.lock, lockerAt+4+stateIDBytes)
		}
	}
}

// exchange40 sends a request until it has been executed or the client ID is lost.
func (p *process) exchange40(q *request40, done func(reply []byte, r *results)) {
	w, ss := p.c.w, p.c.session
	began := w.now
	ss.send40(q, func(b []byte) {
		r := parseResults(b)
		answered := r.left
		switch {
		case q.generation != ss.generation:
			r = &results{last: stLost}
		case r.all == stExpired:
			ss.lost(q.generation, r.all)
			r = &results{last: stLost}
		case r.all == stDelay && answered == 1:
			w.after(20*msec, func() { p.exchange40(q, done) })
			return
		case q.renews:
			r.next(opRenew)
		}
		reached := r.last != stLost && q.stateOp != 0 && answered >= int(q.stateIndex)
		if reached || (q.renews && r.last == stOK) {
			ss.renewed = max(ss.renewed, began)
		}
		if !reached {
			q.advance = nil
		}
		for _, seqid := range q.advance {
			*seqid++ // the errors that would not advance it fail the run
		}
		done(b, r)
	})
}

// send40 sends a request. The end of a lease frees the removed files that the client had open, and
// PUTFH then fails before any operation can report the expiry. So a client whose lease may have
// ended follows NFS4ERR_STALE with RENEW, and takes that reply instead if it reports the expiry.
func (ss *session) send40(q *request40, done func(reply []byte)) {
	w := ss.c.w
	ss.c.send(rpc.ProgNFS, 4, 1, q.Bytes(), func(reply []byte) {
		if parseResults(reply).all != stStale || w.now-ss.renewed < int64(w.cfg.Lease) {
			done(reply)
			return
		}
		c := newCompound().op(opRenew)
		c.minorVersion(0)
		c.Uint64(ss.clientID)
		ss.c.send(rpc.ProgNFS, 4, 1, c.Bytes(), func(renewal []byte) {
			if parseResults(renewal).all == stExpired {
				reply = renewal
			}
			done(reply)
		})
	})
}

// repeat40 sends an owner's last request again under a new XID, perhaps to another leader. The
// owner's record must supply the same reply.
func (p *process) repeat40(q *request40, first []byte, then func(), lost func(r *results)) {
	w := p.c.w
	again := *q
	again.advance = nil
	w.after(p.rng.Int64N(200*msec), func() {
		p.exchange40(&again, func(second []byte, r *results) {
			w.stats.Repeated++
			switch {
			case r.last == stLost:
				lost(r)
			case bytes.Equal(first, second), r.all == stStale: // a CLOSE may free its file
				then()
			default:
				w.fail("client %d: operation %d gets another reply when it is repeated:\n%x\n%x", p.c.num, q.stateOp, first, second)
			}
		})
	})
}

// confirm40 sends OPEN_CONFIRM if the reply to an OPEN asks for it, and puts the confirmed stateid
// into that reply.
func (p *process) confirm40(q *request40, r *results, done func(r *results)) {
	if q.stateOp != opOpen || r.all != stOK {
		done(r)
		return
	}
	ahead := results{Decoder: xdr.NewDecoder(r.Rest()), left: r.left}
	ahead.next(opPutFH)
	result := ahead.Rest()[8:]
	if binary.BigEndian.Uint32(result[openFlagsAt:])&openNeedsConfirm == 0 {
		done(r)
		return
	}
	id, fh := ahead.openResult(), ahead.getFH()
	p.stateful(true, func(c *compound) {
		c.putFH(fh).op(opOpenConfirm)
		c.Fixed([]byte(id))
		c.Uint32(0)
	}, func(confirmed *results) {
		switch st := confirmed.skip(opPutFH, opOpenConfirm); st {
		case stOK:
			p.owners.confirmed = string(confirmed.Fixed(stateIDBytes))
			r.Decoder = xdr.NewDecoder(bytes.Replace(r.Rest(), []byte(id), []byte(p.owners.confirmed), 1))
			done(r)
		case stLost:
			done(confirmed)
		default:
			p.unexpected("OPEN_CONFIRM", st)
		}
	})
}

// noReplies is a reply cache that records nothing (ForgetXIDs).
type noReplies struct{}

// Record implements nfs4.ReplyCache.
func (noReplies) Record(_ *volume.Tx, _ *volume.Request, _ *xdr.Encoder, run func() []byte) { run() }
