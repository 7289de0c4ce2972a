package sim

import (
	"encoding/binary"
	"slices"

	"holdfast/internal/nfs/serving"
	"holdfast/internal/wire/xdr"
)

// sized is a file whose size also acts as a register. NFSv4 clients get write delegations on it,
// change the size locally, and inform the server when they have to return the delegation. For every
// observer, a change takes effect at the time that the client made it.
var sized = file{name: "sized"}

const (
	writtenPause = 5 * msec // polling interval while a delegation is being returned
	// sizeQueryTimeout is how long a client may take to report the file's size.
	sizeQueryTimeout = 30 * msec

	opGetAttr  = 9
	attrChange = 3
)

// written is a write delegation held by a client.
type written struct {
	id         string
	generation int // of the session
	change     uint64
	// size is the file's size on the client, and base is its size on the server. localChange lists
	// the operations that the server has not seen.
	size, base  uint64
	localChange []localChange
	// wanted is set if the server has recalled the delegation. returning is set while the client is
	// returning it.
	wanted, returning bool
}

// localChange is a change that takes effect when the client makes it, unless it is lost with the
// client's delegation.
type localChange struct {
	r          *record
	ret, until int64
}

// reliable reports whether the client may rely on its write delegation.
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
	d.size, d.localChange = o.sizes, append(d.localChange, localChange{r, o.stamp, c.w.now})
	c.w.stats.Unsaid++
	then()
}

// awaitWritten schedules again and returns true if the client cannot rely on its write delegation
// now, or does not know yet whether it will get one.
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

// openSized opens the file, which may grant a write delegation, sets its size, and closes it.
func (p *process) openSized(f *file, then func()) {
	c, o := p.c, &p.c.w.oracle
	var clientID uint64
	p.compound(true, func(b *compound) {
		clientID = c.session.clientID
		b.putFH(o.tree.root).op(opOpen)
		b.Uint32(0)
		b.Uint32(3) // a delegation is accepted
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

// returnWritten sends the local changes to the server and returns the write delegation.
func (c *client) returnWritten() {
	d, f := c.written, &c.w.oracle.tree.sized
	if d.wanted = true; d.returning || c.sizing {
		return
	}
	d.returning = true
	save := func(next func()) {
		if d.generation == c.session.generation {
			c.returner.renew() // it may not have been used in this session yet
		}
		if len(d.localChange) == 0 {
			next()
			return
		}
		c.returner.setSize(f, d.id, d.size, func(st status) {
			switch st {
			case stOK:
				for _, u := range d.localChange {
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

// loseWritten handles a client that was absent long enough to lose its delegation and its local
// changes. Other clients may have seen those changes, so the size is allowed to revert.
func (c *client) loseWritten(d *written) {
	o := &c.w.oracle
	for _, u := range d.localChange {
		u.r.lost()
	}
	back := o.begin(c.returner, registerKey(&o.tree.sized, 0), registerOp{write: true, value: d.base})
	back.call, back.at = d.localChange[0].r.call, d.localChange[0].r.at
	back.lost()
	d.localChange = nil
	c.w.stats.Forgotten++
}

// hear queries clients for the information that a request needs, in place of
// gateway.Gateway.RunCallbacks.
func (l *serverProcess) hear(req *serving.Request, again func()) {
	q := l.gate.StartInquiry(&req.Request)
	if q == nil {
		again()
		return
	}
	left := len(q.Holders)
	over := false
	conclude := func() {
		if !over {
			over = true
			if left > 0 {
				l.w.vague[req.Call.XID] = true // as for a holder without a connection
			}
			l.gate.FinishInquiry(q, func() { l.after(0, again) })
		}
	}
	for i := range q.Holders {
		one := &q.Holders[i]
		if !l.connected(uint64(one.Client)) {
			q.RecordUnreachable(one)
			l.w.vague[req.Call.XID] = true // unlike Linux, these clients keep such changes local
			left--
			continue
		}
		l.askSize(uint64(one.Client), func(change, size uint64) {
			if !over {
				q.RecordAttrs(one, change, size)
				l.w.stats.Heard++
			}
			if left--; left == 0 {
				conclude()
			}
		})
	}
	d := int64(0)
	if left > 0 {
		d = sizeQueryTimeout
	}
	l.after(d, conclude)
}

// connected reports whether a client has a connection to this process.
func (l *serverProcess) connected(id uint64) bool {
	return slices.ContainsFunc(l.serve.conns, func(k *conn) bool { return k.client.session.clientID == id })
}

// askSize asks a client for the size of the file on which it holds a write delegation.
func (l *serverProcess) askSize(id uint64, heard func(change, size uint64)) {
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
			if len(d.localChange) > 0 {
				change++
			}
			l.after(w.net.delay(c.station(), from), func() { heard(change, size) })
		})
	}
}
