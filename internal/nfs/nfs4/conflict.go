package nfs4

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
)

// maxConflictWait is for how long a request waits for delegations before its client is told to come
// again.
const maxConflictWait = 500 * time.Millisecond

// Conflict is what is in the way of a request: delegations that others have of the files that it
// changes. Apply would tell the client to come again, and clients take their time: Linux 100 ms by
// version 4, 5 s by version 3. So the leader looks first, and gives the request to the log when
// they are back, which takes as long as a round trip.
type Conflict struct {
	f      *Front
	client state.ClientID
	files  []volume.Ino
	// Recall is the payload of the command (Program.Command) that begins the recall; nil if it is
	// under way.
	Recall []byte
}

// Conflict returns what is in the way of a request that mutates; nil if nothing is. p is the
// program that it is for.
func (f *Front) Conflict(req *volume.Request, sum *Summary, p volume.Changer) *Conflict {
	if !f.p.delegated.Load() {
		return nil
	}
	c := Conflict{f: f, client: sum.client()}
	var asked []volume.Ino
	f.v.View(func(tx *volume.Tx) {
		p.Changes(tx, req, func(n *volume.Inode) {
			others, all := f.p.tables.DelegatedToOthers(c.client, n.Ino)
			if others {
				c.files = append(c.files, n.Ino)
			}
			if others && !all {
				asked = append(asked, n.Ino)
			}
		})
	})
	if c.files == nil {
		return nil
	}
	if asked != nil {
		c.Recall = clientCommand(commandRecall, c.client)
		for _, ino := range asked {
			c.Recall = binary.BigEndian.AppendUint64(c.Recall, uint64(ino))
		}
	}
	return &c
}

// Wait returns when nothing is in the way any more, or after some time.
func (c *Conflict) Wait(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, maxConflictWait)
	defer cancel()
	for {
		next := c.f.returns.Next()
		if !c.remains() {
			return
		}
		select {
		case <-next:
		case <-ctx.Done():
			return
		}
	}
}

func (c *Conflict) remains() (remains bool) {
	c.f.v.View(func(*volume.Tx) {
		remains = slices.ContainsFunc(c.files, func(ino volume.Ino) bool {
			others, _ := c.f.p.tables.DelegatedToOthers(c.client, ino)
			return others
		})
	})
	return remains
}

// tellDelegations has the leader look at what has become of delegations in apply, and at what
// was revoked.
func (p *Program) tellDelegations() {
	p.delegated.Store(p.tables.HasDelegations())
	recalling, returned := p.tables.TakeRecalling(), p.tables.TakeReturned()
	revocations := p.tables.TakeRevocations()
	f := p.front.Load()
	if f == nil {
		return
	}
	p.losses.add(revocations)
	if recalling {
		f.recall()
	}
	if returned {
		f.returns.Signal()
	}
}
