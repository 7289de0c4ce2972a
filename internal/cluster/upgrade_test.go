package cluster

import (
	"slices"
	"strings"
	"testing"

	"holdfast/internal/base/clusterversion"
)

// TestUpgradeWaits checks that only an administrator's command closes the way back.
func TestUpgradeWaits(t *testing.T) {
	const now, next = clusterversion.Newest, clusterversion.Newest + 1
	b := newBench(t)
	b.join("b", RoleData)
	install := func(node uint64, version, wantTo uint32, wantBehind ...string) {
		t.Helper()
		b.must(Command{ReportNode: &ReportNode{Number: node, MaxVersion: version}})
		s := b.m.State()
		if to, behind := s.PendingUpgrade(); to != wantTo || !slices.Equal(behind, wantBehind) ||
			len(s.Plan(s.Voters())) > 0 {
			t.Errorf("got an upgrade to %d without %q, and the plan %+v; want %d without %q, and no plan",
				to, behind, s.Plan(s.Voters()), wantTo, wantBehind)
		}
	}

	install(1, next, next, "b")
	err := b.m.State().DryRun(Command{RaiseVersion: &RaiseVersion{To: next}}, b.now)
	if err == nil || !strings.Contains(err.Error(), "node b still runs") {
		t.Errorf("finalizing a mixed cluster: got %v, want a refusal that names node b", err)
	}

	install(2, next, next)
	install(2, now, next, "b")
	install(1, now, 0, "a", "b")
}
