// Package nodestatus assembles a node's status from what its parts know, and adds the answers of
// the other nodes. It never waits for a disk that hangs.
package nodestatus

import (
	"cmp"
	"context"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/peers"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/resources"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/groupcontrol"
	"holdfast/internal/failover/paircontrol"
	"holdfast/internal/network/identity"
	"holdfast/internal/nfs/portmap"
	"holdfast/internal/node/abandoned"
	"holdfast/internal/node/alerting"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/disk"
	"holdfast/internal/node/exposure"
	"holdfast/internal/node/groupvolumes"
	"holdfast/internal/node/readdress"
	"holdfast/internal/node/replicas"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/backing"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/server/volumeserver"
)

// Config names the parts of the node that contribute to its status.
type Config struct {
	Identity *identity.Identity
	Creds    *identity.Credentials
	Local    *config.Local
	Release  string
	Started  time.Time

	Platform  platform.Platform
	Pace      *pace.Meter
	Resources func() resources.Sample
	Usage     *report.Usage
	Activity  *activity.Service

	Cluster      *clustergroup.Member
	Transport    *transport.Transport
	Peers        *peers.Peers
	Asker        *report.Asker
	NewAddresses *readdress.Finder
	Abandoned    *abandoned.Watcher
	Exposure     *exposure.Watcher

	Disks        *disk.Set
	Replicas     *replicas.Manager
	GroupVolumes *groupvolumes.Manager
	// Servers returns the servers of both Replicas and GroupVolumes.
	Servers func() []*volumeserver.Server
	Groups  *groupcontrol.Controller
	Pair    *paircontrol.Controller

	Alerts   *alerting.Service
	Jobs     *quarantine.Guard
	Problems *report.Problems
	Portmap  *portmap.Server
	// JobFaults returns the backup jobs and mirrors of a volume that the node could not run.
	JobFaults func(volume uint32) []api.Fault
	// PageURL returns the address of the node's web page, or "".
	PageURL func() string
	// NameOwners adds the names of users and Unix groups to a status, without waiting.
	NameOwners func(*api.Status)
}

// Collector assembles the status of one node. It is safe for concurrent use.
type Collector struct {
	cfg Config
	ctx context.Context
}

// New returns a Collector for a node that runs until ctx is done.
func New(ctx context.Context, cfg Config) *Collector { return &Collector{cfg: cfg, ctx: ctx} }

// Collect returns the status. With local, that is only this node's view, without alerts. Otherwise
// it also asks the other nodes. With brief, it omits the lists of clients.
func (c *Collector) Collect(ctx context.Context, local, brief bool) api.Status {
	// A Prometheus collector has no context to pass on.
	ctx = platform.With(ctx, c.cfg.Platform)
	ctx = pace.With(ctx, c.cfg.Pace)

	state := c.cfg.Cluster.State()
	var others *report.Answers
	if !local {
		others = c.cfg.Asker.Ask(ctx, state, brief)
	}

	// Collect the local view last, so that it is not older than the other views when a node was
	// slow to respond.
	status := c.localStatus(ctx, state, brief)
	if !local {
		others.Merge(&status)
	}

	status.Time = c.cfg.Platform.Now()
	if !local {
		c.cfg.NameOwners(&status)
		alert.Fill(&status)
		status.Tolerance = report.Tolerance(&status)
		status.Checklist = report.Checklist(state, &status)
		status.ChecklistDismissed = state.Checklist.Dismissed
	}
	return status
}

// localStatus returns the status as this node sees it, without querying other nodes.
func (c *Collector) localStatus(ctx context.Context, state *cluster.State, brief bool) api.Status {
	members := []report.Member{c.cfg.Cluster}
	for _, member := range c.cfg.Replicas.Members() {
		members = append(members, member.Raft())
	}
	inquiry := report.Inquire(ctx, state.TimingInForce(), members, c.cfg.Transport.Connected)
	group := inquiry.ConfirmedStatus(c.cfg.Cluster)

	status := api.Status{
		Cluster:        c.cfg.Identity.ClusterName,
		ClusterID:      c.cfg.Identity.ClusterID,
		Node:           c.cfg.Identity.Name,
		ID:             c.cfg.Identity.Node,
		Role:           string(c.cfg.Identity.Role),
		Release:        c.cfg.Release,
		Started:        c.cfg.Started,
		ClusterVersion: state.Version,
		Revision:       state.Revision,
		ClusterLeader:  state.NodeName(group.Leader.Node()),
		Quorum:         c.quorumStatus(state, &group),
		Revoked:        state.ID != "" && state.IsRevoked(c.cfg.Identity.Node, c.cfg.Creds.Self().Serial),
		Data:           c.cfg.Local.Data,
		Authority:      report.Authority(state),
	}
	status.Quorum.Leaderless = c.cfg.Cluster.Leaderless()
	status.Quorum.Pair = state.IsPair()
	status.ElectionSlack = c.cfg.Pace.Slack()
	if to, behind := state.PendingUpgrade(); to != 0 {
		status.Upgrade = &api.Upgrade{ClusterVersion: to, Behind: behind}
	}
	if len(state.Events) > 0 {
		status.NewestEvent = state.Events[len(state.Events)-1].Time
	}

	c.cfg.Disks.Refresh(ctx)
	disks := c.cfg.Disks.Status()
	c.cfg.Replicas.DescribeMoves(disks)
	c.forecastDisks(state, disks)
	dataDir := disks[0]
	status.DiskFreeBytes = dataDir.FreeBytes
	status.DiskTotalBytes = dataDir.TotalBytes
	status.Maintenance = describeMaintenance(state, c.cfg.Platform.Now())

	for i := range state.Nodes {
		status.Nodes = append(status.Nodes, c.nodeStatus(state, &state.Nodes[i], &group, disks))
	}
	c.cfg.NewAddresses.Describe(&status)

	status.Holds = report.Holds(state)
	status.Groups = c.cfg.Groups.Status(state)
	for i := range state.Volumes {
		volume := c.volumeStatus(state, &state.Volumes[i], inquiry, brief)
		volume.Faults = append(volume.Faults, c.cfg.JobFaults(volume.ID)...)
		status.Volumes = append(status.Volumes, volume)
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
func (c *Collector) nodeStatus(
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
	c.describeContact(&status)
	if node.Number != c.cfg.Identity.Node {
		return status
	}

	// A node knows more about itself than the cluster state, whose record may be behind.
	status.State = api.NodeSelf
	status.Release = c.cfg.Release
	status.Started = c.cfg.Started
	status.Expires = c.cfg.Creds.Certificate().NotAfter
	status.Faults = c.faults(state)
	status.Resources = c.cfg.Usage.Status()
	status.Resources.Network = bestLink(c.cfg.Transport.Links())
	if node.Role == cluster.RoleData {
		status.Disks = disks
		status.Page = c.cfg.PageURL()
	}
	if group.RolledBack || group.Ahead {
		status.Faults = append(status.Faults, c.dataLossFaults(group)...)
	}
	return status
}

// describeContact adds whether this node is in contact with another node.
func (c *Collector) describeContact(other *api.NodeStatus) {
	other.Connected = c.cfg.Transport.Connected(other.ID)
	other.AbsentFor = c.cfg.Transport.AbsentFor(other.ID)
}

// volumeStatus returns this node's view of a volume.
func (c *Collector) volumeStatus(
	state *cluster.State, vol *cluster.Volume, inquiry report.Inquiry, brief bool,
) api.VolumeStatus {
	status := configuredStatus(state, vol)

	member, _ := c.cfg.Replicas.Lookup(vol.ID)
	faults, corrupt := c.cfg.Replicas.VolumeFaults(vol)
	if server, err := c.cfg.GroupVolumes.Server(vol.ID); server != nil {
		member = server
	} else if err != nil {
		faults, corrupt = replicas.OpenFaults(c.cfg.Identity.Name, err)
	}
	status.Faults = append(status.Faults, faults...)
	if corrupt {
		c.markCorrupt(&status, vol)
	}

	if member == nil {
		status.Role = "none"
		return status
	}
	c.describeMember(&status, state, vol, member, inquiry, brief)
	status.Forecast = c.cfg.Activity.VolumeForecast(state, &status)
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
	for _, node := range vol.Former {
		status.Former = append(status.Former, state.NodeName(node))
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
func (c *Collector) describeMember(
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
	status.Faults = append(status.Faults, c.dataLossFaults(&raft)...)

	server, isCopy := member.(*volumeserver.Server)
	if !isCopy {
		status.Role = "witness"
		return
	}

	// A new replica has only the group's first configuration until the leader has reached it.
	joining := raft.ConfIndex == 0 && !slices.Contains(raft.Voters, raft.ID)
	if status.Group == "" && !joining {
		status.Voting = votingOf(state, &raft)
	}

	server.Describe(status, state, vol, &raft)
	c.describeEncryption(status, state, vol)
	if raft.Role == core.RoleLeader {
		server.DescribeClients(status, brief)
	}
	if server.Corrupt() {
		c.markCorrupt(status, vol)
	}
}

// describeEncryption says for each replica whether its disk is encrypted. For the nodes' own disks,
// the cluster state has the answer. For a failover group's storage, only the node that has mounted
// it can tell, so this node also reports if the volume requires encryption and that storage lacks
// it.
func (c *Collector) describeEncryption(status *api.VolumeStatus, state *cluster.State, vol *cluster.Volume) {
	for i := range status.Replicas {
		replica := &status.Replicas[i]
		if !vol.OnGroup() {
			if node := state.NodeNamed(replica.Node); node != nil && !replica.Witness {
				replica.Encrypted = node.DiskEncryption(vol.DiskOn(node.Number))
			}
			continue
		}

		replica.Encrypted = c.cfg.GroupVolumes.Encrypted(vol.Spec.Group)
		if vol.Spec.Encryption == config.EncryptionRequired && !config.IsEncrypted(replica.Encrypted) {
			problem := cluster.DescribeUnencrypted("the storage of group "+vol.Spec.Group, replica.Encrypted)
			why := problem + "; " + cluster.EncryptionRemedy
			status.Faults = append(status.Faults, api.Fault{
				Kind:    api.FaultNotInEffect,
				Node:    c.cfg.Identity.Name,
				Setting: "encryption",
				Detail:  why,
			})
		}
	}
}

// votingOf returns the configuration of a volume's Raft group, as one replica has it.
func votingOf(state *cluster.State, raft *core.Status) api.Voting {
	voting := api.Voting{Index: raft.ConfIndex}
	for _, member := range raft.Voters {
		voting.Voters = append(voting.Voters, state.NodeName(member.Node()))
	}
	for _, member := range raft.Outgoing {
		voting.Outgoing = append(voting.Outgoing, state.NodeName(member.Node()))
	}
	return voting
}

// markCorrupt flags the damage to this node's replica as a case for an automatic rebuild.
func (c *Collector) markCorrupt(status *api.VolumeStatus, vol *cluster.Volume) {
	if fault := status.FaultAt(api.FaultDamaged, c.cfg.Identity.Name); fault != nil {
		fault.Corrupt = true
		fault.Rebuilt = vol.RecentRebuild(c.cfg.Identity.Node, c.cfg.Platform.Now())
		fault.Moving = len(vol.Former) > 0 // a change of the members has not finished
	}
}

// quorumStatus returns this node's view of the voters in the cluster's Raft group. Only the leader
// knows which voters are up.
func (c *Collector) quorumStatus(state *cluster.State, raft *core.Status) api.Quorum {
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
		case member.Node() == c.cfg.Identity.Node:
			voter.State = api.NodeSelf
		case raft.Role != core.RoleLeader || at < 0:
			voter.State = api.NodeUnknown
		case raft.Peers[at].Active:
			voter.State = api.NodeAnswers
		default:
			voter.State = api.NodeSilent
		}
		if raft.Role == core.RoleLeader && at >= 0 {
			voter.Behind = c.cfg.Cluster.Behind(raft, &raft.Peers[at])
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
