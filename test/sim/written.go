package sim

import (
	"encoding/binary"
	"slices"

	"holdfast/internal/nfs/serving"
	"holdfast/internal/wire/xdr"
)

// The size of one file is a register, too. Clients of version 4 get write delegations of it: then
// they set it without telling anybody, and tell the server when they have to return the delegation.
// What they have set counts from then on at which they set it, whoever asks.
var sized = file{name: "sized"}

const (
	writtenPause = 5 * msec // between looks whether a delegation is back
	// hearTimeout is how long a client may take to say how large the file is.
	hearTimeout = 30 * msec

	opGetAttr  = 9
	attrChange = 3
)

// written is a write delegation that a client has.
type written struct {
	id         string
	generation int // of the session
	change     uint64
	// size is what the file has for the client, base what the server has. unsaid are the operations
	// that it does not know of.
	size, base uint64
	unsaid     []unsaid
	// wanted: the server wants it back. returning: the client is about it.
	wanted, returning bool
}

// unsaid is a change that was done when the client had made it, if it is not lost with the client's
// delegation.
type unsaid struct {
	r          *record
	ret, until int64
}

// reliable reports whether the client may go by its write delegation.
func (c *client) reliable(d *written) bool {
	ss := c.session
	return !d.returning && d.generation == ss.generation && ss.id != "" && c.w.now-ss.renewed < int64(c.w.cfg.Lease)
}

// resize sets the size of the file.
func (p *process) resize(then func()) {
	c, o := p.c, &p.c.w.oracle
	if c.awaitWritten(func() { p.resize(then) }) {
		return
	}
	f, d := &o.tree.sized, c.written
	if d == nil {
		c.sizing = true
		p.openSized(f, func() {
			c.sizing = false
			if d := c.written; d != nil && d.wanted {
				c.returnWritten()
			}
			then()
		})
		return
	}
	o.sizes++
	r := o.begin(p, registerKey(f, 0), registerOp{write: true, value: o.sizes})
	o.stamp++
	d.size, d.unsaid = o.sizes, append(d.unsaid, unsaid{r, o.stamp, c.w.now})
	c.w.stats.Unsaid++
	then()
}

// awaitWritten calls again later, and returns true, if the client must not go by its write
// delegation now, or nobody knows yet whether it gets one.
func (c *client) awaitWritten(again func()) bool {
	d := c.written
	if d != nil && !c.reliable(d) {
		c.returnWritten()
	} else if !c.sizing {
		return false
	}
	c.w.after(writtenPause, again)
	return true
}

// openSized opens the file, which may give a write delegation, sets its size, and closes it.
func (p *process) openSized(f *file, then func()) {
	c, o := p.c, &p.c.w.oracle
	var clientID uint64
	p.compound(true, func(b *compound) {
		clientID = c.session.clientID
		b.putFH(o.tree.root).op(opOpen)
		b.Uint32(0)
		b.Uint32(3) // a delegation is welcome
		b.Uint32(0)
		b.Uint64(clientID)
		b.String(p.owner())
		b.Uint32(0) // no create
		b.Uint32(0) // CLAIM_NULL
		b.String(f.name)
		b.getSize()
	}, func(r *results) {
		r.next(opPutFH)
		id := r.openResult()
		change, size := r.size()
		switch st := r.check(); st {
		case stOK:
		case stLost:
			then()
			return
		case stDelay:
			c.w.after(20*msec, func() { p.openSized(f, then) })
			return
		default:
			p.unexpected("OPEN "+f.name, st)
			return
		}
		d := &written{id: r.delegation, generation: p.generation, change: change, size: size, base: size}
		if d.id != "" {
			c.written = d
		}
		p.opens[f.fh] = id
		o.sizes++
		size = o.sizes
		h := o.begin(p, registerKey(f, 0), registerOp{write: true, value: size})
		p.setSize(f, id, size, func(st status) {
			d.size, d.base = size, size
			p.changed(h, "SETATTR "+f.name, registerOp{}, func() { p.close(f, then) })(st)
		})
	})
}

func (p *process) setSize(f *file, id string, size uint64, done func(st status)) {
	p.stateful(true, func(b *compound) {
		b.putFH(f.fh).op(opSetAttr)
		b.Fixed([]byte(id))
		b.Uint32(1)
		b.Uint32(1 << attrSize)
		b.Opaque(binary.BigEndian.AppendUint64(nil, size))
	}, func(r *results) {
		r.next(opPutFH)
		done(r.next(opSetAttr))
	})
}

// measure asks for the size of the file.
func (p *process) measure(then func()) {
	c, o := p.c, &p.c.w.oracle
	f := &o.tree.sized
	if c.written != nil {
		if !c.awaitWritten(func() { p.measure(then) }) {
			o.begin(p, registerKey(f, 0), registerOp{}).end(registerOp{value: c.written.size})
			then()
		}
		return
	}
	r := o.begin(p, registerKey(f, 0), registerOp{})
	got := func(size uint64, st status) {
		switch st {
		case stOK:
			if c.vague {
				r.drop()
			} else {
				r.end(registerOp{value: size})
			}
		case stLost:
			r.drop()
		case stDelay:
			r.drop()
			c.w.after(20*msec, func() { p.measure(then) })
			return
		default:
			p.unexpected("GETATTR "+f.name, st)
			return
		}
		then()
	}
	if c.v3 {
		p.call3(1, func(e *xdr.Encoder) { e.String(f.fh) }, func(st status, d *xdr.Decoder) {
			d.Fixed(20) // type, mode, links, user, group
			size := d.Uint64()
			if st == stOK && d.Err() != nil {
				st = stMalformed
			}
			got(size, st)
		})
		return
	}
	p.compound(false, func(b *compound) { b.putFH(f.fh).getSize() }, func(r *results) {
		r.next(opPutFH)
		_, size := r.size()
		got(size, r.check())
	})
}

func (c *compound) getSize() {
	c.op(opGetAttr)
	c.Uint32(1)
	c.Uint32(1<<attrChange | 1<<attrSize)
}

func (r *results) size() (change, size uint64) {
	if r.next(opGetAttr) != stOK {
		return 0, 0
	}
	for range r.Count(8, 4) {
		r.Uint32()
	}
	r.Uint32()
	return r.Uint64(), r.Uint64()
}

// returnWritten tells the server what it does not know, and returns the write delegation.
func (c *client) returnWritten() {
	d, f := c.written, &c.w.oracle.tree.sized
	if d.wanted = true; d.returning || c.sizing {
		return
	}
	d.returning = true
	save := func(next func()) {
		if d.generation == c.session.generation {
			c.returner.renew() // it may not have had anything to do in this session
		}
		if len(d.unsaid) == 0 {
			next()
			return
		}
		c.returner.setSize(f, d.id, d.size, func(st status) {
			switch st {
			case stOK:
				for _, u := range d.unsaid {
					u.r.end(registerOp{})
					u.r.ret, u.r.until = u.ret, u.until
				}
			case stLost, stBadStateID, stDelegRevoked:
				c.loseWritten(d)
			default:
				c.returner.unexpected("SETATTR "+f.name, st)
				return
			}
			next()
		})
	}
	forget := func(next func()) { c.written = nil; next() }
	c.returns = append(c.returns, returned{before: save}, returned{f.fh, d.id, opDelegReturn, nil}, returned{f.fh, d.id, opFreeStateID, nil}, returned{before: forget})
	c.giveBack()
}

// loseWritten: the client was away for so long that it has lost the delegation, and with it what it
// had not said. Somebody may have heard of it: so the size may go back to what it was.
func (c *client) loseWritten(d *written) {
	o := &c.w.oracle
	for _, u := range d.unsaid {
		u.r.lost()
	}
	back := o.begin(c.returner, registerKey(&o.tree.sized, 0), registerOp{write: true, value: d.base})
	back.call, back.at = d.unsaid[0].r.call, d.unsaid[0].r.at
	back.lost()
	d.unsaid = nil
	c.w.stats.Forgotten++
}

// hear asks clients what a request has to know, in place of gateway.Gateway.Hear.
func (l *life) hear(req *serving.Request, again func()) {
	q := l.gate.Inquire(&req.Request)
	if q == nil {
		again()
		return
	}
	left := len(q.Ask)
	over := false
	conclude := func() {
		if !over {
			over = true
			if left > 0 {
				l.w.vague[req.Call.XID] = true // as for a holder without a connection
			}
			l.gate.Conclude(q, func() { l.after(0, again) })
		}
	}
	for i := range q.Ask {
		one := &q.Ask[i]
		if !l.connected(uint64(one.Client)) {
			q.Absent(one)
			l.w.vague[req.Call.XID] = true // these clients keep to themselves what Linux would not
			left--
			continue
		}
		l.askSize(uint64(one.Client), func(change, size uint64) {
			if !over {
				q.Heard(one, change, size)
				l.w.stats.Heard++
			}
			if left--; left == 0 {
				conclude()
			}
		})
	}
	d := int64(0)
	if left > 0 {
		d = hearTimeout
	}
	l.after(d, conclude)
}

// connected reports whether a client has a connection to this process.
func (l *life) connected(id uint64) bool {
	return slices.ContainsFunc(l.serve.conns, func(k *conn) bool { return k.client.session.clientID == id })
}

// askSize asks a client how large the file is of which it has a write delegation.
func (l *life) askSize(id uint64, heard func(change, size uint64)) {
	w, from := l.w, station(l.n.id)
	for _, c := range w.clients {
		if c.session.clientID != id || w.net.blocked(from, c.station()) || w.net.blocked(c.station(), from) {
			continue
		}
		w.after(w.net.delay(from, c.station()), func() {
			d := c.written
			if c.sleeping || d == nil || d.generation != c.session.generation {
				return
			}
			change, size := d.change, d.size
			if len(d.unsaid) > 0 {
				change++
			}
			l.after(w.net.delay(c.station(), from), func() { heard(change, size) })
		})
	}
}
