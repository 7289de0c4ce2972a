package replica

import (
	"context"
	"fmt"

	"go.etcd.io/raft/v3"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
)

// Transfer transfers leadership to the given member, or to the best candidate if to is 0, and
// returns when another member is known to be the leader. Propose fails once the transfer starts.
// Entries that Raft has already accepted are applied first, unless this member's disk is hung, in
// which case Transfer behaves like Resign. Proposals that Raft has not accepted yet are dropped, so
// that the transfer does not wait for one client's whole backlog. If Transfer fails after the lease
// was released, this or another member becomes the leader shortly. The next leader receives
// note in its Succession.
func (r *Replica) Transfer(ctx context.Context, to transport.MemberID, note string) error {
	return r.handOver(r.transferCall(ctx, uint64(to), note))
}

// transferCall prepares a transfer of leadership to the given member, without starting it.
func (r *Replica) transferCall(ctx context.Context, to uint64, note string) *transferCall {
	begin := func(now int64) error {
		_, err := r.core.TransferLeader(now, to, note)
		return err
	}
	return &transferCall{replica: r, ctx: ctx, result: make(chan error, 1), begin: begin}
}

// Resign makes a leader that cannot serve step down immediately in favor of the given member, or of
// the most up-to-date member if to is 0. The why argument is logged as the reason. Resign returns
// when another member is known to be the leader. It waits neither for this member's disk nor for
// proposals; unanswered proposals may or may not take effect, as when a leader crashes.
//
// If there is no successor, Resign returns ErrNoSuccessor and this member remains the leader. The
// same happens after several leaders in a row have resigned, so that a disk fault shared by all
// members does not keep leadership circulating.
func (r *Replica) Resign(ctx context.Context, to transport.MemberID, why, note string) error {
	begin := func(now int64) error {
		successor, err := r.core.Resign(now, uint64(to), note)
		if err != nil {
			return err
		}
		r.cfg.Logger.Warn("resigning leadership", "why", why, "successor", r.cfg.Name(transport.MemberID(successor)))
		return nil
	}

	return r.handOver(&transferCall{replica: r, ctx: ctx, result: make(chan error, 1), resign: true, begin: begin})
}

// handOver has the run loop drive a transfer or resignation, and waits for the result. If call.ctx
// ends first, a transfer that has already started continues.
func (r *Replica) handOver(call *transferCall) error {
	err := r.callAndWait(func(int64) {
		// A transfer waits for the accepted entries, so new proposals are stopped. A resignation
		// waits for nothing.
		if !call.resign {
			isLeader := r.core.Leads() || r.core.LeadsWithHungDisk()
			if !isLeader {
				call.result <- core.ErrNotLeader
				return
			}
			r.proposals.pause()
		}
		r.waiters = append(r.waiters, call.advance)
	})
	if err != nil {
		return err
	}

	select {
	case err := <-call.result:
		return err
	case <-call.ctx.Done():
		return fmt.Errorf("transfer leadership: %w", call.ctx.Err())
	case <-r.ctx.Done():
		return ErrStopped
	}
}

// transferCall is one call of Transfer or Resign, driven by the run loop.
type transferCall struct {
	replica *Replica
	ctx     context.Context // the context passed by the caller
	resign  bool
	begin   func(now int64) error
	result  chan error
	started bool
}

// advance performs the steps that are possible now, and reports whether the call is finished.
func (t *transferCall) advance() (done bool) {
	if t.started {
		return t.pollOutcome()
	}

	replica := t.replica
	// A leader with a hung disk cannot apply its entries first, so its transfer is a resignation.
	resigning := t.resign || replica.core.LeadsWithHungDisk()
	mayBegin := resigning || replica.core.Leads()
	switch {
	case !mayBegin:
		return t.reply(core.ErrNotLeader)
	case t.ctx.Err() != nil:
		return t.reply(t.ctx.Err())
	}

	if err := t.begin(replica.cfg.Clock.MonotonicNS()); err != nil {
		return t.reply(err)
	}
	t.started = true
	replica.inbox.signal() // the next iteration dispatches the resulting output
	return false
}

// pollOutcome checks on a transfer that has started, and replies if its outcome is known.
func (t *transferCall) pollOutcome() (done bool) {
	active, err := t.replica.core.Transferring()
	leader := t.replica.core.Leader()

	switch {
	case active:
		return false
	case err != nil:
		return t.reply(err)
	case leader == raft.None:
		return false // The outcome is open until a leader is known.
	case leader == uint64(t.replica.cfg.ID):
		return t.reply(core.ErrNotTakenOver)
	}
	return t.reply(nil)
}

// reply delivers the result to the caller. If this replica is still the leader, it accepts
// proposals again. It always returns true, which is the result of advance for a finished call.
func (t *transferCall) reply(err error) (done bool) {
	if active, _ := t.replica.core.Transferring(); !active && t.replica.core.Leads() {
		t.replica.proposals.open()
	}
	t.result <- err
	return true
}
