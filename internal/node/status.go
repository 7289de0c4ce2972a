package node

import (
	"cmp"
	"context"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/replicas"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/backing"
	"holdfast/internal/server/volumeserver"
)

// Status implements workflow.Cluster. With local, it returns only this node's view, without alerts.
// Otherwise it also asks the other nodes.
func (n *Node) Status(ctx context.Context, local bool) api.Status {
	return collectStatus(ctx, n, local, true /* brief */)
}

// clusterStatus is Status for the whole cluster.
func (n *Node) clusterStatus(ctx context.Context) api.Status { return n.Status(ctx, false /* local */) }

// fullStatusOf returns a function like Node.Status that also lists the clients. It is only for
// callers that show them, because a busy node may take seconds to send thousands of entries.
func fullStatusOf(n *Node) func(ctx context.Context, local bool) api.Status {
	return func(ctx context.Context, local bool) api.Status {
		return collectStatus(ctx, n, local, false /* brief */)
	}
}

func collectStatus(ctx context.Context, n *Node, local, brief bool) api.Status {
	// A Prometheus collector has no context to pass on.
	ctx = platform.With(ctx, n.platform)
	ctx = pace.With(ctx, n.pace)

	state := n.state()
	var others *report.Answers
	if !local {
		others = n.asker.Ask(ctx, state, brief)
	}

	// Collect the local view last, so that it is not older than the other views when a node was
	// slow to respond.
	status := n.localStatus(ctx, state, brief)
	if !local {
		others.Merge(&status)
	}

	status.Time = n.platform.Now()
	if !local {
		alert.Fill(&status)
		status.Tolerance = report.Tolerance(&status)
		status.Checklist = report.Checklist(state, &status)
		status.ChecklistDismissed = state.Checklist.Dismissed
	}
	return status
}

// localStatus returns the status as this node sees it, without querying other nodes.
func (n *Node) localStatus(ctx context.Context, state *cluster.State, brief bool) api.Status {
	members := []report.Member{n.cluster}
	for _, member := range n.replicas.Members() {
		members = append(members, member.Raft())
	}
	inquiry := report.Inquire(ctx, state.TimingInForce(), members, n.transport.Connected)
	group := inquiry.ConfirmedStatus(n.cluster)

	status := api.Status{
		Cluster:        n.id.ClusterName,
		ClusterID:      n.id.ClusterID,
		Node:           n.id.Name,
		ID:             n.id.Node,
		Role:           string(n.id.Role),
		Release:        n.release,
		Started:        n.started,
		ClusterVersion: state.Version,
		Revision:       state.Revision,
		ClusterLeader:  state.NodeName(group.Leader.Node()),
		Quorum:         n.quorumStatus(state, &group),
		Revoked:        state.ID != "" && state.IsRevoked(n.id.Node, n.creds.Self().Serial),
		Data:           n.local.Data,
		Authority:      report.Authority(state),
	}
	status.Quorum.Leaderless = n.cluster.Leaderless()
	status.Quorum.Pair = state.IsPair()
	status.ElectionSlack = n.pace.Slack()
	if to, behind := state.PendingUpgrade(); to != 0 {
		status.Upgrade = &api.Upgrade{ClusterVersion: to, Behind: behind}
	}
	if len(state.Events) > 0 {
		status.NewestEvent = state.Events[len(state.Events)-1].Time
	}

	n.disks.Refresh(ctx)
	disks := n.disks.Status()
	n.replicas.DescribeMoves(disks)
	forecastDisks(n, state, disks)
	dataDir := disks[0]
	status.DiskFreeBytes = dataDir.FreeBytes
	status.DiskTotalBytes = dataDir.TotalBytes
	status.Maintenance = describeMaintenance(state, n.platform.Now())

	for i := range state.Nodes {
		status.Nodes = append(status.Nodes, n.nodeStatus(state, &state.Nodes[i], &group, disks))
	}
	n.newAddresses.Describe(&status)

	status.Holds = report.Holds(state)
	status.Groups = n.groupController.Status(state)
	for i := range state.Volumes {
		status.Volumes = append(status.Volumes, n.volumeStatus(state, &state.Volumes[i], inquiry, brief))
	}
	return status
}

// describeMaintenance returns the reason and the end of the maintenance in progress, or "".
func describeMaintenance(state *cluster.State, now time.Time) string {
	maintenance := state.Maintenance
	if maintenance == nil {
		return ""
	}

	why := cmp.Or(maintenance.Why, "no reason was given")
	switch {
	case maintenance.Until.IsZero():
		return why
	case now.Before(maintenance.Until):
		return why + ", until " + maintenance.Until.Local().Format(time.DateTime)
	default:
		return ""
	}
}

// nodeStatus returns this node's view of a node. group describes this node's member of the
// cluster's Raft group, and disks its disks.
func (n *Node) nodeStatus(
	state *cluster.State, node *cluster.Node, group *core.Status, disks []api.DiskStatus,
) api.NodeStatus {
	status := api.NodeStatus{
		Name:    node.Name,
		ID:      node.Number,
		Role:    string(node.Role),
		Peer:    node.Peer,
		Zone:    node.Zone,
		State:   api.NodeUnknown,
		Release: node.Release,
		Standby: node.Standby,
		Leaving: node.Leaving,
		Expires: node.Expires,
		Serial:  node.Serial,
	}
	n.describeContact(&status)
	if node.Number != n.id.Node {
		return status
	}

	// A node knows more about itself than the cluster state, whose record may be behind.
	status.State = api.NodeSelf
	status.Release = n.release
	status.Started = n.started
	status.Expires = n.creds.Certificate().NotAfter
	status.Faults = n.faults(state)
	status.Resources = n.usage.Status()
	status.Resources.Network = bestLink(n.transport.Links())
	if node.Role == cluster.RoleData {
		status.Disks = disks
		status.Page = n.page.url()
	}
	if group.RolledBack || group.Ahead {
		status.Faults = append(status.Faults, n.dataLossFaults(group)...)
	}
	return status
}

// describeContact adds whether this node is in contact with another node.
func (n *Node) describeContact(other *api.NodeStatus) {
	other.Connected = n.transport.Connected(other.ID)
	other.AbsentFor = n.transport.AbsentFor(other.ID)
}

// volumeStatus returns this node's view of a volume.
func (n *Node) volumeStatus(
	state *cluster.State, vol *cluster.Volume, inquiry report.Inquiry, brief bool,
) api.VolumeStatus {
	status := configuredStatus(state, vol)

	member, _ := n.replicas.Lookup(vol.ID)
	faults, corrupt := n.replicas.VolumeFaults(vol)
	if server, err := n.groupVolumes.Server(vol.ID); server != nil {
		member = server
	} else if err != nil {
		faults, corrupt = replicas.OpenFaults(n.id.Name, err)
	}
	status.Faults = append(status.Faults, faults...)
	if corrupt {
		n.markCorrupt(&status, vol)
	}

	if member == nil {
		status.Role = "none"
		return status
	}
	n.describeMember(&status, state, vol, member, inquiry, brief)
	status.Forecast = n.activity.VolumeForecast(state, &status)
	return status
}

// configuredStatus returns the part of a volume's status that follows from the cluster state.
func configuredStatus(state *cluster.State, vol *cluster.Volume) api.VolumeStatus {
	status := api.VolumeStatus{
		Name:      vol.Spec.Name,
		ID:        vol.ID,
		Address:   vol.Spec.MountAddr().String(),
		Copies:    vol.Spec.Copies,
		Prefer:    vol.Spec.Prefer,
		SizeBytes: uint64(vol.Spec.Size),
		Exports:   []string{},
		Safety:    api.SafetyDown,
		Group:     vol.Spec.Group,
		Disk:      vol.Spec.Disk,
	}
	if vol.Spec.Durability == config.DurabilityMemory {
		status.Durability = config.DurabilityMemory
	}
	if len(vol.MovingFrom) > 0 {
		status.MovingFrom = map[string]string{}
		for node, disk := range vol.MovingFrom {
			status.MovingFrom[state.NodeName(node)] = disk
		}
	}

	for _, addr := range vol.Spec.MountAddrs() {
		status.Addresses = append(status.Addresses, api.AddressStatus{Address: addr.String()})
	}
	status.ExportCount = len(vol.Spec.Exports)
	for i := range min(status.ExportCount, api.MaxStatusExports) {
		status.Exports = append(status.Exports, vol.Spec.Exports[i].Path)
	}

	for _, node := range backing.Of(&vol.Spec).Members(state, vol) {
		status.Members = append(status.Members, state.NodeName(node))
	}
	for _, unmet := range state.UnmetSettings(vol) {
		fault := api.Fault{Kind: api.FaultNotInEffect, Setting: unmet.Setting, Detail: unmet.Why}
		if unmet.Command != nil {
			fault.Suggests = &api.Step{Action: api.ActionRun, Command: unmet.Command, If: api.IfWanted}
		}
		status.Faults = append(status.Faults, fault)
	}
	return status
}

// describeMember adds what this node's open replica or witness knows about its volume.
func (n *Node) describeMember(
	status *api.VolumeStatus, state *cluster.State, vol *cluster.Volume, member replicas.Member,
	inquiry report.Inquiry, brief bool,
) {
	raft := inquiry.ConfirmedStatus(member.Raft())
	status.Role = raft.Role.String()
	status.Leader = state.NodeName(raft.Leader.Node())
	status.Term = raft.Term
	status.Raft.Commit = raft.Commit
	status.Raft.Applied = raft.Applied
	status.Raft.First = raft.First
	status.Raft.Last = raft.Last
	status.Raft.MissedTicks = raft.MissedTicks
	status.ElectionTimeout = raft.Timing.ElectionTimeout()
	status.TimingLengthened = status.ElectionTimeout > raft.Floor.ElectionTimeout()
	status.Faults = append(status.Faults, n.dataLossFaults(&raft)...)

	server, isCopy := member.(*volumeserver.Server)
	if !isCopy {
		status.Role = "witness"
		return
	}

	server.Describe(status, state, vol, &raft)
	n.describeEncryption(status, state, vol)
	if raft.Role == core.RoleLeader {
		server.DescribeClients(status, brief)
	}
	if server.Corrupt() {
		n.markCorrupt(status, vol)
	}
}

// describeEncryption says for each replica whether its disk is encrypted. For the nodes' own disks,
// the cluster state has the answer. For a failover group's storage, only the node that has mounted
// it can tell, so this node also reports if the volume requires encryption and that storage lacks
// it.
func (n *Node) describeEncryption(status *api.VolumeStatus, state *cluster.State, vol *cluster.Volume) {
	for i := range status.Replicas {
		replica := &status.Replicas[i]
		if !vol.OnGroup() {
			if node := state.NodeNamed(replica.Node); node != nil && !replica.Witness {
				replica.Encrypted = node.DiskEncryption(vol.DiskOn(node.Number))
			}
			continue
		}

		replica.Encrypted = n.groupVolumes.Encrypted(vol.Spec.Group)
		if vol.Spec.Encryption == config.EncryptionRequired && !config.IsEncrypted(replica.Encrypted) {
			problem := cluster.DescribeUnencrypted("the storage of group "+vol.Spec.Group, replica.Encrypted)
			why := problem + "; " + cluster.EncryptionRemedy
			status.Faults = append(status.Faults, api.Fault{
				Kind:    api.FaultNotInEffect,
				Node:    n.id.Name,
				Setting: "encryption",
				Detail:  why,
			})
		}
	}
}

// markCorrupt flags the damage to this node's replica as a case for an automatic rebuild.
func (n *Node) markCorrupt(status *api.VolumeStatus, vol *cluster.Volume) {
	if fault := status.FaultAt(api.FaultDamaged, n.id.Name); fault != nil {
		fault.Corrupt = true
		fault.Rebuilt = vol.RecentRebuild(n.id.Node, n.platform.Now())
		fault.Moving = len(vol.Former) > 0 // a change of the members has not finished
	}
}

// nodeName returns a member's name, or "" for 0.
func (n *Node) nodeName(number uint64) string { return n.state().NodeName(number) }

// quorumStatus returns this node's view of the voters in the cluster's Raft group. Only the leader
// knows which voters are up.
func (n *Node) quorumStatus(state *cluster.State, raft *core.Status) api.Quorum {
	quorum := api.Quorum{
		Role:     raft.Role.String(),
		Term:     raft.Term,
		Serving:  raft.Serving,
		Changing: raft.Joint || len(raft.Learners) > 0,
		Majority: len(raft.Voters)/2 + 1,
	}

	describe := func(member transport.MemberID) api.VoterStatus {
		voter := api.VoterStatus{Node: state.NodeName(member.Node()), ID: member.Node()}
		at := slices.IndexFunc(raft.Peers, func(peer core.PeerStatus) bool { return peer.ID == member })
		switch {
		case member.Node() == n.id.Node:
			voter.State = api.NodeSelf
		case raft.Role != core.RoleLeader || at < 0:
			voter.State = api.NodeUnknown
		case raft.Peers[at].Active:
			voter.State = api.NodeAnswers
		default:
			voter.State = api.NodeSilent
		}
		if raft.Role == core.RoleLeader && at >= 0 {
			voter.Behind = n.cluster.Behind(raft, &raft.Peers[at])
			voter.Recovering = raft.Peers[at].Recovering
		}
		return voter
	}

	for _, member := range raft.Voters {
		quorum.Voters = append(quorum.Voters, describe(member))
	}
	for _, member := range raft.Learners {
		quorum.Learners = append(quorum.Learners, describe(member))
	}
	return quorum
}

// dependents lists the volumes and groups that could not continue without a node.
func (n *Node) dependents(ctx context.Context, node string) []string {
	status := n.Status(ctx, false /* local */)
	return report.HurtByStop(&status, node)
}
