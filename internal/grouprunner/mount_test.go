package grouprunner

import (
	"strings"
	"testing"

	"holdfast/internal/config"
)

// TestForeignMount: the agent is not let loose on the root file system.
func TestForeignMount(t *testing.T) {
	m := newMount(starts{t.TempDir(), "g"}, config.MountResource{Device: "/dev/sdb", At: "/"}, "g-1")
	m.path = "/bin/true" // never the real one
	if is, _ := m.check(t.Context()); is != unclear {
		t.Errorf("it is taken for the group's: %v", is)
	}
	for _, err := range []error{m.start(t.Context()), m.stop(t.Context())} {
		if err == nil || !strings.Contains(err.Error(), "root file system") {
			t.Errorf("the agent was called: %v", err)
		}
	}
}
