package replica

import "time"

// lull lets the two followers of a group in which nothing happens take turns with heartbeats. The
// promise of one is a majority, so the lease is renewed at every tick as ever, for half of the
// messages (DESIGN.md, "The lease").
type lull struct {
	// round counts ticks. Groups of a node that are told the same spare the same node together.
	round uint64
	// since is from when on both followers have answered, and have had all up to last applied.
	since int64
	last  uint64
	// spared gets no heartbeat in the tick that is being done; 0: all get one.
	spared uint64
}

const (
	// quietAfter is how long nothing has to happen. By then both followers have been told several
	// times what the other has acknowledged, which not every heartbeat does.
	quietAfter = int64(time.Second)
	// quietLeaseTicks is the shortest lease for which it is done.
	quietLeaseTicks = 6
)

// whomToSpare returns the follower that needs no heartbeat in this tick, or 0. The last tick was at
// before.
func (c *Core) whomToSpare(before int64) uint64 {
	q := &c.quiet
	ids, ok := c.idleFollowers()
	if !ok || q.last != c.last {
		q.since, q.last = c.now, c.last
	}
	if c.now-q.since < quietAfter {
		return 0
	}
	id, other := ids[q.round%2], c.peer(ids[(q.round+1)%2])
	if c.peer(id).echo < before || other.echo < other.asked {
		return 0 // an answer is due
	}
	return id
}

// idleFollowers returns the two others of three voters with data, in the order of their nodes, if
// they lack nothing and answer.
func (c *Core) idleFollowers() (ids [2]uint64, ok bool) {
	if len(c.members) != 3 || len(c.voters[0]) != 3 || len(c.voters[1]) != 0 || len(c.witnesses) != 0 || !c.inVoters(c.cfg.ID) ||
		c.transfer.active || int64(c.cfg.Timing.Lease) < quietLeaseTicks*c.tick {
		return ids, false
	}
	for _, id := range c.members {
		if id == c.cfg.ID {
			continue
		}
		if p := c.peer(id); p.gone || p.report.applied != c.last || c.now-p.echo > 4*c.tick {
			return ids, false
		}
		ids[0], ids[1] = ids[1], id
	}
	if MemberID(ids[0]).Node() > MemberID(ids[1]).Node() {
		ids[0], ids[1] = ids[1], ids[0]
	}
	return ids, true
}
