package grouprunner

import (
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/procfs"

	"holdfast/internal/cluster/config"
)

// TestForeignMount checks that the agent is never run on the root file system.
func TestForeignMount(t *testing.T) {
	m := newMount(programTracker{t.TempDir(), "g"}, config.MountResource{Device: "/dev/sdb", At: "/"}, "g-1")
	m.path = "/bin/true" // never run the real agent

	if got, _ := m.check(t.Context()); got != unclear {
		t.Errorf("check of the root file system: got %v, want unclear (%v)", got, unclear)
	}
	for _, err := range []error{m.start(t.Context()), m.stop(t.Context())} {
		if err == nil || !strings.Contains(err.Error(), "root file system") {
			t.Errorf("start or stop: got %v, want a refusal that names the root file system", err)
		}
	}
}

func TestStandsAlone(t *testing.T) {
	at := func(device, point string) *procfs.MountInfo {
		return &procfs.MountInfo{MajorMinorVer: device, MountPoint: point}
	}
	own := at("147:0", "/srv/data")

	for _, tt := range []struct {
		name string
		more []*procfs.MountInfo
		want bool
	}{
		{"not mounted", nil, true},
		{"mounted", []*procfs.MountInfo{own}, true},
		{"a part of it elsewhere", []*procfs.MountInfo{own, at("147:0", "/var/lib/nfs")}, false},
		{"another one below", []*procfs.MountInfo{own, at("0:30", "/srv/data/tmp")}, false},
		{"another one on top", []*procfs.MountInfo{own, at("0:30", "/srv/data")}, false},
	} {
		mounts := append(slices.Clone(tt.more), at("8:1", "/"), at("8:2", "/srv/database"))
		if got := standsAlone(mounts, "147:0", "/srv/data"); got != tt.want {
			t.Errorf("%s: standsAlone is %v, want %v", tt.name, got, tt.want)
		}
	}
}
