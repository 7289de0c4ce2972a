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
	// moveHoldNS is how long new delegations are suspended after RecallAll starts, in nanoseconds.
	// It is longer than a planned move takes, and delegations resume automatically if the move
	// fails.
	moveHoldNS = int64(15 * time.Second)
)

// signalRecalls makes Run check for delegations to recall. It is called in apply.
func (f *Leader) signalRecalls() { wait.Notify(f.recallStarted) }

// runRecalls sends recalls to clients until ctx is done. It repeats an earlier leader's recalls,
// because there is no record of which were delivered. Each client with pending recalls gets its own
// goroutine, so an unresponsive client does not delay the others.
func (f *Leader) runRecalls(ctx context.Context) {
	var calls sync.WaitGroup
	defer calls.Wait()

	told := make(map[uint64]bool)         // the delegations whose recalls have been delivered
	busy := make(map[locks.ClientID]bool) // the clients that have a goroutine
	type outcome struct {
		client   locks.ClientID
		notified map[uint64]bool
	}
	done := make(chan outcome)

	for {
		// Rebuilding the set drops the delegations that have been returned.
		stillTold := make(map[uint64]bool)
		for _, recall := range f.Recalls() {
			if told[recall.ID] {
				stillTold[recall.ID] = true
				continue
			}

			if busy[recall.Client] {
				continue
			}
			busy[recall.Client] = true
			known := maps.Clone(told)
			wait.Go(ctx, &calls, func() {
				notified := f.recallFrom(ctx, recall.Client, known)
				result := outcome{client: recall.Client, notified: notified}
				select {
				case done <- result:
				case <-ctx.Done():
				}
			})
		}
		told = stillTold

		select {
		case <-ctx.Done():
			return
		case <-f.recallStarted:
		case result := <-done:
			delete(busy, result.client)
			maps.Copy(told, result.notified)
		}
	}
}

// Recalls returns the delegations that clients must return, in the order in which they were
// granted. Courtesy clients are left out until they are reinstated, and so are offers that this
// leader has not granted.
func (f *Leader) Recalls() (out []locks.Recall) {
	f.vol.View(func(*volume.Tx) {
		for _, recall := range f.program.table.Delegations.Recalls() {
			if !recall.Revoked && !recall.Courtesy && !f.opens.ungranted(&recall) {
				out = append(out, recall)
			}
		}
	})
	return out
}

// recallFrom sends one client the recalls that it has not received yet, and retries until none is
// left or ctx is done. told holds the IDs of the delegations whose recalls have been delivered.
// recallFrom adds to it and returns it.
func (f *Leader) recallFrom(ctx context.Context, client locks.ClientID, told map[uint64]bool) map[uint64]bool {
	var waited time.Duration
	// deniedAt has the value of waited at which the client first denied having a delegation.
	deniedAt := make(map[uint64]time.Duration)

	for pause := minRecallBackoff; ; pause = min(2*pause, maxRecallBackoff) {
		failed := false
		for _, recall := range f.Recalls() {
			if recall.Client != client || told[recall.ID] {
				continue
			}

			// A client that denies having an offered delegation may still be processing the reply
			// that granted it. It is believed if it does so again after denialTime.
			since, deniedBefore := deniedAt[recall.ID]
			recentlyDenied := deniedBefore && waited-since < denialTime
			if recall.Offered && recentlyDenied {
				failed = true
				continue
			}

			err := f.sendRecall(ctx, &recall)
			if err == nil {
				told[recall.ID] = true
				continue
			}

			failed = true
			denies := errors.Is(err, nfsstatus.ErrBadStateID) || errors.Is(err, nfsstatus.ErrBadHandle)
			if denies && deniedBefore {
				f.DropDeniedOffer(&recall)
			} else if denies {
				deniedAt[recall.ID] = waited
			}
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
func (f *Leader) sendRecall(ctx context.Context, recall *locks.Recall) error {
	op := xdr.NewEncoder(nil)
	op.Uint32(opnumCBRecall)
	op.Uint32(recall.StateID.Seqid)
	op.Fixed(recall.StateID.Other[:])
	op.Bool(false) // the file is not about to be truncated
	op.String(f.vol.ClientHandle(recall.Handle))

	_, err := f.call(ctx, recall.Client, op.Bytes())
	return err
}

// recallTimer records when this leader first saw a delegation in its current phase: recalled, or
// revoked.
type recallTimer struct {
	revoked bool
	since   int64
}

// recallCommands returns the commands that recall the given delegations even though no request
// conflicts with them.
func recallCommands(ids []uint64) (commands [][]byte) {
	for batch := range slices.Chunk(ids, maxReturns) {
		command := []byte{commandReturn}
		for _, id := range batch {
			command = binary.BigEndian.AppendUint64(command, id)
		}
		commands = append(commands, command)
	}
	return commands
}

// RecallAll recalls all delegations before a planned move, and waits until clients with a valid
// lease have returned them or ctx is done. This leader can still reach idle holders, whereas the
// next leader could not until they reconnect. No new delegations are granted meanwhile. Those of
// exports that no client can write stay, because no client will wait for them. So do those of old
// files, of which there may be thousands that are unlikely to be changed. propose submits a
// command.
func (f *Leader) RecallAll(ctx context.Context, nowNS int64, propose func(command []byte) error) error {
	f.noDelegationsUntil.Store(nowNS + moveHoldNS)
	var proposed uint64 // IDs increase, so any delegation above this one is new

	version := f.vol.Version()
	keeps := func(export uint32) bool {
		return f.program.unwritable(export) || f.program.coverage(export, version) == locks.OldFiles
	}

	for f.program.delegated.Load() {
		returned := f.delegationsEnded.Next()
		var held []uint64
		f.vol.View(func(*volume.Tx) {
			delegations := f.program.table.Delegations
			stays := func(id uint64) bool { return keeps(delegations.ExportOf(id)) }
			held = slices.DeleteFunc(delegations.Held(0 /* all clients */), stays)
		})
		needed := func(recall locks.Recall) bool {
			export, _ := schema.HandleExport([]byte(recall.Handle))
			return !keeps(export)
		}
		if len(held) == 0 && !slices.ContainsFunc(f.Recalls(), needed) {
			break
		}

		firstNew, _ := slices.BinarySearch(held, proposed+1)
		if unproposed := held[firstNew:]; len(unproposed) > 0 {
			proposed = held[len(held)-1]
			for _, command := range recallCommands(unproposed) {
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
// granted, because an export has changed or an old file has been locked. Their holders send no
// requests, and would never learn of that. The caller holds the tables' lock.
func (f *Leader) outdatedCommands(tx *volume.Tx) [][]byte {
	cfg := &f.program.cfg
	handles := tx.Handles()
	entitled := func(id locks.ClientID, addr string, export uint32) locks.Coverage {
		client, err := netip.ParseAddrPort(addr)
		if err == nil && cfg.Admits != nil && !cfg.Admits(client.Addr(), export) {
			return locks.NoFiles
		}

		coverage := f.program.coverage(export, tx.Version())
		if coverage == locks.OldFiles && !f.program.table.IsLinux(id) {
			return locks.NoFiles
		}
		return coverage
	}

	// Handles go stale only when the volume replaces its Handles, so one check that finds nothing
	// is enough until then. nil makes Outdated skip the check.
	if handles == f.checkedHandles {
		return recallCommands(f.program.table.Delegations.Outdated(nil /* handles */, tx.Now(), entitled))
	}

	ids := f.program.table.Delegations.Outdated(handles, tx.Now(), entitled)
	if handles != nil && len(ids) == 0 {
		f.checkedHandles = handles
	}
	return recallCommands(ids)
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
	lease := int64(f.program.cfg.Lease)
	overdueAfter := lease + lease/2 // as for the expiry of a lease
	slowAfter := lease / 12

	suspended := nowNS-f.lastOverdueCheck >= lease/2
	f.lastOverdueCheck = nowNS

	timers := make(map[uint64]recallTimer)
	slow := make(map[locks.ClientID]bool)
	for _, recall := range f.program.table.Delegations.Recalls() {
		timer, known := f.recallTimer[recall.ID]
		newPhase := !known || timer.revoked != recall.Revoked
		// A courtesy client gets no recalls or replies, so its time starts when it is back.
		if newPhase || suspended || recall.Courtesy {
			timer = recallTimer{revoked: recall.Revoked, since: nowNS}
		}
		timers[recall.ID] = timer

		age := nowNS - timer.since
		switch {
		case recall.Revoked:
			if age > forgetLeases*lease {
				commands = append(commands, numberCommand(commandForget, recall.ID))
			}
		case age > overdueAfter && !recall.Overdue:
			commands = append(commands, numberCommand(commandOverdue, recall.ID))
		case age > slowAfter && !slow[recall.Client]:
			// Recall the client's other delegations now, so that their timeouts run concurrently.
			// Otherwise other clients would wait a full lease for each file.
			slow[recall.Client] = true
			commands = append(commands, recallCommands(f.program.table.Delegations.Held(recall.Client))...)
		}
	}

	f.recallTimer = timers
	return commands
}
