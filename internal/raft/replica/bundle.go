package replica

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// bundle is the entries that a leader has for a follower and has not sent yet. A majority needs the
// quickest followers only. While small entries come in quick succession, the others get several in
// one message, and flush once for them all (DESIGN.md, "Bundles").
type bundle struct {
	m     Message // a MsgApp; without entries if nothing waits
	bytes int     // of its entries
	left  int64   // when the last bundle was sent
	// acked is the last entry that the follower has acknowledged in this term, and ackedAt when.
	acked   uint64
	ackedAt int64
	// The follower has the whole log as it was at wholeAt (0: never), and will have it as it was at
	// goalAt when it acknowledges goal.
	goal            uint64
	wholeAt, goalAt int64
}

const (
	// bundleTime is how long after one bundle the next one leaves, while entries are committed
	// without it.
	bundleTime = int64(20 * time.Millisecond)
	// stallTime is how long a bundle waits while nothing is committed. So it is what a request
	// waits longer if a follower stalls that was the quickest.
	stallTime = int64(4 * time.Millisecond)
	// bundleBytes bounds a bundle. What is as large as summedBytes leaves by itself.
	bundleBytes = 512 << 10
	// keepUpTime is how old a follower's log may be while it counts as in sync.
	keepUpTime = int64(100 * time.Millisecond)
)

// sendEntries puts a MsgApp into its follower's bundle. If it does not fit, what waited goes first.
func (c *Core) sendEntries(m *Message) {
	b := &c.peer(m.To).bundle
	bytes := dataBytes(m.Entries) + len(m.Entries)*entryOverhead
	most := int(min(bundleBytes, c.cfg.MessageBytes))
	alone := bytes == 0 || bytes > min(most, summedBytes)
	if alone || b.bytes+bytes > most || m.Index != b.m.Index+uint64(len(b.m.Entries)) {
		c.sendBundle(b)
	}
	switch {
	case alone:
		c.attachSums(m)
		c.out.Messages = append(c.out.Messages, *m)
		return
	case b.bytes == 0:
		b.m = *m
		b.m.Entries = slices.Clip(m.Entries) // they are raft's
	default:
		b.m.Entries, b.m.Commit = append(b.m.Entries, m.Entries...), m.Commit
	}
	b.bytes += bytes
}

func (c *Core) sendBundle(b *bundle) {
	if b.bytes > 0 {
		c.out.Messages = append(c.out.Messages, b.m)
		b.m, b.bytes, b.left = Message{}, 0, c.now
	}
}

// sendBundles sends what cannot wait, and returns when the next of the others is due; 0: there are
// none.
func (c *Core) sendBundles() (due int64) {
	for _, id := range c.members {
		p := c.peers[id]
		if p == nil || p.bundle.bytes == 0 {
			continue
		}
		at := min(p.bundle.left+bundleTime, max(p.bundle.left, c.committedAt)+stallTime)
		if at <= c.now || !c.outrun(id) {
			c.sendBundle(&p.bundle)
		} else if due == 0 || at < due {
			due = at
		}
	}
	return due
}

// outrun reports whether this leader is a majority with followers that are ahead of a member, and
// nothing else waits for that one.
func (c *Core) outrun(member uint64) bool {
	if len(c.witnesses) > 0 && !IsWitness(member) || len(c.voters[1]) > 0 || c.transfer.active {
		return false
	}
	b, ahead := &c.peers[member].bundle, 0
	for _, id := range c.voters[0] {
		if p := c.peers[id]; id == c.cfg.ID || p != nil && !p.gone && p.bundle.aheadOf(b) {
			ahead++
		}
	}
	return ahead > len(c.voters[0])/2
}

func (b *bundle) aheadOf(other *bundle) bool {
	return b.acked > other.acked || b.acked == other.acked && b.ackedAt < other.ackedAt
}

// noteAck takes from a MsgAppResp how far its sender is.
func (c *Core) noteAck(m *Message) {
	b := &c.peer(m.From).bundle
	if m.Reject || m.Term != c.state.term || m.Index <= b.acked {
		return
	}
	b.acked, b.ackedAt = m.Index, c.now
	if b.acked >= b.goal {
		b.wholeAt, b.goal, b.goalAt = b.goalAt, c.last, c.now
	}
	if b.acked >= c.last {
		b.wholeAt = c.now
	}
}

// keepsUp reports whether a voter lacks only the entries of the last moment, as one that gets
// bundles nearly always does. That is not enough for a copy beside a witness, as those entries are
// then on one disk.
func (c *Core) keepsUp(now int64, member uint64) bool {
	p := c.peers[member]
	if p == nil || !c.inVoters(member) || len(c.witnesses) > 0 && !IsWitness(member) {
		return false
	}
	return p.bundle.wholeAt != 0 && now-p.bundle.wholeAt < keepUpTime
}

// Wake tells the time between ticks, as Output.Wake asks for.
func (c *Core) Wake(now int64) { c.now = now }

// respond sends a response that has waited for the disk. An acknowledgement takes the place of the
// one before it, which it includes.
func (c *Core) respond(m Message) {
	c.annotate(&m)
	if n := len(c.out.Messages); n > 0 && acknowledges(&m) {
		if last := &c.out.Messages[n-1]; acknowledges(last) && last.To == m.To && last.Term == m.Term && last.Index <= m.Index {
			*last = m
			return
		}
	}
	c.out.Messages = append(c.out.Messages, m)
}

func acknowledges(m *Message) bool { return m.Type == raftpb.MsgAppResp && !m.Reject }
