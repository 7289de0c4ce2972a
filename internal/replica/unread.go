package replica

import "go.etcd.io/raft/v3"

// How many entries may be lacking. So many of the largest that clients send are in memory anyway.
const (
	unreadUnapplied = 16 // by this replica's state machine
	unreadLag       = 16 // by one member, of those that another has
)

// unread reports whether what is written now can go past the page cache, which saves large writes a
// third of their CPU time. Raft reads the log in the run loop, where a busy disk would cost the
// lease: for a state machine that is behind, and as the leader, now or later, for a member that is.
// So it is true of followers only, while everybody keeps up.
func (c *Core) unread() bool {
	if c.state.role != raft.StateFollower || c.install.active || c.last > c.applied+unreadUnapplied {
		return false
	}
	least, most := c.last, uint64(0)
	for _, id := range c.members {
		if id != c.cfg.ID {
			acked := c.memory.acked[id]
			least, most = min(least, acked), max(most, acked)
		}
	}
	return most <= least+unreadLag
}

// Unread reports whether nobody is expected to read soon what the state machine writes now, and it
// has the time to wait for its disk. It is cheap.
func (r *Replica) Unread() bool { return r.unread.Load() }
