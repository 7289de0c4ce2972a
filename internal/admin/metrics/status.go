package metrics

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"

	"holdfast/client/api"
)

// statusTimeout limits the wait for other nodes, so that a failed node does not make the scrape
// fail. It exceeds the time that slow nodes get, or they would be reported as unresponsive.
const statusTimeout = 8 * time.Second

// Status exports the data of `holdfast status`, collected at each scrape.
type Status struct {
	// Of returns the status of the whole cluster or, if local is set, of just this node.
	Of func(ctx context.Context, local bool) api.Status
}

// statusMetric describes a metric derived from the status. kind says whether it is a counter.
type statusMetric struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
}

// emitFunc sends one value of a metric to Prometheus.
type emitFunc func(g statusMetric, value float64, labels ...string)

func emitTo(to chan<- prometheus.Metric) emitFunc {
	return func(g statusMetric, value float64, labels ...string) {
		to <- prometheus.MustNewConstMetric(g.desc, g.kind, value, labels...)
	}
}

func newGauge(name, help string, labels ...string) statusMetric {
	return statusMetric{desc: prometheus.NewDesc("holdfast_"+name, help, labels, nil), kind: prometheus.GaugeValue}
}

func newCounter(name, help string, labels ...string) statusMetric {
	g := newGauge(name, help, labels...)
	g.kind = prometheus.CounterValue
	return g
}

var (
	info = newGauge("node_info", "Always 1; the labels describe this node.", "cluster", "node", "role", "release")
	// upgrading lets a site remind itself of an upgrade that it has forgotten.
	upgrading = newGauge("upgrade_pending", "Whether an upgrade has begun and is not final: 1 or 0.")
	// The verdict and alerts cover the whole cluster, as seen by this node.
	alerts = newGauge("alerts",
		"Conditions that need an administrator, by alert code (see docs/reference/alerts.md).",
		"code", "severity", "volume", "group", "node")
	clientsServed = newGauge("clients_served",
		"Whether all volumes respond to clients: 1 or 0. Absent on a node that cannot reach any other node.")
	groupRuns = newGauge("group_running",
		"Whether this node is running the failover group and its monitors succeed: 1 or 0.", "group")

	diskFree    = newGauge("disk_free_bytes", "Free space on the file system that holds the node's data.")
	diskTotal   = newGauge("disk_size_bytes", "Size of the file system that holds the node's data.")
	usableBytes = newGauge("disk_usable_bytes",
		"Free space left before the first of the node's volumes refuses to grow.")
	fastFree   = newGauge("fast_part_free_bytes", "Free space on the file system of a fast part.", "path")
	fastTotal  = newGauge("fast_part_size_bytes", "Size of the file system of a fast part.", "path")
	fastUsable = newGauge("fast_part_usable_bytes",
		"Free space left on a fast part before the first of its volumes refuses to grow.", "path")
	freeInodes = newGauge("disk_free_inodes",
		"Free inodes on the node's data file system. Absent if the file system allocates inodes on demand.")
	allInodes = newGauge("disk_size_inodes", "Total inodes on the node's data file system.")

	fastFailed = newGauge("fast_part_failed", "Whether a fast part is out of use: 1 or 0.", "path")
	fastMoving = newGauge("fast_part_move_remaining_bytes",
		"What remains to be copied while the volume's log and metadata move to another disk of this node.", "volume")

	serving = newGauge("volume_serving",
		"Whether this node serves the volume's clients: 1 or 0. The sum over all nodes is 1.", "volume")
	waiting = newGauge("volume_waiting_seconds",
		"Age of the oldest request at a stalled leader; 0 if the leader responds normally.", "volume")
	used  = newGauge("volume_used_bytes", "Data that clients have stored in the volume.", "volume")
	limit = newGauge("volume_limit_bytes", "The volume's size limit; 0 means unlimited.", "volume")
	full  = newGauge("volume_full", "Whether the volume refuses to grow because a disk is nearly full: 1 or 0.",
		"volume")
	available = newGauge("volume_available_bytes",
		"What clients can still write, within the disks' reserve and the volume's size. Reported by the leader.",
		"volume")
	clients = newGauge("volume_clients", "Clients known to the leader.", "volume")
	applied = newCounter("volume_applied_entries_total",
		"Entries of the volume's log that this replica has applied.", "volume")
	backlog = newGauge("apply_backlog_entries", "Committed entries that this replica has not applied yet.", "volume")
	lease   = newGauge("lease_remaining_seconds",
		"How long the leader may keep serving without another response from its followers.", "volume")
	electionTimeout = newGauge("election_timeout_seconds",
		"How long the leader must be silent before a failover begins. It grows while nodes are slow.", "volume")

	logBytes = newGauge("log_size_bytes", "Size of the volume's replicated log on this node's disk.", "volume")
	logSync  = newGauge("log_last_sync_seconds", "Duration of the most recent sync of the log to disk.", "volume")

	scrubFinishedAt = newGauge("scrub_finished_timestamp_seconds",
		"When this replica's last complete scrub ended. Absent before the first.", "volume")
	repaired = newCounter("repaired_bytes_total",
		"Damaged file data that this replica has repaired from other replicas.", "volume")
	missingBytes = newGauge("replica_missing_bytes",
		"File data that a replica has yet to receive in a rebuild. Reported by the leader.", "volume", "replica")

	inSync = newGauge("replica_in_sync",
		"Whether a replica has all acknowledged data except the very latest: 1 or 0. Reported by the leader.",
		"volume", "replica")
	lagEntries = newGauge("replica_lag_entries", "Entries that a replica is missing. Reported by the leader.",
		"volume", "replica")
	lagSeconds = newGauge("replica_lag_seconds", "Age of a replica's newest data. Reported by the leader.",
		"volume", "replica")
)

// Describe implements prometheus.Collector. It sends no descriptors because the set of metrics
// depends on the volumes.
func (s *Status) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (s *Status) Collect(to chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), statusTimeout)
	defer cancel()
	emit := emitTo(to)

	own := s.Of(ctx, true /* local */)
	emit(info, 1, own.Cluster, own.Node, own.Role, own.Release)
	emit(upgrading, boolValue(own.Upgrade != nil))
	emitDisk(emit, &own)
	emitFastParts(emit, &own)
	emitFastStates(emit, &own)
	for i := range own.Volumes {
		emitVolume(emit, &own.Volumes[i])
	}

	all := s.Of(ctx, false /* local */)
	for _, group := range all.Groups {
		runsHere := group.State == api.GroupRunning && group.Node == own.Node
		emit(groupRuns, boolValue(runsHere), group.Name)
	}
	emitAlerts(emit, all)
	emitScarcity(emit, &all)
}

// emitFastStates emits whether the node's fast parts work, and how far its moves have come.
func emitFastStates(emit emitFunc, own *api.Status) {
	self := own.NodeNamed(own.Node)
	if self == nil {
		return
	}

	seen := map[string]bool{} // disks may share a fast part
	for _, disk := range self.Disks {
		if disk.Fast != nil && !seen[disk.Fast.Path] {
			seen[disk.Fast.Path] = true
			emit(fastFailed, boolValue(disk.Fast.Failed), disk.Fast.Path)
		}
		for _, move := range disk.Moves {
			emit(fastMoving, float64(move.TotalBytes-move.DoneBytes), move.Volume)
		}
	}
}

// emitDisk emits the metrics of the file system that holds the node's data directory.
func emitDisk(emit emitFunc, own *api.Status) {
	emit(diskFree, float64(own.DiskFreeBytes))
	emit(diskTotal, float64(own.DiskTotalBytes))

	// The volume with the largest reserve is the first that refuses to grow.
	var reserve uint64
	for i := range own.Volumes {
		volume := &own.Volumes[i]
		inDataDir := volume.DiskOn(own.Node) == "" && volume.Group == ""
		if inDataDir {
			reserve = max(reserve, volume.Space.ReserveBytes)
		}
	}
	emit(usableBytes, float64(own.DiskFreeBytes-min(own.DiskFreeBytes, reserve)))

	// A file system that allocates inodes on demand reports a total of 0.
	var stats unix.Statfs_t
	if err := unix.Statfs(own.Data, &stats); err == nil && stats.Files > 0 {
		emit(freeInodes, float64(stats.Ffree))
		emit(allInodes, float64(stats.Files))
	}
}

// emitFastParts emits the metrics of each fast part once, although several disks may share it.
func emitFastParts(emit emitFunc, own *api.Status) {
	self := own.NodeNamed(own.Node)
	if self == nil {
		return
	}

	parts := map[string]*api.FastStatus{}
	reserves := map[string]uint64{}
	for _, disk := range self.Disks {
		if disk.Fast == nil || disk.Fast.Failed {
			continue
		}

		path := disk.Fast.Path
		parts[path] = disk.Fast
		for i := range own.Volumes {
			if volume := &own.Volumes[i]; volume.DiskOn(own.Node) == disk.Name && volume.Space.Fast != nil {
				reserves[path] = max(reserves[path], volume.Space.Fast.ReserveBytes)
			}
		}
	}

	for path, part := range parts {
		emit(fastFree, float64(part.FreeBytes), path)
		emit(fastTotal, float64(part.TotalBytes), path)
		emit(fastUsable, float64(part.FreeBytes-min(part.FreeBytes, reserves[path])), path)
	}
}

// emitAlerts emits the cluster's alerts, and whether all of its volumes are served.
func emitAlerts(emit emitFunc, all api.Status) {
	// Prometheus allows one value for each set of labels, so alerts with equal labels are counted.
	type key struct{ code, severity, volume, group, node string }
	count := make(map[key]int)
	for _, alert := range all.Alerts {
		labels := key{
			code:     alert.Code,
			severity: string(alert.Severity),
			volume:   alert.Volume,
			group:    alert.Group,
			node:     alert.Node,
		}
		count[labels]++
	}
	for labels, n := range count {
		emit(alerts, float64(n), labels.code, labels.severity, labels.volume, labels.group, labels.node)
	}

	// A node without contact to the cluster cannot tell whether the others serve the clients.
	if all.Verdict.Severity == api.SeverityCutOff || all.Verdict.Severity == api.SeverityRemoved {
		return
	}
	allServed := true
	for i := range all.Volumes {
		if all.Volumes[i].Down {
			allServed = false
		}
	}
	emit(clientsServed, boolValue(allServed))
}

// emitVolume emits the metrics of this node's replica and, if it serves, those of the whole volume.
func emitVolume(emit emitFunc, volume *api.VolumeStatus) {
	emit(serving, boolValue(volume.Serving), volume.Name)
	emit(applied, float64(volume.Raft.Applied), volume.Name)
	emit(backlog, float64(volume.Raft.Commit-min(volume.Raft.Commit, volume.Raft.Applied)), volume.Name)
	emit(logBytes, float64(volume.Raft.Log.Bytes), volume.Name)
	emit(logSync, float64(volume.Raft.Log.LastSyncUS)/1e6, volume.Name)

	for _, scrub := range volume.Scrubs {
		emit(repaired, float64(scrub.RepairedBytes), volume.Name)
		if !scrub.Finished.IsZero() {
			emit(scrubFinishedAt, float64(scrub.Finished.Unix()), volume.Name)
		}
	}

	if !volume.Serving {
		return
	}
	emitOffsite(emit, volume)
	emit(lease, float64(volume.Raft.LeaseMS)/1e3, volume.Name)
	emit(electionTimeout, volume.ElectionTimeout.Seconds(), volume.Name)
	emit(waiting, volume.WaitingFor.Seconds(), volume.Name)
	emit(used, float64(volume.UsedBytes), volume.Name)
	emit(limit, float64(volume.SizeBytes), volume.Name)
	emit(clients, float64(volume.ClientCount), volume.Name)
	emit(full, boolValue(volume.Space.Full), volume.Name)
	if bytes := volume.Space.AvailableBytes; bytes != nil {
		emit(available, float64(*bytes), volume.Name)
	}
	emitDatasets(emit, volume.Name, volume.Datasets)

	for _, replica := range volume.Replicas {
		if replica.Witness {
			continue
		}
		emit(inSync, boolValue(replica.InSync), volume.Name, replica.Node)
		emit(missingBytes, float64(replica.MissingBytes), volume.Name, replica.Node)
		emit(lagEntries, float64(replica.Lag), volume.Name, replica.Node)
		emit(lagSeconds, replica.Behind.Seconds(), volume.Name, replica.Node)
	}
}

func boolValue(is bool) float64 {
	if is {
		return 1
	}
	return 0
}
