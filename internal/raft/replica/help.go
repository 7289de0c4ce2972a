package replica

import (
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// While requests come one at a time, who brings one has nothing to do until it is answered. To
// append and apply it himself takes less than to wake the workers. He offers that first, so that
// they are left asleep, and then calls Help.

// quickDisk is the longest that writes may take for a wake-up to matter beside them.
const quickDisk = 2 * time.Millisecond

// OfferHelp is called before Propose. If it returns true, Help is to follow that; if that takes
// long, the workers take over at the next tick.
func (r *Replica) OfferHelp() bool {
	if r.appending.Load() > 0 || r.DiskLatency() > quickDisk {
		return false
	}
	r.appends.offer()
	return true
}

// OfferHelpWith is the same before Receive of one message (transport.Helped).
func (r *Replica) OfferHelpWith(m *Message) bool {
	switch m.Type {
	case raftpb.MsgApp:
		// If entries before these are not committed, the leader does not wait with the next either.
		return m.Commit >= m.Index && r.OfferHelp()
	case raftpb.MsgAppResp:
		r.applies.offer()
		return true
	}
	return false
}

// Help does what was left to who offered it, if that is little. It waits for the disk, and so may
// hang: see package relay.
func (r *Replica) Help() {
	defer r.catch()
	if r.appends.help(littleToAppend, r.doAppends) {
		if r.Serving() {
			r.applies.offer()
		}
		r.work()
	}
	if r.applies.help(littleToApply, r.doApplies) {
		r.work()
	}
}

func littleToAppend(works []AppendWork) bool {
	return len(works) == 1 && dataBytes(works[0].Entries) <= 2*smallBytes
}

func littleToApply(works []ApplyWork) bool {
	return len(works) == 1 && len(works[0].Entries) <= replyBulk && dataBytes(works[0].Entries) <= smallBytes
}

func dataBytes(entries []raftpb.Entry) (n int) {
	for i := range entries {
		n += len(entries[i].Data)
	}
	return n
}
