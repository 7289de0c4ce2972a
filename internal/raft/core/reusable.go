package core

import "go.etcd.io/raft/v3"

// Reusable is the range of entries (After, UpTo] whose data only the log still references, so that
// the memory may be reused (DESIGN.md, "Reusable entries").
type Reusable struct{ After, UpTo uint64 }

// TakeoverEntries is the number of applied entries that a follower keeps in memory. If it takes
// over, the other follower may be missing them.
const TakeoverEntries = 8

// skipReuse leaves all existing entries to the garbage collector. It is called whenever it is
// unclear what still references their data.
func (c *Core) skipReuse() { c.reusable = max(c.reusable, c.last) }

// takeReusable returns the entries that have become reusable since the last call.
func (c *Core) takeReusable() Reusable {
	if len(c.sends) > 0 || c.install.active || c.install.needed || c.install.resetting {
		c.skipReuse()
	}
	upTo := c.applied - min(c.applied, TakeoverEntries)
	if c.state.role == raft.StateLeader {
		upTo = c.applied
		for _, id := range c.members {
			if id != c.cfg.ID && !c.stateless(id) {
				upTo = min(upTo, c.peer(id).acks.index)
			}
		}
	}
	if upTo <= c.reusable {
		return Reusable{}
	}
	s := Reusable{c.reusable, upTo}
	c.reusable = upTo
	return s
}
