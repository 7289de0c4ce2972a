package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/report"
)

// groupRefusal returns an error that explains why a failover group cannot run without a node, or
// nil if there is no group with that name.
func groupRefusal(s *api.Status, name, node string) error {
	at := slices.IndexFunc(s.Groups, func(g api.GroupStatus) bool { return g.Name == name })
	if at < 0 {
		return nil
	}
	why := "too few nodes would be left to vote"
	if slices.Contains(report.PinnedGroups(s, node), name) {
		why = cmp.Or(strings.Join(s.Groups[at].Obstacles, "; "), "no other node may run it")
	}
	return fmt.Errorf("without node %s, group %s could not run: %s. Fix that first, or add --force", node, name, why)
}

// groupsLeave lists what must still happen before a node has no failover groups and its former
// groups are running elsewhere. A group that fails elsewhere may move back.
func groupsLeave(before, s *api.Status, node string) []string {
	var waits []string
	for i := range s.Groups {
		g := &s.Groups[i]
		had := slices.ContainsFunc(before.Groups, func(b api.GroupStatus) bool { return b.Name == g.Name && b.Node == node })
		why := ""
		if len(g.Obstacles) > 0 {
			why = " (" + strings.Join(g.Obstacles, "; ") + ")"
		}
		switch {
		case g.Node == node:
			waits = append(waits, "group "+g.Name+" to move to another node"+why)
		case g.State != api.GroupRunning && g.State != api.GroupOff && (had || !g.Stuck):
			waits = append(waits, "group "+g.Name+" to run elsewhere"+why)
		}
	}
	return waits
}

// groupsBack describes what must still happen before a node can run the same failover groups as
// before and all previously running groups are running. It returns "" if nothing remains.
func groupsBack(before, s *api.Status, node string) string {
	for _, was := range before.Groups {
		for _, g := range s.Groups {
			switch {
			case g.Name != was.Name || g.State == api.GroupOff:
			case was.State == api.GroupRunning && g.State != api.GroupRunning:
				return "waiting until group " + g.Name + " is running"
			case slices.Contains(was.Able, node) && slices.Contains(g.Nodes, node) && !slices.Contains(g.Able, node):
				return fmt.Sprintf("waiting until node %s could run group %s again: %s", node, g.Name, strings.Join(g.Obstacles, "; "))
			}
		}
	}
	return ""
}
