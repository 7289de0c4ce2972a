package config

import (
	"slices"
	"testing"
)

func TestCommandsHaveDistinctNames(t *testing.T) {
	var group GroupSpec
	for _, command := range []string{"/bin/ctl start db", "/bin/web start", "/bin/ctl start queue"} {
		group.Resources = append(group.Resources, GroupResource{Exec: ExecResource{Start: command}})
		group.Monitors = append(group.Monitors, Monitor{Command: command})
	}

	var got []string
	for i := range group.Resources {
		got = append(got, group.ResourceName(i), group.MonitorName(i))
	}

	want := []string{
		"exec /bin/ctl [hidden] (resource 1)", "command /bin/ctl [hidden] (monitor 1)",
		"exec /bin/web [hidden]", "command /bin/web [hidden]",
		"exec /bin/ctl [hidden] (resource 3)", "command /bin/ctl [hidden] (monitor 3)",
	}
	if !slices.Equal(got, want) {
		t.Errorf("the names are %q, want %q", got, want)
	}
}
