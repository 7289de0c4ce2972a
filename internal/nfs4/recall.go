package nfs4

import (
	"context"
	"maps"
	"sync"
	"time"

	"holdfast/internal/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/wait"
	"holdfast/internal/xdr"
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
			calls.Go(func() {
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
// given.
func (f *Front) Recalls() (out []state.Recall) {
	f.v.View(func(*volume.Tx) {
		for _, r := range f.p.tables.Recalls() {
			if !r.Revoked {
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

// overdue returns the commands for delegations that were not returned within a lease of their
// recall, and for those that were revoked long ago. The tables' lock is held. stopped says that
// this process was stopped for a while: nobody could reach it, so all time begins anew.
func (f *Front) overdue(nowNS int64) (commands [][]byte) {
	lease := int64(f.p.cfg.Lease)
	stopped := nowNS-f.lastDue >= lease/2
	f.lastDue = nowNS
	now := make(map[uint64]due)
	for _, r := range f.p.tables.Recalls() {
		d, known := f.due[r.ID]
		if !known || stopped || d.revoked != r.Revoked || r.Revoked && r.Silent {
			d = due{r.Revoked, nowNS}
		}
		now[r.ID] = d
		switch {
		case !r.Revoked && nowNS-d.since > max(lease, int64(f.p.leaseOf(r.Client))):
			commands = append(commands, numberCommand(commandRevoke, r.ID))
		case r.Revoked && nowNS-d.since > forgetLeases*lease:
			commands = append(commands, numberCommand(commandForget, r.ID))
		}
	}
	f.due = now
	return commands
}
