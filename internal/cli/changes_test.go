package cli

import (
	"testing"

	"holdfast/internal/cluster/config"
)

func TestDescribeChange(t *testing.T) {
	for want, change := range map[string]config.Change{
		`the setting tick was changed from "20ms" to "50ms"`: {
			Op: config.OpChange, Key: "tick", Old: "20ms", New: "50ms",
		},
		"the setting quota.users[7] of export /a.b of volume v was set to 1GiB": {
			Op: config.OpAdd, Key: "volumes[v].exports[/a.b].quota.users[7]", New: "1GiB",
		},
		"export /data of volume v was removed (*(rw))": {
			Op: config.OpRemove, Key: "volumes[v].exports[/data]", Old: "*(rw)",
		},
		"group g was added": {Op: config.OpAdd, Key: "groups[g]"},
		`the setting address.kind of volume v was changed from "listen" to "ip", ` +
			"so that the address moves with the leader": {
			Op: config.OpChange, Key: "volumes[v].address.kind", Old: "listen", New: "ip",
		},
	} {
		if got := describeChange(change, alreadyMade); got != want {
			t.Errorf("%v: got %q, want %q", change, got, want)
		}
	}
}
