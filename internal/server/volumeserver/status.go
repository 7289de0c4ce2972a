package volumeserver

import (
	"cmp"
	"context"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/volume"
)

// Describe adds this replica's information to the volume's status.
func (s *Server) Describe(vs *api.VolumeStatus, state *cluster.State, v *cluster.Volume, st *core.Status) {
	if s.intake.spaceWait.any() {
		vs.Faults = append(vs.Faults, s.fault(api.FaultNoSpace, "its disk is nearly full, and the copy is waiting for more space"))
	}
	if s.disk.Refuses() {
		vs.Faults = append(vs.Faults, s.fault(api.FaultNoSpace, "its disk is refusing writes, and the copy is waiting for space"))
	}
	if m := s.damage.mark.Load(); m != nil {
		vs.Faults = append(vs.Faults, s.fault(api.FaultDamaged, m.errStopped().Error()))
	}
	vs.Serving, vs.Raft.LeaseMS, vs.UnservedFor = s.IsServing(), st.LeaseNS/int64(time.Millisecond), s.unserved.Observe(s.servesNone(st))
	vs.Faults, vs.Probes = append(vs.Faults, s.monitor.Faults()...), s.monitor.Answers()
	vs.Faults = append(vs.Faults, s.problems.Faults(s.node.Name)...)
	for _, f := range s.features.all {
		f.Describe(vs, st.Role == core.RoleLeader)
	}
	if since, silent := s.access.exports.Silent(); silent {
		vs.Faults = append(vs.Faults, api.Fault{Kind: api.FaultNames, Node: s.node.Name, For: time.Since(since)})
	}
	vs.KeysRevision = s.tls.revision()
	s.describeData(vs)
	s.describeDurability(vs, st)
	vs.UsedBytes, vs.SizeBytes = s.volume.Usage()
	exports := s.volume.Exports()
	for i := range exports {
		vs.Published.Add(exports[i].Path, &exports[i].Quota, exports[i].Traits, exports[i].Traits.Referral.IsSet())
	}
	vs.Space = s.space.status(st)
	l := s.wal.Stats()
	vs.Raft.Log = api.LogStatus{Segments: l.Segments, Bytes: uint64(l.DiskBytes() + l.NextBytes), LastSyncUS: l.LastSync.Microseconds()}
	if st.Role != core.RoleLeader {
		if st.Leader != 0 {
			vs.Safety = api.SafetyUnknown
		}
		return
	}
	if unknown := s.access.exports.UnknownHosts(); len(unknown) > 0 {
		vs.Faults = append(vs.Faults, s.fault(api.FaultUnknownHosts, strings.Join(unknown, ", ")))
	}
	if err := s.access.groups.Failure(); err != nil {
		vs.Faults = append(vs.Faults, api.Fault{Kind: api.FaultNotInEffect, Node: s.node.Name, Setting: "the lookup of users and groups", Detail: err.Error()})
	}
	if faults := s.reconciler.unexported.Load(); faults != nil {
		vs.Faults = append(vs.Faults, *faults...)
	}
	vs.Faults = append(vs.Faults, s.tls.faults()...)
	vs.Faults = append(vs.Faults, s.listeners.foreign(&v.Spec)...)
	vs.Faults = append(vs.Faults, s.monitor.RequiredFaults()...)
	vs.Faults = append(vs.Faults, s.monitor.PathFaults()...)
	if moving := s.listeners.addresses(); len(moving) > 0 {
		vs.Addresses = moving
	}
	if agent := v.Spec.Address.Agent; agent != "" {
		vs.Publication = s.publication.status(time.Now(), agent, s.Claim())
	}
	vs.Faults = report.MergeFaults(vs.Faults, s.peerSpace.fullNodes.list(state))
	if r := s.reconciler.retirement.Load(); r != nil {
		vs.Check = *cmp.Or(r.waitsFor.Load(), new(string))
	}
	if text := s.checker.checking.Load(); text != nil {
		vs.Check = *text
	}
	if stall := s.requests.stalls.current.Load(); stall != nil {
		vs.WaitingFor = stall.StalledFor()
	} else if kept := time.Duration(s.requests.stalls.total.Load()); kept >= serving.OldestTimeout && st.Role == core.RoleLeader {
		vs.WaitingFor = kept
	}
	vs.Predecessor = s.inheritance.summary()
	vs.Faults = append(vs.Faults, s.inheritance.faults()...)
	vs.OneCopy = st.OneCopy
	vs.Changing = st.Joint || len(st.Learners) > 0
	facts := s.mover.factsOf(state, v, st)
	vs.Placement = s.mover.placer.explain(facts)
	own := api.ReplicaStatus{Node: s.node.Name, ID: s.node.Number, Role: "leader", Match: st.Last, Active: true, InSync: true}
	if data := s.healer.Status(); data.Missing > 0 {
		describeFetching(&own, data.Missing, data.Fetched, data.Rate)
	}
	vs.Replicas = append(vs.Replicas, own)
	for _, p := range st.Peers {
		r := s.replicaStatus(state, &p, vs)
		r.Reasons = facts.Other(r.ID).Reasons.Explain(r.Node, v.Spec.Mounts()[0])
		vs.Replicas = append(vs.Replicas, r)
	}
	vs.Clients, vs.Refusals, vs.DuplicateOwners = s.clients.list(), s.clients.refused(), s.clients.duplicateOwners()
	vs.Safety = report.Safety(vs, v, state.IsPair())
}

// health summarizes the volume's status. It fails with gateway.ErrNotServing on a follower.
func (s *Server) health(ctx context.Context, _ api.None) (h api.Health, err error) {
	var vs api.VolumeStatus
	err = s.readAsLeader(ctx, func(context.Context, *volume.Volume) error {
		state := s.host.State()
		st := s.replica.Status()
		v := state.VolumeByID(s.number)
		if v == nil || st.Role != core.RoleLeader {
			return gateway.ErrNotServing
		}
		s.Describe(&vs, state, v, &st)
		h = api.Health{Copies: v.Spec.Copies, NFS4Root: v.Spec.NFS4Root, LostFiles: vs.LostFiles}
		return nil
	})
	if !vs.Space.Full {
		h.AvailableBytes = vs.Space.FreeBytes - min(vs.Space.FreeBytes, vs.Space.ReserveBytes)
	}
	if vs.SizeBytes > 0 {
		h.AvailableBytes = min(h.AvailableBytes, vs.SizeBytes-min(vs.SizeBytes, vs.UsedBytes))
	}
	for _, r := range vs.Replicas {
		if !r.Counts() {
			h.Lagging = append(h.Lagging, r.Node)
		} else if !r.Witness {
			h.Complete++
		}
	}
	return h, err
}

// replicaStatus returns the leader's view of another replica.
func (s *Server) replicaStatus(state *cluster.State, p *core.PeerStatus, vs *api.VolumeStatus) api.ReplicaStatus {
	r := api.ReplicaStatus{
		Node: state.NodeName(p.ID.Node()), ID: p.ID.Node(), Role: "follower", Match: p.Match, Lag: p.Lag, Active: p.Active, InSync: p.InSync,
		Learner: p.Learner, Witness: durable.IsWitness(p.ID.Node()), FullCopy: p.Snapshot, Behind: s.recency.behind(p, vs.Raft.Commit),
	}
	switch {
	case r.Witness:
		r.Role = "witness"
	case p.Learner:
		r.Role = "learner"
	}
	if p.Snapshot { // the size of the metadata is not known, so there is no estimate yet
		r.InSync = false
		r.SentBytes = p.SnapshotBytes
	} else if report, _ := peerreport.Decode(p.Report); p.Incomplete {
		describeFetching(&r, report.Missing, report.Fetched, report.Rate)
	}
	return r
}

// describeFetching marks a replica that is still fetching file data, and so is not a copy yet.
func describeFetching(r *api.ReplicaStatus, missing, fetched, rate uint64) {
	r.InSync = false
	r.FullCopy = true
	r.MissingBytes = missing
	r.SentBytes = int64(fetched)
	r.Rate = float64(rate)
	if rate > 0 {
		r.Remaining = float64(missing) / float64(rate)
	}
}
