package metrics

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"

	"holdfast/client/api"
)

// statusTimeout limits the wait for other nodes, so that a failed node does not make the scrape
// fail.
const statusTimeout = 4 * time.Second

// Status exports the data of `holdfast status`, collected at each scrape.
type Status struct {
	// Of returns the status of the whole cluster or, if local is set, of just this node.
	Of func(ctx context.Context, local bool) api.Status
}

// gauge describes a metric derived from the status.
type gauge struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
}

func newGauge(name, help string, labels ...string) gauge {
	return gauge{prometheus.NewDesc("holdfast_"+name, help, labels, nil), prometheus.GaugeValue}
}

func newCounter(name, help string, labels ...string) gauge {
	g := newGauge(name, help, labels...)
	g.kind = prometheus.CounterValue
	return g
}

var (
	info = newGauge("node_info", "Always 1; the labels describe this node.", "cluster", "node", "role", "release")
	// upgrading lets a site remind itself of an upgrade that it has forgotten.
	upgrading = newGauge("upgrade_pending", "Whether an upgrade has begun and is not final: 1 or 0.")
	// The verdict and alerts cover the whole cluster, as seen by this node.
	alerts    = newGauge("alerts", "Conditions that need an administrator, by alert code (see docs/reference/alerts.md).", "code", "severity", "volume", "group", "node")
	served    = newGauge("clients_served", "Whether all volumes respond to clients: 1 or 0. Absent on a node that cannot reach any other node.")
	groupRuns = newGauge("group_running", "Whether this node is running the failover group and its monitors succeed: 1 or 0.", "group")

	diskFree  = newGauge("disk_free_bytes", "Free space on the file system that holds the node's data.")
	diskTotal = newGauge("disk_size_bytes", "Size of the file system that holds the node's data.")
	usable    = newGauge("disk_usable_bytes", "Free space left before the first of the node's volumes refuses to grow.")
	inodes    = newGauge("disk_free_inodes", "Free inodes on the node's data file system. Absent if the file system allocates inodes on demand.")
	allInodes = newGauge("disk_size_inodes", "Total inodes on the node's data file system.")

	serving = newGauge("volume_serving", "Whether this node serves the volume's clients: 1 or 0. The sum over all nodes is 1.", "volume")
	waiting = newGauge("volume_waiting_seconds", "Age of the oldest request at a stalled leader; 0 if the leader responds normally.", "volume")
	used    = newGauge("volume_used_bytes", "Data that clients have stored in the volume.", "volume")
	limit   = newGauge("volume_limit_bytes", "The volume's size limit; 0 means unlimited.", "volume")
	full    = newGauge("volume_full", "Whether the volume refuses to grow because a disk is nearly full: 1 or 0.", "volume")
	clients = newGauge("volume_clients", "Clients known to the leader.", "volume")
	applied = newCounter("volume_applied_entries_total", "Entries of the volume's log that this replica has applied.", "volume")
	backlog = newGauge("apply_backlog_entries", "Committed entries that this replica has not applied yet.", "volume")
	lease   = newGauge("lease_remaining_seconds", "How long the leader may keep serving without another response from its followers.", "volume")

	logBytes = newGauge("log_size_bytes", "Size of the volume's replicated log on this node's disk.", "volume")
	logSync  = newGauge("log_last_sync_seconds", "Duration of the most recent sync of the log to disk.", "volume")

	scrubbed = newGauge("scrub_finished_timestamp_seconds", "When this replica's last complete scrub ended. Absent before the first.", "volume")
	repaired = newCounter("repaired_bytes_total", "Damaged file data that this replica has repaired from other replicas.", "volume")
	missing  = newGauge("replica_missing_bytes", "File data that a replica has yet to receive in a rebuild. Reported by the leader.", "volume", "replica")

	inSync = newGauge("replica_in_sync", "Whether a replica has all acknowledged data except the very latest: 1 or 0. Reported by the leader.", "volume", "replica")
	lag    = newGauge("replica_lag_entries", "Entries that a replica is missing. Reported by the leader.", "volume", "replica")
	behind = newGauge("replica_lag_seconds", "Age of a replica's newest data. Reported by the leader.", "volume", "replica")
)

// Describe implements prometheus.Collector. It sends no descriptors because the set of metrics
// depends on the volumes.
func (s *Status) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (s *Status) Collect(to chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), statusTimeout)
	defer cancel()
	emit := func(g gauge, value float64, labels ...string) {
		to <- prometheus.MustNewConstMetric(g.desc, g.kind, value, labels...)
	}
	own := s.Of(ctx, true)
	emit(info, 1, own.Cluster, own.Node, own.Role, own.Release)
	emit(upgrading, boolValue(own.Upgrade != nil))
	emit(diskFree, float64(own.DiskFreeBytes))
	emit(diskTotal, float64(own.DiskTotalBytes))
	reserve := uint64(0)
	for i := range own.Volumes {
		if v := &own.Volumes[i]; v.Disk == "" && v.Group == "" {
			reserve = max(reserve, v.Space.ReserveBytes)
		}
	}
	emit(usable, float64(own.DiskFreeBytes-min(own.DiskFreeBytes, reserve)))
	var fs unix.Statfs_t
	if unix.Statfs(own.Data, &fs) == nil && fs.Files > 0 {
		emit(inodes, float64(fs.Ffree))
		emit(allInodes, float64(fs.Files))
	}
	for i := range own.Volumes {
		emitVolume(emit, &own.Volumes[i])
	}
	all := s.Of(ctx, false)
	for _, g := range all.Groups {
		emit(groupRuns, boolValue(g.State == api.GroupRunning && g.Node == own.Node), g.Name)
	}
	emitAlerts(emit, all)
}

func emitAlerts(emit func(g gauge, value float64, labels ...string), all api.Status) {
	type key struct{ code, severity, volume, group, node string }
	count := make(map[key]int)
	for _, a := range all.Alerts {
		count[key{a.Code, string(a.Severity), a.Volume, a.Group, a.Node}]++
	}
	for k, n := range count {
		emit(alerts, float64(n), k.code, k.severity, k.volume, k.group, k.node)
	}
	if all.Verdict.Severity == api.SeverityCutOff || all.Verdict.Severity == api.SeverityRemoved {
		return
	}
	answered := true
	for i := range all.Volumes {
		answered = answered && !all.Volumes[i].Down
	}
	emit(served, boolValue(answered))
}

func emitVolume(emit func(g gauge, value float64, labels ...string), v *api.VolumeStatus) {
	emit(serving, boolValue(v.Serving), v.Name)
	emit(applied, float64(v.Raft.Applied), v.Name)
	emit(backlog, float64(v.Raft.Commit-min(v.Raft.Commit, v.Raft.Applied)), v.Name)
	emit(logBytes, float64(v.Raft.Log.Bytes), v.Name)
	emit(logSync, float64(v.Raft.Log.LastSyncUS)/1e6, v.Name)
	for _, s := range v.Scrubs {
		emit(repaired, float64(s.RepairedBytes), v.Name)
		if !s.Finished.IsZero() {
			emit(scrubbed, float64(s.Finished.Unix()), v.Name)
		}
	}
	if !v.Serving {
		return
	}
	emitOffsite(emit, v)
	emit(lease, float64(v.Raft.LeaseMS)/1e3, v.Name)
	emit(waiting, v.WaitingFor.Seconds(), v.Name)
	emit(used, float64(v.UsedBytes), v.Name)
	emit(limit, float64(v.SizeBytes), v.Name)
	emit(clients, float64(len(v.Clients)), v.Name)
	emit(full, boolValue(v.Space.Full), v.Name)
	emitDatasets(emit, v.Name, v.Datasets)
	for _, r := range v.Replicas {
		if r.Witness {
			continue
		}
		emit(inSync, boolValue(r.InSync), v.Name, r.Node)
		emit(missing, float64(r.MissingBytes), v.Name, r.Node)
		emit(lag, float64(r.Lag), v.Name, r.Node)
		emit(behind, r.Behind.Seconds(), v.Name, r.Node)
	}
}

func boolValue(is bool) float64 {
	if is {
		return 1
	}
	return 0
}
