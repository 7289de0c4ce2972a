package alert

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

// eachVolume builds a rule that applies a check to every volume.
func eachVolume(one func(s *view, v *api.VolumeStatus, found func(api.Alert))) func(s *view, found func(api.Alert)) {
	return func(s *view, found func(api.Alert)) {
		for i := range s.Volumes {
			v := &s.Volumes[i]
			one(s, v, func(a api.Alert) {
				a.Volume = v.Name
				found(a)
			})
		}
	}
}

// eachFault builds a rule for one kind of replica fault.
func eachFault(kind api.FaultKind, one func(v *api.VolumeStatus, f *api.Fault) api.Alert) func(s *view, found func(api.Alert)) {
	return eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
		for i := range v.Faults {
			if f := &v.Faults[i]; f.Kind == kind {
				a := one(v, f)
				a.Node = f.Node
				a.For = f.For
				found(a)
			}
		}
	})
}

// at lists the nodes whose replicas of v have the given kind of fault.
func at(v *api.VolumeStatus, kind api.FaultKind) []string {
	var nodes []string
	for i := range v.Faults {
		if v.Faults[i].Kind == kind {
			nodes = append(nodes, v.Faults[i].Node)
		}
	}
	return nodes
}

// unserved reports whether no node is known to be serving the volume.
func unserved(v *api.VolumeStatus) bool { return v.Leader == "" || (v.Role == "leader" && !v.Serving) }

// severity returns the severity of an alert about a missing replica of v.
func severity(v *api.VolumeStatus) api.Severity {
	if v.Safety == api.SafetyNone {
		return api.SeverityRisk
	}
	return api.SeverityReduced
}

// repair returns the command that rebuilds a replica.
func repair(v *api.VolumeStatus, node string) string {
	return "`holdfast volume check " + v.Name + " --repair --wrong " + node + "`"
}

// recovery returns the advice for the permanent loss of most replicas, or "" if there is no
// evidence of such a loss.
func recovery(s *view, v *api.VolumeStatus) string {
	if !s.majorityLost(v) {
		return ""
	}
	if len(s.unreachableCopies(v)) > 0 {
		return "If the loss is permanent, restore from a backup (`holdfast backup restore NEW-VOLUME --repository LOCATION`)"
	}
	return "If the loss is permanent, run `holdfast recover " + v.Name + "` to continue with the best remaining copy"
}

// startMembers returns the remedy for a volume that has too few nodes.
func (s *view) startMembers(v *api.VolumeStatus) string {
	silent := slices.DeleteFunc(s.nodesIn(api.NodeSilent), func(n string) bool { return !slices.Contains(v.Members, n) })
	if len(silent) == 0 {
		return cmp.Or(s.failedDisk(v, v.Members...), "Check that "+api.List(v.Members)+" are up and can reach each other")
	}
	return "Start " + plural(silent, "node ", "nodes ") + api.List(silent)
}

// unreachableCopies returns the volume's data nodes if all of them are unresponsive, and nil
// otherwise.
func (s *view) unreachableCopies(v *api.VolumeStatus) []string {
	var away []string
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if isWitness(n) || !slices.Contains(v.Members, n.Name) {
			continue
		}
		if n.State != api.NodeSilent {
			return nil
		}
		away = append(away, n.Name)
	}
	return away
}

var filesGone = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	gone := at(v, api.FaultFilesGone)
	switch {
	case !unserved(v) || len(gone) == 0:
	case 2*len(gone) > len(v.Members):
		found(api.Alert{
			For: v.UnservedFor,
			Text: "the files of most copies are missing (on " + api.List(gone) +
				"), so the volume is not being served",
			Remedy: fmt.Sprintf("Stop holdfast there, remount or move back volumes/v-%d in the data directories, and start it again", v.ID),
			Detail: "A majority of " + api.List(v.Members) + " must have their files. " +
				"If the files no longer exist, see \"The majority is lost\" in the manual",
		})
	default:
		found(api.Alert{
			For:    v.UnservedFor,
			Text:   "the files of a copy are missing (on " + api.List(gone) + "), and the volume is not being served",
			Remedy: s.startMembers(v), Detail: recovery(s, v),
		})
	}
})

// awaitedDataNode returns the unreachable data node that may have the only copy of the latest data,
// or nil. A volume with a witness waits for such a node even though a majority is up, because the
// remaining members know that the node continued alone.
func awaitedDataNode(s *view, v *api.VolumeStatus) *api.NodeStatus {
	var newest *api.NodeStatus
	witness, away := false, 0
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if !slices.Contains(v.Members, n.Name) {
			continue
		}
		witness = witness || n.Role == string(cluster.RoleWitness)
		switch n.State {
		case api.NodeSilent, api.NodeRefuses, api.NodeExpired:
			away++
			if n.Role == string(cluster.RoleData) {
				newest = n
			}
		}
	}
	if !witness || 2*away >= len(v.Members) {
		return nil
	}
	return newest
}

var latestDataUnreachable = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	alone := awaitedDataNode(s, v)
	if !unserved(v) || alone == nil || s.hasAlert(v.Name, api.SeverityDown) {
		return
	}
	a := api.Alert{
		Node: alone.Name, For: v.UnservedFor,
		Text:   "it is not being served because only node " + alone.Name + " may have the latest data",
		Remedy: "Fix the certificate problem that makes that node unreachable",
	}
	if alone.State == api.NodeSilent {
		a.Remedy, a.Detail = "Start node "+alone.Name, recovery(s, v)
	}
	found(a)
})

var volumeDown = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	if !unserved(v) || s.isolated || s.hasAlert(v.Name, api.SeverityDown) {
		return
	}
	a := api.Alert{
		For:    v.UnservedFor,
		Text:   "it is not being served and its clients are waiting",
		Remedy: s.startMembers(v), Detail: recovery(s, v),
	}
	if g := s.GroupOf(v); g != nil {
		a.Text, a.Detail = groupVolumeDown(g), groupCause(g)
		a.Remedy, a.NamesCause = s.groupRemedy(g)
	} else if away := s.unreachableCopies(v); len(away) == 1 {
		a.Text = "it is not being served because node " + away[0] + ", which has the only copy, is not responding"
	}
	found(a)
})

var volumeTakeover = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	if unserved(v) && !s.isolated && !s.hasAlert(v.Name, api.SeverityDown) {
		found(api.Alert{For: v.UnservedFor, Text: "its leader is changing, so clients are briefly paused", Remedy: "Check again shortly"})
	}
})

var leaderUnreachable = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	if v.Safety == api.SafetyUnknown && !unserved(v) && !s.isolated {
		found(api.Alert{
			Node:   v.Leader,
			Text:   "this node cannot reach its leader, node " + v.Leader,
			Remedy: "Query another node, and check the network between nodes " + s.Node + " and " + v.Leader,
		})
	}
})

var requestsWait = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	if v.WaitingFor > 0 {
		remedy := "Check the disk of node " + v.Leader + " and why no other copy can take over"
		if v.Group != "" {
			remedy = "Check the storage of group " + v.Group + " on node " + v.Leader
		}
		found(api.Alert{
			Node: v.Leader, For: v.WaitingFor,
			Text:   fmt.Sprintf("its leader, node %s, has not answered any request for %s", v.Leader, formatDuration(v.WaitingFor)),
			Remedy: remedy,
		})
	}
})

var addressLost = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	lost := v.Lost()
	if len(lost) == 0 {
		return
	}
	a := api.Alert{Node: v.Leader, Remedy: fixCause, NamesCause: true}
	var where, why []string
	for _, at := range lost {
		a.For = max(a.For, at.GoneFor)
		where = append(where, at.Address)
		why = append(why, at.Address+" ("+at.Problem+")")
	}
	a.Text = "clients cannot reach its leader, node " + v.Leader + ", at " + api.List(where)
	a.Detail = api.List(why)
	found(a)
})

var addressShared = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for _, at := range v.Addresses {
		if at.Rival != "" {
			found(api.Alert{
				Node:   v.Leader,
				Text:   "another machine is also using its address " + at.Address + " (MAC address " + at.Rival + ")",
				Remedy: remedyRival,
			})
		}
	}
})

const remedyRival = "Find that machine by its MAC address and remove the IP address from it"

// failedProbe looks for an address at which all probes are failing and returns one of the failed
// probes, or nil. It picks the probe of the node that got a response most recently or, if no node
// ever did, of the node that has been probing longest.
func failedProbe(v *api.VolumeStatus) *api.Answer {
	answers := make(map[string]bool)
	for i := range v.Probes {
		a := &v.Probes[i]
		answers[a.Address] = answers[a.Address] || (a.OK && a.By != v.Leader)
	}
	var last *api.Answer
	for i := range v.Probes {
		a := &v.Probes[i]
		if a.OK || answers[a.Address] {
			continue
		}
		if last == nil || (last.NeverResponded && (!a.NeverResponded || a.For > last.For)) || (!a.NeverResponded && a.For < last.For) {
			last = a
		}
	}
	return last
}

// servesClientsAt reports whether the leader is serving any clients at the address.
func servesClientsAt(v *api.VolumeStatus, address string) bool {
	return slices.ContainsFunc(v.Probes, func(a api.Answer) bool { return a.OK && a.By == v.Leader && a.Address == address })
}

// addressUnanswered raises an alert if all recent probes of an address have failed.
var addressUnanswered = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	last := failedProbe(v)
	if last == nil || unserved(v) || s.hasAlert(v.Name, api.SeverityDown) {
		return
	}
	a := api.Alert{
		Node: v.Leader, For: last.For,
		Text:   "its address " + last.Address + " is not responding to probes from node " + last.By,
		Detail: last.Detail,
		Remedy: "Check the network between the clients and node " + v.Leader + ", or try another node with `holdfast move " + v.Name + "`",
	}
	if last.By == v.Leader {
		a.Text = "its address " + last.Address + " has not responded since before node " + v.Leader + " took over"
	}
	if at := slices.IndexFunc(v.Addresses, func(at api.AddressStatus) bool { return at.Address == last.Address && at.Rival != "" }); at >= 0 {
		a.Text = "its address " + last.Address + " is not responding and is also in use by MAC address " + v.Addresses[at].Rival
		a.Remedy = remedyRival
	}
	if servesClientsAt(v, last.Address) {
		a.Severity = api.SeverityAttention
		a.Text = "its address " + last.Address + " is not responding to probes, although connected clients are served"
	}
	found(a)
})

var oneCopy = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	if v.OneCopy {
		found(api.Alert{
			Node:   v.Leader,
			Text:   "the latest data is on only one disk, on node " + v.Leader + ", because the other data node is lost or behind",
			Remedy: "Do not stop or delete node " + v.Leader + " until the other node is back in sync",
		})
	}
})

func count[T any](all []T, match func(*T) bool) (n int) {
	for i := range all {
		if match(&all[i]) {
			n++
		}
	}
	return n
}

func holdsData(r *api.ReplicaStatus) bool { return !r.Witness }

// isCurrent reports whether a replica has the latest data.
func isCurrent(r *api.ReplicaStatus) bool { return r.Counts() && !r.Witness }

var singleCopy = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	if len(v.Replicas) != 1 || v.Copies == 1 {
		return
	}
	remedy := "Add a node with `holdfast node add`"
	if len(s.Nodes)-count(s.Nodes, isWitness) > 1 {
		remedy = "Add a node, or let other nodes hold it with `holdfast volume set " + v.Name + " --nodes NAMES`"
	}
	if len(v.Members) > 1 {
		remedy = "Wait for another node to receive a copy (`holdfast volume show " + v.Name + "` shows the progress)"
	}

	text := fmt.Sprintf("it has one copy instead of %d, so a disk failure would lose the data", v.Copies)
	found(withUnmetCopies(api.Alert{Node: v.Leader, Text: text, Remedy: remedy}, v))
})

var noWitness = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	if len(v.Replicas) == 2 && count(v.Replicas, holdsData) == 2 && !s.Quorum.Pair {
		found(withUnmetCopies(api.Alert{
			Text:   "it has two copies and no witness, so it stops if either node fails",
			Remedy: "Add a witness (`holdfast node add --role witness`) or a third data node",
		}, v))
	}
})

// withDisk completes advice to add a node for v.
func withDisk(v *api.VolumeStatus) string {
	if v.Disk == "" {
		return ""
	}
	return " that has disk " + v.Disk
}

var fewCopies = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	data := count(v.Replicas, holdsData)
	if data > 1 && data < v.Copies && len(v.Replicas) != 2 && !(data == 2 && len(v.Replicas) == 3) {
		text := fmt.Sprintf("it has %d copies instead of %d", data, v.Copies)
		found(withUnmetCopies(api.Alert{Text: text, Remedy: "Add a data node" + withDisk(v)}, v))
	}
})

// lostFilesNamed is the number of files that an alert names.
const lostFilesNamed = 3

var dataLost = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	if len(v.LostFiles) == 0 {
		return
	}
	var names []string
	for i := range v.LostFiles[:min(len(v.LostFiles), lostFilesNamed)] {
		names = append(names, strconv.Quote(v.LostFiles[i].Name())) // clients choose the names
	}
	if len(v.LostFiles) > lostFilesNamed {
		names = append(names, "others")
	}
	remedy := "Restore those files from a backup, or delete them"
	if slices.ContainsFunc(v.Replicas, func(r api.ReplicaStatus) bool { return !r.Active && !r.Witness }) {
		remedy = "Start the nodes that are not responding, whose copies may be intact"
	}
	found(api.Alert{Text: "no copy that responds is intact for parts of " + api.List(names), Detail: "Clients get I/O errors for those parts. `holdfast volume check " + v.Name + "` lists the files", Remedy: remedy})
})

func replicaDamaged(s *view, found func(api.Alert)) {
	eachFault(api.FaultDamaged, s.damageAlert)(s, found)
}

func (s *view) damageAlert(v *api.VolumeStatus, f *api.Fault) api.Alert {
	if v.Group != "" {
		return api.Alert{
			Severity: api.SeverityRisk,
			Text:     "its only copy is damaged or cannot be opened",
			Detail:   f.Detail,
			Remedy:   "Check the storage of group " + v.Group + " on node " + f.Node,
		}
	}
	a := api.Alert{
		Severity: severity(v),
		Text:     "the copy on node " + f.Node + " is damaged or cannot be opened",
		Detail:   f.Detail,
		Remedy:   "If this persists, check the disk and rebuild the copy with " + repair(v, f.Node),
	}
	switch {
	case f.Corrupt && f.Moving && f.Node != v.Leader && !unserved(v):
		adviseDuringMove(&a, v, f.Node)
	case !f.Corrupt || len(v.Members) < 2:
	case f.Node == v.Leader: // waiting may not help, because it cannot send a full copy
		a.Remedy = "Start any node that is down, and if no other copy catches up, see \"A damaged copy still leads\" in the manual"
	case !f.Rebuilt.IsZero():
		a.Remedy = "Replace its disk, or rebuild the copy again with " + repair(v, f.Node)
		a.Detail += ". It was already rebuilt automatically on " + date(f.Rebuilt) + ", which happens at most once a week, because a disk that keeps corrupting data needs an administrator"
	case s.Maintenance == "":
		a.Remedy = "Check the disk, and wait until all other copies are healthy and in sync, when the copy is rebuilt automatically"
	}
	return a
}

// adviseDuringMove completes the alert for a damaged follower while copies are moving. A rebuild is
// not automatic then, and comes second here, because it gives up the copy that is leaving.
func adviseDuringMove(a *api.Alert, v *api.VolumeStatus, node string) {
	if !slices.Contains(v.Members, node) {
		a.Remedy = "Check the disk, and wait until this copy has been removed"
		return
	}

	a.Remedy = "Choose nodes other than " + node +
		" with `holdfast volume set " + v.Name + " --nodes NAMES`"
	a.Detail += ". No copy is rebuilt automatically during a move"
	if len(v.Members) > 1 {
		a.Detail += ". If there are too few other nodes, rebuild it with " + repair(v, node)
	}
}

// failedDisk returns the remedy if the disk of v has failed on one of the nodes, and otherwise "".
func (s *view) failedDisk(v *api.VolumeStatus, nodes ...string) string {
	for _, name := range nodes {
		n := s.NodeNamed(name)
		if n != nil && slices.ContainsFunc(n.Faults, func(f api.Fault) bool { return f.Kind == api.FaultDiskFailed && f.Setting == v.Disk }) {
			return "Bring back disk " + v.Disk + " of node " + name
		}
	}
	return ""
}

var replicaFilesGone = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	if gone := at(v, api.FaultFilesGone); len(gone) > 0 && !unserved(v) {
		remedy := "Wait until the node has received a new copy"
		if !isReceiving(v, gone[0]) {
			remedy = "If the copy does not recover automatically, rebuild it with " + repair(v, gone[0])
		}
		found(api.Alert{
			Node: gone[0], Severity: severity(v),
			Text:   "the files of the copy on " + api.List(gone) + " were missing at startup",
			Remedy: remedy,
			Detail: "Do not put the outdated files back",
		})
	}
})

// rolledBack reports volume replicas, and members of the cluster's Raft group, that were rolled
// back.
func rolledBack(s *view, found func(api.Alert)) {
	missing := func(kind api.FaultKind, what string) {
		eachFault(kind, func(v *api.VolumeStatus, f *api.Fault) api.Alert {
			a := api.Alert{Severity: severity(v), Text: "the copy on node " + f.Node + what, Remedy: "Wait for it to catch up, after which it counts again"}
			if unserved(v) {
				a.Severity = api.SeverityDown
				a.Remedy, a.Detail = s.startMembers(v), sentences("The volume is waiting for a node that may have that data", recovery(s, v))
			}
			return a
		})(s, found)
	}
	missing(api.FaultRolledBack, " was rolled back and is missing data that it acknowledged")
	missing(api.FaultPowerLost, " lost power and may be missing data that it acknowledged from memory")
	eachNodeFault(api.FaultRolledBack, func(f *api.Fault) api.Alert {
		return api.Alert{
			Text:   "node " + f.Node + " was rolled back to an earlier cluster state, so its vote does not count",
			Remedy: "Make sure that the other nodes are up so that it can catch up",
		}
	})(s, found)
}

// replicaAhead reports replicas holding data that the other replicas are missing. Such replicas are
// never reported as lagging.
func replicaAhead(s *view, found func(api.Alert)) {
	eachFault(api.FaultAhead, func(v *api.VolumeStatus, f *api.Fault) api.Alert {
		return api.Alert{
			Text:   "the copy on node " + f.Node + " has acknowledged data that the other copies are missing",
			Remedy: "Back it up with `holdfast backup run " + v.Name + " --repository DIR --as-is` on that node",
			Detail: "The other copies were rolled back. Restore that backup as another volume, copy over the missing data, and then run " + repair(v, f.Node),
		}
	})(s, found)
	eachNodeFault(api.FaultAhead, func(f *api.Fault) api.Alert {
		return api.Alert{
			Text:   "node " + f.Node + " has cluster changes that the other nodes are missing",
			Remedy: "Repeat the changes that `holdfast events` lists on that node, then run `holdfast node replace " + f.Node + " --force`",
		}
	})(s, found)
}

var cannotServe = eachFault(api.FaultCannotServe, func(v *api.VolumeStatus, f *api.Fault) api.Alert {
	a := api.Alert{Text: "node " + f.Node + " cannot serve its clients", Remedy: fixCause, NamesCause: true, Detail: f.Detail}
	if f.Node == v.Leader {
		a.Severity = api.SeverityDown
		a.Text = "its leader, node " + f.Node + ", cannot serve any clients"
		a.Remedy += ", or start a node that can take over"
	}
	return a
})

// dirOf describes where a volume's files are stored.
func dirOf(v *api.VolumeStatus) string {
	if v.Group != "" {
		return "group " + v.Group
	}
	if v.Disk != "" {
		return "disk " + v.Disk
	}
	return "the data directory"
}

var replicaReceiving = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for i := range v.Replicas {
		r := &v.Replicas[i]
		if (!r.Learner && !r.FullCopy) || !r.Active || slices.Contains(at(v, api.FaultNoSpace), r.Node) {
			continue
		}
		text := "node " + r.Node + " is receiving its copy"
		if !r.FullCopy {
			text = "node " + r.Node + " will receive a copy soon"
		}
		found(api.Alert{Node: r.Node, Severity: severity(v), Text: text, Remedy: "Wait until the copy is in sync"})
	}
})

var replicaSilent = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	for i := range v.Replicas {
		if r := &v.Replicas[i]; !r.Active && v.FaultAt(api.FaultAhead, r.Node) == nil {
			text := "node " + r.Node + " is not responding to the leader, so its copy is falling behind"
			if r.Witness {
				text = "node " + r.Node + " is not responding to the leader, so its vote is missing"
			}
			found(api.Alert{Node: r.Node, Severity: severity(v), Text: text, Remedy: cmp.Or(s.failedDisk(v, r.Node), "Start node "+r.Node+", or check its network")})
		}
	}
})

var replicaBehind = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for i := range v.Replicas {
		r := &v.Replicas[i]
		if r.InSync || r.Witness || !r.Active || r.Learner || r.FullCopy || v.FaultAt(api.FaultAhead, r.Node) != nil {
			continue
		}
		behind := fmt.Sprintf("%d entries", r.Lag)
		if r.Behind > 0 {
			behind = formatDuration(r.Behind) + " and " + behind
		}
		found(api.Alert{Node: r.Node, Severity: severity(v), For: r.Behind, Text: "the copy on node " + r.Node + " is " + behind + " behind", Remedy: "If it does not catch up, check that node's disk and network"})
	}
})

// volumeWeak is the fallback for a volume whose safety level is worse than its other alerts
// indicate.
var volumeWeak = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	noSuccessor := slices.IndexFunc(v.Faults, func(f api.Fault) bool { return f.Kind == api.FaultNoSuccessor })
	switch {
	case v.Safety == api.SafetyNone && v.Group != "":
		group := cmp.Or(s.GroupOf(v), &api.GroupStatus{})
		found(api.Alert{
			Severity:   api.SeverityRisk,
			Text:       "no other node can take over its storage",
			Remedy:     "Make another node able to run group " + v.Group,
			Detail:     strings.Join(group.Obstacles, "; "),
			NamesCause: true,
		})
	case noSuccessor >= 0:
		found(api.Alert{
			Severity: api.SeverityRisk, Text: "it stops if node " + v.Leader + " fails, because no other node can take over", Detail: v.Faults[noSuccessor].Detail,
			Remedy: fixCause, NamesCause: true,
		})
	case v.Safety == api.SafetyNone && !s.hasAlert(v.Name, api.SeverityRisk):
		found(api.Alert{Severity: api.SeverityRisk, Text: "it is missing a copy or a vote, so another failure would stop it or lose the latest data", Remedy: awaitCopies(v)})
	case v.Safety == api.SafetyReduced && !s.hasAlert(v.Name, api.SeverityReduced):
		found(api.Alert{Text: "it is missing a copy, or its copies are being moved", Remedy: awaitCopies(v)})
	}
})

// awaitCopies returns the remedy for a volume whose members are not all in sync.
func awaitCopies(v *api.VolumeStatus) string {
	var late []string
	for _, name := range v.Members {
		inSync := slices.ContainsFunc(v.Replicas, func(r api.ReplicaStatus) bool {
			return r.Node == name && (r.Counts() || (r.Witness && r.Active))
		})
		if !inSync {
			late = append(late, name)
		}
	}

	switch {
	case len(late) > 0:
		return "Wait for " + plural(late, "node ", "nodes ") + api.List(late) + " to catch up"
	case v.Changing:
		return "Wait until its copies have moved"
	}
	return "Add a data node" + withDisk(v)
}

// withUnmetCopies replaces the remedy for a lack of copies if the cluster has nodes for them that
// cannot hold the volume. Neither waiting nor adding a node is the way out then.
func withUnmetCopies(a api.Alert, v *api.VolumeStatus) api.Alert {
	for _, f := range v.Faults {
		aboutCopies := f.Setting == cluster.SettingCopies || f.Setting == cluster.SettingEncryptedCopies
		if f.Kind == api.FaultNotInEffect && aboutCopies {
			a.Remedy = fixCause
			a.Detail = f.Detail
			a.NamesCause = true
			break
		}
	}
	return a
}

// refusalWindow is how long the alert remains after a client request was refused.
const refusalWindow = 10 * time.Minute

var clientsRefused = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	for i := range v.Refusals {
		r := &v.Refusals[i]
		if likelyTime(s.Status).Sub(r.Last) >= refusalWindow {
			continue
		}
		a := api.Alert{
			Text:   fmt.Sprintf("clients at %s were refused %d times because they reached the limit on %s", r.Address, r.Times, r.Limit),
			Remedy: "Check what is running there, or raise the volume's client_state in the file that `holdfast config show` prints",
		}
		switch r.Setting {
		case "":
			a.Remedy = "Check what is running there, or mount with NFSv4, which has no such limit"
		case api.SettingConnections:
			a.Text = fmt.Sprintf("clients at %s failed to connect %d times because the limit on %s was reached", r.Address, r.Times, r.Limit)
			a.Remedy = "Check what is running there, or raise `limits.connections` in /etc/holdfast/holdfast.yaml"
		}
		found(a)
	}
})

var duplicateClientOwners = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	for i := range v.DuplicateOwners {
		n := &v.DuplicateOwners[i]
		if likelyTime(s.Status).Sub(n.Last) >= refusalWindow {
			continue
		}
		subject := "clients at " + api.List(n.Addresses)
		if len(n.Addresses) < 2 {
			subject = "two clients at " + api.List(n.Addresses)
		}
		found(api.Alert{
			Text:   fmt.Sprintf("%s use the same name (%q)", subject, n.Name),
			Remedy: "Give each machine a unique host name, and remount",
			Detail: "They block each other or destroy each other's sessions, opens and locks. A unique `/sys/module/nfs/parameters/nfs4_unique_id` also works",
		})
	}
})
