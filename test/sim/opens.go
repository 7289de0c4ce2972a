package sim

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Notes are files that never change. Clients open and read them while other clients replace and
// remove them, and in some runs open them with share reservations. The leader grants most of these
// opens without the log, and closes most new notes without it.

const (
	noteNames     = 3
	noteBytes     = 600
	stShareDenied = 10015
)

// notes is the oracle's knowledge of the notes.
type notes struct {
	values map[string]uint64 // by file handle
	open   []*noteOpen
	// closing holds the opens that created notes, from when their CLOSE is sent until it is certain
	// to be in the log.
	closing []*noteOpen
	denying bool    // clients use share reservations in this run
	share   float64 // of all operations
}

func newNotes(w *World) notes {
	rng, m := w.stream("notes"), w.cfg.Mutation
	ns := notes{values: map[string]uint64{}, denying: m == DenyUnsettled || (m == NoMutation && rng.chance(0.3)), share: 0.1}
	if (m >= FreeUnsettled && m <= NeverLogOpens) || (m >= LoseCloses && m <= CloseDoubtful) || (m == NoMutation && w.cfg.Faults == nil && rng.chance(0.15)) {
		ns.share = 0.9
	}
	return ns
}

// noteOpen is an open of a note, from the reply to its OPEN until its CLOSE is sent.
type noteOpen struct {
	p             *process
	generation    int // of the session
	fh, id        string
	access, deny  uint32
	sent, granted int64 // the times of the OPEN and of its reply
	leaders       int   // Stats.Leaders at that time
	logged        bool
	// The rest is for an open that created its note.
	created     bool
	closedUnder int  // Stats.Leaders when the CLOSE was sent
	closed      bool // the CLOSE has been answered
	closeLogged bool // it had an entry of its own
}

// atRisk reports whether the open may have ceased to protect its file: it never reached the log,
// and the leader that granted it may have been gone for a lease period. The margin is for clock
// drift.
func (o *noteOpen) atRisk() bool {
	w := o.p.c.w
	return !o.logged && w.stats.Leaders > o.leaders && w.now-o.sent > int64(w.cfg.Lease)*9/10
}

// held reports whether the open's client can rely on it.
func (o *noteOpen) held() bool {
	w, ss := o.p.c.w, o.p.c.session
	return ss.generation == o.generation && ss.id != "" && w.now-ss.renewed < int64(w.cfg.Lease) && !o.atRisk()
}

// applied notes the opens that a command brings into the log. A leader logs an open that it has
// adopted too late as well, which no longer protects anything.
func (ns *notes) applied(entry []byte) {
	for _, o := range ns.closing {
		o.closeLogged = o.closeLogged || (!o.closed && bytes.Contains(entry, []byte("\x00\x00\x00\x04\x00\x00\x00\x00"+o.id)))
	}
	if len(entry) == 0 || volume.EntryKind(entry[0]) != volume.EntryCommand {
		return
	}
	for _, o := range ns.open {
		// The ID alone also occurs in a slot's reply, which may be logged with another open.
		record := binary.BigEndian.AppendUint64([]byte(o.id[8:]), o.p.c.session.clientID)
		if !o.atRisk() && bytes.Contains(entry, record) {
			o.logged = true
		}
	}
}

// useNote performs one operation on a note.
func (p *process) useNote(then func()) {
	name := fmt.Sprintf("note%d", p.rng.IntN(noteNames))
	switch {
	case p.c.v3 && p.rng.chance(0.3):
		p.call3(12, func(e *xdr.Encoder) { e.String(p.c.w.oracle.tree.root); e.String(name) }, func(st status, _ *xdr.Decoder) {
			if st != stOK && st != stNoEnt {
				p.unexpected("REMOVE "+name, st)
				return
			}
			then()
		})
	case p.c.v3:
		then()
	case p.slot != slotCount-1 && p.rng.chance(0.5):
		p.replaceNote(name, then)
	default:
		p.openNote(name, then)
	}
}

// replaceNote writes a new file and renames it to name. It closes the file before that, or some
// time afterward.
func (p *process) replaceNote(name string, then func()) {
	w := p.c.w
	o := &w.oracle
	o.values++
	value, root := o.values, o.tree.root
	draft := fmt.Sprintf("draft%d", value)
	next := func(what string, st status) bool {
		if st == stLost {
			then()
		} else if st != stOK {
			p.unexpected(what+" "+draft, st)
		}
		return st == stOK
	}
	rename := func(then func()) {
		carried := o.notes.answeredCloses(p.c)
		p.compound(true, func(c *compound) {
			c.putFH(root).op(opSaveFH).named(opRename, draft)
			c.String(name)
		}, func(r *results) {
			if next("RENAME", r.skip(opPutFH, opSaveFH, opRename)) {
				o.notes.closing = slices.DeleteFunc(o.notes.closing, func(x *noteOpen) bool { return !x.mayBeLeft() && slices.Contains(carried, x) })
				then()
			}
		})
	}
	p.createOpen(root, draft, func(st status, fh, id string) {
		if !next("OPEN", st) {
			return
		}
		o.notes.values[fh] = value
		n := &noteOpen{p: p, generation: p.generation, fh: fh, id: id, access: 3, logged: true, created: true}
		p.write4(fh, id, 0, contentOf(value, noteBytes), func(st status) {
			switch {
			case !next("WRITE", st):
			case p.rng.chance(0.7):
				p.closeNote(n, func() { rename(then) })
			default:
				o.notes.open = append(o.notes.open, n)
				rename(func() { p.readNote(n, p.rng.IntN(3), then) })
			}
		})
	})
}

// answeredCloses returns the CLOSEs that the next entry of a client must bring into the log.
func (ns *notes) answeredCloses(c *client) []*noteOpen {
	return slices.DeleteFunc(slices.Clone(ns.closing), func(o *noteOpen) bool { return o.p.c != c || !o.closed })
}

// mayBeLeft reports whether the CLOSE of a new note may have been lost with its leader.
func (o *noteOpen) mayBeLeft() bool { return !o.closeLogged && o.closedUnder != o.p.c.w.stats.Leaders }

// mayLoseReply sometimes makes the client lose its connection with the next request.
func (p *process) mayLoseReply() {
	if w := p.c.w; w.chaos && w.faults.Weights[faultClientDrop] > 0 && p.rng.chance(0.03) {
		p.c.doomed = p.c.xid + 1
	}
}

// openNote opens a note, reads it a few times, and closes it.
func (p *process) openNote(name string, then func()) {
	w := p.c.w
	ns := &w.oracle.notes
	o := &noteOpen{p: p, access: 1 + 2*uint32(p.rng.IntN(2)), sent: w.now, leaders: w.stats.Leaders}
	// The first share reservation makes a leader log all opens, so most leaders see few.
	if ns.denying && p.rng.chance([]float64{0.3, 0.002, 0.002}[w.stats.Leaders%3]) {
		o.deny = 1 + uint32(p.rng.IntN(3))
	}
	p.compound(true, func(c *compound) {
		p.mayLoseReply()
		c.putFH(w.oracle.tree.root).op(opOpen)
		c.Uint32(0)
		c.Uint32(o.access | 0x400) // no delegation
		c.Uint32(o.deny)
		c.Uint64(p.c.session.clientID)
		c.String(p.owner())
		c.Uint32(0) // no create
		c.Uint32(0) // CLAIM_NULL
		c.String(name)
		c.op(opGetFH)
	}, func(r *results) {
		r.next(opPutFH)
		o.id = r.openResult()
		o.generation = p.generation
		o.fh = r.getFH()
		switch st := r.check(); {
		case st == stLost, st == stNoEnt, st == stShareDenied && ns.denying, st == stDelay && o.deny != 0:
			then()
		case st != stOK:
			p.unexpected("OPEN "+name, st)
		case o.id[:4] != "\x00\x00\x00\x01" && (o.id != p.owners.confirmed || o.id[:4] != "\x00\x00\x00\x02"):
			w.fail("client %d: the first OPEN of %s has taken effect twice", p.c.num, name)
		default:
			ns.opened(o)
			p.readNote(o, p.rng.IntN(3), then)
		}
	})
}

// opened checks a new open against the share reservations of the others.
func (ns *notes) opened(o *noteOpen) {
	w := o.p.c.w
	o.logged = o.p.c.v40 || o.id[8]&0x80 == 0
	if !o.logged {
		w.stats.Unlogged++
	}
	for _, other := range ns.open {
		if other.fh == o.fh && (other.deny&o.access != 0 || other.access&o.deny != 0) && other.held() && o.held() {
			w.fail("clients %d and %d have a note open with conflicting share reservations", other.p.c.num, o.p.c.num)
		}
	}
	o.granted = w.now
	ns.open = append(ns.open, o)
}

// readNote reads an open note the given number of times, with pauses, and then closes it.
func (p *process) readNote(o *noteOpen, times int, then func()) {
	w := p.c.w
	pause := p.rng.Int64N(30 * msec)
	if p.rng.chance(0.2) {
		pause = p.rng.Int64N(600 * msec)
	}
	w.after(pause, func() {
		if times == 0 {
			p.closeNote(o, then)
			return
		}
		id := o.id
		if p.c.num%2 == 0 && !p.c.v40 { // as Linux does
			id = "\x00\x00\x00\x00" + id[4:]
		}
		p.read4(o.fh, id, 0, noteBytes, func(b []byte, st status) {
			switch {
			case st == stLost:
				w.oracle.notes.closed(o)
				then()
			case st != stOK && !o.atRisk():
				p.unexpected("READ of an open note", st)
			case st == stOK && !bytes.Equal(b, contentOf(w.oracle.notes.values[o.fh], noteBytes)):
				w.fail("client %d reads a note that no client wrote", p.c.num)
			default:
				p.readNote(o, times-1, then)
			}
		})
	})
}

func (ns *notes) closed(o *noteOpen) {
	ns.open = slices.DeleteFunc(ns.open, func(x *noteOpen) bool { return x == o })
}

func (p *process) closeNote(o *noteOpen, then func()) {
	w := p.c.w
	w.oracle.notes.closed(o)
	calm := w.cfg.Faults != nil && w.faults.Weights == Faults{}.Weights && !w.dark && w.stats.Faults[faultRollback] == 0
	if calm && !o.logged && w.now-o.granted > 400*msec {
		w.fail("client %d has had a note open for %d ms, and the log does not know it", p.c.num, (w.now-o.granted)/msec)
	}
	if o.created {
		o.closedUnder = w.stats.Leaders
		w.oracle.notes.closing = append(w.oracle.notes.closing, o)
	}
	p.stateful(true, func(c *compound) {
		if o.created {
			p.mayLoseReply()
		}
		c.putFH(o.fh).op(opClose)
		c.Uint32(0)
		c.Fixed([]byte(o.id))
	}, func(r *results) {
		// A retry finds a removed file gone if the first attempt was not logged.
		if st := r.skip(opPutFH, opClose); st != stOK && st != stLost && st != stStale && !o.atRisk() {
			p.unexpected("CLOSE of a note", st)
			return
		}
		o.closed = true
		if o.created && !o.closeLogged && r.last == stOK {
			w.stats.Closes++
		}
		then()
	})
}

// checkNotesReleased checks, once the clients are idle, that no note is still open and that those
// which were removed get freed. It excuses those whose CLOSE may have been lost in a failover.
func (w *World) checkNotesReleased() {
	for _, c := range w.clients {
		if !c.v3 { // a client that has restarted leaves its opens behind until it registers again
			c.session.ready(func() {})
		}
	}
	left := func(match func(p4 *nfs4.Program, tx *volume.Tx, ino schema.Ino) bool) (n int) {
		lead := w.leader()
		if lead == nil || !w.clientsIdle() {
			return -1
		}
		lead.volume.View(func(tx *volume.Tx) {
			for fh := range maps.Keys(w.oracle.notes.values) {
				excused := func(o *noteOpen) bool { return o.fh == fh && o.mayBeLeft() }
				if ino, _ := schema.HandleInode([]byte(fh)); match(lead.nfs4, tx, ino) && !slices.ContainsFunc(w.oracle.notes.closing, excused) {
					n++
				}
			}
		})
		return n
	}
	open := func(p4 *nfs4.Program, _ *volume.Tx, ino schema.Ino) bool { return p4.InUse(ino) }
	orphan := func(_ *nfs4.Program, tx *volume.Tx, ino schema.Ino) bool {
		n, errno := tx.Inode(ino, 0)
		return errno == nfsstatus.OK && n.Nlink == 0
	}
	w.runFor(200 * msec) // an open that only the leader knows is logged meanwhile
	if w.runUntil(settleBound, func() bool { return left(open) >= 0 }) && left(open) > 0 {
		w.fail("%d notes are open although every client has closed them", left(open))
	}
	for deadline := w.now + 3*int64(w.cfg.Lease) + 2*sec; w.err == nil && left(orphan) != 0; w.runFor(100 * msec) {
		if w.now > deadline {
			w.fail("%d removed notes are not freed", left(orphan))
		}
	}
}

// opensMutant is an NFSv4 program that breaks one rule of unlogged opens.
type opensMutant struct {
	*nfs4.Program
	w *World
}

// Retains implements volume.Guard.
func (m opensMutant) Retains(tx *volume.Tx, ino schema.Ino) bool {
	return m.w.cfg.Mutation != FreeUnsettled && m.Program.Retains(tx, ino)
}

// Command implements volume.Program. It leaves parts out of the command that logs opens; see
// settlement in package nfs4.
func (m opensMutant) Command(tx *volume.Tx, payload []byte) error {
	const commandSettle = 13
	if payload[0] != commandSettle {
		return m.Program.Command(tx, payload)
	}
	d := xdr.NewDecoder(payload[1:])
	e := xdr.NewEncoder([]byte{commandSettle})
	m.copyList(e, d, LoseOpens, func() { d.Fixed(24); d.Opaque(maxOpaque); d.Fixed(12) })
	m.copyList(e, d, ForgetOpenReplies, func() { d.Fixed(28); d.Opaque(maxOpaque) })
	m.copyList(e, d, KeepOrphans, func() { d.Uint64() })
	if begins := payload[len(payload)-9] != 0; begins && m.w.cfg.Mutation == CloseDoubtful {
		const guesses = 1000
		e.Uint32(guesses)
		for counter := range uint64(guesses) {
			e.Uint64(counter)
		}
		d.Fixed(8 * int(d.Uint32()))
	} else {
		m.copyCloses(e, d)
	}
	if m.w.cfg.Mutation == DropGrantedOffers {
		e.Uint64(d.Uint64())
		m.copyList(e, d, NoMutation, func() { d.Fixed(24) })
		ended := d.Uint32()
		e.Uint32(ended)
		for range ended {
			e.Raw(d.Fixed(20)[:16])
			e.Bool(false)
		}
	}
	e.Raw(d.Rest())
	return m.Program.Command(tx, e.Bytes())
}

// copyList copies a list whose elements skip reads, or empties it if the mutation is lostBy.
func (m opensMutant) copyList(e *xdr.Encoder, d *xdr.Decoder, lostBy Mutation, skip func()) {
	from := d.Rest()
	for range d.Uint32() {
		skip()
	}
	if m.w.cfg.Mutation == lostBy {
		e.Uint32(0)
	} else {
		e.Raw(from[:len(from)-d.Remaining()])
	}
}

// copyCloses copies a closeList of package nfs4.
func (m opensMutant) copyCloses(e *xdr.Encoder, d *xdr.Decoder) {
	m.copyList(e, d, LoseCloses, func() { d.Uint64() })
	m.copyList(e, d, ForgetCloseReplies, func() { d.Fixed(28); d.Opaque(maxOpaque) })
	e.Uint64(d.Uint64())
}

// Execute implements volume.Program.
func (m opensMutant) Execute(tx *volume.Tx, req *volume.Request, reply *xdr.Encoder) rpc.AcceptStat {
	if notes := tx.Notes(); len(notes) > 0 {
		d := xdr.NewDecoder(notes)
		e := xdr.NewEncoder(nil)
		locks.CutSettled(d)
		d.Fixed(12)
		e.Raw(notes[:len(notes)-d.Remaining()])
		m.copyCloses(e, d)
		tx.SetNotes(append(e.Bytes(), d.Rest()...))
	}
	var sum nfs4.Summary
	sum.Decode(new(*req))
	if m.w.cfg.Mutation == DenyUnsettled && sum.Operation == opOpen && !tx.ReadOnly() {
		var all []schema.Ino
		for ino := range tx.NextIno() {
			all = append(all, ino)
		}
		d := xdr.NewDecoder(tx.Notes())
		locks.CutSettled(d)
		tx.SetNotes(append(locks.AppendSettled(nil, all), d.Rest()...))
	}
	return m.Program.Execute(tx, req, reply)
}
