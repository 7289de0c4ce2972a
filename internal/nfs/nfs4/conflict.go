package nfs4

import (
	"context"
	"encoding/binary"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
)

const (
	// MaxConflictWait is how long a request waits for delegations before its client is told to
	// retry. The client's pauses then do not add to the wait for a dead holder: with any version of
	// NFS, Linux has a request here from 12 to 15 s after its first attempt.
	MaxConflictWait = 5 * time.Second
	// maxLongWaits limits such requests for each address, because a client needs the slots of its
	// session for other files, and to return its own delegations. Calls of more than
	// smallCallBytes share one such limit, because they occupy memory. Further requests wait for
	// shortConflictWait.
	maxLongWaits      = 8
	smallCallBytes    = 16 << 10
	shortConflictWait = 500 * time.Millisecond
)

// Conflict describes other clients' delegations of the files that a request changes. Apply would
// tell the client to retry, but clients retry slowly: Linux waits 100 ms with NFSv4 and 5 s with
// NFSv3. The leader therefore checks first and proposes the request once the delegations are
// returned, which takes one round trip.
type Conflict struct {
	leader *Leader
	client locks.ClientID
	files  []schema.Ino
	// account is the request's key in Leader.longWaits. It is zero for a large call.
	account netip.Addr
	// rebinds is set if the client has to bind a back channel, as after a failover. Linux blocks
	// all its other requests until it has every reply, so this one must not wait long.
	rebinds bool
	// Recall is the payload of the command (Program.Command) that starts the recall, or nil if the
	// recall is already in progress.
	Recall []byte
	// Ahead holds the commands that recall delegations which later requests are likely to conflict
	// with; see bulkChange.
	Ahead [][]byte
}

// Conflict returns the delegations that conflict with a mutating request, or nil if there is
// nothing to wait for or to recall. program is the request's program.
func (f *Leader) Conflict(req *volume.Request, sum *Summary, program volume.Changer) *Conflict {
	if !f.program.delegated.Load() && !f.opens.offering.Load() {
		return nil
	}
	if sum.isPlainWrite() {
		return nil // Program.Changes would list no file, after a wait for the volume's lock.
	}

	conflict := Conflict{leader: f}
	var toRecall []schema.Ino
	var ahead []uint64
	offered := false
	f.vol.Peek(func(tx *volume.Tx) {
		// Peek may call this function more than once.
		conflict.files = nil
		toRecall = nil
		ahead = nil
		conflict.client = f.program.table.ExemptHolder(tx.Version(), sum.client())

		program.Changes(tx, req, func(inode *schema.Inode) {
			ahead = append(ahead, f.recallAhead(tx, inode)...)
			delegated, recalling := f.program.table.Delegations.DelegatedToOthers(conflict.client, inode.Ino)
			coming := f.opens.proposesOffer(inode.Ino)
			offered = offered || coming || f.program.table.Delegations.AnyOffered(inode.Ino)
			if delegated || coming {
				conflict.files = append(conflict.files, inode.Ino)
			}
			if delegated && !recalling {
				toRecall = append(toRecall, inode.Ino)
			}
		})
	})

	// An offer that has not been granted can be withdrawn without waiting for any client.
	if offered {
		f.opens.withdrawOffers()
	}
	if conflict.files == nil && ahead == nil {
		return nil
	}

	if len(req.Call.Args) <= smallCallBytes {
		conflict.account = req.Client.Addr()
	}
	conflict.rebinds = sum.InSession() && f.leases.StatusFlags(sum.first.seq.session, true /* wantsBack */) != 0

	conflict.Ahead = recallCommands(ahead)
	if toRecall != nil {
		conflict.Recall = clientCommand(commandRecall, conflict.client)
		for _, ino := range toRecall {
			conflict.Recall = binary.BigEndian.AppendUint64(conflict.Recall, uint64(ino))
		}
	}
	return &conflict
}

// Wait returns when the conflict is resolved, or after MaxConflictWait at most.
func (c *Conflict) Wait(ctx context.Context) {
	timeout := shortConflictWait
	acquired := !c.rebinds && c.leader.longWaits.TryAcquire(c.account, 1)
	if acquired {
		defer c.leader.longWaits.Release(c.account, 1)
		timeout = MaxConflictWait
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	c.leader.awaited.add(c.files, 1)
	defer c.leader.awaited.add(c.files, -1)

	for {
		// The channel is taken before the check, so that a return in between is not missed.
		next := c.leader.delegationsEnded.Next()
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
	c.leader.vol.View(func(*volume.Tx) {
		remains = slices.ContainsFunc(c.files, func(ino schema.Ino) bool {
			delegated, _ := c.leader.program.table.Delegations.DelegatedToOthers(c.client, ino)
			return delegated || c.leader.opens.proposesOffer(ino)
		})
	})
	return remains
}

// awaitedFiles counts the requests in Conflict.Wait for each file.
type awaitedFiles struct {
	mu     sync.Mutex
	counts map[schema.Ino]int
}

func (a *awaitedFiles) add(files []schema.Ino, delta int) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.counts == nil {
		a.counts = make(map[schema.Ino]int)
	}
	for _, ino := range files {
		a.counts[ino] += delta
		if a.counts[ino] == 0 {
			delete(a.counts, ino)
		}
	}
}

func (a *awaitedFiles) contains(ino schema.Ino) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.counts[ino] > 0
}

// signalDelegations notifies the Leader of the recalls, returns and revocations that happened in
// apply.
func (p *Program) signalDelegations() {
	p.delegated.Store(p.table.Delegations.HasDelegations())

	// Followers take these too, so that they do not pile up in the table.
	recalling := p.table.Delegations.TakeRecalling()
	returned := p.table.Delegations.TakeEnded()
	revocations := p.table.TakeRevocations()

	leader := p.leader.Load()
	if leader == nil {
		return
	}

	p.losses.add(revocations)
	if recalling {
		leader.signalRecalls()
		leader.opens.withdrawOffers()
	}
	if returned {
		leader.delegationsEnded.Signal()
	}
}
