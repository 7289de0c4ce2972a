package alert

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/shell"
	"holdfast/internal/cluster/config"
)

const (
	codeNoSpace    = "no-space"
	codeDiskFull   = "disk-full"
	codeSizeLimit  = "size-limit"
	codeNearlyFull = "nearly-full"
	codeSpaceLow   = "space-low"
)

// describeFunc returns the alert about a volume that is short of space on some nodes.
type describeFunc func(status *view, volume *api.VolumeStatus, nodes []string) finding

// eachDisk builds a rule with one alert for all volumes that are short of space on the same disks.
// shortNodes lists the nodes on which a volume is short of space. describe gets the volume that
// lacks the most bytes, and the nodes that are short of space for any of the volumes. It must set
// the alert's Text and Remedy, and eachDisk adds the volumes' names.
func eachDisk(
	shortNodes func(*api.VolumeStatus) []string, describe describeFunc,
) findFunc {
	return func(status *view, found func(finding)) {
		for _, volumes := range status.shortVolumesByDisks(shortNodes) {
			var names, nodes []string
			for _, volume := range volumes {
				names = append(names, volume.Name)
				nodes = append(nodes, shortNodes(volume)...)
			}

			// A leader's report on space leaves out copies that have fallen behind, so add the
			// nodes that report a full disk themselves. All volumes in the set have the same
			// members.
			for _, node := range status.Nodes {
				if slices.Contains(volumes[0].Members, node.Name) && hasFault(&node, api.FaultDiskFull) {
					nodes = append(nodes, node.Name)
				}
			}
			slices.Sort(nodes)
			nodes = slices.Compact(nodes)

			worst := slices.MaxFunc(volumes, func(a, b *api.VolumeStatus) int {
				return cmp.Compare(lacks(a), lacks(b))
			})
			alert := describe(status, worst, nodes)
			// The snapshot is chosen by the bytes that it frees, which says nothing about inodes or
			// metadata. And the first warning leaves time for remedies that destroy nothing.
			lacksBytes := len(worst.Space.FewInodes) == 0 && shortInodes(worst) == nil && shortFastPart(worst) == nil
			if lacksBytes && worst.Space.Level() != api.SpaceLow {
				alert = withReclaim(alert, worst.Space.Lacks(), volumes...)
			}
			alert = withStalledClone(alert, volumes, nodes)
			if worst.Space.Full {
				alert = withWaitingWrites(alert, volumes...)
			}

			if len(names) == 1 {
				alert.Volume = names[0]
			} else {
				alert.Affects = names
				alert.Text = volumesText(names) + ": " + alert.Text
			}
			found(alert)
		}
	}
}

// KeyVolume returns the volume that tells an alert from others with the same code. An alert about a
// disk that several volumes share names none of them, so the first one stands for that disk.
func KeyVolume(a *api.Alert) string {
	aboutDisk := a.Code == codeSpaceLow || a.Code == codeNearlyFull || a.Code == codeFull
	if a.Volume == "" && aboutDisk && len(a.Affects) > 0 {
		return a.Affects[0]
	}
	return a.Volume
}

// shortVolumesByDisks returns the volumes that are short of space on some node, in sets that use
// the same disks of the same nodes. It keeps the order of the status.
func (s *view) shortVolumesByDisks(shortNodes func(*api.VolumeStatus) []string) [][]*api.VolumeStatus {
	var sets [][]*api.VolumeStatus
	setOf := map[string]int{}
	for i := range s.Volumes {
		volume := &s.Volumes[i]
		if len(shortNodes(volume)) == 0 {
			continue
		}

		members := slices.Sorted(slices.Values(volume.Members))
		disks := fmt.Sprint(storageText(volume), members, shortFastPart(volume) != nil, shortInodes(volume) != nil)
		if set, ok := setOf[disks]; ok {
			sets[set] = append(sets[set], volume)
		} else {
			setOf[disks] = len(sets)
			sets = append(sets, []*api.VolumeStatus{volume})
		}
	}
	return sets
}

// shortFastPart returns a volume's fast part if its alert about space is about that, or else nil. A
// higher level of shortage comes first, and then the fast part before the large disk.
func shortFastPart(volume *api.VolumeStatus) *api.FastSpaceStatus {
	fast := volume.Space.Fast
	if fast == nil || fast.AsDisk().Level() < max(volume.Space.Level(), api.SpaceLow) {
		return nil
	}
	return fast
}

// shortPart returns the part of a volume's disk that its alert about space is about.
func shortPart(volume *api.VolumeStatus) *api.SpaceStatus {
	if fast := shortFastPart(volume); fast != nil {
		return fast.AsDisk()
	}
	return &volume.Space
}

// shortInodes returns a volume's warning about inodes if its alert about space is about that, or
// else nil. At the same level, bytes come first.
func shortInodes(volume *api.VolumeStatus) *api.InodeStatus {
	inodes := volume.Space.Inodes
	if inodes == nil || inodes.Warning <= shortPart(volume).Level() {
		return nil
	}
	return inodes
}

// inodesAlert describes disks or fast parts that have used most of their inodes.
func inodesAlert(volume *api.VolumeStatus, inodes *api.InodeStatus) finding {
	nodes := inodes.Nodes
	fullness := fmt.Sprintf("%d %% full", inodes.Fill().Percent())
	if inodes.Warning == api.SpaceNearlyFull {
		fullness = "nearly full"
	}

	alert := finding{
		Text:   disksText(nodes, fullness) + ", counting inodes rather than bytes",
		Remedy: inodesRemedy(volume, nodes),
		Detail: inodesDetail,
	}
	if inodes.FastPart {
		alert.Text = plural(nodes, "the fast part of ", "the fast parts of ") + alert.Text
		alert.Remedy = freeSpace("Free inodes on the fast part of "+storageText(volume)+", or enlarge it", nodes...)
		alert.Detail = fastInodesDetail
	}

	figures := fmt.Sprintf(
		"Only %d more inodes can be used before clients cannot write, and freeing %d ends this alert",
		inodes.Available, inodes.Fill().Excess(inodes.Warning))
	alert.Detail = sentences(figures, alert.Detail)
	return alert
}

const (
	inodesDetail     = "Each file over 4 KiB may need an inode, and `du -x --inodes` shows what is using them"
	fastInodesDetail = "Holdfast needs few inodes there, and `du -x --inodes` shows what is using them"
)

// inodesRemedy returns the advice for a lack of inodes on the nodes' disks.
func inodesRemedy(volume *api.VolumeStatus, nodes []string) remedy {
	return join(
		other("Remove files").when(api.IfWanted),
		freeSpace(", or move "+storageText(volume)+
			" to a file system with more inodes (`mkfs.ext4 -i 4096`, or xfs)", nodes...),
	)
}

// lacks returns the bytes that must be freed to end a volume's alert about space.
func lacks(volume *api.VolumeStatus) uint64 { return shortPart(volume).Lacks() }

// fastPartAlert describes the full or nearly full fast parts of the given nodes.
func fastPartAlert(volume *api.VolumeStatus, nodes []string) finding {
	fast := volume.Space.Fast
	lacking := humanize.IBytes(fast.Lacks())
	alert := finding{
		Text: plural(nodes, "the fast part of ", "the fast parts of ") + fullnessText(fast.AsDisk(), nodes),
		Detail: fmt.Sprintf("Node %s has %s free there, and the reserve is %s. The metadata and smallest files of "+
			"volume %s take %s. Removing many small files, and the snapshots that have them, frees space there; "+
			"removing large files hardly does",
			fast.Node, humanize.IBytes(fast.FreeBytes), humanize.IBytes(fast.ReserveBytes),
			volume.Name, humanize.IBytes(fast.MetadataBytes)),
	}

	switch {
	case len(fast.FewInodes) > 0:
		alert.Text = "clients cannot write because the fast part of node " + fast.FewInodes[0] + " is low on inodes"
		alert.Detail = fastInodesDetail
		lacking = "inodes"
	case volume.Space.Full:
		parts := plural(nodes, "the fast part of node ", "the fast parts of nodes ") + api.List(nodes)
		alert.Text = "clients cannot write because " + parts + plural(nodes, " is", " are") + " full"
	}

	alert.Remedy = freeSpace("Free "+lacking+" on the fast part of "+storageText(volume)+", or enlarge it", nodes...)
	alert.Detail += ". To move everything to the large disk, remove `fast` from the node's file and restart it"
	if volume.Space.FreeBytes < volume.Space.ReserveBytes {
		alert.Detail += ". The disk with the file data is full too, on node " + volume.Space.Node
	}
	if volume.Space.Exhausted {
		alert.Detail += ". " + exhaustedDetail
	}
	return alert
}

const exhaustedDetail = "The reserve is used up, so clients that overwrite data have to wait"

// fullNodes lists the nodes that keep a volume from growing.
func fullNodes(volume *api.VolumeStatus) []string {
	switch {
	case !volume.Space.Full:
		return nil
	case shortFastPart(volume) != nil:
		return volume.Space.Fast.LowNodes
	case len(volume.Space.FewInodes) > 0:
		return volume.Space.LowNodes
	}

	nodes := slices.Concat(volume.Space.LowNodes, volume.Space.Fullest)
	if len(nodes) == 0 {
		// Without a list, only the node with the least space is known.
		return []string{volume.Space.Node}
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// freeSpaceRemedy returns the advice for a lack of disk space on the nodes.
func freeSpaceRemedy(status *view, volume *api.VolumeStatus, nodes []string) remedy {
	const (
		mib             = 1 << 20
		maxSuggestedMiB = 1024
	)

	// A disk is nearly full while less than twice the reserve is free, so a reserve of a third of
	// the free space ends the alert. It is suggested only if that is well above the minimum.
	space := &volume.Space
	mostlyReserve := space.ReserveBytes > space.TotalBytes/2
	smallerReserveFits := space.FreeBytes >= 8*uint64(config.MinReserve)
	if mostlyReserve && smallerReserveFits {
		suggestedMiB := min(space.FreeBytes/3/mib, maxSuggestedMiB)
		lower := holdfast("volume", "set", volume.Name, "--reserve", fmt.Sprintf("%dMiB", suggestedMiB))
		return run("Lower the reserve, which takes most of the disk, with ", lower).when(api.IfWanted)
	}

	return freeSpace("Free "+humanize.IBytes(space.Lacks())+" on the file system of "+storageText(volume)+
		status.holdersOf(volume).advice()+", or enlarge it", nodes...)
}

// volumeFull reports volumes that cannot grow because a disk is short of bytes or inodes.
var volumeFull = eachDisk(fullNodes, func(status *view, volume *api.VolumeStatus, nodes []string) finding {
	if shortFastPart(volume) != nil {
		return fastPartAlert(volume, nodes)
	}

	disks := plural(nodes, "the disk of node ", "the disks of nodes ") + api.List(nodes)
	alert := finding{
		Text:   "clients cannot write because " + disks + plural(nodes, " is", " are") + " full",
		Remedy: freeSpaceRemedy(status, volume, nodes),
		Detail: status.holdersOf(volume).String(),
	}

	if few := volume.Space.FewInodes; len(few) > 0 {
		alert.Text = "clients cannot write because node " + few[0] + " is low on inodes"
		alert.Detail = inodesDetail
		alert.Remedy = inodesRemedy(volume, few)
	}
	if volume.Space.Exhausted {
		alert.Detail += ". " + exhaustedDetail
	}

	// Stopping the full nodes lets clients write again if the other copies are a majority. It gains
	// little if those are about to be full too.
	others := count(volume.Replicas, func(r *api.ReplicaStatus) bool {
		return isCurrent(r) && !slices.Contains(nodes, r.Node)
	})
	othersAreMajority := others > 1 && 2*others > len(volume.Replicas)
	farBelowReserve := volume.Space.FreeBytes <= volume.Space.ReserveBytes/2
	if othersAreMajority && farBelowReserve {
		alert.Detail += ". Until there is space, `systemctl stop holdfast` there lets clients write again immediately"
	}
	return alert
})

// fullnessText says how full the disks of some nodes are.
func fullnessText(space *api.SpaceStatus, nodes []string) string {
	fullness := fmt.Sprintf("%d %% full", space.Disk().Percent())
	if space.Level() == api.SpaceNearlyFull {
		fullness = "nearly full"
	}
	return disksText(nodes, fullness)
}

// disksText says that the disks of some nodes are in a state.
func disksText(nodes []string, state string) string {
	return plural(nodes, "the disk of ", "the disks of ") + nodesText(nodes) + plural(nodes, " is ", " are ") + state
}

// disksAt builds the rule for the disks that have reached a level below api.SpaceFull.
func disksAt(level int) findFunc {
	shortNodes := func(volume *api.VolumeStatus) []string {
		switch part, inodes := shortPart(volume), shortInodes(volume); {
		case inodes != nil && inodes.Warning == level:
			return inodes.Nodes
		case inodes != nil || part.Level() != level:
			return nil
		case len(part.Fullest) == 0:
			return []string{part.Node} // earlier releases name only one node
		default:
			return part.Fullest
		}
	}

	return eachDisk(shortNodes, func(status *view, volume *api.VolumeStatus, nodes []string) finding {
		if inodes := shortInodes(volume); inodes != nil {
			return inodesAlert(volume, inodes)
		}
		if shortFastPart(volume) != nil {
			return fastPartAlert(volume, nodes)
		}

		space := &volume.Space
		writable := humanize.IBytes(space.Disk().Available)
		return finding{
			Text:   fullnessText(space, nodes) + ", so clients can write only " + writable + " more",
			Remedy: freeSpaceRemedy(status, volume, nodes),
			Detail: status.holdersOf(volume).String(),
		}
	})
}

// spaceLow reports the first warning, for disks and for the sizes of volumes.
func spaceLow(status *view, found func(finding)) {
	disksAt(api.SpaceLow)(status, found)
	for i := range status.Volumes {
		if volume := &status.Volumes[i]; volume.Serving && volume.SizeLevel() == api.SpaceLow {
			alert := sizeAlert(volume)
			alert.Volume = volume.Name
			found(alert)
		}
	}
}

// sizeLimit reports volumes that have reached their configured size, or nearly so.
var sizeLimit = eachVolume(func(_ *view, volume *api.VolumeStatus, found func(finding)) {
	if !volume.Serving || volume.SizeLevel() < api.SpaceNearlyFull {
		return
	}

	alert := sizeAlert(volume)
	if volume.Space.AtSize {
		alert.Severity = api.SeverityDown
		alert.Text = "clients cannot write because " + alert.Text
	}
	if !volume.Space.Full { // a full disk has an alert of its own
		alert = withWaitingWrites(alert, volume)
	}
	found(alert)
})

// sizeAlert says how much of its size a volume has used, and for what.
func sizeAlert(volume *api.VolumeStatus) finding {
	percent := api.PercentOf(volume.UsedBytes, volume.SizeBytes)
	alert := finding{
		Text:   fmt.Sprintf("it has used %d %% of its size of %s", percent, humanize.IBytes(volume.SizeBytes)),
		Remedy: sizeRemedy(volume),
		Detail: contentsText(volume),
	}
	if volume.SizeLevel() == api.SpaceLow {
		return alert // as for a disk, the first warning advises nothing that destroys snapshots
	}
	return withReclaim(alert, volume.SizeLacks(), volume)
}

// IsAboutSpace reports whether the alerts with the given code can say that a volume is full.
func IsAboutSpace(code string) bool { return code == codeFull || code == codeSizeLimit }

// onlyRefusesWrites reports whether an alert is about a full volume whose clients still get
// responses. That is as urgent as an outage, but is none.
func (s *view) onlyRefusesWrites(alert *api.Alert) bool {
	if !IsAboutSpace(alert.Code) {
		return false
	}

	waits := func(volume api.VolumeStatus) bool { return concerns(alert, volume.Name) && volume.Space.WritesWait }
	hidesOutage := func(symptom api.Alert) bool {
		return symptom.Severity == api.SeverityDown && concerns(alert, symptom.Volume)
	}
	return !slices.ContainsFunc(s.Volumes, waits) && !slices.ContainsFunc(s.symptoms, hidesOutage)
}

// withWaitingWrites raises an alert about space to an outage if the clients of one of the volumes
// are waiting for that space.
func withWaitingWrites(alert finding, volumes ...*api.VolumeStatus) finding {
	i := slices.IndexFunc(volumes, func(volume *api.VolumeStatus) bool { return volume.Space.WritesWait })
	if i < 0 {
		return alert
	}

	alert.Severity = api.SeverityDown
	alert.Text += ", and writes are waiting for space"
	space := &volumes[i].Space
	switch {
	case space.Exhausted:
		// The detail says so already.
	case space.Full:
		alert.Detail = sentences(alert.Detail, "Overwriting data that a snapshot or a clone shares takes space, "+
			"and has used as much of the reserve as it may")
	default:
		alert.Detail = sentences(alert.Detail, "Overwriting data that a snapshot or a clone shares has taken "+
			"the volume so far beyond its size that the rest of the disk is kept for the other volumes")
	}
	alert.Detail += ". No write is lost, and clients can still remove files"
	if space.Exhausted {
		return alert
	}

	for _, volume := range volumes {
		alert.Detail = sentences(alert.Detail, snapshotHolders(volume))
	}
	return alert
}

// mostReclaimable returns the largest Reclaim.Bytes of the volumes, or 0.
func mostReclaimable(volumes []*api.VolumeStatus) (bytes uint64) {
	for _, volume := range volumes {
		if volume.Datasets != nil && volume.Datasets.Reclaim != nil {
			bytes = max(bytes, volume.Datasets.Reclaim.Bytes)
		}
	}
	return bytes
}

// waitsForSnapshots reports whether writes wait for space only because their blocks are shared.
func waitsForSnapshots(volume *api.VolumeStatus) bool {
	return volume.Space.WritesWait && !volume.Space.Exhausted
}

// snapshotHolders says how to find the snapshots that hold a volume's space, or returns "".
func snapshotHolders(volume *api.VolumeStatus) string {
	if volume.Datasets == nil || volume.Datasets.Snapshots == 0 {
		return ""
	}

	var text string
	if volume.Datasets.SnapshotBytes > 0 || shortFastPart(volume) != nil {
		text = "`holdfast snapshot list " + volume.Name + "` shows what the snapshots hold"
	}
	for _, mirror := range volume.Mirrors {
		if !mirror.ReadOnly && mirror.Error != "" {
			return sentences(text, fmt.Sprintf("The mirror of %s keeps its snapshot until a transfer succeeds, "+
				"or you run `holdfast mirror remove %s %s`", mirror.Export, volume.Name, shell.Quote(mirror.Export)))
		}
	}
	return text
}

// sizeRemedy returns the remedy for a volume that is close to its configured size.
func sizeRemedy(volume *api.VolumeStatus) remedy {
	resize := holdfast("volume", "set", volume.Name, "--size", "SIZE").fillIn("SIZE")
	remove := other("Remove files" + largestExportText(volume))
	return join(remove, run(", or raise the limit with ", resize)).when(api.IfWanted)
}

// withReclaim changes an alert's remedy to the deletion of snapshots, if one of the volumes could
// free at least lacking bytes that way, or the most that any can while writes wait. The alert must
// already have a remedy.
func withReclaim(alert finding, lacking uint64, volumes ...*api.VolumeStatus) finding {
	if slices.ContainsFunc(volumes, waitsForSnapshots) {
		lacking = min(lacking, mostReclaimable(volumes))
	}

	snapshots := 0
	for _, volume := range volumes {
		if volume.Datasets == nil {
			continue
		}
		snapshots += volume.Datasets.Snapshots

		reclaim := volume.Datasets.Reclaim
		if reclaim == nil || reclaim.Bytes < lacking {
			continue
		}

		noun := "snapshot"
		deletion := holdfast("snapshot", "remove", volume.Name, reclaim.Path, reclaim.Name)
		var extent string
		if reclaim.Older > 0 {
			noun = "snapshots"
			deletion = deletion.with("--older")
			extent = fmt.Sprintf(", which deletes %d snapshots", reclaim.Older+1)
		}

		// The former remedy moves into the detail, in the middle of a sentence.
		alternative := strings.ToLower(alert.Remedy.text[:1]) + alert.Remedy.text[1:]
		alert.Detail = sentences("To keep the "+noun+": "+alternative, alert.Detail)
		alert.Remedy = join(
			run("Free "+humanize.IBytes(reclaim.Bytes)+" or more with ", deletion).when(api.IfWanted),
			prose(extent),
		)
		return alert
	}

	if snapshots > 0 {
		alert.Detail = sentences("Removing a file frees its space only once no snapshot has it", alert.Detail)
	}
	return alert
}

// withStalledClone changes an alert's remedy if one of the volumes has a clone that is stalled on
// the full disk of the nodes. That clone would resume and use the space that is freed.
func withStalledClone(alert finding, volumes []*api.VolumeStatus, nodes []string) finding {
	for _, volume := range volumes {
		if !volume.Space.Full || volume.Datasets == nil {
			continue
		}

		for _, trouble := range volume.Datasets.Stalled {
			if trouble.Fields.Transfer == cause.Clone && causedByFullDisk(trouble.Cause) {
				alert.Remedy = join(
					freeSpace("Make room for the unfinished clone", nodes...),
					discardRemedy(volume, trouble.Path),
				)
			}
		}
	}
	return alert
}

// causedByFullDisk reports whether a full disk of the volume explains a failure. A stalled clone,
// rollback or restore does not say whether the disk, the volume's size or a quota has stopped it,
// but cannot continue on a full disk in any case. A lack of space on the other side of a mirror has
// another code.
func causedByFullDisk(failure api.Cause) bool {
	if failure.Code != cause.NoSpace {
		return false
	}
	return failure.Fields.Limit == cause.LimitDisk || failure.Fields.Transfer != ""
}

// explainFullDisk mentions a symptom in the detail of full, the alert about a full disk. It does so
// only if the symptom is severe, or is one that a reader would not expect: a failed job or
// operation, or a configuration that cannot be changed.
func explainFullDisk(full, symptom *api.Alert) {
	unexpected := causedByFullDisk(symptom.Cause) || symptom.Code == codeNoQuorum
	if rank(symptom.Severity) > rank(api.SeverityAttention) || unexpected {
		full.Detail = sentences(full.Detail, "As a result, "+symptom.Text)
	}
}

// sentences joins those of its arguments that are not empty.
func sentences(all ...string) string {
	return strings.Join(slices.DeleteFunc(all, func(s string) bool { return s == "" }), ". ")
}

// fullDiskAlertIndex returns the index of the alert about a full disk that explains symptom, or -1.
func (s *view) fullDiskAlertIndex(symptom *api.Alert) int {
	// An alert about a node names no volume. An empty status saves the checks for nil below.
	volume := cmp.Or(s.Volume(symptom.Volume), &api.VolumeStatus{})

	switch symptom.Code {
	case codeDiskFull, codeNoSpace, "replica-behind", "replica-silent", "replica-coming":
		return s.fullNodeAlertIndex(symptom.Node, symptom.Volume)
	case "requests-wait", "volume-down", "volume-weak", codeTakeover:
		return s.fullMemberAlertIndex(volume)
	case codeNoQuorum:
		return s.fullVoterAlertIndex()
	case "no-witness":
		// Here and below, a full disk can be the cause only if a node was chosen for the missing
		// replica.
		if len(volume.Members) >= 3 {
			return s.fullMemberAlertIndex(volume)
		}
	case "single-copy":
		if len(volume.Members) >= 2 {
			return s.fullMemberAlertIndex(volume)
		}
	case "snapshots-failing", "export-stalled", "backup-failed", "mirror-failed":
		if causedByFullDisk(symptom.Cause) {
			return s.fullVolumeAlertIndex(volume)
		}
	}
	return -1
}

// fullVolumeAlertIndex returns the index of the alert which says that a volume is full, or -1.
func (s *view) fullVolumeAlertIndex(volume *api.VolumeStatus) int {
	if !volume.Space.Full {
		return -1
	}
	return slices.IndexFunc(s.alerts, func(a api.Alert) bool { return a.Code == codeFull && concerns(&a, volume.Name) })
}

// fullNodeAlertIndex returns the index of the alert which says that a node has no space, at all or
// for its copy of the named volume, or -1. If a volume is full on that node too, the volume's alert
// takes precedence.
func (s *view) fullNodeAlertIndex(node, volumeName string) int {
	diskFull := slices.IndexFunc(s.alerts, func(a api.Alert) bool { return a.Code == codeDiskFull && a.Node == node })
	if diskFull >= 0 {
		for i := range s.Volumes {
			if volume := &s.Volumes[i]; volume.Space.Full && slices.Contains(volume.Members, node) {
				return s.fullVolumeAlertIndex(volume)
			}
		}
		return diskFull
	}

	noSpace := slices.IndexFunc(s.alerts, func(a api.Alert) bool {
		return a.Code == codeNoSpace && a.Node == node && a.Volume == volumeName
	})
	volume := s.Volume(volumeName)
	if noSpace >= 0 && volume != nil && slices.Contains(fullNodes(volume), node) {
		return s.fullVolumeAlertIndex(volume)
	}
	return noSpace
}

// fullMemberAlertIndex returns the index of an alert which says that a member of a volume has no
// space, or -1. It also returns -1 if a member is not responding, because space is not the only
// cause then.
func (s *view) fullMemberAlertIndex(volume *api.VolumeStatus) int {
	if len(s.silentAmong(volume.Members)) > 0 {
		return -1
	}

	// If several members have such an alert, the one that comes last in s.alerts is chosen.
	last := -1
	for _, node := range volume.Members {
		last = max(last, s.fullNodeAlertIndex(node, volume.Name))
	}
	return last
}

// fullVoterAlertIndex returns the index of an alert about a full disk if such disks keep the voters
// that respond from electing a leader, or -1. A node cannot vote unless it can write its vote to
// disk.
func (s *view) fullVoterAlertIndex() int {
	voters, silent := s.voters()
	if len(voters)-len(silent) < s.Quorum.Majority {
		return -1
	}

	last := -1
	ableToVote := 0
	for _, node := range voters {
		index := s.fullNodeAlertIndex(node, "" /* volumeName */)
		switch {
		case slices.Contains(silent, node):
		case index < 0 || s.onlyOtherDiskIsFull(node):
			ableToVote++
		default:
			last = max(last, index)
		}
	}

	if ableToVote >= s.Quorum.Majority {
		return -1
	}
	return last
}

// onlyOtherDiskIsFull reports whether a node's full disk is not its data directory, which has the
// cluster's log. If several are full, a node reports the data directory.
func (s *view) onlyOtherDiskIsFull(name string) bool {
	node := s.NodeNamed(name)
	return node != nil && slices.ContainsFunc(node.Faults, func(fault api.Fault) bool {
		return fault.Kind == api.FaultDiskFull && fault.Setting != ""
	})
}
