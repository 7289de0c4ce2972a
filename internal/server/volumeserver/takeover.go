package volumeserver

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/outage"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/volume"
)

// formerRetention is how long a leader keeps the record of clients' connections to earlier leaders.
// The leader wakes those clients within seconds, but if it fails soon afterward, the next leader
// must wake them again.
const formerRetention = time.Minute

// forgetFormer waits for formerRetention and then removes clients' connections to earlier leaders
// from the replicated state. It returns early if ctx is canceled, which happens when this node
// loses leadership. The second argument is the result of volume.FormerClients at the start of the
// leadership.
func (ld *leadership) forgetFormer(ctx context.Context, former []byte) {
	for wait.Pause(ctx, formerRetention); ctx.Err() == nil; wait.Pause(ctx, formerRetention) {
		if ld.gate.Command(volume.EntryClient, netip.AddrPort{}, former) == nil {
			return
		}
	}
}

// newTracker starts the report of a takeover, just before clients are admitted. It returns nil if
// the volume is on a failover group's storage, because the group has a report.
func (ld *leadership) newTracker(l *tenure) *outage.Tracker {
	state, s := ld.host.State(), l.succession
	v := state.VolumeByID(ld.number)
	if v == nil {
		return nil
	}
	r := cluster.Report{VolumeID: ld.number}
	r.Failover = outage.Describe(s, ld.platform.MonotonicNS(), state.NodeName(s.From.Node()), ld.node.Name)
	if s.DiskHungNS > 0 && slices.ContainsFunc(ld.replica.Status().Peers, func(p core.PeerStatus) bool {
		report, _ := peerreport.Decode(p.Report)
		return p.ID == s.From && report.Exhausted
	}) {
		r.Cause = "the disk of node " + r.From + " was full"
	}
	if s.From != 0 || ld.reopened {
		ld.volumeMetrics.Takeovers.Observe(r.Outage)
	}
	if v.OnGroup() {
		return nil
	}
	r.Term = l.term
	return outage.NewTracker(r)
}

// track completes the report of a takeover.
func (ld *leadership) track(l *tenure, t *outage.Tracker) {
	t.Run(l.ctx, ld.available, ld.host.Report)
	ld.conns.tracker.CompareAndSwap(t, nil)
}

// available reports whether clients can reach this leader at the volume's first address.
func (ld *leadership) available() bool {
	spec := ld.spec.Load()
	floating := ld.listeners.all()
	switch {
	case spec.Address.Agent != "" && !ld.published():
		return false
	case len(floating) > 0:
		return floating[0].holder != nil && floating[0].holder.Describe().Held
	}
	return ld.listeners.listening.Load() > 0
}

// published reports whether the address's agent has directed the address to this leader.
func (s *Server) published() bool {
	return s.publication.status(time.Now(), s.spec.Load().Address.Agent, s.Claim()).Published
}

// replied records a reply for the report of a takeover. It costs one atomic load at other times.
func (cs *connections) replied(r *request, reply []byte) {
	t, c := cs.tracker.Load(), r.conn
	if t == nil || reply == nil || r.began.probe || c.answered.Swap(true) {
		return
	}
	t.Replied(outage.Reply{Client: c.RemoteAddr().Addr(), Asked: r.began.at, AtAddress: connectsTo(c.LocalAddr(), cs.spec.Load().MountAddr())})
}

// connectsTo reports whether a connection's local address is at, which may be a wildcard.
func connectsTo(local, at netip.AddrPort) bool {
	return local.Port() == at.Port() && (at.Addr().IsUnspecified() || local.Addr().Unmap().WithZone("") == at.Addr().WithZone(""))
}
