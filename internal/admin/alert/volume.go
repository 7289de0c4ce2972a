package alert

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/base/lists"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// eachVolume builds a rule that applies a check to every volume.
func eachVolume(check func(status *view, volume *api.VolumeStatus, found func(finding))) findFunc {
	return func(status *view, found func(finding)) {
		for i := range status.Volumes {
			volume := &status.Volumes[i]
			check(status, volume, func(alert finding) {
				alert.Volume = volume.Name
				found(alert)
			})
		}
	}
}

// eachFault builds a rule for one kind of replica fault.
func eachFault(kind api.FaultKind, describe func(volume *api.VolumeStatus, fault *api.Fault) finding) findFunc {
	return eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
		for i := range volume.Faults {
			if fault := &volume.Faults[i]; fault.Kind == kind {
				alert := describe(volume, fault)
				alert.Node = fault.Node
				alert.For = fault.For
				found(alert)
			}
		}
	})
}

// nodesWithFault lists the nodes whose replicas of a volume have the given kind of fault.
func nodesWithFault(volume *api.VolumeStatus, kind api.FaultKind) []string {
	var nodes []string
	for i := range volume.Faults {
		if volume.Faults[i].Kind == kind {
			nodes = append(nodes, volume.Faults[i].Node)
		}
	}
	return nodes
}

// isUnserved reports whether no node is known to be serving the volume.
func isUnserved(volume *api.VolumeStatus) bool {
	leadsWithoutServing := volume.Role == "leader" && !volume.Serving
	return volume.Leader == "" || leadsWithoutServing
}

// severity returns the severity of an alert about a missing replica of a volume.
func severity(volume *api.VolumeStatus) api.Severity {
	if volume.Safety == api.SafetyNone {
		return api.SeverityRisk
	}
	return api.SeverityReduced
}

// repairCommand returns the command that rebuilds a replica.
func repairCommand(volume *api.VolumeStatus, node string) command {
	return holdfast("volume", "check", volume.Name, "--repair", "--wrong", node)
}

// placeCommand returns the command that chooses the nodes of the named volume.
func placeCommand(volume string) command {
	return holdfast("volume", "set", volume, "--nodes", "NAMES").fillIn("NAMES")
}

// dataMembers lists the members of a volume that are not witnesses.
func (s *view) dataMembers(volume *api.VolumeStatus) []string {
	return slices.DeleteFunc(slices.Clone(volume.Members), func(name string) bool {
		node := s.NodeNamed(name)
		return node != nil && isWitness(node)
	})
}

// recoveryAdvice returns the advice for the permanent loss of most replicas, or "" if there is no
// evidence of such a loss.
func recoveryAdvice(status *view, volume *api.VolumeStatus) string {
	if !status.majorityLost(volume) {
		return ""
	}
	if len(status.unreachableCopies(volume)) > 0 {
		// No data node is left, so there is no copy to recover from.
		return "If the loss is permanent, " +
			"restore from a backup (`holdfast backup restore NEW-VOLUME --repository LOCATION`)"
	}
	return "If the loss is permanent, run `holdfast recover " + volume.Name +
		"` to continue with the best remaining copy"
}

// startMembersRemedy returns the remedy for a volume that has too few nodes.
func (s *view) startMembersRemedy(volume *api.VolumeStatus) remedy {
	nodes := volume.ReplicaNodes()
	silent := s.silentAmong(nodes)

	// A former member may have been replaced because it is lost, so it is the last hope.
	diskRemedy, failed := s.failedDiskRemedy(volume, nodes...)
	if failed && len(s.silentAmong(volume.Members)) == 0 {
		return diskRemedy
	}
	if len(silent) > 0 {
		return s.startRemedy(silent)
	}

	if len(nodes) == 1 {
		return checkDisk("Check the disk and the log of node "+nodes[0], nodes[0])
	}
	return join(
		start("Check that "+api.List(nodes)+" are up", nodes...),
		checkNetwork(" and can reach each other", nodes...),
	)
}

// unreachableCopies returns the volume's data nodes if all of them are unresponsive, and nil
// otherwise.
func (s *view) unreachableCopies(volume *api.VolumeStatus) []string {
	var away []string
	for i := range s.Nodes {
		node := &s.Nodes[i]
		if isWitness(node) || !slices.Contains(volume.ReplicaNodes(), node.Name) {
			continue
		}
		if node.State != api.NodeSilent {
			return nil
		}
		away = append(away, node.Name)
	}
	return away
}

// filesGone reports volumes that are not being served while the files of some copies are missing.
var filesGone = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	gone := nodesWithFault(volume, api.FaultFilesGone)
	if !isUnserved(volume) || len(gone) == 0 {
		return
	}

	if 2*len(gone) > len(volume.Members) {
		found(finding{
			For: volume.UnservedFor,
			Text: "the files of most copies are missing (on " + api.List(gone) +
				"), so the volume is not being served",
			Remedy: join(
				stop("Stop holdfast there", gone...),
				checkDisk(fmt.Sprintf(", remount or move back volumes/v-%d in the data directories", volume.ID),
					gone...),
				start(", and start it again", gone...),
			),
			Detail: "A majority of " + api.List(volume.Members) + " must have their files. " +
				"If the files no longer exist, see \"The majority is lost\" in the manual",
		})
		return
	}

	found(finding{
		For:    volume.UnservedFor,
		Text:   "the files of a copy are missing (on " + api.List(gone) + "), and the volume is not being served",
		Remedy: status.startMembersRemedy(volume), Detail: recoveryAdvice(status, volume),
	})
})

// awaitedDataNode returns the unreachable data node that may have the only copy of the latest data,
// or nil. A volume with a witness waits for such a node even though a majority is up, because the
// remaining members know that the node continued alone.
func awaitedDataNode(status *view, volume *api.VolumeStatus) *api.NodeStatus {
	var awaited *api.NodeStatus
	hasWitness := false
	var voters, away int
	for i := range status.Nodes {
		node := &status.Nodes[i]
		if !volume.MayVote(node.Name) {
			continue
		}

		voters++
		if isWitness(node) {
			hasWitness = true
		}
		if node.State == api.NodeSilent || node.State.Untrusted() {
			away++
			if node.Role == string(cluster.RoleData) {
				awaited = node
			}
		} else if _, failed := status.failedDiskRemedy(volume, node.Name); failed {
			away++
		}
	}

	majorityUp := 2*away < voters
	if !hasWitness || !majorityUp {
		return nil
	}
	return awaited
}

// latestDataUnreachable reports volumes that wait for the one node that may have their latest data.
var latestDataUnreachable = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	awaited := awaitedDataNode(status, volume)
	if !isUnserved(volume) || awaited == nil || status.hasAlert(volume.Name, api.SeverityDown) {
		return
	}

	alert := finding{
		Node: awaited.Name, For: volume.UnservedFor,
		Text:   "it is not being served because only node " + awaited.Name + " may have the latest data",
		Remedy: other("Fix the certificate problem that makes that node unreachable", awaited.Name),
	}
	if awaited.State == api.NodeSilent {
		alert.Remedy = status.startRemedy([]string{awaited.Name})
		alert.Detail = recoveryAdvice(status, volume)
	}
	found(alert)
})

// volumeDown reports volumes that are not being served, unless an earlier rule has given a more
// specific reason. An isolated node cannot know whether they are.
var volumeDown = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	if !isUnserved(volume) || status.isolated || status.hasAlert(volume.Name, api.SeverityDown) {
		return
	}

	alert := finding{
		For:    volume.UnservedFor,
		Text:   "it is not being served and its clients are waiting",
		Remedy: status.startMembersRemedy(volume), Detail: recoveryAdvice(status, volume),
	}
	if group := status.GroupOf(volume); group != nil {
		alert.Text = groupVolumeDownText(group)
		alert.Detail = groupCause(group)
		alert.Remedy, alert.NamesCause = status.groupRemedy(group)
	} else if away := status.unreachableCopies(volume); len(away) == 1 {
		alert.Text = "it is not being served because node " + away[0] + ", which has the only copy, is not responding"
	}
	found(alert)
})

// volumeTakeover reports volumes that have been unserved too briefly for volumeDown, as during an
// election.
var volumeTakeover = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	if isUnserved(volume) && !status.isolated && !status.hasAlert(volume.Name, api.SeverityDown) {
		found(finding{
			For:    volume.UnservedFor,
			Text:   "its leader is changing, so clients are briefly paused",
			Remedy: wait("Check again shortly"),
		})
	}
})

// leaderUnreachable reports volumes that have a leader from which the queried node got no status.
var leaderUnreachable = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	if volume.Safety == api.SafetyUnknown && !isUnserved(volume) && !status.isolated {
		found(finding{
			Node: volume.Leader,
			Text: "this node cannot reach its leader, node " + volume.Leader,
			Remedy: join(
				query("Query another node", without(status.nodeNames(), status.Node)...),
				checkNetwork(", and check the network between nodes "+status.Node+" and "+volume.Leader,
					status.Node, volume.Leader),
			),
		})
	}
})

// requestsWait reports volumes whose leader has stopped answering requests.
var requestsWait = eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
	if volume.WaitingFor <= 0 {
		return
	}

	remedy := join(
		checkDisk("Check the disk of node "+volume.Leader, volume.Leader),
		other(" and why no other copy can take over", without(volume.Members, volume.Leader)...),
	)
	if onGroupStorage := volume.Group != ""; onGroupStorage {
		remedy = checkDisk("Check the storage of group "+volume.Group+" on node "+volume.Leader, volume.Leader)
	}

	found(finding{
		Node: volume.Leader, For: volume.WaitingFor,
		Text: fmt.Sprintf("its leader, node %s, has not answered any request for %s",
			volume.Leader, formatDuration(volume.WaitingFor)),
		Remedy: remedy,
	})
})

// addressLost raises one alert for all addresses of a volume at which clients cannot reach its
// leader.
var addressLost = eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
	lost := volume.Lost()
	if len(lost) == 0 {
		return
	}

	alert := finding{Node: volume.Leader, Remedy: other(fixCause), NamesCause: true}
	var where, why []string
	for _, address := range lost {
		alert.For = max(alert.For, address.GoneFor)
		where = append(where, address.Address)
		why = append(why, address.Address+" ("+address.Problem+")")
	}

	alert.Text = "clients cannot reach its leader, node " + volume.Leader + ", at " + api.List(where)
	alert.Detail = api.List(why)
	found(alert)
})

// addressShared reports addresses that a machine outside the cluster uses too.
var addressShared = eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
	for _, address := range volume.Addresses {
		if address.Rival != "" {
			found(finding{
				Node: volume.Leader,
				Text: "another machine is also using its address " + address.Address + " (MAC address " +
					address.Rival + ")",
				Remedy: rivalRemedy(),
			})
		}
	}
})

// rivalRemedy returns the remedy for an address that a machine outside the cluster uses too.
func rivalRemedy() remedy {
	return other("Find that machine by its MAC address and remove the IP address from it")
}

// failedProbe looks for an address at which all probes are failing and returns one of the failed
// probes, or nil. It picks the probe of the node that got a response most recently or, if no node
// ever did, of the node that has been probing longest.
func failedProbe(volume *api.VolumeStatus) *api.Answer {
	// A success from the leader only says that connected clients are served, not that new ones get
	// through.
	reachable := make(map[string]bool)
	for i := range volume.Probes {
		probe := &volume.Probes[i]
		if probe.OK && probe.By != volume.Leader {
			reachable[probe.Address] = true
		}
	}

	var chosen *api.Answer
	for i := range volume.Probes {
		probe := &volume.Probes[i]
		if probe.OK || reachable[probe.Address] {
			continue
		}
		if chosen == nil || measuresOutageBetter(probe, chosen) {
			chosen = probe
		}
	}
	return chosen
}

// measuresOutageBetter reports whether probe is a better measure of an outage's length than other.
// Both have failed. The outage began after the last response that any node got, so a node that once
// got a response is preferred, and among such nodes the shortest time. A node that never got a
// response knows only a lower bound, so among those the longest time is best.
func measuresOutageBetter(probe, other *api.Answer) bool {
	switch {
	case probe.NeverResponded != other.NeverResponded:
		return other.NeverResponded
	case probe.NeverResponded:
		return probe.For > other.For
	}
	return probe.For < other.For
}

// servesClientsAt reports whether the leader is serving any clients at the address. The leader
// reports that in the form of a successful probe of its own.
func servesClientsAt(volume *api.VolumeStatus, address string) bool {
	return slices.ContainsFunc(volume.Probes, func(probe api.Answer) bool {
		return probe.OK && probe.By == volume.Leader && probe.Address == address
	})
}

// addressUnanswered raises an alert if all recent probes of an address have failed.
var addressUnanswered = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	probe := failedProbe(volume)
	if probe == nil || isUnserved(volume) || status.hasAlert(volume.Name, api.SeverityDown) {
		return
	}

	alert := finding{
		Node: volume.Leader, For: probe.For,
		Text:   "its address " + probe.Address + " is not responding to probes from node " + probe.By,
		Detail: probe.Detail,
		Remedy: join(
			checkNetwork("Check the network between the clients and node "+volume.Leader, volume.Leader),
			moveRemedy(volume.Name),
		),
	}

	if probe.By == volume.Leader {
		// A leader does not probe itself, so its result is from its time as a follower.
		alert.Text = "its address " + probe.Address + " has not responded since before node " + volume.Leader +
			" took over"
	}

	shared := lists.Find(volume.Addresses, func(a *api.AddressStatus) bool {
		return a.Address == probe.Address && a.Rival != ""
	})
	if shared != nil {
		alert.Text = "its address " + probe.Address + " is not responding and is also in use by MAC address " +
			shared.Rival
		alert.Remedy = rivalRemedy()
	}

	if servesClientsAt(volume, probe.Address) {
		alert.Severity = api.SeverityAttention
		alert.Text = "its address " + probe.Address +
			" is not responding to probes, although connected clients are served"
	}
	found(alert)
})

// oneCopy reports volumes of which only the leader has the latest data.
var oneCopy = eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
	if volume.OneCopy {
		found(finding{
			Node: volume.Leader,
			Text: "the latest data is on only one disk, on node " + volume.Leader +
				", because the other data node is lost or behind",
			Remedy: wait("Do not stop or delete node " + volume.Leader + " until the other node is back in sync"),
		})
	}
})

// count returns the number of elements that match.
func count[T any](all []T, match func(*T) bool) int {
	n := 0
	for i := range all {
		if match(&all[i]) {
			n++
		}
	}
	return n
}

func holdsData(replica *api.ReplicaStatus) bool { return !replica.Witness }

// isSilentCopy reports whether a replica holds data and is not responding to the leader.
func isSilentCopy(replica *api.ReplicaStatus) bool { return !replica.Active && !replica.Witness }

// isCurrent reports whether a replica has the latest data.
func isCurrent(replica *api.ReplicaStatus) bool {
	return redundancy.Counts(replica, redundancy.ForData).Yes
}

// singleCopy reports volumes that have one copy although they are configured with more.
var singleCopy = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	if len(volume.Replicas) != 1 || volume.Copies == 1 {
		return
	}

	remedy := run("Add a node with ", holdfast("node", "add")).when(api.IfWanted)
	dataNodes := len(status.Nodes) - count(status.Nodes, isWitness)
	if dataNodes > 1 {
		remedy = join(
			other("Add a node"),
			run(", or let other nodes hold it with ", placeCommand(volume.Name)),
		).when(api.IfWanted)
	}
	if len(volume.Members) > 1 {
		// The cluster has chosen another node already.
		remedy = join(
			wait("Wait for another node to receive a copy"),
			run(" (", holdfast("volume", "show", volume.Name)),
			prose(" shows the progress)"),
		)
	}

	text := fmt.Sprintf("it has one copy instead of %d, so a disk failure would lose the data", volume.Copies)
	found(withUnmetCopies(finding{Node: volume.Leader, Text: text, Remedy: remedy}, volume))
})

// noWitness reports volumes with two copies and no third vote. A pair needs none, because it can
// fence.
var noWitness = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	if len(volume.Replicas) == 2 && count(volume.Replicas, holdsData) == 2 && !status.Quorum.Pair {
		alert := finding{
			Text: "it has two copies and no witness, so it stops if either node fails",
			Remedy: join(
				run("Add a witness (", holdfast("node", "add", "--role", "witness")),
				other(") or a third data node"),
			).when(api.IfWanted),
		}
		found(withUnmetCopies(alert, volume))
	}
})

// addDataNodeRemedy returns the remedy for a volume that has too few nodes for its copies.
func addDataNodeRemedy(volume *api.VolumeStatus) remedy {
	text := "Add a data node"
	if volume.Disk != "" {
		text += " that has disk " + volume.Disk
	}
	return other(text).when(api.IfWanted)
}

// fewCopies reports volumes with fewer copies than configured. Two copies and a witness survive a
// failure, and raise no alert.
var fewCopies = eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
	// A single copy has a rule of its own, and so do two copies without a witness.
	copies := count(volume.Replicas, holdsData)
	if copies <= 1 || len(volume.Replicas) == 2 {
		return
	}

	twoAndWitness := copies == 2 && len(volume.Replicas) == 3
	if copies < volume.Copies && !twoAndWitness {
		text := fmt.Sprintf("it has %d copies instead of %d", copies, volume.Copies)
		found(withUnmetCopies(finding{Text: text, Remedy: addDataNodeRemedy(volume)}, volume))
	}
})

// lostFilesNamed is the number of files that an alert names.
const lostFilesNamed = 3

// dataLost reports files with blocks that no responding copy has intact.
var dataLost = eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
	if len(volume.LostFiles) == 0 {
		return
	}

	var names []string
	for i := range min(len(volume.LostFiles), lostFilesNamed) {
		// The names are quoted because clients choose them.
		names = append(names, strconv.Quote(volume.LostFiles[i].Name()))
	}
	if len(volume.LostFiles) > lostFilesNamed {
		names = append(names, "others")
	}

	var silent []string
	for i := range volume.Replicas {
		if replica := &volume.Replicas[i]; isSilentCopy(replica) {
			silent = append(silent, replica.Node)
		}
	}

	remedy := other("Restore those files from a backup, or delete them").when(api.IfWanted)
	if len(silent) > 0 {
		remedy = start("Start the nodes that are not responding, whose copies may be intact", silent...)
	}

	found(finding{
		Text:   "no copy that responds is intact for parts of " + api.List(names),
		Detail: "Clients get I/O errors for those parts. `holdfast volume check " + volume.Name + "` lists the files",
		Remedy: remedy,
	})
})

// scrubSlow reports a volume with a copy whose scrub takes longer than its interval.
var scrubSlow = eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
	i := slices.IndexFunc(volume.Scrubs, func(scrub api.ScrubStatus) bool { return scrub.NeededRate > 0 })
	if i < 0 {
		return
	}
	scrub := volume.Scrubs[i]

	remedy := join(
		checkDisk("Take load off that node's disk", scrub.Node),
		other(", or move the volume to a faster one").when(api.IfWanted),
	)
	if scrub.NeededRate > scrub.RateLimit {
		const mib = 1 << 20
		neededMiB := (scrub.NeededRate + mib - 1) / mib
		remedy = other(fmt.Sprintf("Raise the volume's scrub_rate to %dMiB", neededMiB)).when(api.IfWanted)
	}
	found(finding{Text: "the scrub on node " + scrub.Node + " cannot finish before the next is due", Remedy: remedy})
})

// replicaDamaged reports copies that are damaged or cannot be opened.
func replicaDamaged(status *view, found func(finding)) {
	find := eachFault(api.FaultDamaged, status.damageAlert)
	find(status, found)
}

// damageAlert describes a damaged copy. The remedy depends on whether it will be rebuilt
// automatically.
func (s *view) damageAlert(volume *api.VolumeStatus, fault *api.Fault) finding {
	if onGroupStorage := volume.Group != ""; onGroupStorage {
		return finding{
			Severity: api.SeverityRisk,
			Text:     "its only copy is damaged or cannot be opened",
			Detail:   fault.Detail,
			Remedy: join(
				checkDisk("Check the storage of group "+volume.Group+" on node "+fault.Node, fault.Node),
				run(", and then run ", holdfast("volume", "check", volume.Name)),
			),
		}
	}

	alert := finding{
		Severity: severity(volume),
		Text:     "the copy on node " + fault.Node + " is damaged or cannot be opened",
		Detail:   fault.Detail,
		Remedy: join(
			wait("If this persists"),
			checkDisk(", check the disk", fault.Node).when(api.IfPersists),
			run(" and rebuild the copy with ", repairCommand(volume, fault.Node)).when(api.IfPersists),
		),
	}
	if isOnlyCopy := slices.Equal(volume.Members, []string{fault.Node}) && !fault.Moving; isOnlyCopy {
		alert.Remedy = checkDisk(
			"No other copy exists, so check the node's disks and their mounts, and keep their files",
			fault.Node)
		return alert
	}
	if !fault.Corrupt {
		// Only proven damage to the metadata or the log leads to an automatic rebuild.
		return alert
	}

	followerIsMoving := fault.Moving && fault.Node != volume.Leader
	if followerIsMoving && !isUnserved(volume) {
		adviseDuringMove(&alert, volume, fault.Node)
		return alert
	}
	if len(volume.Members) < 2 {
		// There is no other copy for an automatic rebuild.
		return alert
	}

	rebuiltRecently := !fault.Rebuilt.IsZero()
	inMaintenance := s.Maintenance != ""
	switch {
	case fault.Node == volume.Leader:
		// Waiting may not help, because a damaged leader cannot send a full copy.
		alert.Remedy = join(
			start("Start any node that is down", s.possiblyDown(s.nodeNames())...),
			other(", and if no other copy catches up, see \"A damaged copy still leads\" in the manual").
				when(api.IfPersists),
		)
	case rebuiltRecently:
		alert.Remedy = join(
			checkDisk("Replace its disk", fault.Node),
			run(", or rebuild the copy again with ", repairCommand(volume, fault.Node)),
		).when(api.IfWanted)
		alert.Detail += ". It was already rebuilt automatically on " + date(fault.Rebuilt) +
			", which happens at most once a week, because a disk that keeps corrupting data needs an administrator"
	case s.lacksRoomToRebuild(volume, fault.Node):
		alert.Detail += ". It is not rebuilt automatically, because a new copy does not fit beside it, and the " +
			"only other copy may have damage that has not been found yet"
		alert.Remedy = join(
			freeSpace("Free space on node "+fault.Node, fault.Node),
			other(", or see \"A copy is damaged\" in the manual").when(api.IfWanted),
		)
	case !inMaintenance:
		// During maintenance nothing is rebuilt automatically, so the manual remedy would stand.
		alert.Remedy = join(
			checkDisk("Check the disk", fault.Node),
			wait(", and wait until all other copies are healthy and in sync, when the copy is rebuilt automatically"),
		)
	}
	return alert
}

// RebuildSpareBytes must be free besides the volume's reserve for a copy to be rebuilt beside the
// damaged one. The node leaves that much free while it receives a copy.
const RebuildSpareBytes = 32 << 20

// lacksRoomToRebuild reports whether one of two copies could be rebuilt only by deleting it first,
// which is left to the administrator.
func (s *view) lacksRoomToRebuild(volume *api.VolumeStatus, name string) bool {
	copies := 0
	for _, replica := range volume.Replicas {
		if !replica.Witness {
			copies++
		}
	}
	node := s.NodeNamed(name)
	if copies != 2 || node == nil {
		return false
	}
	return !node.Disk(volume.Disk).FitsSecondCopy(volume, volume.Space.ReserveBytes+RebuildSpareBytes)
}

// adviseDuringMove completes the alert for the damaged follower on node while the volume's copies
// are moving to other nodes. No copy is rebuilt automatically then. A manual rebuild is only the
// second choice, because it gives up the copy that is leaving.
func adviseDuringMove(alert *finding, volume *api.VolumeStatus, node string) {
	if !slices.Contains(volume.Members, node) {
		// The damaged copy is the one that is leaving.
		alert.Remedy = join(
			checkDisk("Check the disk", node),
			wait(", and wait until this copy has been removed"),
		)
		return
	}

	alert.Remedy = run("Choose nodes other than "+node+" with ", placeCommand(volume.Name)).when(api.IfWanted)
	alert.Detail += ". No copy is rebuilt automatically during a move"
	if len(volume.Members) > 1 {
		alert.Detail += ". If there are too few other nodes, rebuild it with " + repairCommand(volume, node).quoted()
	}
}

// failedDiskRemedy returns the remedy if a volume's disk has failed on one of the nodes.
func (s *view) failedDiskRemedy(volume *api.VolumeStatus, nodes ...string) (advice remedy, failed bool) {
	for _, name := range nodes {
		node := s.NodeNamed(name)
		if node == nil {
			continue
		}

		isFailure := func(f api.Fault) bool { return f.Kind == api.FaultDiskFailed && f.Setting == volume.DiskOn(name) }
		if slices.ContainsFunc(node.Faults, isFailure) {
			return checkDisk("Bring back disk "+volume.DiskOn(name)+" of node "+name, name), true
		}
		if disk := node.Disk(volume.DiskOn(name)); disk != nil && disk.Fast != nil && disk.Fast.Failed {
			return checkDisk("Bring back the fast part "+disk.Fast.Path+" of node "+name, name), true
		}
	}
	return remedy{}, false
}

// replicaFilesGone reports copies whose files were missing at startup. If the volume is not being
// served, filesGone reports them instead.
var replicaFilesGone = eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
	gone := nodesWithFault(volume, api.FaultFilesGone)
	if len(gone) == 0 || isUnserved(volume) {
		return
	}

	remedy := wait("Wait until the node has received a new copy")
	if !isReceiving(volume, gone[0]) {
		remedy = join(
			wait("If the copy does not recover automatically"),
			run(", rebuild it with ", repairCommand(volume, gone[0])).when(api.IfPersists),
		)
	}

	found(finding{
		Node: gone[0], Severity: severity(volume),
		Text:   "the files of the copy on " + api.List(gone) + " were missing at startup",
		Remedy: remedy,
		Detail: "Do not put the outdated files back",
	})
})

// rolledBack reports volume replicas, and members of the cluster's Raft group, that were rolled
// back.
func rolledBack(status *view, found func(finding)) {
	incompleteCopies(status, api.FaultRolledBack, " was rolled back and is missing data that it acknowledged", found)
	incompleteCopies(status, api.FaultPowerLost, " lost power and may be missing data that it acknowledged from memory",
		found)

	for i := range status.Nodes {
		node := &status.Nodes[i]
		for _, fault := range node.Faults {
			if fault.Kind != api.FaultRolledBack {
				continue
			}
			found(finding{
				Node: node.Name,
				For:  fault.For,
				Text: "node " + fault.Node +
					" was rolled back to an earlier cluster state, so its vote does not count",
				Remedy: start("Make sure that the other nodes are up so that it can catch up",
					without(status.nodeNames(), node.Name)...),
			})
		}
	}
}

// incompleteCopies reports the copies that may lack acknowledged data because of one kind of fault.
// whatHappened ends the text of each alert.
func incompleteCopies(status *view, kind api.FaultKind, whatHappened string, found func(finding)) {
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		for _, fault := range volume.Faults {
			if fault.Kind != kind {
				continue
			}

			alert := finding{
				Volume:   volume.Name,
				Node:     fault.Node,
				For:      fault.For,
				Severity: severity(volume),
				Text:     "the copy on node " + fault.Node + whatHappened,
				Remedy:   wait("Wait for it to catch up, after which it counts again"),
			}
			if isUnserved(volume) {
				alert.Severity = api.SeverityDown
				alert.Remedy = status.startMembersRemedy(volume)
				alert.Detail = sentences("The volume is waiting for a node that may have that data",
					recoveryAdvice(status, volume))
			}
			found(alert)
		}
	}
}

// replicaAhead reports replicas holding data that the other replicas are missing. Such replicas are
// never reported as lagging.
func replicaAhead(status *view, found func(finding)) {
	findCopies := eachFault(api.FaultAhead, func(volume *api.VolumeStatus, fault *api.Fault) finding {
		backUp := holdfast("backup", "run", volume.Name, "--repository", "DIR", "--as-is").fillIn("DIR")
		return finding{
			Text:   "the copy on node " + fault.Node + " has acknowledged data that the other copies are missing",
			Remedy: join(run("Back it up with ", backUp.on(fault.Node)), prose(" on that node")),
			Detail: "The other copies were rolled back. Restore that backup as another volume, " +
				"copy over the missing data, and then run " + repairCommand(volume, fault.Node).quoted(),
		}
	})
	findCopies(status, found)

	findNodes := eachNodeFault(api.FaultAhead, func(fault *api.Fault) finding {
		return finding{
			Text: "node " + fault.Node + " has cluster changes that the other nodes are missing",
			Remedy: join(
				other("Repeat the changes that ").after(run("", holdfast("events").on(fault.Node))),
				run(" lists on that node, then run ", holdfast("node", "replace", fault.Node, "--force")).
					when(api.IfWanted),
			),
		}
	})
	findNodes(status, found)
}

// cannotServe reports nodes that have a copy, but could not serve its clients.
var cannotServe = eachFault(api.FaultCannotServe, func(volume *api.VolumeStatus, fault *api.Fault) finding {
	alert := finding{
		Text:       "node " + fault.Node + " cannot serve its clients",
		Remedy:     other(fixCause),
		NamesCause: true,
		Detail:     fault.Detail,
	}
	if fault.Node == volume.Leader {
		alert.Severity = api.SeverityDown
		alert.Text = "its leader, node " + fault.Node + ", cannot serve any clients"
		successors := without(volume.Members, fault.Node)
		alert.Remedy = join(alert.Remedy, start(", or start a node that can take over", successors...))
	}
	return alert
})

// storageText describes where a volume's files are stored.
func storageText(volume *api.VolumeStatus) string {
	if volume.Group != "" {
		return "group " + volume.Group
	}
	return config.DescribeDisk(volume.DiskOn(volume.Space.Node))
}

// replicaReceiving reports nodes that are receiving a copy or are about to. Those that are silent
// or lack the space have rules of their own.
var replicaReceiving = eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
	for i := range volume.Replicas {
		replica := &volume.Replicas[i]
		needsCopy := replica.Learner || replica.FullCopy
		noSpace := volume.FaultAt(api.FaultNoSpace, replica.Node) != nil
		if !needsCopy || !replica.Active || noSpace {
			continue
		}

		text := "node " + replica.Node + " is receiving its copy"
		if !replica.FullCopy {
			text = "node " + replica.Node + " will receive a copy soon"
		}
		found(finding{
			Node:     replica.Node,
			Severity: severity(volume),
			Text:     text,
			Remedy:   wait("Wait until the copy is in sync"),
		})
	}
})

// replicaSilent reports members that do not respond to their leader. A copy that is ahead of the
// others stays out on purpose, and replicaAhead reports it.
var replicaSilent = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	for i := range volume.Replicas {
		replica := &volume.Replicas[i]
		if replica.Active || volume.FaultAt(api.FaultAhead, replica.Node) != nil {
			continue
		}

		text := "node " + replica.Node + " is not responding to the leader, so its copy is falling behind"
		if replica.Witness {
			text = "node " + replica.Node + " is not responding to the leader, so its vote is missing"
		}

		remedy, diskFailed := status.failedDiskRemedy(volume, replica.Node)
		if !diskFailed {
			ifOff := startOrReconnectRemedy("node "+replica.Node, replica.Node)
			remedy = status.remedyUnlessRunning(replica.Node, ifOff)
		}
		found(finding{Node: replica.Node, Severity: severity(volume), Text: text, Remedy: remedy})
	}
})

// replicaBehind reports copies that respond but are not in sync.
var replicaBehind = eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
	for i := range volume.Replicas {
		replica := &volume.Replicas[i]
		if replica.InSync || replica.Witness {
			continue
		}

		// These conditions have rules of their own.
		needsCopy := replica.Learner || replica.FullCopy
		ahead := volume.FaultAt(api.FaultAhead, replica.Node) != nil
		if !replica.Active || needsCopy || ahead {
			continue
		}

		behind := fmt.Sprintf("%d entries", replica.Lag)
		if replica.Behind > 0 {
			behind = formatDuration(replica.Behind) + " and " + behind
		}

		found(finding{
			Node:     replica.Node,
			Severity: severity(volume),
			For:      replica.Behind,
			Text:     "the copy on node " + replica.Node + " is " + behind + " behind",
			Remedy: join(
				wait("If it does not catch up"),
				checkDisk(", check that node's disk", replica.Node).when(api.IfPersists),
				checkNetwork(" and network", replica.Node).when(api.IfPersists),
			),
		})
	}
})

// volumeWeak reports volumes that no other node could take over. It is also the fallback for a
// volume whose safety level is worse than the alerts of earlier rules indicate.
var volumeWeak = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	noSuccessor := lists.Find(volume.Faults, func(f *api.Fault) bool { return f.Kind == api.FaultNoSuccessor })
	onGroupStorage := volume.Group != ""

	switch {
	case volume.Safety == api.SafetyNone && onGroupStorage:
		group := cmp.Or(status.GroupOf(volume), &api.GroupStatus{})
		found(finding{
			Severity: api.SeverityRisk,
			Text:     "no other node can take over its storage",
			Remedy: other("Make another node able to run group "+volume.Group,
				without(group.Nodes, group.Node)...),
			Detail:     strings.Join(group.Obstacles, "; "),
			NamesCause: true,
		})
	case noSuccessor != nil:
		found(finding{
			Severity:   api.SeverityRisk,
			Text:       "it stops if node " + volume.Leader + " fails, because no other node can take over",
			Detail:     noSuccessor.Detail,
			Remedy:     other(fixCause),
			NamesCause: true,
		})
	case volume.Safety == api.SafetyNone && !status.hasAlert(volume.Name, api.SeverityRisk):
		found(finding{
			Severity: api.SeverityRisk,
			Text:     "it is missing a copy or a vote, so another failure would stop it or lose the latest data",
			Remedy:   awaitCopiesRemedy(volume),
		})
	case volume.Safety == api.SafetyReduced && !status.hasAlert(volume.Name, api.SeverityReduced):
		found(finding{Text: "it is missing a copy, or its copies are being moved", Remedy: awaitCopiesRemedy(volume)})
	}
})

// awaitCopiesRemedy returns the remedy for a volume whose members are not all in sync.
func awaitCopiesRemedy(volume *api.VolumeStatus) remedy {
	var late []string
	for _, name := range volume.Members {
		inSync := slices.ContainsFunc(volume.Replicas, func(replica api.ReplicaStatus) bool {
			return replica.Node == name && redundancy.Counts(&replica, redundancy.ForMajority).Yes
		})
		if !inSync {
			late = append(late, name)
		}
	}

	switch {
	case len(late) > 0:
		return wait("Wait for " + nodesText(late) + " to catch up")
	case volume.Changing:
		return wait("Wait until its copies have moved")
	}
	return addDataNodeRemedy(volume)
}

// withUnmetCopies replaces the remedy of an alert about too few copies if the cluster has further
// nodes, but they cannot hold the volume, for example because they lack its disk. The new remedy is
// to fix that cause, rather than to wait or to add a node.
func withUnmetCopies(alert finding, volume *api.VolumeStatus) finding {
	for _, fault := range volume.Faults {
		aboutCopies := fault.Setting == cluster.SettingCopies || fault.Setting == cluster.SettingEncryptedCopies
		if fault.Kind == api.FaultNotInEffect && aboutCopies {
			alert.Remedy = other(fixCause)
			alert.Detail = fault.Detail
			alert.NamesCause = true
			break
		}
	}
	return alert
}

// refusalWindow is how long the alert remains after a client request was refused.
const refusalWindow = 10 * time.Minute

// clientsRefused reports clients that have recently reached a limit.
var clientsRefused = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	for i := range volume.Refusals {
		refusal := &volume.Refusals[i]
		if likelyTime(status.Status).Sub(refusal.Last) >= refusalWindow {
			continue
		}

		checkClients := other("Check what is running there")
		raiseLimit := other(", or raise the volume's client_state in the file that ").when(api.IfWanted)
		alert := finding{
			Text: fmt.Sprintf("clients at %s were refused %d times because they reached the limit on %s",
				refusal.Address, refusal.Times, refusal.Limit),
			Remedy: join(checkClients, raiseLimit.after(run("", holdfast("config", "show"))), prose(" prints")),
		}

		switch refusal.Setting {
		case "":
			// No setting raises this limit.
			alert.Remedy = join(
				checkClients,
				other(", or mount with NFSv4, which has no such limit").when(api.IfWanted),
			)
		case api.SettingConnections:
			alert.Text = fmt.Sprintf("clients at %s failed to connect %d times because the limit on %s was reached",
				refusal.Address, refusal.Times, refusal.Limit)
			alert.Remedy = join(
				checkClients,
				other(", or raise `limits.connections` in /etc/holdfast/holdfast.yaml").when(api.IfWanted),
			)
		}
		found(alert)
	}
})

// duplicateClientOwners reports machines that have recently used the same NFSv4 client name.
var duplicateClientOwners = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	for i := range volume.DuplicateOwners {
		owner := &volume.DuplicateOwners[i]
		if likelyTime(status.Status).Sub(owner.Last) >= refusalWindow {
			continue
		}

		subject := "clients at " + api.List(owner.Addresses)
		if len(owner.Addresses) < 2 {
			// The machines share one address.
			subject = "two clients at " + api.List(owner.Addresses)
		}

		found(finding{
			Text:   fmt.Sprintf("%s use the same name (%q)", subject, owner.Name),
			Remedy: other("Give each machine a unique host name, and remount").when(api.IfWanted),
			Detail: "They block each other or destroy each other's sessions, opens and locks. " +
				"A unique `/sys/module/nfs/parameters/nfs4_unique_id` also works",
		})
	}
})
