package grouprunner

import (
	"strings"
	"testing"

	"holdfast/internal/cluster/config"
)

// TestForeignMount checks that the agent is never run on the root file system.
func TestForeignMount(t *testing.T) {
	m := newMount(starts{t.TempDir(), "g"}, config.MountResource{Device: "/dev/sdb", At: "/"}, "g-1")
	m.path = "/bin/true" // never run the real agent
	if is, _ := m.check(t.Context()); is != unclear {
		t.Errorf("it is taken for the group's: %v", is)
	}
	for _, err := range []error{m.start(t.Context()), m.stop(t.Context())} {
		if err == nil || !strings.Contains(err.Error(), "root file system") {
			t.Errorf("the agent was called: %v", err)
		}
	}
}

func TestStandsAlone(t *testing.T) {
	const root, own = "1 0 8:1 / / rw\n2 1 8:2 / /srv/database rw\n", "3 1 147:0 / /srv/data rw\n"
	for _, tt := range []struct {
		name, table string
		want        bool
	}{
		{"not mounted", root, true},
		{"mounted", root + own, true},
		{"a part of it elsewhere", root + own + "4 1 147:0 /nfsinfo /var/lib/nfs rw\n", false},
		{"another one below", root + own + "4 3 0:30 / /srv/data/tmp rw\n", false},
		{"another one on top", root + own + "4 3 0:30 / /srv/data rw\n", false},
	} {
		if got := standsAlone(tt.table, "147:0", "/srv/data"); got != tt.want {
			t.Errorf("%s: %v", tt.name, got)
		}
	}
}
