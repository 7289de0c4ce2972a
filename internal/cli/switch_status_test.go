package cli

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/wire/predecessor"
)

// After a change of leader, no use of an old mount is on record. That must not look like an
// all-clear for `switch retire`.
func TestOldMountWarnings(t *testing.T) {
	since := time.Date(2027, 1, 2, 3, 0, 0, 0, time.UTC)
	status := &api.PredecessorStatus{
		Stage: predecessor.Grace,
		Since: since,
		Clients: []api.FormerClient{
			{Address: netip.MustParseAddr("10.0.0.90"), Last: since.Add(time.Minute)},
			{Address: netip.MustParseAddr("10.0.0.91")},
		},
	}

	got := strings.Join(oldMountWarnings(status), "\n")
	mentions(t, got, "10.0.0.90 last used an old mount", "10.0.0.91 may still have an old mount")
}
