package replica

import (
	"fmt"
	"time"

	"go.etcd.io/raft/v3"
)

// resignation is what a replica knows of leaders that could not serve and gave up their lead. The
// successor learns of it by the MsgTimeoutNow, so that the lead is not handed around for ever when
// the cause is everywhere, as with one slow storage for all.
type resignation struct {
	// count is how many leaders in a row have resigned, this replica being the successor of the
	// last; at is when it took over.
	count byte
	at    int64
	// from is the leader that resigned, disk whether its disk hung.
	from uint64
	disk bool
	// term is the one in which from led.
	term uint64
}

// After a lead that lasted as long as resignRow, another resignation begins a new row. Before, the
// first few are free, and then each leader has to lead for twice as long as the one before.
const (
	resignRow     = 30 * time.Second
	resignFree    = 4
	resignPause   = time.Second
	resignPauses  = 4 // doublings
	resignContext = "resigned"
)

// Resign gives up leadership at once, for a leader that cannot serve, in favour of the member want,
// or of the most up to date one if that is 0, and returns its number. It waits neither for
// proposals nor for this replica's disk. Without a successor it fails with ErrNoSuccessor and goes
// on leading.
func (c *Core) Resign(now int64, want uint64) (uint64, error) {
	c.now = now
	switch {
	case c.rn == nil || c.state.role != raft.StateLeader:
		return 0, ErrNotLeader
	case c.lease.released:
		return 0, ErrTransferring
	}
	if left := c.mayResignAt() - now; left > 0 {
		return 0, fmt.Errorf("%w: %d leaders in a row have given up their lead, so this one keeps it for another %v", ErrNoSuccessor, c.resigned.count, time.Duration(left).Round(time.Millisecond))
	}
	to, err := c.heir(want)
	if err != nil {
		return 0, err
	}
	c.resignTo(to)
	c.after()
	return to, nil
}

// mayResignAt returns from when on this leader may resign.
func (c *Core) mayResignAt() int64 {
	if c.resigned.count < resignFree {
		return 0
	}
	return c.resigned.at + int64(resignPause)<<min(c.resigned.count-resignFree, resignPauses)
}

// heir returns who can take over from a leader that does not serve: want, or the best if that is 0.
func (c *Core) heir(want uint64) (uint64, error) {
	to, err := c.successor(want, 0)
	if err != nil && want == 0 {
		to, err = c.successor(0, flagReluctant) // better one that would rather not than one that cannot
	}
	if err == nil && c.diskHangs() && !c.decideWithoutThis(to) {
		return 0, fmt.Errorf("%w: this member's disk hangs, and without it those that are up are no majority", ErrNoSuccessor)
	}
	return to, err
}

// decideWithoutThis reports whether the other members that are up and whose disks move can elect a
// leader, and commit: those that are heard of here, or by the successor. This replica gives no vote
// while its disk hangs.
func (c *Core) decideWithoutThis(successor uint64) bool {
	for _, voters := range c.voters {
		able, silent := 0, 0
		for _, id := range voters {
			p := c.peers[id]
			switch {
			case id == c.cfg.ID:
			case p == nil || p.gone || p.blank || c.now-p.seen >= c.electionTimeout():
				silent++
			case p.report.flags&(flagDiskHangs|flagRecovering) == 0:
				able++
			}
		}
		if len(voters) > 0 && able+min(silent, c.peer(successor).report.strays) <= len(voters)/2 {
			return false
		}
	}
	return true
}

// resignTo releases the lease, whatever was proposed and not applied, and lets a member campaign.
func (c *Core) resignTo(to uint64) {
	c.transfer = transfer{active: true, resigned: true, to: to, deadline: c.now + c.electionTimeout()}
	c.lease.released = true
	c.noteServing()
	c.rn.TransferLeader(to)
}

// tickDisk lets a leader resign whose own disk or state machine has stood still for too long.
func (c *Core) tickDisk() {
	if c.state.role != raft.StateLeader || c.lease.released || c.disk.stands(c.now) < int64(c.cfg.DiskTimeout) || c.now < c.mayResignAt() {
		return
	}
	to, err := c.heir(0)
	if err != nil {
		return // it leads on, and looks again at the next tick
	}
	c.cfg.Logger.Warn("this member's disk hangs: it gives up the lead", "for", time.Duration(c.disk.stands(c.now)).Round(time.Millisecond), "successor", to)
	c.resignTo(to)
}

// tellResigned adds to a MsgTimeoutNow that its sender resigned.
func (c *Core) tellResigned(m *Message) {
	if !c.transfer.resigned {
		return
	}
	count := byte(1)
	if c.resigned.count > 0 && c.now-c.resigned.at < int64(resignRow) {
		count = min(c.resigned.count, 100) + 1
	}
	disk := byte(0)
	if c.diskHangs() {
		disk = 1
	}
	m.Context = append([]byte(resignContext), count, disk)
}

// learnResigned takes what tellResigned tells.
func (c *Core) learnResigned(m *Message) {
	c.resigned = resignation{}
	if n := len(resignContext); len(m.Context) >= n+2 && string(m.Context[:n]) == resignContext {
		c.resigned = resignation{count: m.Context[n], disk: m.Context[n+1] != 0, from: m.From, term: m.Term, at: c.now}
	}
	m.Context = nil
}
