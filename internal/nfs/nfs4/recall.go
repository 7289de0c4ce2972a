package nfs4

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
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
	maxRecallBackoff = 250 * time.Millisecond
	// maxRoundTime is the time after which a round of recalls is interrupted, so that a recall for
	// which a request waits does not queue behind thousands of others.
	maxRoundTime = 250 * time.Millisecond
	// denialTime is how long a client must deny having an offered delegation. At first it may still
	// be processing the reply that granted it.
	denialTime = time.Second
	// lostGrantTime is the same for a delegation that was granted. It is longer, because Linux also
	// denies having one that it is about to return.
	lostGrantTime = 3 * time.Second
	// maxFinalDenial is the time within which the final denial must come. Linux waits 500 ms for a
	// reply to which a callback refers, but then executes the callback instead of delaying it.
	maxFinalDenial = 400 * time.Millisecond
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

	// One pass deals with all the clients that have finished, because each pass lists all recalls.
	var mu sync.Mutex
	finished := make(map[locks.ClientID]map[uint64]bool)

	for ctx.Err() == nil {
		mu.Lock()
		for client, delivered := range finished {
			delete(busy, client)
			maps.Copy(told, delivered)
		}
		clear(finished)
		mu.Unlock()

		// Rebuilding the set drops the delegations that have been returned.
		stillTold := make(map[uint64]bool)
		toldByClient := make(map[locks.ClientID][]uint64)
		var due []locks.ClientID
		for _, recall := range f.Recalls() {
			if told[recall.ID] {
				stillTold[recall.ID] = true
				toldByClient[recall.Client] = append(toldByClient[recall.Client], recall.ID)
			} else if !busy[recall.Client] {
				busy[recall.Client] = true
				due = append(due, recall.Client)
			}
		}
		told = stillTold

		for _, client := range due {
			wait.Go(ctx, &calls, func() {
				delivered := f.recallFrom(ctx, client, toldByClient[client])
				mu.Lock()
				finished[client] = delivered
				mu.Unlock()
				f.signalRecalls()
			})
		}
		_ = wait.For(ctx, f.recallStarted) // It fails only if ctx is done.
	}
}

// Recalls returns the delegations that clients must return, in the order in which they were
// granted. Courtesy clients are left out until they are reinstated, and so are offers that this
// leader has not granted.
func (f *Leader) Recalls() (out []locks.Recall) {
	f.vol.View(func(*volume.Tx) { out = f.toSend(f.program.table.Delegations.Recalls()) })
	return out
}

// toSend removes from recalls what Recalls leaves out. The caller holds the volume's lock.
func (f *Leader) toSend(recalls []locks.Recall) []locks.Recall {
	return slices.DeleteFunc(recalls, func(recall locks.Recall) bool {
		return recall.Revoked || recall.Courtesy || f.opens.ungranted(&recall)
	})
}

// recaller sends the recalls of one client.
type recaller struct {
	leader *Leader
	client locks.ClientID
	told   map[uint64]bool // the delegations whose recalls have been delivered
	// pause is the time until the next round, and resumeAt the delegation at which that begins.
	pause    time.Duration
	resumeAt uint64
	// waited is the sum of the pauses and the interrupted rounds, and deniedAt has its value when
	// the client first denied having a delegation.
	waited   time.Duration
	deniedAt map[uint64]time.Duration
}

// recallFrom sends one client the recalls that it has not received yet, and retries until none is
// left or ctx is done. told lists the delegations whose recalls have been delivered before. The
// result has those and the new ones.
func (f *Leader) recallFrom(ctx context.Context, client locks.ClientID, told []uint64) map[uint64]bool {
	r := recaller{leader: f, client: client, told: make(map[uint64]bool), deniedAt: make(map[uint64]time.Duration)}
	for _, id := range told {
		r.told[id] = true
	}

	for r.pause = minRecallBackoff; ctx.Err() == nil; r.pause = min(2*r.pause, maxRecallBackoff) {
		if complete := r.round(ctx); complete {
			break
		}
		r.waited += r.pause
		wait.Pause(ctx, r.pause)
	}
	return r.told
}

// undelivered returns the recalls to send, beginning with those for which requests wait.
func (r *recaller) undelivered() []locks.Recall {
	leader := r.leader
	var recalls []locks.Recall
	leader.vol.View(func(*volume.Tx) { recalls = leader.toSend(leader.program.table.Delegations.RecallsOf(r.client)) })

	var awaited, next, last []locks.Recall
	for _, recall := range recalls {
		switch {
		case r.told[recall.ID]:
		case leader.awaited.contains(recall.Ino):
			awaited = append(awaited, recall)
		case recall.ID >= r.resumeAt:
			next = append(next, recall)
		default:
			last = append(last, recall)
		}
	}
	return slices.Concat(awaited, next, last)
}

// interrupt ends a round that has taken maxRoundTime, before the recall of the delegation next.
func (r *recaller) interrupt(next uint64) {
	// The denials of this round may have come at its very end.
	for id, since := range r.deniedAt {
		if since == r.waited {
			r.deniedAt[id] += maxRoundTime
		}
	}

	r.waited += maxRoundTime
	r.pause = minRecallBackoff
	r.resumeAt = next
}

// round tries each undelivered recall at most once, and reports whether none is left.
func (r *recaller) round(ctx context.Context) (complete bool) {
	leader := r.leader
	recalls := r.undelivered()
	roundTime, cancel := context.WithTimeout(ctx, maxRoundTime)
	defer cancel()

	complete = true
	for _, recall := range recalls {
		if roundTime.Err() != nil && !leader.awaited.contains(recall.Ino) {
			r.interrupt(recall.ID)
			return false
		}

		// A client that denies having a delegation may still be processing the reply that granted
		// it. It is believed if it does so again later, when it awaits no such reply.
		since, deniedBefore := r.deniedAt[recall.ID]
		timeout := lostGrantTime
		if recall.Offered {
			timeout = denialTime
		}
		final := deniedBefore && r.waited-since >= timeout
		if recall.Offered && deniedBefore && !final {
			complete = false
			continue
		}

		stopwatch, stop := context.WithTimeout(ctx, maxFinalDenial)
		err := leader.sendRecall(ctx, &recall, final)
		hesitated := stopwatch.Err() != nil
		stop()
		if err != nil && !errors.Is(err, errCallbackRefused) {
			return false // The remaining recalls would fail too.
		}
		leader.RecallAnswered(&recall)
		if err == nil {
			r.told[recall.ID] = true
			continue
		}

		complete = false
		denies := errors.Is(err, nfsstatus.ErrBadStateID) || errors.Is(err, nfsstatus.ErrBadHandle)
		switch {
		case denies && (!deniedBefore || hesitated):
			r.deniedAt[recall.ID] = r.waited
		case denies && final && recall.Offered:
			leader.DropDeniedOffer(&recall)
		case denies && final:
			leader.DropLostGrant(&recall)
		}
	}
	return complete
}

// sendRecall sends one CB_RECALL (RFC 8881 section 20.2). afterReplies is as for call.
func (f *Leader) sendRecall(ctx context.Context, recall *locks.Recall, afterReplies bool) error {
	op := xdr.NewEncoder(nil)
	op.Uint32(opnumCBRecall)
	op.Uint32(recall.StateID.Seqid)
	op.Fixed(recall.StateID.Other[:])
	op.Bool(false) // the file is not about to be truncated
	op.String(f.vol.ClientHandle(recall.Handle))

	_, err := f.call(ctx, recall.Client, op.Bytes(), afterReplies)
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
	entitled := func(held locks.Holding) locks.Coverage {
		if !f.program.termsHold(tx, held) {
			return locks.NoFiles
		}

		coverage := f.program.coverage(held.Export, tx.Version())
		if coverage == locks.OldFiles && !f.program.table.IsLinux(held.Client) {
			return locks.NoFiles
		}
		return coverage
	}

	return recallCommands(f.program.table.Delegations.Outdated(&f.outdatedScan, tx.Handles(), tx.Now(), entitled))
}

func (p *Program) unwritable(export uint32) bool {
	return p.cfg.Unwritable != nil && p.cfg.Unwritable(export)
}

// delegatesWritable reports whether an export is writable and set to have delegations. Only that
// choice justifies held renewals and early revocations. Delegations that remain from the time when
// an export was read-only do not.
func (p *Program) delegatesWritable(export, version uint32) bool {
	return !p.unwritable(export) && p.coverage(export, version) != locks.NoFiles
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
