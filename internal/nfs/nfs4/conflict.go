package nfs4

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
)

// MaxConflictWait is how long a request waits for delegations before its client is told to retry.
const MaxConflictWait = 500 * time.Millisecond

// Conflict describes other clients' delegations of the files that a request changes. Apply would
// tell the client to retry, but clients retry slowly: Linux waits 100 ms with NFSv4 and 5 s with
// NFSv3. The leader therefore checks first and proposes the request once the delegations are
// returned, which takes one round trip.
type Conflict struct {
	f      *Leader
	client locks.ClientID
	files  []schema.Ino
	// Recall is the payload of the command (Program.Command) that starts the recall, or nil if the
	// recall is already in progress.
	Recall []byte
}

// Conflict returns the delegations that conflict with a mutating request, or nil if there are none.
// p is the request's program.
func (f *Leader) Conflict(req *volume.Request, sum *Summary, p volume.Changer) *Conflict {
	if !f.p.delegated.Load() && !f.opens.offering.Load() {
		return nil
	}
	c := Conflict{f: f, client: sum.client()}
	var asked []schema.Ino
	offered := false
	f.v.Peek(func(tx *volume.Tx) {
		c.files = nil
		asked = nil
		p.Changes(tx, req, func(n *schema.Inode) {
			others, all := f.p.table.Delegations.DelegatedToOthers(c.client, n.Ino)
			coming := f.opens.proposesOffer(n.Ino)
			offered = offered || coming || f.p.table.Delegations.AnyOffered(n.Ino)
			if others || coming {
				c.files = append(c.files, n.Ino)
			}
			if others && !all {
				asked = append(asked, n.Ino)
			}
		})
	})
	if offered {
		f.opens.withdrawOffers()
	}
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

// Wait returns when the conflict is resolved, or after MaxConflictWait.
func (c *Conflict) Wait(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, MaxConflictWait)
	defer cancel()
	for {
		next := c.f.returns.Next()
		if !c.Remains() {
			return
		}
		select {
		case <-next:
		case <-ctx.Done():
			return
		}
	}
}

// Remains reports whether some of the delegations have not been returned yet.
func (c *Conflict) Remains() (remains bool) {
	c.f.v.View(func(*volume.Tx) {
		remains = slices.ContainsFunc(c.files, func(ino schema.Ino) bool {
			others, _ := c.f.p.table.Delegations.DelegatedToOthers(c.client, ino)
			return others || c.f.opens.proposesOffer(ino)
		})
	})
	return remains
}

// signalDelegations notifies the Leader of the recalls, returns and revocations that happened in
// apply.
func (p *Program) signalDelegations() {
	p.delegated.Store(p.table.Delegations.HasDelegations())
	recalling := p.table.Delegations.TakeRecalling()
	returned := p.table.Delegations.TakeReturned()
	revocations := p.table.TakeRevocations()
	f := p.leader.Load()
	if f == nil {
		return
	}
	p.losses.add(revocations)
	if recalling {
		f.signalRecalls()
		f.opens.withdrawOffers()
	}
	if returned {
		f.returns.Signal()
	}
}
