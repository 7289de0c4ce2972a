package alert

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
)

// eachVolume makes a rule of one that is about a volume.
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

// eachFault makes a rule of a kind of fault of a volume's replicas.
func eachFault(kind api.FaultKind, one func(v *api.VolumeStatus, f *api.Fault) api.Alert) func(s *view, found func(api.Alert)) {
	return eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
		for i := range v.Faults {
			if f := &v.Faults[i]; f.Kind == kind {
				a := one(v, f)
				a.Node, a.For = f.Node, f.For
				found(a)
			}
		}
	})
}

// leaderFault is eachFault for what whoever leads finds: it is the same alert when another one
// does.
func leaderFault(kind api.FaultKind, one func(v *api.VolumeStatus, f *api.Fault) api.Alert) func(s *view, found func(api.Alert)) {
	rule := eachFault(kind, one)
	return func(s *view, found func(api.Alert)) {
		rule(s, func(a api.Alert) {
			a.Node = ""
			found(a)
		})
	}
}

// at lists the nodes whose replicas of v have a fault.
func at(v *api.VolumeStatus, kind api.FaultKind) []string {
	var nodes []string
	for i := range v.Faults {
		if v.Faults[i].Kind == kind {
			nodes = append(nodes, v.Faults[i].Node)
		}
	}
	return nodes
}

// unserved reports whether no node is known that serves the volume.
func unserved(v *api.VolumeStatus) bool { return v.Leader == "" || v.Role == "leader" && !v.Serving }

// severity is how bad it is that a replica of v is missing.
func severity(v *api.VolumeStatus) api.Severity {
	if v.Safety == api.SafetyNone {
		return api.SeverityRisk
	}
	return api.SeverityReduced
}

// repair is the command that makes a replica anew.
func repair(v *api.VolumeStatus, node string) string {
	return "`holdfast check " + v.Name + " --repair --wrong " + node + "`"
}

// recovery is what is left to do where most replicas are lost for good.
func recovery(s *view, v *api.VolumeStatus) string {
	if len(s.copiesAway(v)) > 0 {
		return "only a backup is left (`holdfast restore`)"
	}
	return "`holdfast recover " + v.Name + "` continues with the best remaining copy"
}

// copiesAway lists the nodes that keep a volume's data, if none of them answers.
func (s *view) copiesAway(v *api.VolumeStatus) []string {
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
			For: v.Unserved,
			Text: "THE FILES OF MOST COPIES ARE MISSING, on " + list(gone) +
				": so the newest data may be, and no node serves the volume",
			Cure: fmt.Sprintf("Is a disk not mounted, or a folder moved? Stop holdfast there, bring back what was in volumes/v-%d of the data folders, "+
				"and then start it again: most of %s must have theirs. If it is gone for good, %s; without any, only the newest backup is left", v.ID, list(v.Members), recovery(s, v)),
		})
	default:
		found(api.Alert{
			For:  v.Unserved,
			Text: "THE FILES OF A COPY ARE GONE, on " + list(gone) + ", and no node serves the volume",
			Cure: "All the others of " + list(v.Members) + " must be up and reach each other. If they are lost for good, " + recovery(s, v),
		})
	}
})

// newestAway is the data node that a volume with a witness waits for, although the others are most
// of its nodes: the one that went on alone, as they know. It is nil where that is not what is
// missing.
func newestAway(s *view, v *api.VolumeStatus) *api.NodeStatus {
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

var newestDataAway = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	alone := newestAway(s, v)
	switch {
	case !unserved(v) || alone == nil || s.told(v.Name, api.SeverityDown):
	case alone.State == api.NodeSilent:
		found(api.Alert{
			Node: alone.Name, For: v.Unserved,
			Text: "no node serves it, and its clients wait. Only node " + alone.Name + " may have the newest data, and it does not answer",
			Cure: "Start node " + alone.Name + ". If its disk is lost for good, " + recovery(s, v),
		})
	default:
		found(api.Alert{
			Node: alone.Name, For: v.Unserved,
			Text: "no node serves it, and its clients wait. Only node " + alone.Name + " may have the newest data, and it cannot be reached because of a certificate",
		})
	}
})

var volumeDown = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	if !unserved(v) || s.apart || s.told(v.Name, api.SeverityDown) {
		return
	}
	a := api.Alert{
		For:  v.Unserved,
		Text: "no node serves it, and its clients wait",
		Cure: "Most of " + list(v.Members) + " must be up and reach each other. If they are lost for good, " + recovery(s, v),
	}
	if g := s.GroupOf(v); g != nil {
		why, cure := groupVolumeDown(g)
		a.Text, a.Cure = a.Text+". "+why, cure
	} else if away := s.copiesAway(v); len(away) == 1 {
		a.Text += ". Its only copy is on node " + away[0] + ", which does not answer"
		a.Cure = "Start node " + away[0] + ". If its disk is lost for good, " + recovery(s, v)
	}
	found(a)
})

var volumeTakeover = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	if unserved(v) && !s.apart && !s.told(v.Name, api.SeverityDown) {
		found(api.Alert{For: v.Unserved, Text: "its leader is changing, and its clients wait for a moment", Cure: "Ask again"})
	}
})

var leaderUnseen = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	if v.Safety == api.SafetyUnknown && !unserved(v) && !s.apart {
		found(api.Alert{
			Node: v.Leader,
			Text: "this node cannot reach its leader, node " + v.Leader,
			Cure: "Ask another node; look at the network between nodes " + s.Node + " and " + v.Leader,
		})
	}
})

var requestsWait = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	if v.Waiting > 0 {
		cure := "Look at the disk of node " + v.Leader + ", and at the other copies: none can take over"
		if v.Group != "" {
			cure = "Look at the storage of group " + v.Group + ". If it hangs for long, that machine is reset where that helps: `holdfast group show " + v.Group + "`"
		}
		found(api.Alert{
			Node: v.Leader, For: v.Waiting,
			Text: fmt.Sprintf("its leader, node %s, has answered no request for %s", v.Leader, span(v.Waiting)),
			Cure: cure,
		})
	}
})

var addressLost = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	lost := v.Lost()
	if len(lost) == 0 {
		return
	}
	a := api.Alert{Node: v.Leader}
	var where []string
	for _, at := range lost {
		a.For = max(a.For, at.Gone)
		where = append(where, at.Address+" ("+at.Problem+")")
	}
	a.Text = "clients cannot reach its leader, node " + v.Leader + ", at " + strings.Join(where, " and ")
	found(a)
})

var addressShared = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for _, at := range v.Addresses {
		if at.Rival != "" {
			found(api.Alert{
				Node: v.Leader,
				Text: "another machine also has its address " + at.Address + ", at the link address " + at.Rival + ": clients that reach that one wait",
				Cure: cureRival,
			})
		}
	}
})

const cureRival = "Find it in the network by its link address, and take the address from it"

// unanswered returns what a node got from an address that answers none of those that ask, nil if
// there is none: the one that had an answer last, or, if nobody had any, that has asked for
// longest.
func unanswered(v *api.VolumeStatus) *api.Answer {
	answers := make(map[string]bool)
	for i := range v.Answers {
		a := &v.Answers[i]
		answers[a.Address] = answers[a.Address] || a.OK && a.By != v.Leader
	}
	var last *api.Answer
	for i := range v.Answers {
		a := &v.Answers[i]
		if a.OK || answers[a.Address] {
			continue
		}
		if last == nil || last.Never && (!a.Never || a.For > last.For) || !a.Never && a.For < last.For {
			last = a
		}
	}
	return last
}

// served reports whether the leader knows of clients that get answers at an address.
func served(v *api.VolumeStatus, address string) bool {
	return slices.ContainsFunc(v.Answers, func(a api.Answer) bool { return a.OK && a.By == v.Leader && a.Address == address })
}

// addressUnanswered is an alarm if nobody gets an answer from an address who asked lately.
var addressUnanswered = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	last := unanswered(v)
	if last == nil || unserved(v) || s.told(v.Name, api.SeverityDown) {
		return
	}
	a := api.Alert{
		Node: v.Leader, For: last.For,
		Text: "its address " + last.Address + " does not answer: node " + last.By + " asks as clients do",
		Cure: "Look at the cables, the switches and the firewalls between clients and node " + v.Leader + "; `holdfast move " + v.Name + "` tries another node",
	}
	if last.By == v.Leader {
		a.Text = "its address " + last.Address + " does not answer, nor did it before node " + v.Leader + " took over, which asked as clients do"
	}
	if last.Detail != "" {
		a.Text += " and gets: " + last.Detail
	}
	if at := slices.IndexFunc(v.Addresses, func(at api.AddressStatus) bool { return at.Address == last.Address && at.Rival != "" }); at >= 0 {
		a.Text += ". Another machine has it too, at the link address " + v.Addresses[at].Rival
		a.Cure = cureRival
	}
	if served(v, last.Address) {
		a.Severity = api.SeverityAttention
		a.Text = "clients that are connected are served, but others may not be: " + a.Text
	}
	found(a)
})

var oneCopy = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	if v.OneCopy {
		found(api.Alert{
			Node: v.Leader,
			Text: "THE NEWEST DATA IS ON ONE DISK ONLY, on node " + v.Leader + ": the other data node is lost or behind",
			Cure: "Do not stop or delete node " + v.Leader + " until it is back in sync",
		})
	}
})

// dataReplicas is how many replicas hold data.
func dataReplicas(v *api.VolumeStatus) int {
	n := 0
	for i := range v.Replicas {
		if !v.Replicas[i].Witness {
			n++
		}
	}
	return n
}

var singleCopy = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	if len(v.Replicas) != 1 || v.Copies == 1 {
		return
	}
	data := 0
	for i := range s.Nodes {
		if !isWitness(&s.Nodes[i]) {
			data++
		}
	}
	cure := "Add a node: `holdfast node add`"
	if data > 1 {
		cure = "Another node gets one by itself; `holdfast volume show " + v.Name + "` says how far that is"
	}
	found(api.Alert{Node: v.Leader, Text: fmt.Sprintf("it has one copy instead of %d: if that disk is lost, the data is lost", v.Copies), Cure: cure})
})

var noWitness = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	if len(v.Replicas) == 2 && dataReplicas(v) == 2 && !s.Group.Pair {
		found(api.Alert{
			Text: "it has two copies and no witness: if either node is lost, it stops",
			Cure: "Add a witness or a third node: `holdfast node add --role witness`",
		})
	}
})

var fewCopies = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	data := dataReplicas(v)
	if data > 1 && data < v.Copies && len(v.Replicas) != 2 && !(data == 2 && len(v.Replicas) == 3) {
		found(api.Alert{Text: fmt.Sprintf("it has %d copies instead of %d", data, v.Copies), Cure: "Add a data node"})
	}
})

var replicaDamaged = eachFault(api.FaultDamaged, func(v *api.VolumeStatus, f *api.Fault) api.Alert {
	if v.Group != "" {
		return api.Alert{
			Severity: api.SeverityRisk,
			Text:     "its only copy is damaged or cannot be opened: " + f.Detail,
			Cure:     "Look at the storage of group " + v.Group + ", on node " + f.Node,
		}
	}
	return api.Alert{
		Severity: severity(v),
		Text:     "the copy on node " + f.Node + " is damaged or cannot be opened: " + f.Detail,
		Cure:     "Where that does not mend by itself, look at the disk, and rebuild the copy: " + repair(v, f.Node),
	}
})

var replicaFilesGone = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	if gone := at(v, api.FaultFilesGone); len(gone) > 0 && !unserved(v) {
		found(api.Alert{
			Node: gone[0], Severity: severity(v),
			Text: "the files of the copy on " + list(gone) + " were missing when it started",
			Cure: "If the copy does not come back by itself, make it anew: " + repair(v, gone[0]) +
				". Do not put the old files back: what it has promised since is not in them",
		})
	}
})

// wasSetBack is about replicas, and about nodes whose part in the cluster's own group was.
func wasSetBack(s *view, found func(api.Alert)) {
	eachFault(api.FaultSetBack, func(v *api.VolumeStatus, f *api.Fault) api.Alert {
		a := api.Alert{
			Severity: severity(v),
			Text:     "the copy on node " + f.Node + " was set back to an earlier state, and lacks what it has acknowledged since",
			Cure:     "It gets that from the others, and does not count before",
		}
		if unserved(v) {
			a.Severity = api.SeverityDown
			a.Text += "; no node serves the volume, as one that does not answer may alone have that"
			a.Cure = "All the others of " + list(v.Members) + " must be up and reach each other. If they are lost for good, " + recovery(s, v)
		}
		return a
	})(s, found)
	eachNodeFault(api.FaultSetBack, func(f *api.Fault) api.Alert {
		return api.Alert{
			Text: "node " + f.Node + " was set back to an earlier state of the cluster, and does not count in its decisions",
			Cure: "It gets the rest from the others when they are up",
		}
	})(s, found)
}

// hasMore is about replicas that have what the others lack. They are never called behind.
func hasMore(s *view, found func(api.Alert)) {
	eachFault(api.FaultAhead, func(v *api.VolumeStatus, f *api.Fault) api.Alert {
		return api.Alert{
			Text: "the copy on node " + f.Node + " HAS ACKNOWLEDGED DATA THAT THE OTHERS LACK, as they were set back to an earlier state",
			Cure: "Save it, there: `holdfast backup " + v.Name + " FILE --as-is`. Restore that as another volume, and take over what is missing; then " + repair(v, f.Node),
		}
	})(s, found)
	eachNodeFault(api.FaultAhead, func(f *api.Fault) api.Alert {
		return api.Alert{
			Text: "node " + f.Node + " knows of changes to the cluster that the others lack, as they were set back to an earlier state",
			Cure: "Look at `holdfast events` there, make the changes anew, and then replace it: `holdfast node replace " + f.Node + " --force`",
		}
	})(s, found)
}

var cannotServe = eachFault(api.FaultCannotServe, func(v *api.VolumeStatus, f *api.Fault) api.Alert {
	a := api.Alert{Text: "node " + f.Node + " cannot serve its clients: " + f.Detail, Cure: "`holdfast doctor` there says more"}
	if f.Node == v.Leader {
		a.Severity = api.SeverityDown
		a.Text = "no client gets an answer: its leader, node " + f.Node + ", cannot serve it: " + f.Detail
		a.Cure = "No other node could take over: see to this one, or bring another one up"
	}
	return a
})

var namesUnanswered = eachFault(api.FaultNames, func(_ *api.VolumeStatus, f *api.Fault) api.Alert {
	return api.Alert{
		Text: "the name server of node " + f.Node + " does not answer: clients wait there whose rights follow from a new name",
		Cure: "Look at the name server, or let clients in by address",
	}
})

var noRoom = eachFault(api.FaultNoRoom, func(v *api.VolumeStatus, f *api.Fault) api.Alert {
	return api.Alert{
		Text: "node " + f.Node + " has too little disk space for a copy: " + f.Detail,
		Cure: "Free space there, enlarge its disk, or let another node keep the copy (`holdfast volume set " + v.Name + " --nodes`)",
	}
})

var volumeFull = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	if !v.Space.Full {
		return
	}
	low := v.Space.Low
	if len(low) == 0 && v.Space.Node != "" {
		low = []string{v.Space.Node}
	}
	where := number(low, "the disk of node ", "the disks of nodes ") + list(low)
	full := "clients cannot write, because " + where + number(low, " is", " are") + " full: "
	a := api.Alert{
		Text: full + "less is free than the volume's reserve",
		Cure: "Free space there, or enlarge the file system of " + folderOf(v) + ". The volume takes " + room(v.UsedBytes) + "; `du -x` shows what else does",
	}
	if few := v.Space.FewInodes; len(few) > 0 {
		a.Text = full + "node " + few[0] + " has few free inodes, and each file above 4 KiB takes one"
		a.Cure = "Remove files, or give the data folder a file system with more inodes (`mkfs.ext4 -i 4096`, or xfs)"
	}
	if goesOnWithout(v, low) {
		a.Cure += ". Or stop holdfast there (`systemctl stop holdfast`) until there is room: the others go on, and clients can write at once"
	}
	found(a)
})

// folderOf names where a volume's files are.
func folderOf(v *api.VolumeStatus) string {
	if v.Group != "" {
		return "group " + v.Group
	}
	return "the data folder"
}

// goesOnWithout reports whether a volume is served when some of its nodes stop: most are left, and
// two copies, so that its newest data is not on one disk.
func goesOnWithout(v *api.VolumeStatus, nodes []string) bool {
	voters, left, copies := 0, 0, 0
	for i := range v.Replicas {
		r := &v.Replicas[i]
		if r.Learner {
			continue
		}
		voters++
		if !r.Active || slices.Contains(nodes, r.Node) {
			continue
		}
		if r.Witness {
			left++
		} else if r.InSync {
			left++
			copies++
		}
	}
	return 2*left > voters && copies > 1
}

// nearlyFull begins where the doctor warns, too: when as much is left as the reserve has.
var nearlyFull = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	if s := &v.Space; !s.Full && s.FreeBytes < 2*s.ReserveBytes {
		left := s.FreeBytes - min(s.FreeBytes, s.ReserveBytes)
		found(api.Alert{
			Text: fmt.Sprintf("the disk of node %s is nearly full: when another %s are written, growth is refused", s.Node, room(left)),
			Cure: "Remove files, or enlarge the file system of " + folderOf(v) + " there",
		})
	}
})

func room(bytes uint64) string {
	if bytes < 10<<30 {
		return fmt.Sprintf("%d MiB", bytes>>20)
	}
	return fmt.Sprintf("%d GiB", bytes>>30)
}

var unknownNames = leaderFault(api.FaultUnknown, func(v *api.VolumeStatus, f *api.Fault) api.Alert {
	return api.Alert{
		Text: "its exports allow " + f.Detail + ", but node " + f.Node + " cannot resolve that name",
		Cure: "Look for a mistake in the client lists (`holdfast export list " + v.Name + "`), and at the name server (`/etc/resolv.conf`); or let clients in by address",
	}
})

var mustAnswer = leaderFault(api.FaultMustAnswer, func(v *api.VolumeStatus, f *api.Fault) api.Alert {
	return api.Alert{
		Text: "its leader, node " + f.Node + ", cannot reach " + f.Detail + " (`--must-answer`), and no other node can",
		Cure: "See whether it is there, or name another one: `holdfast volume set " + v.Name + " --must-answer`",
	}
})

var clientPath = leaderFault(api.FaultClientPath, func(v *api.VolumeStatus, f *api.Fault) api.Alert {
	return api.Alert{
		Text: "clients may wait: " + f.Detail,
		Cure: "Look at the firewall, the routes, the MTU and the switch port of node " + f.Node + "; `holdfast move " + v.Name + "` tries another node",
	}
})

var replicaComing = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for i := range v.Replicas {
		r := &v.Replicas[i]
		if !r.Learner && !r.Snapshot || !r.Active || slices.Contains(at(v, api.FaultNoRoom), r.Node) {
			continue
		}
		text := "node " + r.Node + " is receiving its copy"
		if !r.Snapshot {
			text = "node " + r.Node + " will receive a copy soon"
		}
		found(api.Alert{Node: r.Node, Severity: severity(v), Text: text})
	}
})

var replicaSilent = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for i := range v.Replicas {
		if r := &v.Replicas[i]; !r.Active && !r.Ahead {
			text := "node " + r.Node + " does not answer its leader: its copy falls behind"
			if r.Witness {
				text = "node " + r.Node + " does not answer its leader: its vote is missing"
			}
			found(api.Alert{Node: r.Node, Severity: severity(v), Text: text})
		}
	}
})

var replicaBehind = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	for i := range v.Replicas {
		r := &v.Replicas[i]
		if r.InSync || r.Witness || !r.Active || r.Learner || r.Snapshot || r.Ahead {
			continue
		}
		behind := fmt.Sprintf("%d entries", r.Lag)
		if r.Behind > 0 {
			behind = span(r.Behind) + " and " + behind
		}
		found(api.Alert{Node: r.Node, Severity: severity(v), For: r.Behind, Text: "the copy on node " + r.Node + " is " + behind + " behind"})
	}
})

// volumeWeak is what is said where the figures of a volume are worse than its alerts.
var volumeWeak = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	noSuccessor := slices.IndexFunc(v.Faults, func(f api.Fault) bool { return f.Kind == api.FaultNoSuccessor })
	switch {
	case v.Safety == api.SafetyNone && v.Group != "":
		found(api.Alert{Severity: api.SeverityRisk, Text: "no other node could take over its storage", Cure: "`holdfast group plan " + v.Group + " --without " + v.Leader + "` says why"})
	case noSuccessor >= 0:
		found(api.Alert{
			Severity: api.SeverityRisk, Text: "it stops if node " + v.Leader + " is lost, as " + v.Faults[noSuccessor].Detail,
			Cure: "`holdfast explain " + v.Name + "` and the other alerts have the details",
		})
	case v.Safety == api.SafetyNone && !s.told(v.Name, api.SeverityRisk):
		found(api.Alert{Severity: api.SeverityRisk, Text: "it lacks a copy or a vote: the next failure stops it, or loses the newest data", Cure: "`holdfast volume show " + v.Name + "` has more"})
	case v.Safety == api.SafetyReduced && !s.told(v.Name, api.SeverityReduced):
		found(api.Alert{Text: "it lacks a copy, or its copies are moving", Cure: "`holdfast volume show " + v.Name + "` has more"})
	}
})

// refusalMemory is for how long it is told that a client was refused something.
const refusalMemory = 10 * time.Minute

var clientsRefused = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	for i := range v.Refused {
		r := &v.Refused[i]
		if likelyTime(s.Status).Sub(r.Last) >= refusalMemory {
			continue
		}
		a := api.Alert{
			Text: fmt.Sprintf("clients at %s were refused %d times: they hold as many %s as they may", r.Address, r.Times, r.Limit),
			Cure: "Look at what runs there; `holdfast volume set " + v.Name + " --client-state SIZE` gives more room",
		}
		switch r.Setting {
		case "":
			a.Cure = "Look at what runs there; mounts of version 4 have no such limit"
		case api.SettingConnections:
			a.Text = fmt.Sprintf("clients at %s could not connect %d times: there are as many %s as there may be", r.Address, r.Times, r.Limit)
			a.Cure = "Look at what runs there; `limits: {connections: N}` in /etc/holdfast/holdfast.yaml on the volume's nodes allows more"
		}
		found(a)
	}
})

var clientsAlike = eachVolume(func(s *view, v *api.VolumeStatus, found func(api.Alert)) {
	for i := range v.Namesakes {
		n := &v.Namesakes[i]
		if likelyTime(s.Status).Sub(n.Last) >= refusalMemory {
			continue
		}
		who := "clients at " + list(n.Addresses)
		if len(n.Addresses) < 2 {
			who = "two clients at " + list(n.Addresses)
		}
		found(api.Alert{
			Text: fmt.Sprintf("%s use the same name (%q), so one waits until the other is gone, or ends its sessions, opens and locks", who, n.Name),
			Cure: "Give each machine a host name of its own (`/etc/hostname`), or a value of its own in `/sys/module/nfs/parameters/nfs4_unique_id`, and mount anew",
		})
	}
})

var nearLimit = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	if v.SizeBytes > 0 && v.UsedBytes*100 > v.SizeBytes*95 {
		found(api.Alert{Text: "it has nearly reached its size limit", Cure: "`holdfast volume resize " + v.Name + " SIZE`, or remove files"})
	}
})
