package alert

import (
	"fmt"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster"
)

// certificateMargin is how long before expiry an unrenewed certificate raises an alert. Nodes
// normally renew much earlier.
const certificateMargin = 14 * 24 * time.Hour

// eachNode builds a rule that applies a check to every node.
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

// eachNodeFault builds a rule for one kind of node fault.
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

// clusterUnknown reports that the queried node has no information about its cluster.
func clusterUnknown(s *view, found func(api.Alert)) {
	if len(s.Nodes) == 0 {
		found(api.Alert{
			Node:   s.Node,
			Text:   "node " + s.Node + " has not been contacted by the cluster yet",
			Remedy: "If this persists, check that the other nodes can reach its `peer_address`",
		})
	}
}

// nodeIsolated reports that no other node responds to the queried node.
func nodeIsolated(s *view, found func(api.Alert)) {
	if !s.isolated || s.CutOff() {
		return
	}
	a := api.Alert{Node: s.Node, For: s.Quorum.Leaderless, Text: "node " + s.Node + " cannot reach any other node"}
	if a.For > 0 {
		a.Text += " (since " + date(s.Time.Add(-a.For)) + ")"
	}
	var down []string
	for i := range s.Volumes {
		if unserved(&s.Volumes[i]) {
			down = append(down, s.Volumes[i].Name)
		}
	}
	a.Remedy = "Query another node, which may still be serving"
	switch {
	case slices.ContainsFunc(s.self().Faults, func(f api.Fault) bool { return f.Kind == api.FaultPairFencing }):
		a.Remedy = "Wait for the fencing to complete"
	case len(down) > 0 && !s.Quorum.Pair: // a pair has alerts of its own
		a.Remedy = "Query another node, or start the other nodes if none responds"
		a.Detail = "This node cannot serve " + api.List(down) + " alone"
		if s.othersGone() {
			a.Detail += ". If the other nodes are permanently lost, run `holdfast recover`"
		}
	}
	found(a)
}

// holdsUnserved reports whether a node is a member of a volume that is not being served.
func holdsUnserved(s *view, node string) bool {
	return slices.ContainsFunc(s.Volumes, func(v api.VolumeStatus) bool { return unserved(&v) && slices.Contains(v.Members, node) })
}

var nodeSilent = eachNode(func(s *view, n *api.NodeStatus, found func(api.Alert)) {
	if n.State != api.NodeSilent || s.isolated {
		return
	}
	a := api.Alert{Text: "node " + n.Name + " is not responding at " + n.Peer}
	switch {
	case n.Leaving:
		a.Text = "node " + n.Name + " is not responding and is being removed"
		a.Remedy = "Wait for the removal to complete"
	case holdsUnserved(s, n.Name):
		a.Remedy = "Start the node, and do not replace it, because volumes need its data"
	case !n.Gone():
		a.Remedy = s.unlessRunning(n.Name, "Start the node, or check its network")
	default:
		a.Remedy = "Start the node or, if it is permanently lost, run `holdfast node replace " + n.Name + "`"
	}
	found(a)
})

// diskHangs reports unresponsive disks. The alert is more severe for a witness, which then cannot
// vote and has no lagging replica that would reveal the problem.
func diskHangs(s *view, found func(api.Alert)) {
	hangingDisks(s, func(a api.Alert) {
		if slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.Name == a.Node && isWitness(&n) }) {
			a.Severity = api.SeverityRisk
			a.Text = a.Text + ", so this witness cannot vote"
		}
		found(a)
	})
}

var hangingDisks = eachNodeFault(api.FaultDiskHangs, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text:   "the disk of node " + f.Node + " is not responding (a write was issued " + formatDuration(f.For) + " ago)",
		Remedy: "Check the disk and the kernel log (`dmesg`) on that node",
	}
})

var diskFailed = eachNodeFault(api.FaultDiskFailed, func(f *api.Fault) api.Alert {
	return api.Alert{
		Text:   "disk " + f.Setting + " of node " + f.Node + " has failed or is missing, so its copies are stopped",
		Cause:  api.Cause{Code: cause.Failed, Fields: cause.Fields{Disk: f.Setting}},
		Remedy: "Mount, repair or replace the disk, and restart holdfast there",
		Detail: f.Detail + ". If you replace the disk with an empty one, create the file `new-disk` in its directory before the restart",
	}
})

// noLink reports a broken link between two nodes that are both up. An unresponsive node has its
// own alert.
func noLink(s *view, found func(api.Alert)) {
	cut := CutLinks(s.Status)
	for i := range s.Nodes {
		for _, f := range s.Nodes[i].Faults {
			if f.Kind == api.FaultNoLink && cut[[2]string{f.Node, f.Peer}] {
				delete(cut, [2]string{f.Peer, f.Node}) // one alert for both ends
				found(api.Alert{
					Node: f.Node, For: f.For,
					Text:   "nodes " + f.Node + " and " + f.Peer + " cannot reach each other",
					Remedy: "Check the network between them, in both directions",
				})
			}
		}
	}
}

var standby = eachNode(func(_ *view, n *api.NodeStatus, found func(api.Alert)) {
	if n.Standby && n.State != api.NodeSilent {
		found(api.Alert{Text: "node " + n.Name + " is in standby and will not serve clients", Remedy: "Run `holdfast unstandby " + n.Name + "` when you have finished"})
	}
})

var certificateExpiring = eachNode(func(s *view, n *api.NodeStatus, found func(api.Alert)) {
	if !n.Expires.IsZero() && n.Expires.Sub(likelyTime(s.Status)) < certificateMargin && n.State != api.NodeExpired && !s.CutOff() {
		found(api.Alert{
			Text:   "the certificate of node " + n.Name + " expires on " + date(n.Expires) + " and has not been renewed",
			Remedy: "Make sure that the node is up and can reach a data node",
		})
	}
})

func maintenance(s *view, found func(api.Alert)) {
	if s.Maintenance != "" {
		found(api.Alert{
			Text:   "the cluster is in maintenance mode (" + s.Maintenance + ")",
			Remedy: "Run `holdfast node maintenance off` when you have finished",
		})
	}
}

// voters returns the voters of the cluster's Raft group, and the subset that is not responding.
func (s *view) voters() (all, silent []string) {
	for _, v := range s.Quorum.Voters {
		all = append(all, v.Node)
		if v.State == api.NodeSilent {
			silent = append(silent, v.Node)
		}
	}
	return all, silent
}

// noQuorum reports that the cluster's Raft group has no leader or no majority.
func noQuorum(s *view, found func(api.Alert)) {
	all, silent := s.voters()
	if len(all) == 0 || len(s.Nodes) == 0 || s.isolated { // the group is being created, or its state is unknown
		return
	}
	start := fmt.Sprintf("Make sure that %d of %s are up and connected", s.Quorum.Majority, api.List(all))
	switch {
	case len(all)-len(silent) < s.Quorum.Majority:
		others := "Volumes that have their own majority are still served"
		if len(s.Groups) > 0 {
			others = "Until then, failover groups and their volumes are stopped"
		}
		found(api.Alert{
			For:    s.Quorum.Leaderless,
			Text:   "the configuration cannot be changed because too few nodes are up",
			Remedy: s.startOrRecover(silent),
			Detail: start + ". " + others,
		})
	case s.ClusterLeader == "" && len(all) == 3 && len(silent) == 1 && slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return isWitness(&n) && n.Name != silent[0] }):
		found(api.Alert{
			For:    s.Quorum.Leaderless,
			Text:   "the configuration cannot be changed because node " + silent[0] + ", which may have the latest changes, is not responding",
			Remedy: s.startOrRecover(silent),
		})
	case s.ClusterLeader == "":
		found(api.Alert{
			For:    s.Quorum.Leaderless,
			Text:   "the configuration cannot be changed because the cluster has no leader",
			Remedy: start,
		})
	}
}

// twoVoters reports a cluster with exactly two voters. Larger even numbers raise no alert, because
// such a cluster tolerates as many failures as it would with one voter fewer.
func twoVoters(s *view, found func(api.Alert)) {
	if all, _ := s.voters(); len(all) == 2 && !s.Quorum.Changing && !s.Quorum.Pair {
		found(api.Alert{
			Text:   "only two nodes can vote (" + api.List(all) + "), so losing either blocks configuration changes and volume moves",
			Remedy: "Add a third data node, or a witness if both are data nodes (`holdfast node add`)",
		})
	}
}

// nodeRemoved reports that the queried node was removed from the cluster. A node is rarely notified
// of its own removal, because it is no longer a member by the time the removal is decided. Removal
// is therefore also inferred if several nodes reject its certificate and none responds. The main
// other cause of rejection is a wrong clock: the peer's if only one peer rejects this node, and
// this node's if several do.
func nodeRemoved(s *view, found func(api.Alert)) {
	looks := s.CutOff() && len(s.unexplainedRefusers()) > 1 && !certExpired(s, s.self()) && clockBehind(s).IsZero()
	if !s.Revoked && !looks {
		return
	}

	remedy := "Stop it, and keep its data directory " + s.Data + " until another node's status confirms the removal"
	if s.Revoked {
		remedy = "Stop it and delete its data directory " + s.Data + " if you no longer need the data"
	}
	found(api.Alert{
		Node:   s.Node,
		Text:   "node " + s.Node + " was removed from the cluster or its certificate was revoked",
		Remedy: remedy,
		Detail: "Rejoining (`holdfast join ADDRESS --token TOKEN`) requires an empty data directory",
	})
}

// isWitness reports whether a node is a witness, which stores no data.
func isWitness(n *api.NodeStatus) bool { return n.Role == string(cluster.RoleWitness) }

// linkTimeout is how long a node must have received nothing from a peer before the link between
// them is reported as faulty.
const linkTimeout = 3 * time.Second

// CutLinks returns the pairs of nodes, in both orders, that are up but cannot reach each other.
func CutLinks(s *api.Status) map[[2]string]bool {
	cut := map[[2]string]bool{}
	for i := range s.Nodes {
		for _, f := range s.Nodes[i].Faults {
			if f.Kind == api.FaultNoLink && f.For >= linkTimeout && seenByOthers(s, f.Node, f.Peer) && seenByOthers(s, f.Peer, f.Node) {
				cut[[2]string{f.Node, f.Peer}], cut[[2]string{f.Peer, f.Node}] = true, true
			}
		}
	}
	return cut
}

// seenByOthers reports whether a node other than except is in contact with the named node. A node
// that answers despite a broken link does so through a third one.
func seenByOthers(s *api.Status, name, except string) bool {
	for i := range s.Nodes {
		if n := &s.Nodes[i]; n.Name == name && (n.State == api.NodeSelf || n.State == api.NodeAnswers) {
			return true
		}
	}
	heard := func(v api.VoterStatus) bool { return v.Node == name && v.State == api.NodeAnswers }
	if s.ClusterLeader != except && slices.ContainsFunc(s.Quorum.Voters, heard) {
		return true
	}
	return slices.ContainsFunc(s.Volumes, func(v api.VolumeStatus) bool {
		return v.Leader != except && slices.ContainsFunc(v.Replicas, func(r api.ReplicaStatus) bool { return r.Node == name && r.Active })
	})
}
