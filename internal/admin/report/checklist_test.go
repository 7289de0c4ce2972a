package report

import (
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

func TestChecklist(t *testing.T) {
	const all = "snapshots backup notify drill zones"
	var state *cluster.State
	var volume *cluster.Volume
	var live *api.VolumeStatus
	mirror := func(accept string, to ...string) {
		volume.Spec.Mirrors = []config.Mirror{{Export: "/data", Accept: accept, To: to}}
	}
	zones := func(names ...string) {
		for i, name := range names {
			state.Nodes[i].Zone = name
		}
	}

	for _, tt := range []struct {
		name, want string
		prepare    func()
	}{
		{"new", all, func() {}},
		{"no volumes", "notify", func() { state.Volumes = nil }},
		{"one copy", "snapshots backup notify", func() { volume.Members = []uint64{1} }},
		{"not finalized", "snapshots backup notify zones", func() { state.Version = clusterversion.Oldest }},
		{"drilled", "snapshots backup notify zones", func() {
			volume.Created = time.Unix(1, 0)
			state.Checklist.Drilled = time.Unix(2, 0)
		}},
		{"only a deleted volume was drilled", all, func() {
			state.Checklist.Drilled = time.Unix(1, 0)
			volume.Created = time.Unix(2, 0)
		}},
		{"only a newer volume was drilled", all, func() {
			state.Checklist.Drilled = time.Unix(2, 0)
			state.Checklist.DrilledVolumes = []uint32{volume.Handle + 1}
			volume.Created = time.Unix(1, 0)
		}},
		{"referral", "notify zones", func() { volume.Spec.Exports[0].Refer = "w:/data" }},
		{"sending mirror", "snapshots notify drill zones", func() { mirror("", "far") }},
		{"receiving mirror", "notify zones", func() { mirror("far") }},
		{"promoted mirror", all, func() {
			mirror("far")
			live.Mirrors = []api.MirrorStatus{{Export: "/data"}}
		}},
		{"only the witness elsewhere", all, func() { zones("east", "east", "west") }},
		{"one zone unknown", all, func() { zones("east") }},
		{"failover group", "snapshots backup notify drill", func() {
			state.Failover = []cluster.FailoverGroup{{Spec: config.GroupSpec{Name: "g"}}}
			volume.Spec.Group = "g"
			volume.Members = nil
		}},
		{"configured", "drill", func() {
			zones("east", "west")
			state.Channels = []cluster.Channel{{}}
			volume.Spec.Backups = []config.Backup{{}}
			volume.Spec.Exports[0].Snapshots.Daily = 1
		}},
	} {
		state = &cluster.State{
			Version: clusterversion.Newest,
			Nodes: []cluster.Node{
				{Number: 1, Role: cluster.RoleData},
				{Number: 2, Role: cluster.RoleData},
				{Number: 3, Role: cluster.RoleWitness},
			},
			Volumes: []cluster.Volume{{Spec: config.VolumeSpec{Name: "v", Exports: []config.Export{{Path: "/data"}}}}},
		}
		volume = &state.Volumes[0]
		volume.Members = []uint64{1, 2, 3}
		status := &api.Status{Volumes: []api.VolumeStatus{{Name: "v"}}}
		live = &status.Volumes[0]
		tt.prepare()

		var codes []string
		for _, item := range Checklist(state, status) {
			codes = append(codes, item.Code)
		}
		if got := strings.Join(codes, " "); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestSuggestDelegations(t *testing.T) {
	busy := &api.Rereading{Requests: 1000, Avoidable: 839, Hours: 24}
	volume := func(name, delegations string) cluster.Volume {
		return cluster.Volume{Spec: config.VolumeSpec{Name: name, Delegations: delegations}}
	}
	state := &cluster.State{
		Version: clusterversion.Newest,
		Volumes: []cluster.Volume{
			volume("idle", "auto"), volume("web", "auto"), volume("followed", "old"), volume("unknown", "auto"),
		},
	}
	status := &api.Status{
		Volumes: []api.VolumeStatus{
			{Name: "idle"}, {Name: "web", Rereading: busy}, {Name: "followed", Rereading: busy},
		},
	}

	items := suggestDelegations(state, status)
	if len(items) != 1 || items[0].Dismissed {
		t.Fatalf("got %+v, want one item that is not dismissed", items)
	}
	text := items[0].Text + items[0].Price + items[0].Remedy
	for _, want := range []string{
		"83 % of their requests in the last 24 hours", "15 seconds", "failover",
		"`holdfast volume set web --delegations old`",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("got %q, want it to mention %q", text, want)
		}
	}

	state.Checklist.Dismissed = []string{api.ChecklistDelegations}
	if items := suggestDelegations(state, status); len(items) != 1 || !items[0].Dismissed {
		t.Errorf("after dismissing it: got %+v, want one dismissed item", items)
	}

	state.Version = clusterversion.SuggestedDelegations - 1
	if items := suggestDelegations(state, status); len(items) != 0 {
		t.Errorf("before the upgrade is final: got %+v, want nothing", items)
	}
}
