package metrics

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"

	"holdfast/internal/admin/api"
)

// statusTimeout is for the answers of other nodes: a scrape is not to fail with one of them.
const statusTimeout = 4 * time.Second

// Status gives what `holdfast status` knows, as it is at each scrape.
type Status struct {
	// Of returns the status of this node alone, or that of the cluster.
	Of func(ctx context.Context, local bool) api.Status
}

// gauge describes a figure that is taken from the status.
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
	info = newGauge("node_info", "One, with what this node is.", "cluster", "node", "role", "release")
	// Verdict and alerts are of the whole cluster, as this node sees it.
	alerts    = newGauge("alerts", "One for each thing that wants a person, by its code (see the book's list).", "code", "severity", "volume", "group", "node")
	served    = newGauge("clients_served", "Whether clients of all volumes get answers: 1 or 0. A node that reaches no other cannot tell, and has no figure.")
	groupRuns = newGauge("group_running", "Whether this node runs the failover group, and its monitors succeed: 1 or 0.", "group")

	diskFree  = newGauge("disk_free_bytes", "Free space of the file system with the node's data.")
	diskTotal = newGauge("disk_size_bytes", "Size of that file system.")
	usable    = newGauge("disk_usable_bytes", "Free space until the first of the node's volumes refuses growth.")
	inodes    = newGauge("disk_free_inodes", "Inodes that it has left; some file systems make them as they go and have no figure.")
	allInodes = newGauge("disk_size_inodes", "Inodes that it has in all.")

	serving = newGauge("volume_serving", "Whether this node serves the volume's clients: 1 or 0. The sum over all nodes is 1.", "volume")
	waiting = newGauge("volume_waiting_seconds", "How long the oldest request has waited at a leader that does not answer as it should; 0 if it does.", "volume")
	used    = newGauge("volume_used_bytes", "What clients have stored.", "volume")
	limit   = newGauge("volume_limit_bytes", "How much they may store; 0 is no limit.", "volume")
	full    = newGauge("volume_full", "Whether growth is refused, as a disk is nearly full: 1 or 0.", "volume")
	clients = newGauge("volume_clients", "Clients that the leader knows.", "volume")
	applied = newCounter("volume_applied_entries_total", "Entries of the volume's log that this replica has applied.", "volume")
	backlog = newGauge("apply_backlog_entries", "Entries that are committed, and that this replica has yet to apply.", "volume")
	lease   = newGauge("lease_remaining_seconds", "For how long the leader may serve without another answer of its followers.", "volume")

	logBytes = newGauge("log_size_bytes", "What the volume's replicated log takes on this node's disk.", "volume")
	logSync  = newGauge("log_last_sync_seconds", "How long the disk took the last time to make the log durable.", "volume")

	inSync = newGauge("replica_in_sync", "Whether a replica has all that is acknowledged, but for the last moment: 1 or 0. The leader tells.", "volume", "replica")
	lag    = newGauge("replica_lag_entries", "Entries that a replica lacks. The leader tells.", "volume", "replica")
	behind = newGauge("replica_lag_seconds", "How old the newest data is that a replica has. The leader tells.", "volume", "replica")
)

// Describe implements prometheus.Collector. What there is depends on the volumes, so nothing is
// promised.
func (s *Status) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (s *Status) Collect(to chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), statusTimeout)
	defer cancel()
	tell := func(g gauge, value float64, labels ...string) {
		to <- prometheus.MustNewConstMetric(g.desc, g.kind, value, labels...)
	}
	own := s.Of(ctx, true)
	tell(info, 1, own.Cluster, own.Node, own.Role, own.Release)
	tell(diskFree, float64(own.DiskFreeBytes))
	tell(diskTotal, float64(own.DiskTotalBytes))
	reserve := uint64(0)
	for i := range own.Volumes {
		reserve = max(reserve, own.Volumes[i].Space.ReserveBytes)
	}
	tell(usable, float64(own.DiskFreeBytes-min(own.DiskFreeBytes, reserve)))
	var fs unix.Statfs_t
	if unix.Statfs(own.Data, &fs) == nil && fs.Files > 0 {
		tell(inodes, float64(fs.Ffree))
		tell(allInodes, float64(fs.Files))
	}
	for i := range own.Volumes {
		tellVolume(tell, &own.Volumes[i])
	}
	all := s.Of(ctx, false)
	for _, g := range all.Groups {
		tell(groupRuns, one(g.State == api.GroupRuns && g.Node == own.Node), g.Name)
	}
	tellAlerts(tell, all)
}

func tellAlerts(tell func(g gauge, value float64, labels ...string), all api.Status) {
	type key struct{ code, severity, volume, group, node string }
	count := make(map[key]int)
	for _, a := range all.Alerts {
		count[key{a.Code, string(a.Severity), a.Volume, a.Group, a.Node}]++
	}
	for k, n := range count {
		tell(alerts, float64(n), k.code, k.severity, k.volume, k.group, k.node)
	}
	if all.Verdict.Severity == api.SeverityCutOff || all.Verdict.Severity == api.SeverityRemoved {
		return
	}
	answered := true
	for i := range all.Volumes {
		answered = answered && !all.Volumes[i].Down
	}
	tell(served, one(answered))
}

func tellVolume(tell func(g gauge, value float64, labels ...string), v *api.VolumeStatus) {
	tell(serving, one(v.Serving), v.Name)
	tell(applied, float64(v.Applied), v.Name)
	tell(backlog, float64(v.Commit-min(v.Commit, v.Applied)), v.Name)
	tell(logBytes, float64(v.Log.Bytes), v.Name)
	tell(logSync, float64(v.Log.LastSyncUS)/1e6, v.Name)
	if !v.Serving {
		return
	}
	tell(lease, float64(v.LeaseMS)/1e3, v.Name)
	tell(waiting, v.Waiting.Seconds(), v.Name)
	tell(used, float64(v.UsedBytes), v.Name)
	tell(limit, float64(v.SizeBytes), v.Name)
	tell(clients, float64(len(v.Clients)), v.Name)
	tell(full, one(v.Space.Full), v.Name)
	for _, r := range v.Replicas {
		if r.Witness {
			continue
		}
		tell(inSync, one(r.InSync), v.Name, r.Node)
		tell(lag, float64(r.Lag), v.Name, r.Node)
		tell(behind, r.Behind.Seconds(), v.Name, r.Node)
	}
}

func one(is bool) float64 {
	if is {
		return 1
	}
	return 0
}
