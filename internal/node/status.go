package node

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/backing"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/vfs"
)

// Status implements workflow.Cluster.
func (n *Node) Status(ctx context.Context, local bool) api.Status {
	ctx = platform.With(ctx, n.platform) // a Prometheus collector has no context to pass on
	state := n.state()
	var others *report.Answers
	if !local {
		others = n.asker.Ask(ctx, state)
	}
	// Collect the local view last, so that it is not older than the other views when a node was
	// slow to respond.
	s := n.localStatus(ctx, state)
	if !local {
		others.Merge(&s)
	}
	s.Time = n.platform.Now()
	if !local {
		alert.Fill(&s)
		s.Tolerance = report.Tolerance(&s)
	}
	return s
}

// localStatus returns the status as this node sees it, without querying other nodes.
func (n *Node) localStatus(ctx context.Context, state *cluster.State) api.Status {
	members := []report.Member{n.cluster}
	for _, g := range n.replicas.all() {
		members = append(members, g.Raft())
	}
	q := report.Inquire(ctx, state.Timing, members, n.transport.Connected)
	group := q.Known(n.cluster)
	s := api.Status{
		Cluster: n.id.ClusterName, ClusterID: n.id.ClusterID, Node: n.id.Name, ID: n.id.Node, Role: string(n.id.Role), Release: n.release, Started: n.started,
		ClusterVersion: state.Version, Revision: state.Revision, ClusterLeader: state.NodeName(group.Leader.Node()), Quorum: n.votes(state, &group),
		Revoked: state.ID != "" && state.IsRevoked(n.id.Node, n.creds.Self().Serial), Data: n.local.Data,
	}
	s.Quorum.Leaderless, s.Quorum.Pair = n.cluster.Leaderless(), state.IsPair()
	s.ElectionSlack = state.Timing.Slack()
	if to, behind := state.Upgrade(); to != 0 {
		s.Upgrade = &api.Upgrade{ClusterVersion: to, Behind: behind}
	}
	if len(state.Events) > 0 {
		s.NewestEvent = state.Events[len(state.Events)-1].Time
	}
	disks := n.disks.status()
	s.DiskFreeBytes = disks[0].FreeBytes
	s.DiskTotalBytes = disks[0].TotalBytes
	if m := state.Maintenance; m != nil && (m.Until.IsZero() || time.Now().Before(m.Until)) {
		s.Maintenance = cmp.Or(m.Why, "no reason was given")
		if !m.Until.IsZero() {
			s.Maintenance += ", until " + m.Until.Local().Format(time.DateTime)
		}
	}
	for i := range state.Nodes {
		m := &state.Nodes[i]
		ns := api.NodeStatus{
			Name: m.Name, ID: m.Number, Role: string(m.Role), Peer: m.Peer, Zone: m.Zone, State: api.NodeUnknown, Release: m.Release,
			Standby: m.Standby, Leaving: m.Leaving, Expires: m.Expires, Serial: m.Serial,
		}
		n.describeContact(&ns)
		if m.Number == n.id.Node {
			ns.State, ns.Release, ns.Started, ns.Expires = api.NodeSelf, n.release, n.started, n.creds.Certificate().NotAfter
			ns.Faults = n.faults(state)
			if m.Role == cluster.RoleData {
				ns.Disks, ns.Page = disks, n.page.url()
			}
			if group.RolledBack || group.Ahead {
				ns.Faults = append(ns.Faults, n.dataLossFaults(&group)...)
			}
		}
		s.Nodes = append(s.Nodes, ns)
	}
	s.Holds = report.Holds(state)
	s.Groups = n.groupController.Status(state)
	for i := range state.Volumes {
		s.Volumes = append(s.Volumes, n.volumeStatus(state, &state.Volumes[i], q, disks))
	}
	return s
}

// describeContact adds whether this node is in contact with another node.
func (n *Node) describeContact(other *api.NodeStatus) {
	other.Connected = n.transport.Connected(other.ID)
	other.AbsentFor = n.transport.AbsentFor(other.ID)
}

// volumeStatus returns this node's view of a volume. disks describes n.disks.all.
func (n *Node) volumeStatus(state *cluster.State, v *cluster.Volume, q report.Inquiry, disks []api.DiskStatus) api.VolumeStatus {
	vs := api.VolumeStatus{
		Name: v.Spec.Name, ID: v.ID, Address: v.Spec.MountAddr().String(), Copies: v.Spec.Copies, Prefer: v.Spec.Prefer,
		SizeBytes: uint64(v.Spec.Size), Exports: []string{}, Safety: api.SafetyDown, Group: v.Spec.Group, Disk: v.Spec.Disk,
	}
	if v.Spec.Durability == config.DurabilityMemory {
		vs.Durability = config.DurabilityMemory
	}
	for _, at := range v.Spec.MountAddrs() {
		vs.Addresses = append(vs.Addresses, api.AddressStatus{Address: at.String()})
	}
	vs.ExportCount = len(v.Spec.Exports)
	for i := range min(vs.ExportCount, api.MaxStatusExports) {
		vs.Exports = append(vs.Exports, v.Spec.Exports[i].Path)
	}
	for _, m := range backing.Of(&v.Spec).Members(state, v) {
		vs.Members = append(vs.Members, state.NodeName(m))
	}
	for _, u := range state.UnmetSettings(v) {
		vs.Faults = append(vs.Faults, api.Fault{Kind: api.FaultNotInEffect, Setting: u.Setting, Detail: u.Why})
	}
	g, broken := n.replicas.lookup(v.ID)
	var cramped string
	if errors.Is(broken, capacity.ErrNoSpace) {
		cramped, broken = broken.Error(), nil
	}
	switch s, err := n.groupVolumes.Server(v.ID); {
	case s != nil:
		g = s
	case err != nil:
		broken = err
	}
	at := slices.Index(n.disks.all, n.disks.named(n.disks.nameFor(v)))
	usable := at >= 0 && !disks[at].Failed
	if usable && cramped == "" {
		cramped = n.disks.all[at].space.Shortages.WaitReason(v.ID, disks[at].TotalBytes)
	}
	if cramped != "" {
		vs.Faults = append(vs.Faults, n.fault(api.FaultNoSpace, cramped))
	}
	if g == nil {
		vs.Role = "none"
		switch {
		case !usable: // disks.faults reports it
		case errors.Is(broken, core.ErrFilesGone):
			vs.Faults = append(vs.Faults, n.fault(api.FaultFilesGone, ""))
		case vfs.Exhausted(broken): // exhaustionFaults reports it
		case broken != nil:
			vs.Faults = append(vs.Faults, n.fault(api.FaultDamaged, broken.Error()))
			if volumeserver.IsCorrupt(broken) {
				n.markCorrupt(&vs, v)
			}
		}
		return vs
	}
	st := q.Known(g.Raft())
	vs.Role, vs.Leader, vs.Term = st.Role.String(), state.NodeName(st.Leader.Node()), st.Term
	vs.Raft.Commit = st.Commit
	vs.Raft.Applied = st.Applied
	vs.Raft.First = st.First
	vs.Raft.Last = st.Last
	vs.Raft.MissedTicks = st.MissedTicks
	vs.Faults = append(vs.Faults, n.dataLossFaults(&st)...)
	if s, ok := g.(*volumeserver.Server); ok {
		s.Describe(&vs, state, v, &st)
		n.describeEncryption(&vs, state, v)
		vs.ClientCount = len(vs.Clients)
		if s.Corrupt() {
			n.markCorrupt(&vs, v)
		}
	} else {
		vs.Role = "witness"
	}
	return vs
}

// describeEncryption says for each replica whether its disk is encrypted. Only the node that has
// mounted a group's storage can tell, so the cluster state knows nothing about that.
func (n *Node) describeEncryption(vs *api.VolumeStatus, state *cluster.State, v *cluster.Volume) {
	for i := range vs.Replicas {
		r := &vs.Replicas[i]
		if m := state.NodeNamed(r.Node); m != nil && !r.Witness && !v.OnGroup() {
			r.Encrypted = m.DiskEncrypted(v.Spec.Disk)
		} else if v.OnGroup() {
			r.Encrypted = n.groupVolumes.Encrypted(v.Spec.Group)
			if v.Spec.Encryption == config.EncryptionRequired && !config.IsEncrypted(r.Encrypted) {
				why := cluster.Unencrypted("the storage of group "+v.Spec.Group, r.Encrypted) + "; " + cluster.EncryptionRemedy
				vs.Faults = append(vs.Faults, api.Fault{Kind: api.FaultNotInEffect, Node: n.id.Name, Setting: "encryption", Detail: why})
			}
		}
	}
}

// markCorrupt flags the damage to this node's replica as a case for an automatic rebuild.
func (n *Node) markCorrupt(vs *api.VolumeStatus, v *cluster.Volume) {
	if f := vs.FaultAt(api.FaultDamaged, n.id.Name); f != nil {
		f.Corrupt, f.Rebuilt = true, v.RecentRebuild(n.id.Node, n.platform.Now())
		f.Moving = len(v.Former) > 0
	}
}

// nodeName returns a member's name, or "" for 0.
func (n *Node) nodeName(number uint64) string { return n.state().NodeName(number) }

// votes returns this node's view of the voters in the cluster's Raft group. Only the leader knows
// which voters are up.
func (n *Node) votes(state *cluster.State, st *core.Status) api.Quorum {
	g := api.Quorum{
		Role: st.Role.String(), Term: st.Term, Serving: st.Serving, Changing: st.Joint || len(st.Learners) > 0, Majority: len(st.Voters)/2 + 1,
	}
	for _, v := range st.Voters {
		voter := api.VoterStatus{Node: state.NodeName(v.Node()), ID: v.Node(), State: api.NodeUnknown}
		switch at := slices.IndexFunc(st.Peers, func(p core.PeerStatus) bool { return p.ID == v }); {
		case v.Node() == n.id.Node:
			voter.State = api.NodeSelf
		case st.Role != core.RoleLeader || at < 0:
		case st.Peers[at].Active:
			voter.State = api.NodeAnswers
		default:
			voter.State = api.NodeSilent
		}
		g.Voters = append(g.Voters, voter)
	}
	return g
}

// dependents lists the volumes and groups that could not continue without a node.
func (n *Node) dependents(ctx context.Context, node string) []string {
	s := n.Status(ctx, false)
	return report.HurtByStop(&s, node)
}
