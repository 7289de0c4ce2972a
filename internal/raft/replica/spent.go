package replica

import "go.etcd.io/raft/v3"

// Spent are the entries after After, up to UpTo. Nothing but the log refers to their data any more,
// so its memory may be used again (DESIGN.md, "Spent entries").
type Spent struct{ After, UpTo uint64 }

// heirEntries is how many applied entries a follower keeps: should it take over, the other one may
// lack them.
const heirEntries = 8

// leaveUnspent leaves all entries that there are to the garbage collector. It is called whenever it
// is not plain who has their data.
func (c *Core) leaveUnspent() { c.spent = max(c.spent, c.last) }

// takeSpent returns what has become spent since the last call.
func (c *Core) takeSpent() Spent {
	if len(c.sends) > 0 || c.install.active || c.install.needed || c.install.resetting {
		c.leaveUnspent()
	}
	upTo := c.applied - min(c.applied, heirEntries)
	if c.state.role == raft.StateLeader {
		upTo = c.applied
		for _, id := range c.members {
			if id != c.cfg.ID && !c.stateless(id) {
				upTo = min(upTo, c.peer(id).bundle.acked)
			}
		}
	}
	if upTo <= c.spent {
		return Spent{}
	}
	s := Spent{c.spent, upTo}
	c.spent = upTo
	return s
}
