package replica

import (
	"context"
	"fmt"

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

func (r *Replica) transferCall(ctx context.Context, to uint64, note string) *transferCall {
	return &transferCall{r: r, ctx: ctx, result: make(chan error, 1), begin: func(now int64) error {
		_, err := r.core.TransferLeader(now, to, note)
		return err
	}}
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
	return r.handOver(&transferCall{r: r, ctx: ctx, result: make(chan error, 1), resign: true, begin: func(now int64) error {
		to, err := r.core.Resign(now, uint64(to), note)
		if err == nil {
			r.cfg.Logger.Warn("resigning leadership", "why", why, "successor", r.cfg.Name(transport.MemberID(to)))
		}
		return err
	}})
}

// handOver starts t and waits for its result.
func (r *Replica) handOver(t *transferCall) error {
	err := r.do(func(int64) {
		if !t.resign {
			if !r.leading() && !r.core.LeadsHung() {
				t.result <- core.ErrNotLeader
				return
			}
			r.proposals.pause()
		}
		r.waiters = append(r.waiters, t.advance)
	})
	if err != nil {
		return err
	}
	select {
	case err := <-t.result:
		return err
	case <-t.ctx.Done():
		return fmt.Errorf("transfer leadership: %w", t.ctx.Err())
	case <-r.ctx.Done():
		return ErrStopped
	}
}

// leading reports whether this replica may take proposals.
func (r *Replica) leading() bool { return r.core.Leads() }

// transferCall is one call of Transfer or Resign, driven by the run loop.
type transferCall struct {
	r       *Replica
	ctx     context.Context // the context passed by the caller
	resign  bool
	begin   func(now int64) error
	result  chan error
	started bool
}

// advance performs the steps that are possible now, and reports whether the call is finished.
func (t *transferCall) advance() bool {
	if t.started {
		return t.finish()
	}
	r := t.r
	hung := t.resign || r.core.LeadsHung()
	switch {
	case !hung && !r.leading():
		return t.end(core.ErrNotLeader)
	case t.ctx.Err() != nil:
		return t.end(t.ctx.Err())
	}
	if err := t.begin(r.cfg.Clock.MonotonicNS()); err != nil {
		return t.end(err)
	}
	t.started = true
	r.inbox.signal() // the next iteration dispatches the resulting output
	return false
}

// finish completes the call once the transfer has ended.
func (t *transferCall) finish() bool {
	active, err := t.r.core.Transferring()
	lead := t.r.core.Leader()
	switch {
	case active:
		return false
	case err != nil:
		return t.end(err)
	case lead == 0:
		return false
	case lead == uint64(t.r.cfg.ID):
		return t.end(core.ErrNotTakenOver)
	}
	return t.end(nil)
}

// end delivers the result to the caller. If this replica is still the leader, it accepts proposals
// again.
func (t *transferCall) end(err error) bool {
	if active, _ := t.r.core.Transferring(); !active && t.r.leading() {
		t.r.proposals.open()
	}
	t.result <- err
	return true
}
