package alert

import (
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/base/memory"
)

// This file decides which resource limits a node. Every machine under full load has such a limit,
// so that alone raises no alert. It takes a severe shortage, or clients that keep waiting.

const (
	// notablePercent is the share of time from which waiting for a resource slows a node down
	// noticeably, and severePercent that from which the node mostly waits.
	notablePercent = 20
	severePercent  = 50
	// repeatedPauses is how many pauses in api.ResourceWindow are no longer chance.
	repeatedPauses = 3
	// slowFlush and slowRoundTrip exceed what SSDs and local networks take under load.
	slowFlush     = 10 * time.Millisecond
	slowRoundTrip = 20 * time.Millisecond
	// ampleMemory is enough free memory, however small a share of the machine's it is.
	ampleMemory = 256 << 20
	// hiccupSpan is how long a node may take to answer the requests that one hiccup has held up.
	hiccupSpan = 3 * time.Second
	// waitsOver is how long after the last long wait its alert ends. That must be before the
	// evidence of the cause has faded, or another resource would get the blame.
	waitsOver = 12 * time.Second
	// longestStall is the longest silence of a disk or link that a starved node explains.
	longestStall = 10 * time.Second
)

// nameScarceResources sets Scarce and Evidence for each node that has reported its resources.
func (s *view) nameScarceResources() {
	for i := range s.Nodes {
		if usage := s.Nodes[i].Resources; usage != nil {
			usage.Scarce = scarceResource(usage)
		}
	}

	// Weaker evidence counts only if clients wait and nothing else explains that.
	for i := range s.Volumes {
		volume := &s.Volumes[i]
		leader := s.NodeNamed(volume.Leader)
		unexplained := keepsClientsWaiting(volume) && s.bottleneck(volume) == nil
		if unexplained && leader != nil && leader.Resources != nil {
			leader.Resources.Scarce = likelyResource(leader.Resources)
		}
	}

	for i := range s.Nodes {
		if usage := s.Nodes[i].Resources; usage != nil {
			usage.Evidence = evidenceText(usage)
		}
	}
}

// scarceResource returns the resource that evidently limits a node, or "".
func scarceResource(usage *api.ResourceStatus) api.Resource {
	cpu := &usage.CPU
	stalled := cpu.StalledPercent >= notablePercent || cpu.Pauses >= repeatedPauses
	withheld := cpu.ThrottledPercent >= severePercent || cpu.StealPercent >= notablePercent
	reclaiming := max(usage.Memory.PressurePercent, usage.Memory.ThrashingPercent) >= notablePercent

	// Memory comes first, because paging and garbage collection look like a lack of the others.
	switch {
	case memoryExhausted(&usage.Memory), reclaiming && stalled && !withheld:
		return api.ResourceMemory
	case usage.Disk.BusyPercent >= severePercent && slowDisk(usage) && !severelyStalled(cpu):
		return api.ResourceDisk
	case stalled, withheld, cpu.QueuedPercent >= severePercent:
		return api.ResourceCPU
	case usage.Memory.QueuedPercent >= severePercent && !slowNetwork(&usage.Network):
		// This comes last, because any other shortage fills the buffers too, however large.
		return api.ResourceMemory
	}
	return ""
}

// likelyResource returns the resource that best explains why a leader is slow, or "". Its evidence
// is also found on nodes that serve well: pressure may be that of other programs, and nodes may be
// far apart.
func likelyResource(usage *api.ResourceStatus) api.Resource {
	switch {
	case usage.Memory.PressurePercent >= notablePercent, usage.Memory.ThrashingPercent >= notablePercent:
		return api.ResourceMemory
	case usage.CPU.QueuedPercent >= notablePercent:
		return api.ResourceCPU
	case slowNetwork(&usage.Network):
		return api.ResourceNetwork
	case usage.Disk.BusyPercent >= notablePercent && slowDisk(usage):
		return api.ResourceDisk
	case usage.Memory.QueuedPercent >= notablePercent:
		return api.ResourceMemory
	case usage.CPU.PressurePercent >= max(severePercent, usage.Disk.PressurePercent), usage.CPU.Pauses > 1:
		return api.ResourceCPU
	case usage.Disk.PressurePercent >= severePercent, usage.Disk.BusyPercent >= severePercent:
		return api.ResourceDisk
	}
	return ""
}

// memoryExhausted reports whether less than 5% of the memory is left, or the garbage collector
// thrashes to keep the node below that.
func memoryExhausted(memory *api.MemoryUsage) bool {
	free := memory.LimitBytes - min(memory.UsedBytes, memory.LimitBytes)
	return free < min(memory.LimitBytes/20, ampleMemory) || memory.ThrashingPercent >= severePercent
}

// slowDisk reports whether flushes are slow through the fault of the disk. Their time includes the
// wait for a CPU, which only the kernel can tell from the wait for the disk.
func slowDisk(usage *api.ResourceStatus) bool {
	waitsForCPU := usage.CPU.PressurePercent >= severePercent && usage.Disk.PressurePercent < notablePercent
	return usage.Disk.Flush >= slowFlush && !waitsForCPU
}

func slowNetwork(network *api.NetworkUsage) bool {
	return network.LossPercent > 0 || network.RoundTrip >= slowRoundTrip
}

// isSevere reports whether a shortage of CPU or memory raises an alert of its own.
func isSevere(usage *api.ResourceStatus) bool {
	return severelyStalled(&usage.CPU) || memoryExhausted(&usage.Memory)
}

func severelyStalled(cpu *api.CPUUsage) bool {
	return cpu.StalledPercent >= severePercent || cpu.Pauses >= repeatedPauses
}

// evidenceText lists the measurements of a node's scarce resource. It is "" if there is none.
func evidenceText(usage *api.ResourceStatus) string {
	var facts []string
	addShare := func(format string, percent int) {
		if percent > 0 {
			facts = append(facts, fmt.Sprintf(format, percent))
		}
	}

	switch usage.Scarce {
	case api.ResourceCPU:
		cpu := &usage.CPU
		addShare("it was stalled %d%% of the time", cpu.StalledPercent)
		if cpu.ThrottledPercent > 0 {
			facts = append(facts,
				fmt.Sprintf("it hit its limit of %.3g CPUs in %d%% of all periods", cpu.Limit, cpu.ThrottledPercent))
		} else if cpu.Pauses > 1 {
			facts = append(facts,
				fmt.Sprintf("it was paused %d times in %s", cpu.Pauses, formatDuration(api.ResourceWindow)))
		}
		addShare("clients queued for the CPU %d%% of the time", cpu.QueuedPercent)
		addShare("steal time is %d%%", cpu.StealPercent)
		addShare("CPU pressure is %d%%", cpu.PressurePercent)
	case api.ResourceMemory:
		memory := &usage.Memory
		facts = append(facts, humanize.IBytes(memory.UsedBytes)+" of "+humanize.IBytes(memory.LimitBytes)+" are in use")
		addShare("clients queued for memory %d%% of the time", memory.QueuedPercent)
		addShare("the garbage collector thrashed %d%% of the time", memory.ThrashingPercent)
		addShare("memory pressure is %d%%", memory.PressurePercent)
	case api.ResourceDisk:
		if flush := usage.Disk.Flush.Milliseconds(); flush > 0 {
			facts = append(facts, fmt.Sprintf("a write and its flush take %d ms", flush))
		}
		addShare("the log waits for the disk %d%% of the time", usage.Disk.BusyPercent)
		addShare("I/O pressure is %d%%", usage.Disk.PressurePercent)
	case api.ResourceNetwork:
		facts = append(facts,
			fmt.Sprintf("a round trip to the nearest data node takes %d ms", usage.Network.RoundTrip.Milliseconds()))
		addShare("%d%% of packets are lost", usage.Network.LossPercent)
	default:
		return ""
	}
	return api.List(facts)
}

// shortageRemedy returns the remedy for a node that has a scarce resource.
func shortageRemedy(node *api.NodeStatus) remedy {
	name := node.Name
	usage := node.Resources
	findLoad := run(", or find the load with ", holdfast("top"))

	switch {
	case usage.Scarce == api.ResourceMemory:
		return checkLoad("Give node "+name+" more memory, or stop other programs there", name)
	case usage.Scarce == api.ResourceDisk:
		return join(checkDisk("Give node "+name+" a faster disk", name), findLoad)
	case usage.Scarce == api.ResourceNetwork:
		return checkNetwork("Check the bandwidth and packet loss between node "+name+" and the other nodes", name)
	case usage.CPU.ThrottledPercent >= notablePercent:
		return join(checkLoad("Raise the CPU limit of node "+name, name), findLoad)
	case usage.CPU.StealPercent >= notablePercent:
		return checkLoad("Check the CPU credits of node "+name+", or move it to a less busy host", name)
	case usage.CPU.Pauses > 1:
		return checkLoad("Find what pauses node "+name+", such as snapshots of its machine, or give it more CPU", name)
	}
	return checkLoad("Give node "+name+" more CPU, or stop other programs there", name)
}

// scarceAt returns the scarce resource of the named node, or "".
func (s *view) scarceAt(name string) api.Resource {
	node := s.NodeNamed(name)
	if node == nil || node.Resources == nil {
		return ""
	}
	return node.Resources.Scarce
}

// isStarved reports whether the named node is late at everything, for lack of CPU or memory.
func (s *view) isStarved(name string) bool {
	if scarce := s.scarceAt(name); scarce != api.ResourceCPU && scarce != api.ResourceMemory {
		return false
	}
	cpu := &s.NodeNamed(name).Resources.CPU
	return cpu.StalledPercent >= notablePercent || cpu.Pauses > 1
}

// bottleneck returns the node whose scarce resource slows a volume down, or nil. Followers do so
// only if the other copies are too few to commit without them.
func (s *view) bottleneck(volume *api.VolumeStatus) *api.NodeStatus {
	if s.scarceAt(volume.Leader) != "" {
		return s.NodeNamed(volume.Leader)
	}

	var limited *api.NodeStatus
	unhindered := 0
	for _, name := range volume.Members {
		node := s.NodeNamed(name)
		switch {
		case node == nil || isWitness(node):
		case s.scarceAt(name) != "":
			limited = node
		case node.Responds():
			unhindered++
		}
	}
	if 2*unhindered > len(volume.Members) {
		return nil
	}
	return limited
}

// isArtifact reports whether a fault may only reflect the stalls of the node that has measured it,
// or of the node at the other end.
func (s *view) isArtifact(fault *api.Fault) bool {
	if !s.isStarved(fault.Node) && !s.isStarved(fault.Peer) {
		return false
	}

	switch fault.Kind {
	case api.FaultDiskSlow, api.FaultLossy, api.FaultLargeLost, api.FaultClientPath, api.FaultClientsSilent:
		// A lasting fault may be real, so it stays hidden only behind an alert about the shortage.
		alerted := func(name string) bool { return s.isStarved(name) && isSevere(s.NodeNamed(name).Resources) }
		recent := fault.For > 0 && fault.For < longestStall // some faults have no duration
		return recent || alerted(fault.Node) || alerted(fault.Peer)
	case api.FaultDiskHangs, api.FaultNoLink, api.FaultOneLink:
		return fault.For < longestStall
	default:
		return false
	}
}

// blameStarvedNode replaces the remedy of an alert about late answers if one of the nodes that
// give or await them is starved. The remedy stays if one of them may be down or has a failed disk.
func (s *view) blameStarvedNode(code string, alert *finding) {
	involved := s.nodesInvolvedIn(code, alert)
	hasOtherCause := func(name string) bool {
		node := s.NodeNamed(name)
		if node == nil {
			return false
		}
		diskFault := slices.ContainsFunc(node.Faults, func(fault api.Fault) bool {
			hangs := fault.Kind == api.FaultDiskHangs && !s.isArtifact(&fault)
			return hangs || fault.Kind == api.FaultDiskFailed || fault.Kind == api.FaultDiskFull
		})
		return diskFault || s.mayBeDown(name)
	}

	starved := slices.IndexFunc(involved, s.isStarved)
	if starved < 0 || slices.ContainsFunc(involved, hasOtherCause) {
		return
	}
	alert.Remedy = shortageRemedy(s.NodeNamed(involved[starved]))
	alert.NamesCause = false
}

// nodesInvolvedIn lists the nodes whose delay could raise an alert, the most likely first.
func (s *view) nodesInvolvedIn(code string, alert *finding) []string {
	volume := s.Volume(alert.Volume)
	switch {
	case code == codeLeaderUnseen:
		return []string{alert.Node, s.Node}
	case volume != nil && alert.Node != "":
		return []string{alert.Node, volume.Leader}
	case volume != nil:
		return volume.Members
	}
	voters, _ := s.voters()
	return voters
}

// keepsClientsWaiting reports whether a volume's clients have had long waits more than once lately.
func keepsClientsWaiting(volume *api.VolumeStatus) bool {
	waits := &volume.LongWaits
	return waits.FirstAgo-waits.LastAgo >= hiccupSpan && waits.LastAgo < waitsOver
}

// requestsSlow reports volumes that answer, but keep their clients waiting for seconds.
var requestsSlow = eachVolume(func(status *view, volume *api.VolumeStatus, found func(finding)) {
	if !keepsClientsWaiting(volume) || status.hasAlert(volume.Name, api.SeverityDown) {
		return
	}

	// The alert has no node, so that it stays the same when the leader changes.
	alert := finding{
		Text: "clients have repeatedly waited for up to " + longestWaitText(volume.LongWaits),
		Remedy: join(
			run("Find the load with ", holdfast("top")),
			other(", and the cause with `journalctl -u holdfast -g slow` on its leader", volume.Leader),
		),
	}
	if node := status.bottleneck(volume); node != nil {
		alert.Text += " while node " + node.Name + " is short of " + node.Resources.Scarce.Noun()
		alert.Remedy = shortageRemedy(node)
		alert.Detail = node.Resources.Evidence
	}
	found(alert)
})

// longestWaitText prefers a measurement to an estimate, unless it has missed most of the wait.
func longestWaitText(waits api.LongWaits) string {
	if waits.Longest >= waits.Estimated/2 {
		return formatDuration(waits.Longest)
	}
	return "an estimated " + formatDuration(waits.Estimated)
}

// severeShortage builds a rule for nodes that cannot keep time, or may be killed, for lack of a
// resource. condition ends the alert's text.
func severeShortage(resource api.Resource, condition string) findFunc {
	return eachNode(func(status *view, node *api.NodeStatus, found func(finding)) {
		if status.scarceAt(node.Name) != resource {
			return
		}
		if usage := node.Resources; isSevere(usage) {
			found(finding{
				Text:   "node " + node.Name + " " + condition,
				Remedy: shortageRemedy(node),
				Detail: usage.Evidence,
			})
		}
	})
}

// memoryShort reports nodes that lack memory now, or would under load.
func memoryShort(status *view, found func(finding)) {
	const condition = "is short of memory"
	severeShortage(api.ResourceMemory, condition)(status, found)

	eachNode(func(status *view, node *api.NodeStatus, found func(finding)) {
		usage := node.Resources
		if usage == nil || usage.Memory.LimitBytes == 0 {
			return
		}
		reported := usage.Scarce == api.ResourceMemory && isSevere(usage)
		volumes := count(status.Volumes, func(v *api.VolumeStatus) bool {
			return slices.Contains(v.Members, node.Name)
		})
		if err := memory.Check(usage.Memory.LimitBytes, isWitness(node), volumes); err != nil && !reported {
			found(finding{
				Text:   "node " + node.Name + " " + condition,
				Remedy: checkLoad("Give node "+node.Name+" more memory, and restart it", node.Name),
				Detail: "It may be killed under load, because " + err.Error(),
			})
		}
	})(status, found)
}
