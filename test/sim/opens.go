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

func newNotes(world *World) notes {
	rng := world.stream("notes")
	mutation := world.cfg.Mutation
	denying := mutation == DenyUnsettled || (mutation == NoMutation && rng.chance(0.3))
	known := notes{values: map[string]uint64{}, denying: denying, share: 0.1}

	breaksOpens := mutation >= FreeUnsettled && mutation <= NeverLogOpens
	breaksCloses := mutation >= LoseCloses && mutation <= CloseDoubtful
	drawn := world.drawsFaults() && rng.chance(0.15)
	if breaksOpens || breaksCloses || drawn {
		known.share = 0.9
	}
	return known
}

// noteOpen is an open of a note, from the reply to its OPEN until its CLOSE is sent.
type noteOpen struct {
	process       *clientProcess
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
	world := o.process.client.world
	return !o.logged && world.stats.Leaders > o.leaders && world.now-o.sent > int64(world.cfg.Lease)*9/10
}

// held reports whether the open's client can rely on it.
func (o *noteOpen) held() bool {
	return o.process.client.session.protects(o.generation) && !o.atRisk()
}

// isUnlogged reports whether a stateid is that of an open which the leader granted without the log.
// Its last eight bytes are the open's ID, whose top bit says so (unloggedBit in package locks).
func isUnlogged(stateid string) bool { return stateid[8]&0x80 != 0 }

// seqidOf returns the sequence number of a stateid.
func seqidOf(stateid string) uint32 { return binary.BigEndian.Uint32([]byte(stateid[:4])) }

// applied notes the CLOSEs and opens that an entry brings into the log, by searching its bytes. An
// open that is already at risk does not count, because it is logged too late to protect its file.
func (ns *notes) applied(entry []byte) {
	const closeHeader = "\x00\x00\x00\x04\x00\x00\x00\x00" // opClose and a seqid of 0
	for _, open := range ns.closing {
		if !open.closeLogged && !open.closed {
			open.closeLogged = bytes.Contains(entry, []byte(closeHeader+open.id))
		}
	}

	if len(entry) == 0 || volume.EntryKind(entry[0]) != volume.EntryCommand {
		return
	}
	for _, open := range ns.open {
		// The ID alone also occurs in a slot's reply, which may be logged with another open.
		record := binary.BigEndian.AppendUint64([]byte(open.id[8:]), open.process.client.session.clientID)
		if !open.atRisk() && bytes.Contains(entry, record) {
			open.logged = true
		}
	}
}

// useNote performs one operation on a note.
func (p *clientProcess) useNote(then func()) {
	name := fmt.Sprintf("note%d", p.rng.IntN(noteNames))
	switch {
	case p.client.v3 && p.rng.chance(0.3):
		p.call3(proc3Remove, nameArgs3(p.client.world.oracle.tree.root, name), func(status nfsStatus, _ *xdr.Decoder) {
			if status != stOK && status != stNoEnt {
				p.unexpected("REMOVE "+name, status)
				return
			}
			then()
		})
	case p.client.v3:
		then() // NFSv3 has no opens
	case !p.onlyReads() && p.rng.chance(0.5):
		p.replaceNote(name, then)
	default:
		p.openNote(name, then)
	}
}

// replaceNote writes a new file and renames it to name. It closes the file before that, or some
// time afterward.
func (p *clientProcess) replaceNote(name string, then func()) {
	world := p.client.world
	oracle := &world.oracle
	value := oracle.newValue()
	root := oracle.tree.root
	draft := fmt.Sprintf("draft%d", value)

	// succeeded ends the whole operation if a step has failed.
	succeeded := func(what string, status nfsStatus) bool {
		if status == stLost {
			then()
		} else if status != stOK {
			p.unexpected(what+" "+draft, status)
		}
		return status == stOK
	}

	rename := func(then func()) {
		// The RENAME's entry carries the client's earlier CLOSEs into the log. They need no more
		// tracking afterward, unless a change of leader may have lost them.
		carried := oracle.notes.answeredCloses(p.client)
		p.compound(cacheReply, func(args *compound) {
			args.putFH(root).op(opSaveFH).named(opRename, draft)
			args.String(name)
		}, func(reply *results) {
			if succeeded("RENAME", reply.skip(opPutFH, opSaveFH, opRename)) {
				oracle.notes.closing = slices.DeleteFunc(oracle.notes.closing, func(other *noteOpen) bool {
					return !other.mayBeLeft() && slices.Contains(carried, other)
				})
				then()
			}
		})
	}

	p.createOpen(root, draft, func(status nfsStatus, fh, id string) {
		if !succeeded("OPEN", status) {
			return
		}

		oracle.notes.values[fh] = value
		open := &noteOpen{
			process:    p,
			generation: p.generation,
			fh:         fh,
			id:         id,
			access:     shareBoth,
			logged:     true,
			created:    true,
		}
		p.write4(fh, id, 0, contentOf(value, noteBytes), func(status nfsStatus) {
			if !succeeded("WRITE", status) {
				return
			}

			if p.rng.chance(0.7) {
				p.closeNote(open, func() { rename(then) })
			} else {
				oracle.notes.open = append(oracle.notes.open, open)
				rename(func() { p.readNote(open, p.rng.IntN(3), then) })
			}
		})
	})
}

// answeredCloses returns the CLOSEs that the next entry of a client must bring into the log.
func (ns *notes) answeredCloses(client *simClient) []*noteOpen {
	return slices.DeleteFunc(slices.Clone(ns.closing), func(open *noteOpen) bool {
		return open.process.client != client || !open.closed
	})
}

// mayBeLeft reports whether the CLOSE of a new note may have been lost with its leader.
func (o *noteOpen) mayBeLeft() bool {
	return !o.closeLogged && o.closedUnder != o.process.client.world.stats.Leaders
}

// mayLoseReply sometimes makes the client lose its connection with the next request.
func (p *clientProcess) mayLoseReply() {
	if world := p.client.world; world.chaos && world.faults.Weights[faultClientDrop] > 0 && p.rng.chance(0.03) {
		p.client.doomedXID = p.client.xid + 1
	}
}

// openNote opens a note, reads it a few times, and closes it.
func (p *clientProcess) openNote(name string, then func()) {
	world := p.client.world
	known := &world.oracle.notes
	access := pick[uint32](p.rng, shareRead, shareBoth)
	open := &noteOpen{process: p, access: access, sent: world.now, leaders: world.stats.Leaders}

	// The first share reservation makes a leader log all opens, so most leaders see few.
	denyChance := 0.002
	if world.stats.Leaders%3 == 0 {
		denyChance = 0.3
	}
	if known.denying && p.rng.chance(denyChance) {
		open.deny = 1 + uint32(p.rng.IntN(3)) // reading, writing or both
	}

	p.compound(cacheReply, func(args *compound) {
		p.mayLoseReply()
		args.putFH(world.oracle.tree.root)
		args.open(p, open.access|wantNoDelegation, open.deny)
		args.existingFile(name)
		args.op(opGetFH)
	}, func(reply *results) {
		reply.next(opPutFH)
		open.id = reply.openResult()
		open.generation = p.generation
		open.fh = reply.getFH()

		status := reply.check()
		denied := status == stShareDenied && known.denying
		delayed := status == stDelay && open.deny != 0
		switch {
		case status == stLost || status == stNoEnt:
			then()
		case denied || delayed:
			then()
		case status != stOK:
			p.unexpected("OPEN "+name, status)
		case !p.openedOnce(open.id):
			world.fail("client %d: the first OPEN of %s has taken effect twice", p.client.num, name)
		default:
			known.opened(open)
			p.readNote(open, p.rng.IntN(3), then)
		}
	})
}

// openedOnce reports whether a stateid results from a single OPEN. An OPEN_CONFIRM also advances
// its sequence number.
func (p *clientProcess) openedOnce(stateid string) bool {
	confirmed := stateid == p.owners.confirmed
	return seqidOf(stateid) == 1 || (confirmed && seqidOf(stateid) == 2)
}

// opened checks a new open against the share reservations of the others.
func (ns *notes) opened(open *noteOpen) {
	world := open.process.client.world
	open.logged = open.process.client.v40 || !isUnlogged(open.id)
	if !open.logged {
		world.stats.Unlogged++
	}

	for _, other := range ns.open {
		if other.fh != open.fh {
			continue
		}
		conflict := other.deny&open.access != 0 || other.access&open.deny != 0
		if conflict && other.held() && open.held() {
			world.fail("clients %d and %d have a note open with conflicting share reservations",
				other.process.client.num, open.process.client.num)
		}
	}

	open.granted = world.now
	ns.open = append(ns.open, open)
}

// readNote reads an open note the given number of times, with pauses, and then closes it.
func (p *clientProcess) readNote(open *noteOpen, times int, then func()) {
	world := p.client.world
	pause := p.rng.Int64N(30 * msec)
	if p.rng.chance(0.2) {
		pause = p.rng.Int64N(600 * msec)
	}

	world.after(pause, func() {
		if times == 0 {
			p.closeNote(open, then)
			return
		}

		id := open.id
		// Some clients send a sequence number of 0, as Linux does.
		if p.client.num%2 == 0 && !p.client.v40 {
			id = "\x00\x00\x00\x00" + id[4:]
		}
		p.read4(open.fh, id, 0, noteBytes, func(data []byte, status nfsStatus) {
			switch {
			case status == stLost:
				world.oracle.notes.closed(open)
				then()
			case status != stOK && !open.atRisk():
				p.unexpected("READ of an open note", status)
			case status == stOK && !bytes.Equal(data, contentOf(world.oracle.notes.values[open.fh], noteBytes)):
				world.fail("client %d reads a note that no client wrote", p.client.num)
			default:
				p.readNote(open, times-1, then)
			}
		})
	})
}

func (ns *notes) closed(open *noteOpen) {
	ns.open = slices.DeleteFunc(ns.open, func(other *noteOpen) bool { return other == open })
}

// closeNote closes a note. In a run without faults, it checks that an old open has reached the log.
func (p *clientProcess) closeNote(open *noteOpen, then func()) {
	world := p.client.world
	world.oracle.notes.closed(open)

	noFaults := world.cfg.Faults != nil && world.faults.Weights == Faults{}.Weights
	calm := noFaults && !world.blackedOut && world.stats.Faults[faultRollback] == 0
	if calm && !open.logged && world.now-open.granted > 400*msec {
		world.fail("client %d has had a note open for %d ms, and the log does not know it",
			p.client.num, (world.now-open.granted)/msec)
	}

	if open.created {
		open.closedUnder = world.stats.Leaders
		world.oracle.notes.closing = append(world.oracle.notes.closing, open)
	}

	p.stateful(cacheReply, func(args *compound) {
		if open.created {
			p.mayLoseReply()
		}
		args.putFH(open.fh).op(opClose)
		args.Uint32(0) // seqid
		args.Fixed([]byte(open.id))
	}, func(reply *results) {
		// A retry finds a removed file gone if the first attempt was not logged.
		status := reply.skip(opPutFH, opClose)
		expected := status == stOK || status == stLost || status == stStale
		if !expected && !open.atRisk() {
			p.unexpected("CLOSE of a note", status)
			return
		}

		open.closed = true
		if open.created && !open.closeLogged && reply.last == stOK {
			world.stats.Closes++
		}
		then()
	})
}

// checkNotesReleased checks, once the clients are idle, that no note is still open and that those
// which were removed get freed. It excuses those whose CLOSE may have been lost in a failover.
func (w *World) checkNotesReleased() {
	for _, client := range w.clients {
		if !client.v3 { // a client that has restarted leaves its opens behind until it registers again
			client.session.ready(func() {})
		}
	}

	// countNotes returns -1 until there is a leader and the clients are idle.
	countNotes := func(match func(program *nfs4.Program, tx *volume.Tx, ino schema.Ino) bool) (count int) {
		lead := w.leader()
		if lead == nil || !w.clientsIdle() {
			return -1
		}

		lead.volume.View(func(tx *volume.Tx) {
			for fh := range maps.Keys(w.oracle.notes.values) {
				excused := func(open *noteOpen) bool { return open.fh == fh && open.mayBeLeft() }
				ino, _ := schema.HandleInode([]byte(fh))
				if match(lead.nfs4, tx, ino) && !slices.ContainsFunc(w.oracle.notes.closing, excused) {
					count++
				}
			}
		})
		return count
	}

	open := func(program *nfs4.Program, _ *volume.Tx, ino schema.Ino) bool { return program.InUse(ino) }
	orphan := func(_ *nfs4.Program, tx *volume.Tx, ino schema.Ino) bool {
		inode, status := tx.Inode(ino, 0 /* any generation */)
		return status == nfsstatus.OK && inode.Nlink == 0
	}

	w.runFor(200 * msec) // an open that only the leader knows is logged meanwhile
	countable := w.runUntil(settleBound, func() bool { return countNotes(open) >= 0 })
	if countable && countNotes(open) > 0 {
		w.fail("%d notes are open although every client has closed them", countNotes(open))
	}

	deadline := w.now + 3*int64(w.cfg.Lease) + 2*sec
	for w.err == nil && countNotes(orphan) != 0 {
		if w.now > deadline {
			w.fail("%d removed notes are not freed", countNotes(orphan))
		}
		w.runFor(100 * msec)
	}
}

// opensMutant is an NFSv4 program that breaks one rule of unlogged opens.
type opensMutant struct {
	*nfs4.Program
	world *World
}

// Retains implements volume.Guard.
func (m opensMutant) Retains(tx *volume.Tx, ino schema.Ino) bool {
	return m.world.cfg.Mutation != FreeUnsettled && m.Program.Retains(tx, ino)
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
	m.copyList(e, d, LoseOpens, func() {
		d.Fixed(24)         // ID, client and inode
		d.Opaque(maxOpaque) // owner
		d.Fixed(12)         // seqid, modes and whether it was adopted
	})
	m.copyList(e, d, ForgetOpenReplies, func() { skipSlotReply(d) })
	m.copyList(e, d, KeepOrphans, func() { d.Uint64() })

	// The command ends with three booleans of four bytes each: begin, end and finished.
	begins := payload[len(payload)-9] != 0
	if begins && m.world.cfg.Mutation == CloseDoubtful {
		// The list of CLOSEs is replaced with one that guesses the counters of all opens.
		const guesses = 1000
		e.Uint32(guesses)
		for counter := range uint64(guesses) {
			e.Uint64(counter)
		}
		d.Fixed(8 * int(d.Uint32()))
	} else {
		m.copyCloses(e, d)
	}

	if m.world.cfg.Mutation == DropGrantedOffers {
		e.Uint64(d.Uint64())                                 // confirmBelow
		m.copyList(e, d, NoMutation, func() { d.Fixed(28) }) // the offers that begin
		ended := d.Uint32()
		e.Uint32(ended)
		for range ended {
			e.Raw(d.Fixed(20)[:16]) // client and inode
			e.Bool(false)           // not granted
		}
	}

	e.Raw(d.Rest())
	return m.Program.Command(tx, e.Bytes())
}

// copyList copies a list from d to e, or writes an empty one if the run's mutation is lostBy. skip
// reads one element.
func (m opensMutant) copyList(e *xdr.Encoder, d *xdr.Decoder, lostBy Mutation, skip func()) {
	from := d.Rest()
	for range d.Uint32() {
		skip()
	}

	if m.world.cfg.Mutation == lostBy {
		e.Uint32(0)
	} else {
		e.Raw(from[:len(from)-d.Remaining()])
	}
}

// copyCloses copies a closeList of package nfs4.
func (m opensMutant) copyCloses(e *xdr.Encoder, d *xdr.Decoder) {
	m.copyList(e, d, LoseCloses, func() { d.Uint64() })
	m.copyList(e, d, ForgetCloseReplies, func() { skipSlotReply(d) })
	e.Uint64(d.Uint64()) // doubtBelow
}

// skipSlotReply skips one element of what encodeReplies in package nfs4 writes.
func skipSlotReply(d *xdr.Decoder) {
	d.Fixed(28)         // session, slot, sequence number and fingerprint
	d.Opaque(maxOpaque) // reply
}

// Execute implements volume.Program. It alters what the leader has attached to a request: the
// unlogged CLOSEs, and for DenyUnsettled the list of files that have no unlogged opens.
func (m opensMutant) Execute(tx *volume.Tx, req *volume.Request, reply *xdr.Encoder) rpc.AcceptStat {
	if notes := tx.Notes(); len(notes) > 0 {
		d := xdr.NewDecoder(notes)
		e := xdr.NewEncoder(nil)
		locks.CutSettled(d)
		d.Fixed(12) // SeqFlags, Delegate and Unlogged
		e.Raw(notes[:len(notes)-d.Remaining()])
		m.copyCloses(e, d)
		tx.SetNotes(append(e.Bytes(), d.Rest()...))
	}

	var sum nfs4.Summary
	sum.Decode(new(*req))
	if m.world.cfg.Mutation == DenyUnsettled && sum.Operation == opOpen && !tx.ReadOnly() {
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
