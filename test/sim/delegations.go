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
)

// shared lists the files that NFSv4 clients read under delegations. While a client holds a
// delegation, it serves reads from its cache. The file's history treats these like any other reads,
// so no write of another value may have been acknowledged in the meantime.
var shared = []simFile{{name: "shared0", blockBytes: 700, blocks: 1}, {name: "shared1", blockBytes: 6000, blocks: 1}}

// neighborhood is nfs4.Config.Neighborhood. As many unused files lie on each side of the shared
// ones, so that only the writers of those have to wait for delegations.
const neighborhood = 2

// spares returns the unused files for one side of the shared ones.
func spares(side string) (all []*simFile) {
	for i := range neighborhood {
		all = append(all, &simFile{name: fmt.Sprint(side, i)})
	}
	return all
}

const (
	opDelegReturn    = 8
	opBindConn       = 41
	opFreeStateID    = 45
	wantRead         = 0x100
	wantOpenXor      = 0x200000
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
	generation int   // of the session
	requested  int64 // when its OPEN began
	// value is the file's content, if known.
	value uint64
	known bool
}

// ownWrites counts a client's writes to a shared file. They do not recall the client's own
// delegation, even one granted in the meantime, so the file's content is unknown while a write is
// in flight.
type ownWrites struct{ underWay, begun int }

// delegated returns the client's delegation of a file if it may rely on it.
func (c *simClient) delegated(file *simFile) *delegation {
	held := c.delegations[file.fh]
	c.session.noteSilence()
	if held == nil || !c.session.protects(held.generation) || held.requested <= c.session.silentAt {
		return nil
	}
	return held
}

// readShared reads a shared file, from the cache if the client knows its content.
func (p *clientProcess) readShared(file *simFile, then func()) {
	oracle := &p.client.world.oracle
	if held := p.client.delegated(file); held != nil && held.known {
		oracle.begin(p, registerKey(file, 0), registerOp{}).end(registerOp{value: held.value})
		p.client.world.stats.Cached++
		then()
		return
	}

	access := uint32(shareRead) // without a wish, the server may still grant a delegation
	if !p.client.v40 && p.rng.chance(0.2) {
		access |= wantRead
	}
	if !p.client.v40 && p.rng.chance(0.5) {
		access |= wantOpenXor
	}
	lastUse := p.client.world.old.uses[clientFile{client: p.client, fh: file.fh}]

	began := p.client.world.now
	p.compound(cacheReply, func(args *compound) {
		args.putFH(oracle.tree.root)
		args.open(p, access, 0 /* deny */)
		args.existingFile(file.name)
		args.op(opGetFH)
	}, func(reply *results) {
		reply.next(opPutFH)
		id := reply.openResult()
		switch status := reply.check(); status {
		case stOK:
		case stLost:
			then()
			return
		default:
			p.unexpected("OPEN "+file.name, status)
			return
		}

		if reply.delegation != "" {
			p.client.checkOld(file, lastUse)
			p.client.delegations[file.fh] = &delegation{
				id:         reply.delegation,
				generation: p.generation,
				requested:  began,
			}
			if access&wantRead == 0 && isUnlogged(id) {
				p.client.world.stats.Offered++
			}
		}

		// The delegation has taken the place of the open.
		if id == anonymousStateID {
			p.readOpened(file, reply.delegation, then)
			return
		}

		p.opens[file.fh] = id
		p.readOpened(file, id, func() { p.close(file, then) })
	})
}

// readOpened reads an open shared file and caches the result under a delegation.
func (p *clientProcess) readOpened(file *simFile, id string, then func()) {
	pending := p.client.world.oracle.begin(p, registerKey(file, 0), registerOp{})
	held := p.client.delegated(file)
	before := p.client.writes[file.fh]

	p.stateful(noCache, func(args *compound) {
		args.putFH(file.fh).op(opRead)
		args.Fixed([]byte(id))
		args.Uint64(0) // offset
		args.Uint32(uint32(file.blockBytes))
	}, func(reply *results) {
		reply.skip(opPutFH, opRead)

		// If id is a delegation's, that may have been revoked or returned meanwhile.
		current := p.client.delegations[file.fh]
		givenBack := p.opens[file.fh] != id && (current == nil || current.id != id)
		if reply.last == stLost || reply.last == stDelegRevoked || (reply.last == stBadStateID && givenBack) {
			pending.drop()
			then()
			return
		}

		reply.Bool() // end of file
		data := reply.Opaque(maxOpaque)
		if status := reply.check(); status != stOK {
			p.unexpected("READ "+file.name, status)
			return
		}

		value, ok := valueOf(data, file.blockBytes)
		if p.garbled(ok, "from "+file.name) {
			pending.drop()
			then()
			return
		}

		pending.end(registerOp{value: value})

		// The client's own writes do not recall its delegation, so the value may be outdated if one
		// of them overlapped the read.
		stillHeld := held != nil && p.client.delegations[file.fh] == held
		unwritten := before.underWay == 0 && p.client.writes[file.fh] == before
		if stillHeld && unwritten {
			held.value = value
			held.known = true
		}
		then()
	})
}

// writeShared writes a shared file over any NFS version. The server tells it to retry while other
// clients hold delegations.
func (p *clientProcess) writeShared(file *simFile, then func()) {
	oracle := &p.client.world.oracle
	value := oracle.newValue()
	pending := oracle.begin(p, registerKey(file, 0), registerOp{write: true, value: value})

	// The write will not recall the client's own delegation, so the client must drop its cache
	// itself.
	if held := p.client.delegations[file.fh]; held != nil {
		held.known = false
	}

	own := p.client.writes[file.fh]
	p.client.writes[file.fh] = ownWrites{underWay: own.underWay + 1, begun: own.begun + 1}
	done := p.changed(pending, "WRITE "+file.name, registerOp{}, func() {
		own := p.client.writes[file.fh]
		p.client.writes[file.fh] = ownWrites{underWay: own.underWay - 1, begun: own.begun}
		then()
	})

	succeeded := p.client.world.beginUse(file)
	var try func()
	try = func() {
		p.write(file, anonymousStateID, 0, contentOf(value, file.blockBytes), func(status nfsStatus) {
			if status == stDelay {
				p.client.world.after(20*msec, try)
				return
			}
			if status == stOK {
				succeeded()
			}
			done(status)
		})
	}
	try()
}

// recalled handles a delegation recall. If the client does not know the delegation yet, the server
// will recall it again, and the result is false.
func (c *simClient) recalled(id string) (known bool) {
	for _, file := range c.world.oracle.tree.shared {
		if held := c.delegations[file.fh]; held != nil && held.id == id {
			delete(c.delegations, file.fh)
			c.returns = append(c.returns, returned{fh: file.fh, id: id, op: opDelegReturn})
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
func (c *simClient) giveBack() {
	if c.returning || len(c.returns) == 0 {
		return
	}

	c.returning = true
	next := c.returns[0]
	c.returns = c.returns[1:]

	c.returner.renew() // or its first call in a new session would be dropped as lost
	c.returner.stateful(cacheReply, func(args *compound) {
		if next.op == opDelegReturn {
			args.putFH(next.fh)
		}
		args.op(next.op)
		args.Fixed([]byte(next.id))
	}, func(reply *results) {
		if next.op == opDelegReturn {
			reply.next(opPutFH)
		}
		switch status := reply.next(next.op); status {
		case stOK, stLost, stBadStateID, stDelegRevoked:
			// Whichever it is, the client no longer has the delegation.
		default:
			c.returner.unexpected("DELEGRETURN", status)
		}

		c.returning = false
		c.giveBack()
	})
}

// flagged handles the status flags of a SEQUENCE reply.
func (c *simClient) flagged(flags uint32) {
	if flags&delegsRevoked != 0 {
		for _, file := range c.world.oracle.tree.shared {
			if held := c.delegations[file.fh]; held != nil {
				delete(c.delegations, file.fh) // it does not matter which delegation was revoked
				c.returns = append(c.returns,
					returned{fh: file.fh, id: held.id, op: opDelegReturn},
					returned{fh: file.fh, id: held.id, op: opFreeStateID})
			}
		}
		c.giveBack()
	}

	if flags&cbPathDown == 0 || c.binding {
		return
	}

	// The session has no back channel, so the client binds its current connection to it.
	c.binding = true
	args := newCompound().op(opBindConn)
	args.Fixed([]byte(c.session.id))
	args.Uint32(3)   // CDFC4_FORE_OR_BOTH
	args.Bool(false) // no RDMA
	c.sendCompound(args.Bytes(), func([]byte) { c.binding = false })
}

// recall tells clients which delegations to return, in place of nfs4.Leader.Run. If again is set,
// it repeats earlier recalls.
func (sp *serverProcess) recall(again bool) {
	front := sp.serve.front
	if front == nil || sp.phase() != serving.Serving {
		return
	}

	for _, recall := range front.Recalls() {
		if slices.Contains(sp.serve.recalled, recall.ID) && !again {
			continue
		}
		sp.serve.recalled = append(sp.serve.recalled, recall.ID)
		sp.callBack(&recall)
	}
}

// callBack delivers a recall, and tells the leader if the client does not have the delegation.
func (sp *serverProcess) callBack(recall *locks.Recall) {
	world := sp.world
	from := station(sp.node.id)
	front := sp.serve.front
	if recall.Offered && world.cfg.Mutation == DisownOffers {
		front.DropDeniedOffer(recall)
		return
	}

	id := string(binary.BigEndian.AppendUint32(nil, recall.StateID.Seqid)) + string(recall.StateID.Other[:])
	for _, client := range world.clients {
		if client.session.clientID != uint64(recall.Client) || world.net.blocked(from, client.station()) {
			continue
		}
		world.after(world.net.delay(from, client.station()), func() {
			if client.sleeping {
				return
			}
			known := client.recalled(id)
			if !world.net.blocked(client.station(), from) {
				sp.after(0, func() { front.RecallAnswered(recall) })
			}

			// A client that is connected to this leader gets no more replies from an earlier one.
			if !known && client.conn != nil && client.conn.serverProcess == sp {
				sp.after(world.net.delay(client.station(), from), func() { front.DropDeniedOffer(recall) })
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
	world *World
	volume.Guard
}

// forgetfulEntries is the number of entries for which a new leader ignores delegations.
const forgetfulEntries = 200

func (h delegationMutant) BreakDelegations(tx *volume.Tx, ino schema.Ino) nfsstatus.Status {
	forgets := func(since uint64) bool { return tx.Index() > since && tx.Index() <= since+forgetfulEntries }
	mutation := h.world.cfg.Mutation
	if mutation == IgnoreDelegations ||
		(mutation == ForgetDelegations && slices.ContainsFunc(h.world.takeovers, forgets)) {
		return nfsstatus.OK
	}
	return h.Guard.BreakDelegations(tx, ino)
}
