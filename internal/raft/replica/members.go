package replica

import (
	"context"
	"fmt"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// SetMembers changes the group's voters to want, and returns once the change is complete and all
// active members know it. After any failure it may be called again, on this or another leader, and
// continues from the group's current configuration. If this replica is the leader and is not in
// want, it transfers leadership to a remaining member and returns an error that wraps ErrNotLeader;
// the call must then be repeated on the new leader. If ctx is done first, the completed steps
// remain in effect. Status reports the progress. Calls must not overlap.
func (r *Replica) SetMembers(ctx context.Context, want []transport.MemberID) error {
	call := &memberCall{replica: r, ctx: ctx, result: make(chan error, 1)}
	err := r.callAndWait(func(int64) {
		change, err := r.core.NewMemberChange(durable.RaftIDs(want))
		if err != nil {
			call.result <- err
			return
		}
		call.change = change
		r.waiters = append(r.waiters, call.advance)
	})
	if err != nil {
		return err
	}

	select {
	case err := <-call.result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("change the members to %v: %w", want, ctx.Err())
	case <-r.ctx.Done():
		return ErrStopped
	}
}

// memberCall is one call of SetMembers, driven by the run loop.
type memberCall struct {
	replica *Replica
	ctx     context.Context // the context passed to SetMembers
	change  *core.MemberChange
	result  chan error
	// transfer is the leadership transfer that must complete first, if any.
	transfer   *transferCall
	transferee uint64
}

// advance performs the steps that are possible now, and reports whether the call is finished.
func (m *memberCall) advance() bool {
	handingOver := m.transfer != nil
	if handingOver {
		return m.handOver()
	}
	if m.ctx.Err() != nil {
		return m.end(m.ctx.Err())
	}

	last := m.replica.core.LastIndex()
	state, err := m.change.Advance(m.replica.cfg.Clock.MonotonicNS())
	switch {
	case err != nil:
		return m.end(err)
	case state.Done:
		return m.end(nil)
	case state.HandTo != 0:
		// The leader itself is being removed, so another member must finish the change.
		m.transfer = m.replica.transferCall(m.ctx, state.HandTo, "" /* note */)
		m.transferee = state.HandTo
		m.replica.proposals.pause()
		return m.handOver()
	case m.replica.core.LastIndex() != last:
		// Advance has proposed an entry, which only the next iteration dispatches.
		m.replica.inbox.signal()
	}
	return false
}

// handOver advances the transfer. A completed transfer finishes the call, because the new leader
// must continue the change.
func (m *memberCall) handOver() bool {
	if !m.transfer.advance() {
		return false
	}

	err := <-m.transfer.result
	if err == nil {
		successor := m.replica.cfg.Name(transport.MemberID(m.transferee))
		err = fmt.Errorf("%w anymore: transferred leadership to %s because this member is being removed",
			core.ErrNotLeader, successor)
	}
	return m.end(err)
}

// end delivers the result to the caller. It always returns true, which is the result of advance for
// a finished call.
func (m *memberCall) end(err error) bool {
	m.result <- err
	return true
}

// publishVoters publishes the Core's current voters for Voters.
func (r *Replica) publishVoters() {
	ids := r.core.Voters()
	r.voters.Store(&ids)
	_, r.votersIndex = r.core.Conf()
}
