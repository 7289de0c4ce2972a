package nfs4

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

const (
	opnumCBRecall = 4

	// minRecallBackoff and maxRecallBackoff bound the delay between attempts to reach a client. The
	// client may first need to reconnect after a leader change, or to receive the reply that
	// granted the delegation.
	minRecallBackoff = 10 * time.Millisecond
	maxRecallBackoff = 500 * time.Millisecond
	// denialTime is how long a client must deny having an offered delegation. At first it may still
	// be processing the reply that granted it.
	denialTime = time.Second
	// forgetLeases is the number of lease periods for which the record of a revoked delegation is
	// kept. By then the client has either received a reply that reports the revocation or become a
	// courtesy client.
	forgetLeases = 3
	// maxReturns bounds the delegations that one command recalls.
	maxReturns = 4096
	// moveHold is how long new delegations are suspended after RecallAll starts, in nanoseconds. It
	// is longer than a planned move takes, and delegations resume automatically if the move fails.
	moveHold = int64(15 * time.Second)
)

// signalRecalls makes Run check for delegations to recall. It is called in apply.
func (f *Leader) signalRecalls() { wait.Notify(f.recalls) }

// runRecalls sends recalls to clients until ctx is done. It repeats an earlier leader's recalls,
// because there is no record of which were delivered. Each client with pending recalls gets its own
// goroutine, so an unresponsive client does not delay the others.
func (f *Leader) runRecalls(ctx context.Context) {
	var calls sync.WaitGroup
	defer calls.Wait()
	told := make(map[uint64]bool)
	busy := make(map[locks.ClientID]bool)
	type outcome struct {
		client   locks.ClientID
		notified map[uint64]bool
	}
	done := make(chan outcome)
	for {
		still := make(map[uint64]bool)
		for _, r := range f.Recalls() {
			if told[r.ID] {
				still[r.ID] = true
				continue
			}
			if busy[r.Client] {
				continue
			}
			busy[r.Client] = true
			known := maps.Clone(told)
			wait.Go(ctx, &calls, func() {
				o := outcome{r.Client, f.recallFrom(ctx, r.Client, known)}
				select {
				case done <- o:
				case <-ctx.Done():
				}
			})
		}
		told = still
		select {
		case <-ctx.Done():
			return
		case <-f.recalls:
		case o := <-done:
			delete(busy, o.client)
			maps.Copy(told, o.notified)
		}
	}
}

// Recalls returns the delegations that clients must return, in the order in which they were
// granted. Courtesy clients are left out until they are reinstated.
func (f *Leader) Recalls() (out []locks.Recall) {
	f.v.View(func(*volume.Tx) {
		for _, r := range f.p.table.Delegations.Recalls() {
			if !r.Revoked && !r.Courtesy && !f.opens.ungranted(&r) {
				out = append(out, r)
			}
		}
	})
	return out
}

// recallFrom sends one client the recalls that it has not received yet, and returns the updated set
// of delivered recalls.
func (f *Leader) recallFrom(ctx context.Context, client locks.ClientID, told map[uint64]bool) map[uint64]bool {
	var waited time.Duration
	denied := make(map[uint64]time.Duration) // waited, when the client first denied having it
	for pause := minRecallBackoff; ; pause = min(2*pause, maxRecallBackoff) {
		failed := false
		for _, r := range f.Recalls() {
			if r.Client != client || told[r.ID] {
				continue
			}
			since, known := denied[r.ID]
			if known && r.Offered && waited-since < denialTime {
				failed = true
				continue
			}
			switch err := f.sendRecall(ctx, &r); {
			case err == nil:
				told[r.ID] = true
				continue
			case !errors.Is(err, nfsstatus.ErrBadStateID) && !errors.Is(err, nfsstatus.ErrBadHandle):
			case known:
				f.Disowned(&r)
			default:
				denied[r.ID] = waited
			}
			failed = true
		}
		if !failed {
			return told
		}
		waited += pause
		wait.Pause(ctx, pause)
		if ctx.Err() != nil {
			return told
		}
	}
}

// sendRecall sends one CB_RECALL (RFC 8881 section 20.2).
func (f *Leader) sendRecall(ctx context.Context, r *locks.Recall) error {
	op := xdr.NewEncoder(nil)
	op.Uint32(opnumCBRecall)
	op.Uint32(r.StateID.Seqid)
	op.Fixed(r.StateID.Other[:])
	op.Bool(false) // the file is not about to be truncated
	op.String(f.v.ClientHandle(r.Handle))
	_, err := f.call(ctx, r.Client, op.Bytes())
	return err
}

// recallTimer records when this leader first saw a delegation in its current phase.
type recallTimer struct {
	revoked bool
	since   int64
}

// returnCommands returns the commands that recall the given delegations even though no request
// conflicts with them.
func returnCommands(ids []uint64) (commands [][]byte) {
	for some := range slices.Chunk(ids, maxReturns) {
		command := []byte{commandReturn}
		for _, id := range some {
			command = binary.BigEndian.AppendUint64(command, id)
		}
		commands = append(commands, command)
	}
	return commands
}

// RecallAll recalls all delegations before a planned move, and waits until clients with a valid
// lease have returned them or ctx is done. This leader can still reach idle holders, whereas the
// next leader could not until they reconnect. No new delegations are granted meanwhile. Those of
// exports that no client can write stay, because no client will wait for them. propose submits a
// command.
func (f *Leader) RecallAll(ctx context.Context, nowNS int64, propose func(command []byte) error) error {
	f.holdUntil.Store(nowNS + moveHold)
	var proposed uint64 // IDs increase, so any delegation above this one is new
	for f.p.delegated.Load() {
		returned := f.returns.Next()
		var held []uint64
		f.v.View(func(*volume.Tx) {
			t := f.p.table.Delegations
			held = slices.DeleteFunc(t.Held(0), func(id uint64) bool { return f.p.unwritable(t.Export(id)) })
		})
		needed := func(r locks.Recall) bool {
			export, _ := schema.HandleExport([]byte(r.Handle))
			return !f.p.unwritable(export)
		}
		if len(held) == 0 && !slices.ContainsFunc(f.Recalls(), needed) {
			break
		}
		if at, _ := slices.BinarySearch(held, proposed+1); at < len(held) {
			proposed = held[len(held)-1]
			for _, command := range returnCommands(held[at:]) {
				if err := propose(command); err != nil {
					return err
				}
			}
		}
		// The wait is bounded because courtesy clients never return their delegations.
		round, cancel := context.WithTimeout(ctx, 10*minRecallBackoff)
		select {
		case <-returned:
			wait.Pause(ctx, minRecallBackoff) // each check takes the volume's lock for a full scan
		case <-round.Done():
		}
		cancel()
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return nil
}

// outdatedCommands returns the commands that recall the delegations which would no longer be
// granted, because an export has changed. Their holders send no requests, and would never learn of
// that. The caller holds the tables' lock.
func (f *Leader) outdatedCommands(handles *schema.Handles) [][]byte {
	cfg := &f.p.cfg
	entitled := func(addr string, export uint32) bool {
		client, err := netip.ParseAddrPort(addr)
		return (cfg.Delegates == nil || cfg.Delegates(export)) && (cfg.Admits == nil || err != nil || cfg.Admits(client.Addr(), export))
	}
	if handles == f.checkedHandles {
		handles = nil
	}
	ids := f.p.table.Delegations.Outdated(handles, entitled)
	if handles != nil && len(ids) == 0 {
		f.checkedHandles = handles
	}
	return returnCommands(ids)
}

func (p *Program) unwritable(export uint32) bool {
	return p.cfg.Unwritable != nil && p.cfg.Unwritable(export)
}

// overdueCommands returns the commands that mark delegations as overdue if they were not returned
// in time, and that delete the records of delegations revoked long ago. A holder may have taken
// locks under the delegation, so it gets as much time as any client has to renew its lease. If this
// process was suspended, no client could reach it, so all timers restart. The caller holds the
// tables' lock.
func (f *Leader) overdueCommands(nowNS int64) (commands [][]byte) {
	lease := int64(f.p.cfg.Lease)
	stopped := nowNS-f.lastOverdueCheck >= lease/2
	f.lastOverdueCheck = nowNS
	now := make(map[uint64]recallTimer)
	slow := make(map[locks.ClientID]bool)
	for _, r := range f.p.table.Delegations.Recalls() {
		d, known := f.recallTimer[r.ID]
		if !known || stopped || d.revoked != r.Revoked || r.Courtesy {
			d = recallTimer{r.Revoked, nowNS}
		}
		now[r.ID] = d
		age := nowNS - d.since
		switch {
		case r.Revoked && age > forgetLeases*lease:
			commands = append(commands, numberCommand(commandForget, r.ID))
		case r.Revoked:
		case age > lease+lease/2 && !r.Overdue:
			commands = append(commands, numberCommand(commandOverdue, r.ID))
		case age > lease/12 && !slow[r.Client]:
			// Recall the client's other delegations now, so that their timeouts run concurrently.
			// Otherwise other clients would wait a full lease for each file.
			slow[r.Client] = true
			commands = append(commands, returnCommands(f.p.table.Delegations.Held(r.Client))...)
		}
	}
	f.recallTimer = now
	return commands
}
