package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/report"
)

// groupRefusal says why a failover group cannot do without a node; nil if none has that name.
func groupRefusal(s *api.Status, name, node string) error {
	at := slices.IndexFunc(s.Groups, func(g api.GroupStatus) bool { return g.Name == name })
	if at < 0 {
		return nil
	}
	why := "too few nodes would be left to vote"
	if slices.Contains(report.GroupsStay(s, node), name) {
		why = cmp.Or(strings.Join(s.Groups[at].Obstacles, "; "), "no other node may run it")
	}
	return fmt.Errorf("without node %s group %s could not run: %s. Mend that first, or tell this command --force", node, name, why)
}

// groupsLeave says what is missing until a node has no failover group, and those that it had before
// run elsewhere. One that fails there may come back.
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
		case g.State != api.GroupRuns && g.State != api.GroupOff && (had || !g.Stuck):
			waits = append(waits, "group "+g.Name+" to run elsewhere"+why)
		}
	}
	return waits
}

// groupsBack says what is missing until a node could run the failover groups again that it could
// before, and all run that did; empty if nothing is.
func groupsBack(before, s *api.Status, node string) string {
	for _, was := range before.Groups {
		for _, g := range s.Groups {
			switch {
			case g.Name != was.Name || g.State == api.GroupOff:
			case was.State == api.GroupRuns && g.State != api.GroupRuns:
				return "waiting until group " + g.Name + " runs"
			case slices.Contains(was.Able, node) && slices.Contains(g.Nodes, node) && !slices.Contains(g.Able, node):
				return fmt.Sprintf("waiting until node %s could run group %s again: %s", node, g.Name, strings.Join(g.Obstacles, "; "))
			}
		}
	}
	return ""
}
