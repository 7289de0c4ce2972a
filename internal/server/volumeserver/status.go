package volumeserver

import (
	"context"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/replica"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/volume"
)

// AddSpace adds the space that the volume uses to a reading for the history. It never waits.
func (s *Server) AddSpace(reading *activity.Reading) {
	var space activity.Space
	space.Used, _ = s.volume.Usage()

	if s.IsServing() {
		var status api.VolumeStatus
		for _, f := range s.features.all {
			f.Describe(&status, true /* leads */)
		}
		if status.Datasets != nil {
			space.Snapshots = status.Datasets.SnapshotBytes
		}
	}
	reading.Volumes[s.number] = space
}

// Describe adds this replica's information to the volume's status.
func (s *Server) Describe(status *api.VolumeStatus, state *cluster.State, vol *cluster.Volume, raft *core.Status) {
	status.Faults = append(status.Faults, s.storageFaults()...)
	status.Serving = s.IsServing()
	status.Raft.LeaseMS = raft.LeaseNS / int64(time.Millisecond)
	status.UnservedFor = s.unserved.Observe(s.servesNone(raft))

	status.Faults = append(status.Faults, s.monitor.Faults()...)
	status.Probes = s.monitor.Answers()
	status.LongWaits = s.requests.stalls.waits.Recent()
	status.Faults = append(status.Faults, s.problems.Faults(s.node.Name)...)
	for _, f := range s.features.all {
		f.Describe(status, raft.Role == core.RoleLeader)
	}
	if since, silent := s.access.exports.NameServerSilent(); silent {
		status.Faults = append(status.Faults, api.Fault{
			Kind: api.FaultNames,
			Node: s.node.Name,
			For:  time.Since(since),
		})
	}

	status.KeysRevision = s.tls.revision()
	s.describeData(status)
	s.describeDurability(status, raft)
	status.UsedBytes, status.SizeBytes = s.volume.Usage()

	exports := s.volume.Exports()
	for i := range exports {
		export := &exports[i]
		status.Published.Add(export.Path, &export.Quota, export.Traits, export.Traits.Referral.IsSet())
	}

	status.Space = s.space.status(raft)
	logStats := s.wal.Stats()
	status.Raft.Log = api.LogStatus{
		Segments:   logStats.Segments,
		Bytes:      uint64(logStats.DiskBytes() + logStats.NextBytes),
		LastSyncUS: logStats.LastSync.Microseconds(),
	}

	if raft.Role != core.RoleLeader {
		if raft.Leader != 0 {
			// Only the leader knows the state of the other replicas.
			status.Safety = api.SafetyUnknown
		}
		return
	}

	s.describeAccess(status, vol)
	status.Faults = report.MergeFaults(status.Faults, s.peerSpace.fullNodes.list(state))
	s.describeWaits(status)
	status.Predecessor = s.inheritance.summary()
	status.Faults = append(status.Faults, s.inheritance.faults()...)
	s.describeGroup(status, state, vol, raft)

	status.Refusals = s.clients.limitRefusals()
	status.DuplicateOwners = s.clients.duplicateOwners()
	status.Rereading = s.clients.rereading()
	status.Safety = report.Safety(status, vol, state.IsPair())
}

// DescribeClients adds the number of clients that hold state and, unless brief is set, their list.
// If the volume's disk is hung, it adds what it last read.
func (s *Server) DescribeClients(status *api.VolumeStatus, brief bool) {
	clients := s.clients
	if brief {
		status.ClientCount = clients.sharedCount.get(s.host, clients.count)
		return
	}

	status.Clients = clients.sharedList.get(s.host, clients.list)
	status.ClientCount = len(status.Clients)
	status.RefusedClients = s.refusedClients(0 /* minAge */)
}

// storageFaults reports whether this replica is out of space or damaged.
func (s *Server) storageFaults() []api.Fault {
	var faults []api.Fault
	if s.intake.spaceWait.any() {
		faults = append(faults,
			s.fault(api.FaultNoSpace, "its disk is nearly full, and the copy is waiting for more space"))
	}
	if s.disk.RecentlyRefusedWrite() {
		faults = append(faults,
			s.fault(api.FaultNoSpace, "its disk is refusing writes, and the copy is waiting for space"))
	}
	if mark := s.damage.mark.Load(); mark != nil {
		faults = append(faults, s.fault(api.FaultDamaged, mark.errStopped().Error()))
	}
	return faults
}

// describeAccess adds the leader's addresses, and what keeps clients from them or from the exports.
func (s *Server) describeAccess(status *api.VolumeStatus, vol *cluster.Volume) {
	if unknown := s.access.exports.UnknownHosts(); len(unknown) > 0 {
		status.Faults = append(status.Faults, s.fault(api.FaultUnknownHosts, strings.Join(unknown, ", ")))
	}
	if err := s.access.groups.Failure(); err != nil {
		status.Faults = append(status.Faults, api.Fault{
			Kind:    api.FaultNotInEffect,
			Node:    s.node.Name,
			Setting: "the lookup of users and groups",
			Detail:  err.Error(),
		})
	}
	if faults := s.reconciler.exportFaults.Load(); faults != nil {
		status.Faults = append(status.Faults, *faults...)
	}

	status.Faults = append(status.Faults, s.tls.faults()...)
	status.Faults = append(status.Faults, s.refusalFaults()...)
	status.Faults = append(status.Faults, s.listeners.foreignAddrFaults(&vol.Spec)...)
	status.Faults = append(status.Faults, s.monitor.RequiredFaults()...)
	status.Faults = append(status.Faults, s.monitor.PathFaults()...)

	if moving := s.listeners.addresses(); len(moving) > 0 {
		status.Addresses = moving
	}
	if agent := vol.Spec.Address.Agent; agent != "" {
		status.Publication = s.publication.status(time.Now(), agent, s.LeadershipID())
	}
}

// describeWaits adds the progress of the leader's check, and how long clients have been waiting.
// The progress of a running check takes precedence over the reason why the removal of a replica is
// waiting.
func (s *Server) describeWaits(status *api.VolumeStatus) {
	if current := s.reconciler.retirement.Load(); current != nil {
		status.Check = ""
		if text := current.waitsFor.Load(); text != nil {
			status.Check = *text
		}
	}
	if check := s.checker.shown.Load(); check != nil {
		status.Check = check.text
		status.CheckRemaining = check.secondsLeft
	}

	if stall := s.requests.stalls.current.Load(); stall != nil {
		status.WaitingFor = stall.StalledFor()
	} else if total := time.Duration(s.requests.stalls.totalWaitNS.Load()); total >= serving.OldestTimeout {
		// Clients also wait for a leader that keeps losing and regaining its lease.
		status.WaitingFor = total
	}
}

// describeGroup adds the leader's view of the Raft group and of each replica.
func (s *Server) describeGroup(status *api.VolumeStatus, state *cluster.State, vol *cluster.Volume, raft *core.Status) {
	status.OneCopy = raft.OneCopy
	status.Changing = raft.Joint || len(raft.Learners) > 0
	facts := s.mover.factsOf(state, vol, raft)
	status.Placement = s.mover.placer.explain(facts)

	own := api.ReplicaStatus{
		Node:   s.node.Name,
		ID:     s.node.Number,
		Role:   "leader",
		Match:  raft.Last,
		Active: true,
		InSync: true,
	}
	if data := s.healer.Status(); data.Missing > 0 {
		describeFetching(&own, data.Missing, data.Fetched, data.Rate)
	}
	status.Replicas = append(status.Replicas, own)

	for _, peer := range raft.Peers {
		member := s.replicaStatus(state, &peer, status)
		member.Reasons = facts.Other(member.ID).Reasons.Explain(member.Node, vol.Spec.Mounts()[0])
		status.Replicas = append(status.Replicas, member)
	}
}

// health summarizes the volume's status. It fails with gateway.ErrNotServing on a follower.
func (s *Server) health(ctx context.Context, _ api.None) (health api.Health, err error) {
	var status api.VolumeStatus
	err = s.readAsLeader(ctx, func(context.Context, *volume.Volume) error {
		state := s.host.State()
		raft := s.replica.Status()
		vol := state.VolumeByID(s.number)
		if vol == nil || raft.Role != core.RoleLeader {
			return gateway.ErrNotServing
		}

		s.Describe(&status, state, vol, &raft)
		health = api.Health{Copies: vol.Spec.Copies, NFS4Root: vol.Spec.NFS4Root, LostFiles: status.LostFiles}
		return nil
	})

	if available := status.Space.AvailableBytes; available != nil {
		health.AvailableBytes = *available
	}

	for _, member := range status.Replicas {
		if !member.Counts() {
			health.Lagging = append(health.Lagging, member.Node)
		} else if !member.Witness {
			health.Complete++
		}
	}
	return health, err
}

// replicaStatus returns the leader's view of another replica.
func (s *Server) replicaStatus(
	state *cluster.State, peer *core.PeerStatus, status *api.VolumeStatus,
) api.ReplicaStatus {
	// A witness has no data, but does not vote after it has lost its log.
	complete := peer.Complete
	if peer.Witness {
		complete = !peer.Blank && !peer.Recovering
	}

	member := api.ReplicaStatus{
		Node:     state.NodeName(peer.ID.Node()),
		ID:       peer.ID.Node(),
		Role:     "follower",
		Match:    peer.Match,
		Lag:      peer.Lag,
		Active:   peer.Active,
		InSync:   peer.InSync && complete,
		Learner:  peer.Learner,
		Witness:  durable.IsWitness(peer.ID.Node()),
		FullCopy: peer.Snapshot,
		Behind:   s.recency.Behind(peer, status.Raft.Commit, replica.Logged),

		Incomplete: peer.Active && !complete,
	}

	if peer.Upstream != 0 {
		member.Upstream = state.NodeName(peer.Upstream.Node())
	}

	switch {
	case member.Witness:
		member.Role = "witness"
	case peer.Learner:
		member.Role = "learner"
	}

	if peer.Snapshot {
		member.InSync = false
		member.SentBytes = peer.SnapshotBytes
		member.MetadataRemaining = time.Duration(peer.SnapshotLeftNS).Seconds()
	} else if peer.Incomplete {
		progress, _ := peerreport.Decode(peer.Report)
		describeFetching(&member, progress.Missing, progress.Fetched, progress.Rate)
	}
	return member
}

// describeFetching marks a replica as not in sync, because it is still fetching file data. missing
// and fetched are in bytes, and rate is in bytes per second.
func describeFetching(member *api.ReplicaStatus, missing, fetched, rate uint64) {
	member.InSync = false
	member.FullCopy = true
	member.MissingBytes = missing
	member.SentBytes = int64(fetched)
	member.Rate = float64(rate)
	if rate > 0 {
		member.Remaining = float64(missing) / float64(rate)
	}
}
