package alert

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
)

// certificateMargin is how long before its end a certificate that was not renewed is worth an
// alert: nodes renew theirs much earlier.
const certificateMargin = 14 * 24 * time.Hour

// eachNode makes a rule of one that is about a node.
func eachNode(one func(s *view, n *api.NodeStatus, found func(api.Alert))) func(s *view, found func(api.Alert)) {
	return func(s *view, found func(api.Alert)) {
		for i := range s.Nodes {
			n := &s.Nodes[i]
			one(s, n, func(a api.Alert) {
				a.Node = n.Name
				found(a)
			})
		}
	}
}

// eachNodeFault makes a rule of a kind of fault of nodes.
func eachNodeFault(kind api.FaultKind, one func(f *api.Fault) api.Alert) func(s *view, found func(api.Alert)) {
	return eachNode(func(_ *view, n *api.NodeStatus, found func(api.Alert)) {
		for i := range n.Faults {
			if f := &n.Faults[i]; f.Kind == kind {
				a := one(f)
				a.For = f.For
				found(a)
			}
		}
	})
}

// clusterUnheard is about the node that answers, which knows nothing of the cluster that it belongs
// to.
func clusterUnheard(s *view, found func(api.Alert)) {
	if len(s.Nodes) == 0 {
		found(api.Alert{
			Node: s.Node,
			Text: "node " + s.Node + " has not heard from the cluster yet, and knows nothing of its volumes",
			Cure: "Ask again in a moment, or ask another node. If it stays so, the others do not reach it at the address that it gave them (`peer_address`)",
		})
	}
}

// nodeAlone is about the node that answers, which nobody else does.
func nodeAlone(s *view, found func(api.Alert)) {
	if !s.apart || s.CutOff() {
		return
	}
	a := api.Alert{Node: s.Node, For: s.Group.Leaderless, Text: "node " + s.Node + " cannot reach any other node"}
	if a.For > 0 {
		a.Text += ", since " + date(s.Time.Add(-a.For)) + ". What it knows is from that time"
	}
	var down []string
	for i := range s.Volumes {
		if unserved(&s.Volumes[i]) {
			down = append(down, s.Volumes[i].Name)
		}
	}
	if !slices.ContainsFunc(s.self().Faults, func(f api.Fault) bool { return f.Kind == api.FaultPairFencing }) {
		a.Cure = "The others may serve: ask one of them"
	}
	if len(down) > 0 && !s.Group.Pair { // a pair has alerts of its own
		a.Cure += ". If none answers, no node serves " + list(down) + ": start them. If they are lost for good, `holdfast recover` continues without them"
	}
	found(a)
}

// needed reports whether a node keeps a volume that nobody serves.
func needed(s *view, node string) bool {
	return slices.ContainsFunc(s.Volumes, func(v api.VolumeStatus) bool { return unserved(&v) && slices.Contains(v.Members, node) })
}

var nodeSilent = eachNode(func(s *view, n *api.NodeStatus, found func(api.Alert)) {
	if n.State != api.NodeSilent || s.apart {
		return
	}
	a := api.Alert{Text: "node " + n.Name + " does not answer at " + n.Peer}
	switch {
	case n.Leaving:
		a.Text = "node " + n.Name + " does not answer; it is being removed"
	case needed(s, n.Name):
		a.Cure = "Look why it stopped (`systemctl status holdfast` there), or at its network. Do not replace it while its disk can be read: volumes wait for what is on it"
	default:
		a.Cure = "Look why it stopped (`systemctl status holdfast` there), or at its network. If it is lost for good: `holdfast node replace " + n.Name + "`"
	}
	found(a)
})

var foreignAddress = eachNodeFault(api.FaultForeign, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "other nodes look for node " + f.Node + " at " + f.Detail + ", but its machine does not have that address",
		Cure: "Give the machine that address, or write the one that it has as `peer_address` into `identity/node.json` in its data folder, while holdfast is stopped there",
	}
})

// diskHangs is worse on a witness: it cannot vote, and no copy that falls behind tells of that.
func diskHangs(s *view, found func(api.Alert)) {
	hangingDisks(s, func(a api.Alert) {
		if slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.Name == a.Node && isWitness(&n) }) {
			a.Severity, a.Text = api.SeverityRisk, a.Text+". The witness cannot vote if a data node is lost"
		}
		found(a)
	})
}

var hangingDisks = eachNodeFault(api.FaultDiskHangs, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "the disk of node " + f.Node + " hangs: what was given to it " + span(f.For) + " ago is not written",
		Cure: "Look at the disk, and at the kernel's log there (`dmesg`)",
	}
})

var diskSlow = eachNodeFault(api.FaultDiskSlow, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "the disk of node " + f.Node + " is slow: a write takes " + f.Detail,
		Cure: "See what else uses it, and whether it or its controller fails (`dmesg`, `smartctl`)",
	}
})

var exhausted = eachNodeFault(api.FaultExhausted, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "node " + f.Node + " is out of file descriptors or kernel memory, and its storage waits",
		Cure: "Raise LimitNOFILE in the systemd unit or the sysctl fs.file-max, or free memory",
	}
})

var crowded = eachNodeFault(api.FaultCrowded, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "node " + f.Node + " has " + f.Detail + ": after a failure clients may wait for long",
		Cure: "Spread the volumes over more nodes, or make exports of one volume of them",
	}
})

var lockersElsewhere = eachNodeFault(api.FaultLockers, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "the kernel of node " + f.Node + " runs " + f.Detail + " of NFSv3 itself: while this node leads, clients of NFSv3 cannot lock files, or keep locks after a restart",
		Cure: "Unmount what that machine mounts by NFSv3, or mount it with `nolock` or version 4, and stop its NFS server, if there is one; then `systemctl stop rpc-statd`",
	}
})

var returned = eachNodeFault(api.FaultReturned, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "node " + f.Peer + ", which was removed by `holdfast recover`, IS RUNNING AGAIN at " + f.Detail + ": clients could reach both",
		Cure: "Stop holdfast there. What only it has, `holdfast backup VOLUME FILE --as-is` there saves; then let it join anew, with an empty data folder",
	}
})

var copyKept = eachNodeFault(api.FaultKept, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "node " + f.Node + " keeps old copies that nobody uses, in " + f.Detail,
		Cure: "Delete what is in that folder when nobody needs it",
	}
})

var strayVolumes = eachNodeFault(api.FaultStray, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "volumes that the cluster does not know are on the storage of " + f.Detail,
		Cure: "To get their files, stop the group, mount its disk, and run `holdfast volume release NAME TO --from FOLDER` with each of these names and the group's folder for volumes",
	}
})

var leftoverFiles = eachNodeFault(api.FaultLeftover, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "node " + f.Node + " cannot put away the files of a deleted or released volume of " + f.Detail,
		Cure: "Mend that: the node keeps trying. Then repeat `holdfast volume release`, if that was waiting",
	}
})

// eachLink makes a rule of a kind of fault between two nodes. What both report of each other is
// one.
func eachLink(kind api.FaultKind, both bool, one func(f *api.Fault) api.Alert) func(s *view, found func(api.Alert)) {
	return func(s *view, found func(api.Alert)) {
		type pair struct{ node, peer string }
		told := map[pair]bool{}
		for i := range s.Nodes {
			for k := range s.Nodes[i].Faults {
				f := &s.Nodes[i].Faults[k]
				if f.Kind != kind || both && told[pair{f.Peer, f.Node}] {
					continue
				}
				told[pair{f.Node, f.Peer}] = true
				a := one(f)
				a.Node, a.For = f.Node, f.For
				found(a)
			}
		}
	}
}

var largeLost = eachLink(api.FaultLargeLost, true, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "large packets are lost between nodes " + f.Node + " and " + f.Peer,
		Cure: "Give their interfaces and the switch between them the same MTU: `holdfast doctor` says more",
	}
})

var lossy = eachLink(api.FaultLossy, true, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: fmt.Sprintf("%d %% of the packets are lost between nodes %s and %s", f.Percent, f.Node, f.Peer),
		Cure: "Look at the cable and the counters of the ports (`ip -s link`)",
	}
})

var oneWay = eachLink(api.FaultOneWay, false, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text: "packets from node " + f.Node + " do not reach node " + f.Peer + ", but those in the other direction arrive",
		Cure: "Compare the routes and firewalls of both",
	}
})

// noLink is about two nodes that both answer. Silence has an alert of its own.
func noLink(s *view, found func(api.Alert)) {
	answers := func(name string) bool {
		return slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool {
			return n.Name == name && (n.State == api.NodeAnswers || n.State == api.NodeSelf)
		})
	}
	eachLink(api.FaultNoLink, true, func(f *api.Fault) api.Alert {
		if !answers(f.Node) || !answers(f.Peer) {
			return api.Alert{}
		}
		return api.Alert{
			Text: "nodes " + f.Node + " and " + f.Peer + " cannot reach each other",
			Cure: "Look at the network between them",
		}
	})(s, func(a api.Alert) {
		if a.Text != "" {
			found(a)
		}
	})
}

var standby = eachNode(func(_ *view, n *api.NodeStatus, found func(api.Alert)) {
	if n.Standby && n.State != api.NodeSilent {
		found(api.Alert{Text: "node " + n.Name + " is in standby and will not serve", Cure: "`holdfast unstandby " + n.Name + "` when the work is done"})
	}
})

var certificateEnds = eachNode(func(s *view, n *api.NodeStatus, found func(api.Alert)) {
	if !n.Expires.IsZero() && n.Expires.Sub(likelyTime(s.Status)) < certificateMargin && n.State != api.NodeExpired && !s.CutOff() {
		found(api.Alert{
			Text: "the certificate of node " + n.Name + " expires on " + date(n.Expires) + " and was not renewed",
			Cure: "The node must be up and reach a data node",
		})
	}
})

func maintenance(s *view, found func(api.Alert)) {
	if s.Maintenance != "" {
		found(api.Alert{
			Text: "the cluster is in maintenance (" + s.Maintenance + "): volumes do not move by themselves to nodes that they prefer",
			Cure: "`holdfast maintenance off` ends it",
		})
	}
}

// voters names those who vote in the cluster's own group, and those of them who do not answer.
func (s *view) voters() (all, silent []string) {
	for _, v := range s.Group.Voters {
		all = append(all, v.Node)
		if v.State == api.NodeSilent {
			silent = append(silent, v.Node)
		}
	}
	return all, silent
}

// groupDown is about the cluster's own group, if it has no leader or no majority.
func groupDown(s *view, found func(api.Alert)) {
	all, silent := s.voters()
	if len(all) == 0 || len(s.Nodes) == 0 || s.apart { // it is being made, or nothing is known of it
		return
	}
	must := fmt.Sprintf("%d of %s must be up and reach each other", s.Group.Majority, list(all))
	switch {
	case len(all)-len(silent) < s.Group.Majority:
		others := "Volumes whose own nodes are up are served"
		if len(s.Groups) > 0 {
			others = "Failover groups stop, with the volumes on their storage"
		}
		found(api.Alert{
			For:  s.Group.Leaderless,
			Text: "the configuration cannot be changed, because that needs a majority of the nodes: " + list(silent) + number(silent, " does", " do") + " not answer",
			Cure: strings.ToUpper(must[:1]) + must[1:] + ". " + others + ". If so many are lost for good, `holdfast recover` continues without them",
		})
	case s.ClusterLeader == "" && len(all) == 3 && len(silent) == 1 && slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return isWitness(&n) && n.Name != silent[0] }):
		found(api.Alert{
			For:  s.Group.Leaderless,
			Text: "the configuration cannot be changed, because node " + silent[0] + " does not answer and may be the only data node with the newest changes",
			Cure: "Start node " + silent[0] + ", or run `holdfast recover` if it is lost for good",
		})
	case s.ClusterLeader == "":
		found(api.Alert{
			For:  s.Group.Leaderless,
			Text: "the configuration cannot be changed, because the nodes have not elected a leader",
			Cure: strings.ToUpper(must[:1]) + must[1:] + ". If they are, they elect one in a moment",
		})
	}
}

// twoVoters is not about larger even numbers, which survive no fewer losses than one node less.
func twoVoters(s *view, found func(api.Alert)) {
	if all, _ := s.voters(); len(all) == 2 && !s.Group.Changing && !s.Group.Pair {
		found(api.Alert{
			Text: "only two nodes can vote, " + list(all) + ": if either is lost, the configuration cannot be changed, and no volume moves",
			Cure: "Add a third data node (`holdfast node add`) or, beside two data nodes, a witness (`holdfast node add --role witness`)",
		})
	}
}

// nodeRemoved is about the node that answers: it knows that it was removed, or several others
// refuse it and none answers. Usually it does not know, as it was none any more when that was
// decided. Others' refusal can hardly have another reason then: that of a single node may be due to
// its clock, and that of several to this node's.
func nodeRemoved(s *view, found func(api.Alert)) {
	looks := s.CutOff() && len(s.in(api.NodeRefuses)) > 1 && !ended(s, s.self()) && clockBehind(s).IsZero()
	if !s.Revoked && !looks {
		return
	}
	found(api.Alert{
		Node: s.Node,
		Text: "the other nodes refuse this node's certificate, as node " + s.Node + " was removed from the cluster, or its certificate was revoked",
		Cure: "Stop it, and delete its data folder " + s.Data +
			", if what is there is not needed any more; to take part again it has to join anew (`holdfast join`), with an empty data folder",
	})
}

// isWitness reports whether a node keeps no data.
func isWitness(n *api.NodeStatus) bool { return n.Role == string(cluster.RoleWitness) }
