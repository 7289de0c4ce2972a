package nfs4

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

const (
	opnumCBRecall = 4

	// firstRecallPause and maxRecallPause are between the attempts to reach a client: it may have
	// to connect after a change of leaders, or to hear first that it has the delegation at all.
	firstRecallPause = 10 * time.Millisecond
	maxRecallPause   = 500 * time.Millisecond
	// forgetLeases is for how many leases a delegation that was revoked is remembered: by then its
	// client has sent a request, whose reply told of it, or has become a courtesy client.
	forgetLeases = 3
	// maxReturns bounds the delegations that one command recalls.
	maxReturns = 4096
	// moveHold is how long no delegations are granted after RecallAll has begun, in nanoseconds. It
	// outlasts the move, and ends by itself if the move fails.
	moveHold = int64(15 * time.Second)
)

// recall has Run look at what is to be recalled. It is called in apply.
func (f *Front) recall() {
	select {
	case f.recalls <- struct{}{}:
	default:
	}
}

// recallAll tells clients which delegations to return, until ctx ends: those that an earlier leader
// recalled, too, as nobody knows whom it has told. Each client has a goroutine of its own while
// there is something to tell it, so that one that does not answer keeps only itself waiting.
func (f *Front) recallAll(ctx context.Context) {
	var calls sync.WaitGroup
	defer calls.Wait()
	told := make(map[uint64]bool)
	busy := make(map[state.ClientID]bool)
	type outcome struct {
		client state.ClientID
		told   map[uint64]bool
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
			maps.Copy(told, o.told)
		}
	}
}

// Recalls returns the delegations that clients are to return, in the order in which they were
// given. Courtesy clients are not called until they are back.
func (f *Front) Recalls() (out []state.Recall) {
	f.v.View(func(*volume.Tx) {
		for _, r := range f.p.tables.Recalls() {
			if !r.Revoked && !r.Silent {
				out = append(out, r)
			}
		}
	})
	return out
}

// recallFrom tells one client of all that it is to return and has not been told of, and returns
// what it has been told of by then.
func (f *Front) recallFrom(ctx context.Context, client state.ClientID, told map[uint64]bool) map[uint64]bool {
	for pause := firstRecallPause; ; pause = min(2*pause, maxRecallPause) {
		failed := false
		for _, r := range f.Recalls() {
			if r.Client != client || told[r.ID] {
				continue
			}
			if err := f.sendRecall(ctx, &r); err != nil {
				failed = true
			} else {
				told[r.ID] = true
			}
		}
		if !failed {
			return told
		}
		if wait.Pause(ctx, pause); ctx.Err() != nil {
			return told
		}
	}
}

// sendRecall sends one CB_RECALL (RFC 8881 section 20.2).
func (f *Front) sendRecall(ctx context.Context, r *state.Recall) error {
	op := xdr.NewEncoder(nil)
	op.Uint32(opnumCBRecall)
	op.Uint32(r.StateID.Seqid)
	op.Fixed(r.StateID.Other[:])
	op.Bool(false) // the file is not about to be truncated
	op.String(r.Handle)
	_, err := f.call(ctx, r.Client, op.Bytes())
	return err
}

// due is since when a delegation is in its phase, as this leader has seen it.
type due struct {
	revoked bool
	since   int64
}

// returnCommands returns the commands that recall delegations without a conflict.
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

// RecallAll recalls all delegations before a planned move, and waits until clients with a lease
// have returned theirs or ctx ends. This leader can reach idle holders; the next one could not
// until they reconnect. No new delegations are granted meanwhile. propose submits a command.
func (f *Front) RecallAll(ctx context.Context, nowNS int64, propose func(command []byte) error) error {
	f.holdUntil.Store(nowNS + moveHold)
	var proposed uint64 // numbers ascend, so any delegation above this one is new
	for f.p.delegated.Load() {
		returned := f.returns.Next()
		var held []uint64
		f.v.View(func(*volume.Tx) { held = f.p.tables.Held(0) })
		if len(held) == 0 && len(f.Recalls()) == 0 {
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
		// The wait is bounded because the delegations of courtesy clients never come back.
		round, cancel := context.WithTimeout(ctx, 10*firstRecallPause)
		select {
		case <-returned:
			wait.Pause(ctx, firstRecallPause) // each look takes the volume's lock for a full scan
		case <-round.Done():
		}
		cancel()
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return nil
}

// overdue returns the commands for delegations that were not returned in time, and for those that
// were revoked long ago. A holder has as long as any client has to renew its lease, since it may
// hold locks under the delegation. If this process was stopped for a while, no client could reach
// it, so all times start again. The tables' lock is held.
func (f *Front) overdue(nowNS int64) (commands [][]byte) {
	lease := int64(f.p.cfg.Lease)
	stopped := nowNS-f.lastDue >= lease/2
	f.lastDue = nowNS
	now := make(map[uint64]due)
	slow := make(map[state.ClientID]bool)
	for _, r := range f.p.tables.Recalls() {
		d, known := f.due[r.ID]
		if !known || stopped || d.revoked != r.Revoked || r.Silent {
			d = due{r.Revoked, nowNS}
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
			// Recalling the rest now lets their times run together. Otherwise other clients would
			// wait for a full lease at each file.
			slow[r.Client] = true
			commands = append(commands, returnCommands(f.p.tables.Held(r.Client))...)
		}
	}
	f.due = now
	return commands
}
