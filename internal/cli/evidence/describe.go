package evidence

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// maxFailovers limits the length of Report.Failovers.
const maxFailovers = 10

// The vocabularies for the results of the doctor and for failover reports.
var (
	architectures = []string{"amd64", "arm64", "arm", "386", "riscv64", "ppc64le", "s390x", "loong64"}
	diskKinds     = []string{"rotating", "solid-state", "nvme", "virtual"}
	filesystems   = []string{"ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "tmpfs", "overlay"}
	checkStatuses = []string{"ok", "warning", "problem", "skipped"}
	checkIDs      = []string{
		"filesystem", "space", "inodes", "fsync", "fast", "clock", "cpu", "memory", "kernel", "files",
		"capabilities", "ports", "servers", "firewall", "self", "peers", "alerts", "kerberos", "mounts",
	}
	phaseNames = []string{
		event.PhaseDetection, event.PhaseElection, event.PhaseCatchUp, event.PhaseAddress, event.PhaseFirstReply,
	}
)

// describer translates what the cluster says about itself into the parts of a Report.
type describer struct {
	status *api.Status
	volume *api.VolumeStatus
}

// number returns the number of the node with the given name, or 0 if there is none.
func (d describer) number(name string) int {
	return 1 + slices.IndexFunc(d.status.Nodes, func(node api.NodeStatus) bool { return node.Name == name })
}

// zoneNumber returns the number of a zone, or 0 for none.
func (d describer) zoneNumber(name string) int {
	var zones []string
	for _, node := range d.status.Nodes {
		if node.Zone != "" && !slices.Contains(zones, node.Zone) {
			zones = append(zones, node.Zone)
		}
	}
	return 1 + slices.Index(zones, name)
}

func (d describer) cluster() Cluster {
	durability := cmp.Or(d.volume.Durability, config.DurabilityDisk)
	cluster := Cluster{
		Pair:       d.status.Quorum.Pair,
		Volumes:    len(d.status.Volumes),
		Leader:     d.number(d.volume.Leader),
		OnGroup:    d.volume.Group != "",
		Durability: oneOf(durability, config.DurabilityDisk, config.DurabilityMemory),
	}
	for _, node := range d.status.Nodes {
		if node.Role == "data" && slices.Contains(d.volume.Members, node.Name) {
			cluster.Servers++
		}
	}

	// Codes are constants of package alert, whose list cannot be imported on every system.
	for _, alert := range d.status.Alerts {
		cluster.Alerts = append(cluster.Alerts, Word(alert.Code))
	}
	slices.Sort(cluster.Alerts)
	cluster.Alerts = slices.Compact(cluster.Alerts)
	return cluster
}

// node describes a node, given the results of its doctor, which are empty if it did not answer.
func (d describer) node(status *api.NodeStatus, findings []api.Finding) Node {
	cpu := factsOf(findings, "cpu")
	node := Node{
		Number:       d.number(status.Name),
		Role:         oneOf(status.Role, "data", "witness"),
		Zone:         d.zoneNumber(status.Zone),
		Member:       slices.Contains(d.volume.Members, status.Name),
		Answered:     len(findings) > 0,
		Release:      releaseOf(status.Release),
		Cores:        cpu.Cores,
		Architecture: oneOf(cpu.Architecture, architectures...),
		MemoryBytes:  factsOf(findings, "memory").MemoryBytes,
		Kernel:       versionOf(factsOf(findings, "kernel").Kernel),
	}
	if status.Resources != nil {
		node.CPULimit = status.Resources.CPU.Limit
	}

	// The doctor does not examine a failover group's storage.
	if d.volume.Group == "" {
		node.Disk, node.FastPart = d.disks(status, findings)
	}

	roundTrips := factsOf(findings, "peers").RoundTrips
	for _, peer := range d.status.Nodes {
		if took, ok := roundTrips[peer.Name]; ok {
			node.RoundTrips = append(node.RoundTrips, RoundTrip{To: d.number(peer.Name), Took: took})
		}
	}

	for _, finding := range findings {
		id, _, _ := strings.Cut(finding.ID, ":") // the rest is a disk's name or path
		node.Checks = append(node.Checks, Check{
			ID:     oneOf(id, checkIDs...),
			Status: oneOf(string(finding.Status), checkStatuses...),
		})
	}
	return node
}

// disks describes the disk on which a node keeps the volume, and its fast part if it has one.
func (d describer) disks(node *api.NodeStatus, findings []api.Finding) (Disk, *Disk) {
	name := d.volume.Disk
	if former, moving := d.volume.MovingFrom[node.Name]; moving {
		name = former
	}
	if node.Role == "witness" {
		name = ""
	}

	disk := node.Disk(name)
	if disk == nil || disk.Fast == nil {
		return diskOf(findings, name), nil
	}

	// The doctor names a fast part by its path, unless that directory is also a disk.
	fastName := disk.Fast.Path
	for _, other := range node.Disks {
		if other.Path == disk.Fast.Path {
			fastName = other.Name
		}
	}
	fast := diskOf(findings, fastName)
	return diskOf(findings, name), &fast
}

// diskOf describes the disk with the given name, which is empty for the data directory.
func diskOf(findings []api.Finding, name string) Disk {
	suffix := ""
	if name != "" {
		suffix = ":" + name
	}

	device := factsOf(findings, "fsync"+suffix)
	return Disk{
		Kind:       oneOf(device.DiskKind, diskKinds...),
		Filesystem: oneOf(factsOf(findings, "filesystem"+suffix).Filesystem, filesystems...),
		Flush:      device.Flush,
	}
}

// factsOf returns the facts of one check, which are zero if the node reported none.
func factsOf(findings []api.Finding, id string) api.MachineFacts {
	for _, finding := range findings {
		if finding.ID == id && finding.Facts != nil {
			return *finding.Facts
		}
	}
	return api.MachineFacts{}
}

func (d describer) moves(outages []api.DrillOutage) (moves []Move) {
	for _, outage := range outages {
		moves = append(moves, Move{From: d.number(outage.From), To: d.number(outage.To), OutageMS: outage.OutageMS})
	}
	return moves
}

// failovers describes the first maxFailovers unplanned failovers among the records.
func (d describer) failovers(records []api.Failover) (all []Failover) {
	for _, record := range records {
		if record.Planned || len(all) == maxFailovers {
			continue
		}

		failover := Failover{
			From:       d.number(record.From),
			To:         d.number(record.To),
			Resumed:    record.From == record.To,
			Age:        max(d.status.Time.Sub(record.Time), 0).Round(time.Minute),
			Outage:     record.Outage,
			AtLeast:    record.AtLeast,
			Unfinished: record.Unfinished,
		}
		for _, phase := range record.Phases {
			failover.Phases = append(failover.Phases, Phase{Name: oneOf(phase.Name, phaseNames...), Took: phase.Took})
		}

		// No wait has an upper bound if the start of the outage is unknown.
		if len(record.Clients) > 0 && !record.AtLeast {
			failover.LongestWait = record.Clients[0].Waited
		}
		all = append(all, failover)
	}
	return all
}
