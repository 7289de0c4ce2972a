package groupcontrol

import (
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

func TestGuard(t *testing.T) {
	for want, g := range map[api.Guard]*cluster.FailoverGroup{
		"":                {},
		api.GuardManual:   {Holder: 1},
		api.GuardWatchdog: {Holder: 1, WatchdogTimeout: 1},
	} {
		if got := groupStatus(&cluster.State{}, g).Guard; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
