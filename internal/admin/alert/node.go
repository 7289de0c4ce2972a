package alert

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
)

// certificateMargin is how long before expiry an unrenewed certificate raises an alert. Nodes
// normally renew much earlier.
const certificateMargin = 14 * 24 * time.Hour

// eachNode builds a rule that applies a check to every node.
func eachNode(check func(status *view, node *api.NodeStatus, found func(finding))) findFunc {
	return func(status *view, found func(finding)) {
		for i := range status.Nodes {
			node := &status.Nodes[i]
			check(status, node, func(alert finding) {
				alert.Node = node.Name
				found(alert)
			})
		}
	}
}

// eachNodeFault builds a rule for one kind of node fault.
func eachNodeFault(kind api.FaultKind, describe func(fault *api.Fault) finding) findFunc {
	return eachNode(func(status *view, node *api.NodeStatus, found func(finding)) {
		for i := range node.Faults {
			if fault := &node.Faults[i]; fault.Kind == kind && !status.isArtifact(fault) {
				alert := describe(fault)
				alert.For = fault.For
				found(alert)
			}
		}
	})
}

// hasFault reports whether a node has a fault of the given kind.
func hasFault(node *api.NodeStatus, kind api.FaultKind) bool {
	return slices.ContainsFunc(node.Faults, func(f api.Fault) bool { return f.Kind == kind })
}

// clusterUnknown reports that the queried node has no information about its cluster.
func clusterUnknown(status *view, found func(finding)) {
	if len(status.Nodes) == 0 {
		found(finding{
			Node: status.Node,
			Text: "node " + status.Node + " has not been contacted by the cluster yet",
			Remedy: join(
				wait("If this persists"),
				// This node does not know their names yet.
				ask(api.ActionStart, ", start any other node that is down").when(api.IfPersists),
				checkNetwork(", and check that the others can reach its `peer_address`", status.Node).
					when(api.IfPersists),
			),
		})
	}
}

// nodesMoved reports that the queried node has a new address, and finds no majority from there.
func nodesMoved(status *view, found func(finding)) {
	if !status.StrandedByMove() || status.CutOff() || len(status.nodesIn(api.NodeSilent)) == 0 {
		return
	}

	var entries []string
	for i := range status.Nodes {
		node := &status.Nodes[i]
		entries = append(entries, node.Name+"="+cmp.Or(node.NewPeer, "ADDRESS"))
	}

	peers := strings.Join(entries, ",")
	setPeers := holdfast("node", "set", "--peer", peers).on(status.nodeNames()...)
	if slices.ContainsFunc(status.Nodes, func(node api.NodeStatus) bool { return node.NewPeer == "" }) {
		setPeers = setPeers.fillIn(peers)
	}

	alert := finding{
		Node:   status.Node,
		Text:   "node " + status.Node + " is no longer at its recorded address, and finds no majority",
		Remedy: join(run("If the nodes have moved, run ", setPeers).when(api.IfWanted), prose(" on each")),
		Detail: "That command needs no majority, and gives up no copy and no lock. " +
			"If it has run on each node, check the addresses, and that the nodes are up",
	}
	if !status.isolated {
		alert.Severity = api.SeverityAttention
	}
	found(alert)
}

// nodeIsolated reports that no other node responds to the queried node.
func nodeIsolated(status *view, found func(finding)) {
	// If certificates are the cause (CutOff), the rules in trust.go report that instead. If a move
	// is, nodesMoved does.
	if !status.isolated || status.CutOff() || status.StrandedByMove() {
		return
	}

	alert := finding{
		Node: status.Node,
		For:  status.Quorum.Leaderless,
		Text: "node " + status.Node + " cannot reach any other node",
	}
	if alert.For > 0 {
		alert.Text += " (since " + date(status.Time.Add(-alert.For)) + ")"
	}

	var down []string
	for i := range status.Volumes {
		if isUnserved(&status.Volumes[i]) {
			down = append(down, status.Volumes[i].Name)
		}
	}

	others := without(status.nodeNames(), status.Node)
	alert.Remedy = join(
		query("Query another node, which may still be serving", others...),
		checkNetwork(", and check the network of this one", status.Node),
	)
	switch {
	case hasFault(status.self(), api.FaultPairFencing):
		alert.Remedy = wait("Wait for the fencing to complete")
	case !slices.ContainsFunc(status.nodesIn(api.NodeSilent), status.mayBeDown):
		// The other nodes are still connected, so there is none to start.
	case !status.Quorum.Pair:
		// A pair is left out because it has alerts of its own.
		alert.Remedy = join(
			checkNetwork("Check its network", status.Node),
			query(" and query another node", others...),
			start(", or start the other nodes if none responds", others...).when(api.IfPersists),
		)
		if len(down) == 0 {
			break
		}

		alert.Detail = "This node cannot serve " + api.List(down) + " alone"
		if status.othersGone() {
			alert.Detail += ". If the other nodes are permanently lost, run `holdfast recover`"
		}
	}
	found(alert)
}

// holdsUnserved reports whether a node has a replica of a volume that is not being served.
func holdsUnserved(status *view, node string) bool {
	return slices.ContainsFunc(status.Volumes, func(v api.VolumeStatus) bool {
		return isUnserved(&v) && slices.Contains(v.ReplicaNodes(), node)
	})
}

// nodeBehind reports nodes that are running, but lack changes to the cluster state.
var nodeBehind = eachNode(func(status *view, node *api.NodeStatus, found func(finding)) {
	behind := status.Quorum.Behind(node.Name)
	// A node that is behind rejects the nodes that have joined since, so it may not respond to this
	// one. If the leader hears nothing from it either, its process hangs, which nodeSilent reports.
	_, unheard := status.voters()
	running := node.Responds() || (node.Connected && !slices.Contains(unheard, node.Name))
	if behind == 0 || !running {
		return
	}

	found(finding{
		Text: "node " + node.Name + " lacks the cluster's current settings",
		Remedy: join(
			checkDisk("If this persists, check the disk of its data directory", node.Name),
			checkNetwork(" and its network", node.Name),
		),
		For: behind,
	})
})

// nodeSilent reports nodes that are not responding. It stays quiet on an isolated node, which may
// itself be at fault.
var nodeSilent = eachNode(func(status *view, node *api.NodeStatus, found func(finding)) {
	if node.State != api.NodeSilent || status.isolated {
		return
	}

	alert := finding{Text: "node " + node.Name + " is not responding at " + node.Peer}
	switch {
	case node.Leaving:
		alert.Text = "node " + node.Name + " is not responding and is being removed"

		// A replacement with the same name makes the cluster add the old node's number to its name.
		name, numbered := strings.CutSuffix(node.Name, fmt.Sprint("-", node.ID&^durable.WitnessBit))
		if numbered && status.NodeNamed(name) != nil {
			alert.Text = "the lost node " + name + " is being removed, and is listed as " + node.Name + " meanwhile"
		}
		alert.Remedy = wait("Wait for the removal to complete")
	case node.NewPeer != "":
		alert.Text += " or " + node.NewPeer
		const peers = "NAME=ADDRESS,..."
		alert.Remedy = join(
			checkNetwork("Check its new address", node.Name),
			run(", and run ", holdfast("node", "set", "--peer", peers).fillIn(peers).on(node.Name)).when(api.IfWanted),
			prose(" there too"),
		)
	case holdsUnserved(status, node.Name):
		alert.Remedy = status.remedyUnlessRunning(node.Name, join(
			startOrReconnectRemedy("the node", node.Name),
			prose(", and do not replace it, because volumes need its data"),
		))
	case !node.Gone():
		alert.Remedy = status.remedyUnlessRunning(node.Name, startOrReconnectRemedy("the node", node.Name))
	default:
		alert.Remedy = join(
			start("Start the node", node.Name),
			checkNetwork(", check its network", node.Name),
			run(" or, if it is permanently lost, run ", holdfast("node", "replace", node.Name)).when(api.IfLost),
		)
	}
	found(alert)
})

// startOrReconnectRemedy returns the remedy for a node that is either down or cut off. subject is
// how the sentence refers to the node.
func startOrReconnectRemedy(subject, node string) remedy {
	return join(start("Start "+subject, node), checkNetwork(", or check its network", node))
}

// diskHangs reports unresponsive disks. The alert is more severe for a witness, which then cannot
// vote and has no lagging replica that would reveal the problem.
func diskHangs(status *view, found func(finding)) {
	hangingDisks(status, func(alert finding) {
		onWitness := slices.ContainsFunc(status.Nodes, func(n api.NodeStatus) bool {
			return n.Name == alert.Node && isWitness(&n)
		})
		if onWitness {
			alert.Severity = api.SeverityRisk
			alert.Text += ", so this witness cannot vote"
		}
		found(alert)
	})
}

// hangingDisks finds the alerts for diskHangs, without regard to the nodes' roles.
var hangingDisks = eachNodeFault(api.FaultDiskHangs, func(fault *api.Fault) finding {
	device, detail := "the disk", ""
	if fault.Setting != "" {
		device, detail = describeDisk(fault.Setting), withoutHungDisk
	}

	return finding{
		Detail: detail,
		Text: device + " of node " + fault.Node + " is not responding (a write was issued " +
			formatDuration(fault.For) + " ago)",
		Remedy: checkDisk("Check the disk and the kernel log (`dmesg`) on that node", fault.Node),
	}
})

const withoutHungDisk = "If the disk is dead, restart the machine without it, and then replace it"

// describeDisk names a disk. A directory that holds only fast parts has no name but its path.
func describeDisk(name string) string {
	if strings.HasPrefix(name, "/") {
		return "the fast part " + name
	}
	return "disk " + name
}

// diskFailed reports the named disks and the fast parts that a node cannot use.
var diskFailed = eachNodeFault(api.FaultDiskFailed, func(fault *api.Fault) finding {
	replace := "If the disk is dead, mount an empty one and run `holdfast node disk replace " + fault.Setting + "`"
	addAgain := holdfast("node", "disk", "add", fault.Setting).on(fault.Node)
	alert := finding{
		Cause:  api.Cause{Code: cause.Failed, Fields: cause.Fields{Disk: fault.Setting}},
		Detail: fault.Detail + ". " + replace,
	}

	// The node takes up a disk by itself, unless it has failed or the node's release is older.
	var problem string
	switch fault.Disk {
	case api.DiskAbsent:
		problem = "is missing"
		alert.Remedy = join(
			checkDisk("Mount the disk", fault.Node),
			run(". If the node does not use it then, run ", addAgain).when(api.IfPersists),
			prose(" there"),
		)
	case api.DiskForeign:
		problem = "has something else in its place"
		alert.Remedy = checkDisk("Check what is mounted there (`findmnt`), and mount the right disk", fault.Node)
		alert.Detail = fault.Detail
	case api.DiskHung:
		problem = "is not responding"
		alert.Remedy = checkDisk("Check the disk and the kernel log (`dmesg`) on that node", fault.Node)
		alert.Detail = fault.Detail + ". " + withoutHungDisk
	default:
		problem = "has failed or is missing"
		alert.Remedy = join(
			checkDisk("Mount or repair the disk", fault.Node),
			run(", and run ", addAgain),
			prose(" there"),
		)
		alert.Detail += ". After an I/O error, unmount the disk before you add it again. " +
			"If one of its volumes has `durability: memory`, restart the machine instead"
	}

	alert.Text = describeDisk(fault.Setting) + " of node " + fault.Node + " " + problem +
		", so any copies on it are stopped"
	return alert
})

// noLink reports a broken link between two nodes that are both up. An unresponsive node has its
// own alert.
func noLink(status *view, found func(finding)) {
	cut := CutLinks(status.Status)
	for i := range status.Nodes {
		for _, fault := range status.Nodes[i].Faults {
			if fault.Kind != api.FaultNoLink || !cut[[2]string{fault.Node, fault.Peer}] || status.isArtifact(&fault) {
				continue
			}

			// One alert stands for both ends.
			delete(cut, [2]string{fault.Peer, fault.Node})
			found(finding{
				Node: fault.Node, For: fault.For,
				Text:   "nodes " + fault.Node + " and " + fault.Peer + " cannot reach each other",
				Remedy: checkNetwork("Check the network between them, in both directions", fault.Node, fault.Peer),
			})
		}
	}
}

// standby reports nodes in standby, other than those that nodeSilent reports.
var standby = eachNode(func(_ *view, node *api.NodeStatus, found func(finding)) {
	if node.Standby && node.State != api.NodeSilent {
		found(finding{
			Text: "node " + node.Name + " is in standby and will not serve clients",
			Remedy: join(
				run("Run ", holdfast("unstandby", node.Name)).when(api.IfFinished),
				prose(" when you have finished"),
			),
		})
	}
})

// certificateExpiring reports node certificates that are overdue for renewal. Once nodes reject
// each other, the rules in trust.go take over.
var certificateExpiring = eachNode(func(status *view, node *api.NodeStatus, found func(finding)) {
	if node.Expires.IsZero() || node.State == api.NodeExpired || status.CutOff() {
		return
	}

	remaining := node.Expires.Sub(likelyTime(status.Status))
	if remaining < certificateMargin {
		found(finding{
			Text: "the certificate of node " + node.Name + " expires on " + date(node.Expires) +
				" and has not been renewed",
			Remedy: join(
				start("Make sure that the node is up", node.Name),
				checkNetwork(" and can reach a data node", node.Name),
			),
		})
	}
})

// maintenance reports that the cluster is in maintenance mode.
func maintenance(status *view, found func(finding)) {
	if status.Maintenance != "" {
		found(finding{
			Text: "the cluster is in maintenance mode (" + status.Maintenance + ")",
			Remedy: join(
				run("Run ", holdfast("node", "maintenance", "off")).when(api.IfFinished),
				prose(" when you have finished"),
			),
		})
	}
}

// voters returns the voters of the cluster's Raft group, and the subset that is not responding.
func (s *view) voters() (all, silent []string) {
	for _, voter := range s.Quorum.Voters {
		all = append(all, voter.Node)
		if voter.State == api.NodeSilent {
			silent = append(silent, voter.Node)
		}
	}
	return all, silent
}

const codeNoQuorum = "no-quorum"

// noQuorum reports that the cluster's Raft group has no leader or no majority.
func noQuorum(status *view, found func(finding)) {
	voters, silent := status.voters()
	membersKnown := len(voters) > 0 && len(status.Nodes) > 0
	if !membersKnown || status.isolated {
		return
	}

	gather := join(
		start(fmt.Sprintf("Make sure that %d of %s are up", status.Quorum.Majority, api.List(voters)), voters...),
		checkNetwork(" and connected", voters...),
	)
	oneOfThreeSilent := len(voters) == 3 && len(silent) == 1

	switch {
	case len(voters)-len(silent) < status.Quorum.Majority:
		others := "Volumes that have their own majority are still served"
		if len(status.Groups) > 0 {
			others = "Until then, failover groups and their volumes are stopped"
		}
		found(finding{
			For:    status.Quorum.Leaderless,
			Text:   "the configuration cannot be changed because too few nodes are up",
			Remedy: status.startOrRecoverRemedy(silent),
			Detail: gather.text + ". " + others,
		})
	case status.ClusterLeader == "" && oneOfThreeSilent && status.hasWitnessBesides(silent[0]):
		// A data node and a witness are a majority. If they elect no leader, that data node may be
		// behind, and a witness cannot lead.
		found(finding{
			For: status.Quorum.Leaderless,
			Text: "the configuration cannot be changed because node " + silent[0] +
				", which may have the latest changes, is not responding",
			Remedy: status.startOrRecoverRemedy(silent),
		})
	case status.ClusterLeader == "":
		found(finding{
			For:    status.Quorum.Leaderless,
			Text:   "the configuration cannot be changed because the cluster has no leader",
			Remedy: gather,
		})
	}
}

// hasWitnessBesides reports whether a node other than the named one is a witness.
func (s *view) hasWitnessBesides(name string) bool {
	return slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return isWitness(&n) && n.Name != name })
}

// twoVoters reports a cluster with exactly two voters, unless it is a pair, which survives a
// failure by fencing. Larger even numbers raise no alert, because such a cluster tolerates as many
// failures as it would with one voter fewer.
func twoVoters(status *view, found func(finding)) {
	if voters, _ := status.voters(); len(voters) == 2 && !status.Quorum.Changing && !status.Quorum.Pair {
		found(finding{
			Text: "only two nodes can vote (" + api.List(voters) +
				"), so losing either blocks configuration changes and volume moves",
			Remedy: join(
				run("Add a third data node, or a witness if both are data nodes (", holdfast("node", "add")),
				prose(")"),
			).when(api.IfWanted),
		})
	}
}

// nodeRemoved reports that the queried node was removed from the cluster. A node is rarely notified
// of its own removal, because it is no longer a member by the time the removal is decided. Removal
// is therefore also inferred if several nodes reject its certificate and none responds. The main
// other cause of rejection is a wrong clock: the peer's if only one peer rejects this node, and
// this node's if several do.
func nodeRemoved(status *view, found func(finding)) {
	// One rejection is enough for a node that knows that it is being removed.
	refusers := len(status.unexplainedRefusers())
	expected := refusers == 1 && status.self() != nil && status.self().Leaving
	rejected := status.CutOff() && (refusers > 1 || expected)
	explainedByTime := certExpired(status, status.self()) || !futureEventTime(status).IsZero()
	looksRemoved := rejected && !explainedByTime
	removed := status.Revoked || looksRemoved
	if !removed {
		return
	}

	remedy := join(
		stop("Stop it", status.Node),
		query(", and keep its data directory "+status.Data+" until another node's status confirms the removal",
			without(status.nodeNames(), status.Node)...),
	)
	if status.Revoked {
		deleteData := other(" and delete its data directory "+status.Data+" if you no longer need the data",
			status.Node)
		remedy = join(stop("Stop it", status.Node), deleteData.when(api.IfWanted))
	}

	found(finding{
		Node:   status.Node,
		Text:   "node " + status.Node + " was removed from the cluster or its certificate was revoked",
		Remedy: remedy,
		Detail: "Rejoining (`holdfast join ADDRESS --token TOKEN`) requires an empty data directory",
	})
}

// isWitness reports whether a node is a witness, which stores no data.
func isWitness(node *api.NodeStatus) bool { return node.Role == string(cluster.RoleWitness) }

// linkTimeout is how long a node must have received nothing from a peer before the link between
// them is reported as faulty.
const linkTimeout = 3 * time.Second

// CutLinks returns the pairs of nodes, in both orders, that are up but cannot reach each other.
func CutLinks(status *api.Status) map[[2]string]bool {
	cut := map[[2]string]bool{}
	for i := range status.Nodes {
		for _, fault := range status.Nodes[i].Faults {
			if fault.Kind != api.FaultNoLink || fault.For < linkTimeout {
				continue
			}

			bothUp := seenByOthers(status, fault.Node, fault.Peer) && seenByOthers(status, fault.Peer, fault.Node)
			if bothUp {
				cut[[2]string{fault.Node, fault.Peer}] = true
				cut[[2]string{fault.Peer, fault.Node}] = true
			}
		}
	}
	return cut
}

// seenByOthers reports whether the named node is known to be up, without relying on the view of
// except, the node at the other end of a broken link. A response to the status query always counts:
// if the link to the queried node is the broken one, a third node has relayed it.
func seenByOthers(status *api.Status, name, except string) bool {
	for i := range status.Nodes {
		if node := &status.Nodes[i]; node.Name == name && node.Responds() {
			return true
		}
	}

	// The states of voters and replicas are as their leaders see them.
	heard := func(v api.VoterStatus) bool { return v.Node == name && v.State == api.NodeAnswers }
	if status.ClusterLeader != except && slices.ContainsFunc(status.Quorum.Voters, heard) {
		return true
	}

	active := func(r api.ReplicaStatus) bool { return r.Node == name && r.Active }
	return slices.ContainsFunc(status.Volumes, func(volume api.VolumeStatus) bool {
		return volume.Leader != except && slices.ContainsFunc(volume.Replicas, active)
	})
}
