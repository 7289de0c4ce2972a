package metrics

import (
	"context"
	"io"
	"log/slog"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"holdfast/client/api"
	"holdfast/internal/base/resources"
)

// sample returns the status of node a, with what only the other nodes know unless local is set.
func sample(_ context.Context, local bool) api.Status {
	status := api.Status{
		Cluster: "office", Node: "a", Role: "data", Release: "0.2.0", DiskFreeBytes: 5, DiskTotalBytes: 9, Data: "/",
		Nodes: []api.NodeStatus{{Name: "a", Resources: &api.ResourceStatus{Scarce: api.ResourceDisk}}},
		Volumes: []api.VolumeStatus{
			{
				Name:        "main",
				Serving:     true,
				UsedBytes:   7,
				ClientCount: 4,
				Scrubs:      []api.ScrubStatus{{}},
				Replicas: []api.ReplicaStatus{
					{Node: "b", InSync: true, Lag: 3, Behind: time.Second},
					{Node: "w", Witness: true},
				},
			},
			{Name: "other", UsedBytes: 8},
		},
	}

	// Two disks share a fast part.
	fast := &api.FastStatus{Path: "/ssd", FreeBytes: 3, TotalBytes: 4}
	status.Nodes[0].Disks = []api.DiskStatus{{Fast: fast}, {Name: "bulk", Fast: fast}}

	if !local {
		status.Volumes[1].Down = true
		status.Groups = []api.GroupStatus{
			{Name: "web", Node: "a", State: api.GroupRunning},
			{Name: "mail", Node: "b", State: api.GroupRunning},
		}
		status.Alerts = []api.Alert{
			{Code: "volume-down", Severity: "down", Volume: "other"},
			{Code: "disk-slow", Node: "b"},
			{Code: "disk-slow", Node: "b"},
		}
	}
	return status
}

// sampleHandler returns the counters of a handler for the sample, and a function that scrapes it.
func sampleHandler() (*Clients, func() string) {
	clients := NewClients(func(Protocol, uint32) string { return "WRITE" })
	clients.RegisterVolume("main").Takeovers.Observe(300 * time.Millisecond)
	clients.RegisterVolume("other")

	machine := &Resources{
		Kernel:  func() resources.Sample { return resources.Sample{Memory: resources.Memory{Machine: 9, Max: 4}} },
		Stalled: func() time.Duration { return 3 * time.Second },
	}
	handler := Handler(slog.New(slog.DiscardHandler), clients, machine, &Status{Of: sample})
	return clients, func() string {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
		text, _ := io.ReadAll(w.Result().Body)
		return string(text)
	}
}

func TestMetrics(t *testing.T) {
	clients, scrape := sampleHandler()
	clients.CountAnswered(NFS4, 38, 2*time.Millisecond, "")
	clients.CountAnswered(NFS4, 38, 2*time.Millisecond, "NFS4ERR_DELAY")
	clients.CountAnswered(NFS3, 7, 2*time.Second, "")
	clients.CountDropped()

	text := scrape()
	for _, want := range []string{
		`holdfast_nfs_operation_duration_seconds_bucket{operation="WRITE",protocol="nfs4",le="0.0025"} 2`,
		`holdfast_nfs_operation_duration_seconds_count{operation="WRITE",protocol="nfs3"} 1`,
		`holdfast_nfs_errors_total{operation="WRITE",protocol="nfs4",status="NFS4ERR_DELAY"} 1`,
		`holdfast_nfs_dropped_requests_total 1`,
		`holdfast_takeover_duration_seconds_bucket{volume="main",le="0.5"} 1`,
		`holdfast_node_info{cluster="office",node="a",release="0.2.0",role="data"} 1`,
		`holdfast_volume_serving{volume="main"} 1`,
		`holdfast_volume_serving{volume="other"} 0`,
		`holdfast_volume_used_bytes{volume="main"} 7`,
		`holdfast_replica_lag_entries{replica="b",volume="main"} 3`,
		`holdfast_alerts{code="disk-slow",group="",node="b",severity="",volume=""} 2`,
		`holdfast_clients_served 0`,
		`holdfast_volume_clients{volume="main"} 4`,
		`holdfast_group_running{group="web"} 1`,
		`holdfast_group_running{group="mail"} 0`,
		`holdfast_resource_scarce{resource="disk"} 1`,
		`holdfast_resource_scarce{resource="cpu"} 0`,
		`holdfast_stalled_seconds_total 3`,
		`holdfast_memory_limit_bytes 4`,
		`process_resident_memory_bytes`,
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the metrics lack the line %s", want)
		}
	}

	for _, unwanted := range []string{`holdfast_volume_used_bytes{volume="other"}`, `replica="w"`} {
		if strings.Contains(text, unwanted) {
			t.Errorf("the metrics have %s, want no such series", unwanted)
		}
	}

	problems, err := promlint.New(strings.NewReader(text)).Lint()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		t.Errorf("promlint rejects the metric %s: %s", p.Metric, p.Text)
	}
}

// TestVolumeOfSameName covers a node that opens a new volume before it closes the old volume of the
// same name.
func TestVolumeOfSameName(t *testing.T) {
	clients, scrape := sampleHandler()
	old := clients.RegisterVolume("v")
	next := clients.RegisterVolume("v")
	old.Read.Add(1)
	next.Read.Add(2)

	clients.Forget(old)
	if !strings.Contains(scrape(), `holdfast_volume_read_bytes_total{volume="v"} 2`) {
		t.Error("after the old volume is forgotten, the metrics lack the 2 bytes read from the new one")
	}

	clients.Forget(next)
	if strings.Contains(scrape(), `volume="v"`) {
		t.Error("after both volumes are forgotten, the metrics still name volume v")
	}
}

func BenchmarkAnswered(b *testing.B) {
	clients, _ := sampleHandler()
	b.ReportAllocs()
	for b.Loop() {
		clients.CountAnswered(NFS4, 38, time.Millisecond, "")
	}
}

// TestRules checks that the Prometheus rules refer only to existing metrics.
func TestRules(t *testing.T) {
	clients, scrape := sampleHandler()
	clients.CountAnswered(NFS4, 38, time.Millisecond, "")
	text := scrape()

	rules, err := os.ReadFile("../../../deploy/prometheus/rules.yaml")
	if err != nil {
		t.Fatal(err)
	}
	names := regexp.MustCompile(`holdfast_\w+`).FindAllString(string(rules), -1)
	if len(names) < 5 {
		t.Errorf("the rules name the metrics %q, want at least 5", names)
	}

	for _, name := range names {
		if !strings.Contains(text, "\n"+name+"{") && !strings.Contains(text, "\n"+name+" ") {
			t.Errorf("the rules name the metric %s, which is not exported", name)
		}
	}
}

// TestCutOff checks that a node that cannot reach any other node does not report that clients are
// served.
func TestCutOff(t *testing.T) {
	status := &Status{Of: func(ctx context.Context, _ bool) api.Status {
		s := sample(ctx, true /* local */)
		s.Verdict.Severity = api.SeverityCutOff
		return s
	}}

	figures := make(chan prometheus.Metric, 100)
	status.Collect(figures)
	close(figures)

	for m := range figures {
		if strings.Contains(m.Desc().String(), "clients_served") {
			t.Error("a node that is cut off exports clients_served, want it omitted")
		}
	}
}
