package sim

import (
	"encoding/binary"
	"fmt"
	"slices"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// shared lists the files that NFSv4 clients read under delegations. While a client holds a
// delegation, it serves reads from its cache. The file's history treats these like any other reads,
// so no write of another value may have been acknowledged in the meantime.
var shared = []file{{name: "shared0", blockBytes: 700, blocks: 1}, {name: "shared1", blockBytes: 6000, blocks: 1}}

// neighborhood is nfs4.Config.Neighborhood. As many unused files lie on each side of the shared
// ones, so that only the writers of those have to wait for delegations.
const neighborhood = 2

// spares returns such files.
func spares(side string) (all []*file) {
	for i := range neighborhood {
		all = append(all, &file{name: fmt.Sprint(side, i)})
	}
	return all
}

const (
	opDelegReturn    = 8
	opBindConn       = 41
	opFreeStateID    = 45
	wantRead         = 0x100
	cbPathDown       = 1
	delegsRevoked    = 0x40
	someStateExpired = 0x10
	stExpired        = 10011
	stBadStateID     = 10025
	stDelegRevoked   = 10087
)

// delegation is a client's delegation of a file.
type delegation struct {
	id         string
	generation int // of the session
	// value is the file's content, if known.
	value uint64
	known bool
}

// ownWrites counts a client's writes to a shared file. They do not recall the client's own
// delegation, even one granted in the meantime, so the file's content is unknown while a write is
// in flight.
type ownWrites struct{ underWay, begun int }

// delegated returns the client's delegation of a file if it may rely on it.
func (c *client) delegated(f *file) *delegation {
	d, ss := c.delegations[f.fh], c.session
	if d == nil || d.generation != ss.generation || ss.id == "" || c.w.now-ss.renewed >= int64(c.w.cfg.Lease) {
		return nil
	}
	return d
}

// readShared reads a shared file, from the cache if the client knows its content.
func (p *process) readShared(f *file, then func()) {
	o := &p.c.w.oracle
	if d := p.c.delegated(f); d != nil && d.known {
		o.begin(p, registerKey(f, 0), registerOp{}).end(registerOp{value: d.value})
		p.c.w.stats.Cached++
		then()
		return
	}
	access := uint32(1) // for reading; a delegation is accepted
	if !p.c.v40 && p.rng.chance(0.2) {
		access |= wantRead
	}
	p.compound(true, func(c *compound) {
		c.putFH(o.tree.root).op(opOpen)
		c.Uint32(0)
		c.Uint32(access)
		c.Uint32(0)
		c.Uint64(p.c.session.clientID)
		c.String(p.owner())
		c.Uint32(0) // no create
		c.Uint32(0) // CLAIM_NULL
		c.String(f.name)
		c.op(opGetFH)
	}, func(r *results) {
		r.next(opPutFH)
		id := r.openResult()
		switch st := r.check(); st {
		case stOK:
		case stLost:
			then()
			return
		default:
			p.unexpected("OPEN "+f.name, st)
			return
		}
		if r.delegation != "" {
			p.c.delegations[f.fh] = &delegation{id: r.delegation, generation: p.generation}
			if access&wantRead == 0 && id[8]&0x80 != 0 {
				p.c.w.stats.Offered++
			}
		}
		p.opens[f.fh] = id
		p.readOpened(f, id, func() { p.close(f, then) })
	})
}

// readOpened reads an open shared file and caches the result under a delegation.
func (p *process) readOpened(f *file, id string, then func()) {
	h := p.c.w.oracle.begin(p, registerKey(f, 0), registerOp{})
	d := p.c.delegated(f)
	before := p.c.writes[f.fh]
	p.stateful(false, func(c *compound) {
		c.putFH(f.fh).op(opRead)
		c.Fixed([]byte(id))
		c.Uint64(0)
		c.Uint32(uint32(f.blockBytes))
	}, func(r *results) {
		r.skip(opPutFH, opRead)
		if r.last == stLost {
			h.drop()
			then()
			return
		}
		r.Bool()
		b := r.Opaque(maxOpaque)
		if st := r.check(); st != stOK {
			p.unexpected("READ "+f.name, st)
			return
		}
		v, ok := valueOf(b, f.blockBytes)
		if p.garbled(ok, "from "+f.name) {
			h.drop()
			then()
			return
		}
		h.end(registerOp{value: v})
		if d != nil && p.c.delegations[f.fh] == d && before.underWay == 0 && p.c.writes[f.fh] == before {
			d.value = v
			d.known = true
		}
		then()
	})
}

// writeShared writes a shared file over any NFS version. The server tells it to retry while other
// clients hold delegations.
func (p *process) writeShared(f *file, then func()) {
	o := &p.c.w.oracle
	o.values++
	value := o.values
	h := o.begin(p, registerKey(f, 0), registerOp{write: true, value: value})
	if d := p.c.delegations[f.fh]; d != nil {
		d.known = false
	}
	own := p.c.writes[f.fh]
	p.c.writes[f.fh] = ownWrites{own.underWay + 1, own.begun + 1}
	done := p.changed(h, "WRITE "+f.name, registerOp{}, func() {
		own := p.c.writes[f.fh]
		p.c.writes[f.fh] = ownWrites{own.underWay - 1, own.begun}
		then()
	})
	var try func()
	try = func() {
		p.write(f, anonymousStateID, 0, contentOf(value, f.blockBytes), func(st status) {
			if st == stDelay {
				p.c.w.after(20*msec, try)
				return
			}
			done(st)
		})
	}
	try()
}

// recalled handles a delegation recall. If the client does not know the delegation yet, the server
// will recall it again, and the result is false.
func (c *client) recalled(id string) (known bool) {
	for _, f := range c.w.oracle.tree.shared {
		if d := c.delegations[f.fh]; d != nil && d.id == id {
			delete(c.delegations, f.fh)
			c.returns = append(c.returns, returned{f.fh, id, opDelegReturn})
			c.giveBack()
			known = true
		}
	}
	return known
}

// returned is a delegation that the client has released, and the way to report that to the server.
type returned struct {
	fh, id string
	op     uint32
}

// giveBack returns delegations one at a time, using a dedicated slot.
func (c *client) giveBack() {
	if c.returning || len(c.returns) == 0 {
		return
	}
	c.returning = true
	one := c.returns[0]
	c.returns = c.returns[1:]
	c.returner.renew() // or its first call in a new session would be dropped as lost
	c.returner.stateful(true, func(b *compound) {
		if one.op == opDelegReturn {
			b.putFH(one.fh)
		}
		b.op(one.op)
		b.Fixed([]byte(one.id))
	}, func(r *results) {
		if one.op == opDelegReturn {
			r.next(opPutFH)
		}
		switch st := r.next(one.op); st {
		case stOK, stLost, stBadStateID, stDelegRevoked:
		default:
			c.returner.unexpected("DELEGRETURN", st)
		}
		c.returning = false
		c.giveBack()
	})
}

// flagged handles the status flags of a SEQUENCE reply.
func (c *client) flagged(flags uint32) {
	if flags&delegsRevoked != 0 {
		for _, f := range c.w.oracle.tree.shared {
			if d := c.delegations[f.fh]; d != nil {
				delete(c.delegations, f.fh) // it does not matter which delegation was revoked
				c.returns = append(c.returns, returned{f.fh, d.id, opDelegReturn}, returned{f.fh, d.id, opFreeStateID})
			}
		}
		c.giveBack()
	}
	if flags&cbPathDown == 0 || c.binding {
		return
	}
	c.binding = true
	b := newCompound().op(opBindConn)
	b.Fixed([]byte(c.session.id))
	b.Uint32(3) // CDFC4_FORE_OR_BOTH
	b.Bool(false)
	c.send(rpc.ProgNFS, 4, 1, b.Bytes(), func([]byte) { c.binding = false })
}

// recall tells clients which delegations to return, in place of nfs4.Leader.Run. If again is set,
// it repeats earlier recalls.
func (l *serverProcess) recall(again bool) {
	front := l.serve.front
	if front == nil || l.phase() != serving.Serving {
		return
	}
	for _, r := range front.Recalls() {
		if slices.Contains(l.serve.recalled, r.ID) && !again {
			continue
		}
		l.serve.recalled = append(l.serve.recalled, r.ID)
		l.callBack(&r)
	}
}

func (l *serverProcess) callBack(r *locks.Recall) {
	w := l.w
	from := station(l.n.id)
	front := l.serve.front
	if r.Offered && w.cfg.Mutation == DisownOffers {
		front.Disowned(r)
		return
	}
	id := string(binary.BigEndian.AppendUint32(nil, r.StateID.Seqid)) + string(r.StateID.Other[:])
	for _, c := range w.clients {
		if c.session.clientID != uint64(r.Client) || w.net.blocked(from, c.station()) {
			continue
		}
		w.after(w.net.delay(from, c.station()), func() {
			// A client that is connected to this leader gets no more replies from an earlier one.
			if !c.sleeping && !c.recalled(id) && c.conn != nil && c.conn.serverProcess == l {
				l.after(w.net.delay(c.station(), from), func() { front.Disowned(r) })
			}
		})
	}
}

// noConflicts is a gateway that recalls no delegations (IgnoreDelegations, ForgetDelegations).
type noConflicts struct{ serving.Gateway }

func (noConflicts) Conflict(*gateway.Request) *nfs4.Conflict { return nil }

// delegationMutant is a program that ignores delegations (IgnoreDelegations), or ignores them for
// some entries after a takeover (ForgetDelegations).
type delegationMutant struct {
	volume.Program
	w *World
	volume.Guard
}

// forgetfulEntries is the number of entries for which a new leader ignores delegations.
const forgetfulEntries = 200

func (h delegationMutant) BreakDelegations(tx *volume.Tx, ino schema.Ino) nfsstatus.Status {
	forgets := func(since uint64) bool { return tx.Index() > since && tx.Index() <= since+forgetfulEntries }
	m := h.w.cfg.Mutation
	if m == IgnoreDelegations || (m == ForgetDelegations && slices.ContainsFunc(h.w.takeovers, forgets)) {
		return nfsstatus.OK
	}
	return h.Guard.BreakDelegations(tx, ino)
}
