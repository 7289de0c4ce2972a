//go:build browser

package browser

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/login"
	"holdfast/internal/admin/report"
	"holdfast/internal/admin/web"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/network/identity"
)

// largeStatus describes five nodes, of which one is dead, with 100 volumes and a failover group.
func largeStatus() api.Status {
	status := api.Status{
		Cluster:       "large",
		Node:          "nfs-1",
		ID:            1,
		ClusterLeader: "nfs-1",
		Time:          time.Now(),
		Quorum:        api.Quorum{Serving: true, Majority: 3},
	}

	states := []api.NodeState{api.NodeSelf, api.NodeAnswers, api.NodeAnswers, api.NodeAnswers, api.NodeSilent}
	for i, zone := range []string{"east", "east", "north", "west", "west"} {
		node := api.NodeStatus{
			Name:  fmt.Sprint("nfs-", i+1),
			ID:    uint64(i + 1),
			Role:  "data",
			Peer:  fmt.Sprintf("10.0.0.%d:7420", 11+i),
			Zone:  zone,
			State: states[i],
		}
		node.Disks = []api.DiskStatus{{Path: "/var/lib/holdfast", FreeBytes: 9 << 40, TotalBytes: 16 << 40}}
		node.Disks[0].Forecast = &api.Forecast{BytesPerDay: 100 << 30, FullIn: 92 * 24 * time.Hour}
		status.Nodes = append(status.Nodes, node)
		status.Quorum.Voters = append(status.Quorum.Voters, api.VoterStatus{
			Node:  node.Name,
			ID:    node.ID,
			State: node.State,
		})
	}

	for i := range 100 {
		volume := api.VolumeStatus{
			Name:        fmt.Sprintf("department-%02d", i),
			Address:     fmt.Sprintf("10.0.0.%d:2049", 100+i),
			Role:        "leader",
			Serving:     true,
			Safety:      api.SafetyFull,
			Copies:      3,
			UsedBytes:   uint64(i+1) << 33,
			ClientCount: 100,
			Exports:     []string{"/data"},
			Space:       api.SpaceStatus{FreeBytes: 9 << 40, TotalBytes: 16 << 40},
		}

		// Each volume has a copy in each zone. Half of the copies in the west are on the dead node.
		east := status.Nodes[i%2]
		north := status.Nodes[2]
		west := status.Nodes[3+i/2%2]
		for _, node := range []api.NodeStatus{east, north, west} {
			up := node.State != api.NodeSilent
			volume.Members = append(volume.Members, node.Name)
			volume.Replicas = append(volume.Replicas, api.ReplicaStatus{Node: node.Name, Active: up, InSync: up})
			if !up {
				volume.Safety = api.SafetyNone
			}
		}

		volume.Leader = volume.Members[0]
		volume.Replicas[0].Role = "leader"
		status.Volumes = append(status.Volumes, volume)
	}

	rebuilt := &status.Volumes[0]
	rebuilt.Safety = api.SafetyNone
	rebuilt.Scrubs = []api.ScrubStatus{{Node: "nfs-1", Running: true, ReadBytes: 2 << 30}}
	rebuilt.Replicas[1] = api.ReplicaStatus{
		Node:         "nfs-3",
		Active:       true,
		FullCopy:     true,
		SentBytes:    3 << 30,
		MissingBytes: 5 << 30,
		Rate:         100 << 20,
		Remaining:    51,
	}
	rebuilt.Backups = []api.BackupStatus{
		{Name: "nightly", Location: "s3://backups/00", JobState: api.JobState{Error: "wrong key", MaxAge: time.Hour}},
	}
	rebuilt.Mirrors = []api.MirrorStatus{
		{
			Export:   "/data",
			ReadOnly: true,
			JobState: api.JobState{Newest: status.Time, Age: 40 * time.Second, MaxAge: time.Hour},
		},
	}

	status.Groups = []api.GroupStatus{{
		Name:          "database",
		State:         api.GroupRunning,
		Node:          "nfs-2",
		Since:         status.Time,
		Guard:         api.GuardWatchdog,
		Nodes:         []string{"nfs-2", "nfs-4"},
		EligibleNodes: []string{"nfs-2", "nfs-4"},
		Resources:     []string{"drbd r0", "filesystem /srv/db", "systemd postgresql", "address 10.0.0.60/24"},
		DRBD: []api.DRBDStatus{
			{
				Resource:    "r0",
				Node:        "nfs-4",
				Role:        "Secondary",
				Disk:        "Inconsistent",
				Replication: "SyncTarget",
				Percent:     42,
			},
		},
	}}

	alert.Fill(&status)
	status.Upgrade = &api.Upgrade{ClusterVersion: 17}
	status.Tolerance = report.Tolerance(&status)
	return status
}

// largeRoutes serves largeStatus, with 10,000 clients and exports, and an hour of history.
func largeRoutes(t *testing.T) []apiserver.Route {
	status := largeStatus()
	full := largeStatus()
	crowded := &full.Volumes[0]
	spec := config.NewVolume(crowded.Name)
	spec.Backups = []config.Backup{{Name: "nightly", Repository: config.Repository{Location: "s3://backups/00"}}}
	spec.Mirrors = []config.Mirror{{Export: "/data", Accept: "paris"}}

	var datasets []api.Dataset
	for i := range uint64(10_000) {
		crowded.Clients = append(crowded.Clients, api.ClientStatus{
			ID:      fmt.Sprint(i),
			Owner:   fmt.Sprint("Linux NFSv4.2 host-", i),
			Address: fmt.Sprintf("10.1.%d.%d", i/250, i%250),
		})

		export := config.NewExport(fmt.Sprint("/home/", i))
		export.Clients = []config.Client{{Match: "10.1.0.0/16", Options: []string{"rw"}}}
		spec.Exports = append(spec.Exports, export)
		datasets = append(datasets, api.Dataset{
			Path:     export.Path,
			Exported: true,
			Used:     api.Usage{Bytes: i << 20, Files: i},
			Limit:    api.Usage{Bytes: 10 << 30},
		})
	}
	spec.Complete()

	var events []event.Event
	for i := range 1000 {
		events = append(events, event.Event{
			Seq:    uint64(i),
			Time:   status.Time.Add(time.Duration(i-1000) * 10 * time.Minute),
			Kind:   event.Config,
			Volume: status.Volumes[i%100].Name,
			By:     "root",
			Text:   fmt.Sprint("change number ", i),
		})
	}

	history := api.History{Step: 10 * time.Second}
	for i := range 360 {
		if inGap := i/10 == 20; inGap {
			continue
		}
		load := float64(400 + i*7%90)
		history.Points = append(history.Points, api.HistoryPoint{
			Time:      status.Time.Add(time.Duration(i-359) * history.Step),
			P50:       time.Duration(load * 2e3),
			P95:       time.Duration(load * 9e3),
			P99:       time.Duration(load * 2e4),
			UsedBytes: 7<<30 + uint64(i)<<21,
			Load: api.Load{
				Ops:          load,
				ReadBytes:    load * 3e5,
				WrittenBytes: load * 1e5,
				Latency:      time.Duration(load * 4e3),
			},
		})
	}

	failover := api.Failover{
		Time:   status.Time.Add(-26 * time.Minute),
		Volume: crowded.Name,
		From:   "nfs-5",
		To:     "nfs-1",
		Cause:  "node nfs-5 is not responding",
		Outage: time.Second,
		Phases: []api.FailoverPhase{{Name: "detection", Took: 7e8}, {Name: "election", Took: 3e8}},
	}

	return []apiserver.Route{
		apiserver.Handle(api.OpStatus, func(_ context.Context, options api.StatusOptions) (api.Status, error) {
			if options.Brief {
				return status, nil
			}
			return full, nil
		}),
		constant(api.OpOpenAPI, descriptionWithNewSetting(t)),
		constant(api.OpConfig, api.Config{Spec: config.Spec{Volumes: []config.VolumeSpec{spec}}}),
		constant(api.OpFinalizeUpgrade, api.Finalized{PreviousVersion: 16, ClusterVersion: 17}),
		apiserver.Handle(api.OpEvents, func(_ context.Context, options api.EventOptions) ([]event.Event, error) {
			return options.Select(events), nil
		}),
		constant(api.OpTop, api.Top{Window: 10 * time.Second}),
		constant(api.OpFailovers, []api.Failover{failover}),
		constant(api.OpDatasets, datasets),
		constant(api.OpVolumeHistory, history),
		apiserver.Handle(api.OpWhatIf, func(_ context.Context, o api.WhatIfOptions) (api.WhatIf, error) {
			return report.WhatIf(&status, o.Without), nil
		}),
	}
}

// descriptionWithNewSetting returns the OpenAPI description with a setting of volumes that no
// script knows.
func descriptionWithNewSetting(t *testing.T) json.RawMessage {
	text, err := os.ReadFile("../../internal/admin/publicapi/openapi.json")
	if err != nil {
		t.Fatal(err)
	}

	const neighbor = `"scrub_rate": {`
	const added = `"idle_policy": {"type": "string", "description": "What to do with idle clients.",
		"x-setting": {"enum": "keep,close", "default": "keep"}},`
	return bytes.Replace(text, []byte(neighbor), []byte(added+neighbor), 1)
}

// timeSearch is a script that returns how many milliseconds the page takes to react to a search.
const timeSearch = `
const input = document.querySelector("input[type=search]");
const start = performance.now();
input.value = "9876";
input.dispatchEvent(new Event("input"));
await new Promise(done => requestAnimationFrame(() => setTimeout(done)));
return performance.now() - start`

func constant[O, T any](op api.Op[O, T], v T) apiserver.Route {
	return apiserver.Handle(op, func(context.Context, O) (T, error) { return v, nil })
}

// TestLargeCluster shows the page more than fits on this machine, and measures the first view.
func TestLargeCluster(t *testing.T) {
	browser := Start(t, Host{})
	ca, err := identity.NewCA("large", identity.NewClusterID(), time.Now())
	if err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(listener.Addr().String())

	key := identity.NewClusterKey()
	server := web.New(web.Config{
		Login: login.New(cluster.FixedKey(key), func() *cluster.State { return &cluster.State{} }),
		Port:  port,
		Log:   slog.New(slog.DiscardHandler),
		Certificates: &web.Certificates{
			Names: []string{"127.0.0.1"},
			Sign:  func(names []string) (*tls.Certificate, error) { return ca.WebCertificate(key, names, time.Now()) },
		},
	})

	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(t.Context(), listener, largeRoutes(t)) })
	t.Cleanup(serving.Wait)
	link, err := server.Link(apiserver.Caller{Name: "root"}, cluster.UserAdministrator)
	if err != nil {
		t.Fatal(err)
	}

	browser.Open(link.URL)
	browser.Await("main",
		`AT RISK\s+51 volumes are.*10,000 clients.*affects 50 volumes.*Showing 12 of 101.*change number 999`)

	// The page's periodic refreshes are left out, because their number depends on the time taken.
	var first struct{ Bytes, MS float64 }
	browser.Eval(`
		const all = [...performance.getEntriesByType("navigation"), ...performance.getEntriesByType("resource")];
		const status = all.find(e => e.name.includes("/v1/status"));
		const path = e => new URL(e.name).pathname;
		const isRefresh = e => e.startTime > status.responseEnd && all.find(other => path(other) === path(e)) !== e;
		const view = all.filter(e => !isRefresh(e));
		return {Bytes: view.reduce((sum, e) => sum + e.transferSize, 0), MS: status.responseEnd}`, &first)
	t.Logf("| the first view took %.0f kB, and had its status after %.0f ms", first.Bytes/1000, first.MS)
	if first.Bytes < 30_000 || first.Bytes > 300_000 {
		t.Errorf("the first view took %.0f bytes, want 30,000 to 300,000", first.Bytes)
	}
	browser.Audit("large")

	browser.Click("Finalize the upgrade")
	browser.Await("dialog", `no node can return.*holdfast node finalize-upgrade`)
	browser.Fill("To confirm, type large", "large")
	browser.Click("Finalize")
	browser.Await("dialog [role=status]", "final: cluster version 17")
	browser.Click("Close")

	browser.Fill("Find a volume", "database")
	browser.Click("What if it fails? Node nfs-2")
	browser.Await("main", `takes over.*database moves to node nfs-4 once the watchdog`)
	browser.Click("database")
	browser.Await("main", `drbd r0.*systemd postgresql.*SyncTarget 42 %`)
	browser.Audit("group")
	browser.Click("nfs-2")
	browser.Await("main", `Node nfs-2.*7 TiB of 16 TiB.*grows by 100 GiB a day; full in about 92 days`)

	browser.Open(server.URL() + "#/volumes/department-00")
	browser.Await("main", `3 GiB so far, 5 GiB to go`)
	browser.Audit("large-volume")
	browser.Click("History")
	browser.Await("main", `Failovers: 1`)
	browser.Audit("large-history")
	browser.Click("Protection")
	browser.Await("[aria-label='List of backup jobs']", `nightly.*s3://backups/00.*failed.*Wrong key`)
	browser.Await("[aria-label='List of mirrors']", `/data.*read-only.*40.*ok`)

	browser.Click("Settings")
	browser.Click("Rarely needed settings")
	browser.Click("Change Idle policy")
	browser.Choose("Idle policy", "close")
	browser.Await("dialog", "What to do with idle clients")
	browser.Click("Cancel")

	for _, list := range []struct{ view, match string }{
		{"exports", "/home/9876"},
		{"volumes/department-00/exports", "/home/9876"},
		{"clients", "10.1.39.126"},
	} {
		start := time.Now()
		browser.Open(server.URL() + "#/" + list.view)
		browser.Await("main", `Showing 25 of 10,000`)
		opened := time.Since(start)

		var searchMS float64
		browser.Eval(timeSearch, &searchMS)
		browser.Await("tbody td:first-child", `^`+list.match+`\s*$`)
		t.Logf("| %s: 10,000 rows opened in %d ms, and a search took %.0f ms",
			list.view, opened.Milliseconds(), searchMS)
	}

	browser.Click("Volumes")
	browser.Click("Sort by Stored")
	browser.Await("tbody tr:first-child", "department-99")
	browser.Audit("large-volumes")
}
