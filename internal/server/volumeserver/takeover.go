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
// from the replicated state. It tries again after a failure, until ctx ends with the term. former
// is the result of Volume.ForgetClientsPayload at the start of the term.
func (ld *leadership) forgetFormer(ctx context.Context, former []byte) {
	for {
		wait.Pause(ctx, formerRetention)
		if ctx.Err() != nil {
			return
		}

		if err := ld.gate.Command(volume.EntryClient, netip.AddrPort{}, former); err == nil {
			return
		}
	}
}

// newTracker starts the report of a takeover, just before clients are admitted. It returns nil if
// the volume is on a failover group's storage, because the group has a report.
func (ld *leadership) newTracker(leading *tenure) *outage.Tracker {
	state := ld.host.State()
	succession := leading.succession
	vol := state.VolumeByID(ld.number)
	if vol == nil {
		return nil
	}

	takeover := cluster.Report{VolumeID: ld.number}
	from := state.NodeName(succession.From.Node())
	takeover.Failover = outage.Describe(succession, ld.platform.MonotonicNS(), from, ld.node.Name)

	// A leader that waits for space looks as if its disk hung. Its report tells the two apart.
	formerLeaderFull := func(peer core.PeerStatus) bool {
		report, _ := peerreport.Decode(peer.Report)
		return peer.ID == succession.From && report.Exhausted
	}
	if succession.DiskHungNS > 0 && slices.ContainsFunc(ld.replica.Status().Peers, formerLeaderFull) {
		takeover.Cause = "the disk of node " + takeover.From + " was full"
	}

	// The first election of a new volume is not a takeover.
	if succession.From != 0 || ld.reopened {
		ld.volumeMetrics.Takeovers.Observe(takeover.Outage)
	}

	if vol.OnGroup() {
		return nil
	}
	takeover.Term = leading.term
	return outage.NewTracker(takeover)
}

// track completes the report of a takeover.
func (ld *leadership) track(leading *tenure, tracker *outage.Tracker) {
	tracker.Run(leading.ctx, ld.available, func(report cluster.Report) {
		// The former leader's notice may arrive after the election.
		succession := leading.succession
		if ld.notices != nil && outage.Unexplained(succession) {
			if notice := ld.notices.Cause(succession.From.Node(), ld.number, report.Time); notice != "" {
				report.Cause = outage.Explained(succession, notice)
			}
		}
		ld.host.Report(report)
	})
	ld.conns.tracker.CompareAndSwap(tracker, nil) // the next term may have stored its own
}

// available reports whether clients can reach this leader at the volume's first address.
func (ld *leadership) available() bool {
	spec := ld.spec.Load()
	floating := ld.listeners.all()
	switch {
	case spec.Address.Agent != "" && !ld.addressPublished():
		return false
	case len(floating) > 0:
		return floating[0].holder != nil && floating[0].holder.Describe().Held
	}
	return ld.listeners.openCount.Load() > 0
}

// addressPublished reports whether the address's agent has directed the address to this leader.
func (s *Server) addressPublished() bool {
	return s.publication.status(time.Now(), s.spec.Load().Address.Agent, s.LeadershipID()).Published
}

// replied records a reply for the report of a takeover. It costs one atomic load at other times.
func (cs *connections) replied(req *request, reply []byte) {
	tracker := cs.tracker.Load()
	reportingTakeover := tracker != nil
	if !reportingTakeover || reply == nil || req.admission.isProbe {
		return
	}
	if recorded := req.conn.answered.Swap(true); recorded {
		return
	}

	tracker.NoteReply(outage.Reply{
		Client:    req.conn.RemoteAddr().Addr(),
		Asked:     req.admission.admittedAt,
		AtAddress: connectsTo(req.conn.LocalAddr(), cs.spec.Load().MountAddr()),
	})
}

// connectsTo reports whether a connection's local address is mount, which may be a wildcard.
func connectsTo(local, mount netip.AddrPort) bool {
	if local.Port() != mount.Port() {
		return false
	}
	return mount.Addr().IsUnspecified() || local.Addr().Unmap().WithZone("") == mount.Addr().WithZone("")
}
