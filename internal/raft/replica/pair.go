package replica

import (
	"math"

	"holdfast/internal/raft/core"
)

// PairStatus returns the result of Core.PairStatus. A replica that has stopped reports PairBehind.
func (r *Replica) PairStatus() core.PairStatus {
	stopped := core.PairStatus{State: core.PairBehind, SilentFor: math.MaxInt64}
	return inLoop(r, stopped, r.core.PairStatus)
}

// Redeem accepts the other member's voucher; see Core.Redeem.
func (r *Replica) Redeem(v core.Voucher) bool {
	return inLoop(r, false /* stopped */, func(now int64) bool { return r.core.Redeem(now, v) })
}

// ContinueAlone makes this member the only voter; see Core.ContinueAlone.
func (r *Replica) ContinueAlone() bool { return inLoop(r, false /* stopped */, r.core.ContinueAlone) }

// RevokeVouchers invalidates all redeemed vouchers; see Core.RevokeVouchers.
func (r *Replica) RevokeVouchers() { r.call(func(int64) { r.core.RevokeVouchers() }) }

// Resume lets a waiting member participate again; see Core.Resume.
func (r *Replica) Resume() { r.call(func(int64) { r.core.Resume() }) }

// inLoop runs f in a loop iteration and returns its result, or returns stopped if the replica has
// stopped.
func inLoop[T any](r *Replica, stopped T, f func(now int64) T) T {
	if r.ctx.Err() != nil {
		return stopped
	}

	var result T
	err := r.callAndWait(func(now int64) { result = f(now) })
	if err != nil {
		return stopped
	}
	return result
}
