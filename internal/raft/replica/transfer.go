package replica

import (
	"context"
	"fmt"
)

// Transfer hands leadership to a member, or to the best if to is 0, and returns when that member is
// known to lead. Propose refuses from now on; what raft has by then is applied before, unless this
// member's disk hangs: then nobody waits for it, as with Resign. What raft had no room for yet is
// dropped, so that nobody waits for all that one client has under way. When Transfer fails after
// the lease was given up, some other member, or this one again, leads soon.
func (r *Replica) Transfer(ctx context.Context, to MemberID) error {
	return r.handOver(r.transferCall(ctx, uint64(to)))
}

func (r *Replica) transferCall(ctx context.Context, to uint64) *transferCall {
	return &transferCall{r: r, ctx: ctx, result: make(chan error, 1), begin: func(now int64) error {
		_, err := r.core.TransferLeader(now, to)
		return err
	}}
}

// Resign gives up leadership at once, for a leader that knows that it cannot serve, in favour of a
// member, or of the most up to date one if to is 0. It returns when that member is known to lead.
// It waits neither for this member's disk nor for proposals: those without a reply may or may not
// take effect, as when a leader dies. Without a successor it returns ErrNoSuccessor and goes on
// leading. It does the same when several leaders in a row have resigned, so that a disk fault that
// all share does not chase leadership around. why is for the log.
func (r *Replica) Resign(ctx context.Context, to MemberID, why string) error {
	return r.handOver(&transferCall{r: r, ctx: ctx, result: make(chan error, 1), resign: true, begin: func(now int64) error {
		to, err := r.core.Resign(now, uint64(to))
		if err == nil {
			r.cfg.Logger.Warn("this member gives up the lead", "why", why, "successor", r.cfg.Name(MemberID(to)))
		}
		return err
	}})
}

// handOver makes a call and waits for its result.
func (r *Replica) handOver(t *transferCall) error {
	err := r.do(func(int64) {
		if !t.resign {
			if !r.leading() && !r.core.leadsHung() {
				t.result <- ErrNotLeader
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
		return fmt.Errorf("hand over: %w", t.ctx.Err())
	case <-r.ctx.Done():
		return ErrStopped
	}
}

// leading reports whether this replica may take proposals.
func (r *Replica) leading() bool { return r.core.leads() }

// transferCall is one call of Transfer or Resign, as the run loop moves it on.
type transferCall struct {
	r       *Replica
	ctx     context.Context // of the call
	resign  bool
	begin   func(now int64) error
	result  chan error
	started bool
}

// advance does what can be done now, and reports whether that was all.
func (t *transferCall) advance() bool {
	if t.started {
		return t.finish()
	}
	r := t.r
	hung := t.resign || r.core.leadsHung()
	switch {
	case !hung && !r.leading():
		return t.end(ErrNotLeader)
	case t.ctx.Err() != nil:
		return t.end(t.ctx.Err())
	}
	if err := t.begin(r.cfg.Clock.MonotonicNS()); err != nil {
		return t.end(err)
	}
	t.started = true
	r.inbox.signal() // what this made is for the next turn
	return false
}

// finish ends the call when the transfer has ended.
func (t *transferCall) finish() bool {
	active, err := t.r.core.Transferring()
	lead := t.r.core.state.lead
	switch {
	case active:
		return false
	case err != nil:
		return t.end(err)
	case lead == 0:
		return false
	case lead == uint64(t.r.cfg.ID):
		return t.end(ErrNotTakenOver)
	}
	return t.end(nil)
}

// end tells the caller. If this replica leads on, it takes proposals again.
func (t *transferCall) end(err error) bool {
	if active, _ := t.r.core.Transferring(); !active && t.r.leading() {
		t.r.proposals.open()
	}
	t.result <- err
	return true
}
