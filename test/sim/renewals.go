package sim

import (
	"encoding/binary"
	"slices"

	"holdfast/internal/nfs/nfs4"
)

// A client that calls itself Linux reacts to the leader's prompts as Linux does, and so has
// renewals held. The usual checks then show that a prompted request takes effect once, and that no
// reply is held forever. The files' histories show that a holder loses a delegation early only if
// it was silent.

const (
	stOldStateID nfsStatus = 10024
	// linuxSlots is the size of such a client's session.
	linuxSlots = 16
)

// spareSlot is a slot that no process owns, with the last number that it has used.
type spareSlot struct{ slot, seq uint32 }

// sessionSlots returns the number of slots that the client asks for.
func (c *simClient) sessionSlots() uint32 {
	if c.isLinux() {
		return linuxSlots
	}
	return slotCount + 1
}

// resetSpares lists the slots of a new session that no process owns.
func (ss *clientSession) resetSpares() {
	ss.spares = nil
	for slot := uint32(slotCount + 1); slot < ss.client.sessionSlots(); slot++ {
		ss.spares = append(ss.spares, spareSlot{slot: slot})
	}
}

// takeLowestSlot exchanges the process's slot for the lowest spare one, if that is lower.
func (p *clientProcess) takeLowestSlot() {
	spares := p.client.session.spares
	for i, spare := range spares {
		if spare.slot < p.slot {
			spares[i] = spareSlot{slot: p.slot, seq: p.seq}
			p.slot = spare.slot
			p.seq = spare.seq
		}
	}
}

// followPrompt repeats a request whose SEQUENCE a prompt has failed. It returns false if the status
// has no such explanation.
func (p *clientProcess) followPrompt(req *request, status nfsStatus) bool {
	session := p.client.session
	switch {
	case status == stOldStateID && p.client.isLinux():
		p.seq++
		req.skipped = true
	case status == stSeqMisordered && req.skipped && len(session.spares) > 0:
		req.skipped = false
		p.fillGap(req)
	default:
		return false
	}

	req.args = p.renumber(req.args)
	p.exchange(req)
	return true
}

// fillGap sends a lone SEQUENCE with the number that req has skipped, and moves the process to
// another slot.
func (p *clientProcess) fillGap(req *request) {
	session := p.client.session
	world := p.client.world
	renewer := &clientProcess{client: p.client, slot: p.slot, seq: p.seq - 1, generation: p.generation}
	p.slot = session.spares[0].slot
	p.seq = session.spares[0].seq
	session.spares = session.spares[1:]

	args := renewer.renumber(req.args[:sequenceEnd])
	binary.BigEndian.PutUint32(args[opCountAt:], 1)
	renewal := &request{args: args, generation: req.generation, began: world.now}
	renewal.done = func(reply *results) {
		if reply.last == stLost {
			return
		}
		session.spares = append(session.spares, spareSlot{slot: renewer.slot, seq: renewer.seq})
		if world.now-renewal.began > minTimeout {
			world.stats.HeldRenewals++
		}
	}
	renewer.exchange(renewal)
	p.client.calls[len(p.client.calls)-1].extraTime = int64(world.cfg.Lease)
}

// Offsets in a COMPOUND that has an empty tag and starts with SEQUENCE.
const (
	opCountAt   = 8
	sequenceAt  = 16 + sessionIDBytes
	sequenceEnd = sequenceAt + 16
)

// renumber returns a copy of a COMPOUND that is the next request on the process's slot.
func (p *clientProcess) renumber(args []byte) []byte {
	args = slices.Clone(args)
	binary.BigEndian.PutUint32(args[sequenceAt:], p.seq+1)
	binary.BigEndian.PutUint32(args[sequenceAt+4:], p.slot)
	return args
}

// noteSilence records if the leader may have taken a Linux client for dead by now. A tenth of the
// limit allows for the rates of the clocks.
func (ss *clientSession) noteSilence() {
	world := ss.client.world
	limit := int64(nfs4.SilenceLimit(world.cfg.Lease)) * 9 / 10
	if world.now-ss.renewed >= limit && ss.client.isLinux() {
		ss.silentAt = world.now
	}
}
