package cutover

import (
	"slices"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

func TestTouchesService(t *testing.T) {
	resources := func(g *config.GroupSpec) { g.Resources = []config.GroupResource{{DRBD: "r0"}} }
	nodes := func(g *config.GroupSpec) { g.Nodes = []string{"b"} }
	for _, tt := range []struct {
		name    string
		state   api.GroupState
		volumes []config.VolumeSpec
		edit    func(*config.GroupSpec)
		want    bool
	}{
		{"resources", api.GroupWaiting, nil, resources, false},
		{"resources", api.GroupStarting, nil, resources, false},
		{"resources", api.GroupRunning, nil, resources, true},
		{"resources", api.GroupUnknown, nil, resources, true},
		{"resources", api.GroupSilent, nil, resources, true},
		{"storage", api.GroupWaiting, []config.VolumeSpec{{Name: "main", Group: "HA"}}, resources, true},
		{"nodes", api.GroupWaiting, nil, nodes, false},
		{"nodes", api.GroupRunning, nil, nodes, true},
		{"may_run_twice", api.GroupWaiting, nil, func(g *config.GroupSpec) { g.MayRunTwice = true }, true},
		{"name", api.GroupWaiting, nil, func(g *config.GroupSpec) { g.Name = "other" }, true},
	} {
		old := &config.Spec{Volumes: tt.volumes, Groups: []config.GroupSpec{config.NewGroup("HA")}}
		next := &config.Spec{Volumes: tt.volumes, Groups: []config.GroupSpec{config.NewGroup("HA")}}
		tt.edit(&next.Groups[0])
		status := &api.Status{Groups: []api.GroupStatus{{Name: "HA", State: tt.state}}}

		got := slices.ContainsFunc(config.Diff(old, next), func(c config.Change) bool {
			return touchesService(old, status, c)
		})
		if got != tt.want {
			t.Errorf("changing the %s of a group that is %s: refused is %t, want %t", tt.name, tt.state, got, tt.want)
		}
	}
}

func TestWarnsOfKeys(t *testing.T) {
	for option, want := range map[string]string{
		"sec=sys":       "",
		"xprtsec=none":  "",
		"sec=sys:krb5p": "--keytab",
		"xprtsec=mtls":  "--certificate",
	} {
		export := config.Export{Path: "/x", Clients: []config.Client{{Match: "*", Options: []string{option}}}}
		var report Report
		report.checkKeys(&config.VolumeSpec{Name: "v", Exports: []config.Export{export}})

		got := ""
		for _, finding := range report.Findings {
			got += finding.Advice
		}
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: the advice is %q, want %q", option, got, want)
		}
	}
}
