package importer

import (
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// Prerequisite is a resource that runs on all nodes, outside of the groups, and that a group needs.
type Prerequisite struct {
	// Name is the resource's name in the source.
	Name     string
	Resource Resource
	// Constraints names the statements that tie the group to it. Position is that of the first.
	Constraints []string
	Position    Position
}

// applyPrerequisites keeps groups off the nodes that lack their prerequisites. Otherwise a group
// could export an empty mount point, and its clients would write to the node's root disk.
func (s *Setup) applyPrerequisites() {
	const replaced = "a volume does not depend on the old NFS server"
	for i := range s.Groups {
		group := &s.Groups[i]
		for _, needed := range group.Prerequisites {
			obsolete := s.OwnServer && isOldServer(needed.Resource)
			if !obsolete {
				group.require(needed)
				continue
			}
			for _, constraint := range needed.Constraints {
				s.Omitted = append(s.Omitted, Omission{Name: constraint, Why: replaced})
			}
		}
	}
}

// require asks for a decision about a prerequisite, and adds a monitor for it if a check is known.
func (g *Group) require(needed Prerequisite) {
	const fact = "%s: this group depends on the clone %s, which Holdfast does not start. "
	constraints := strings.Join(needed.Constraints, ", ")

	// A command with unprintable characters is treated like an unknown one.
	command := needed.Resource.checkCommand()
	if command == "" || api.Printable(command) != command {
		g.Ask(needed.Position, fact+"Add a monitor with `always: true` that checks it, "+
			"or the group can start on a node without it", constraints, needed.Name)
		return
	}

	monitor := config.Monitor{Command: command, Always: true}
	if !slices.Contains(g.Spec.Monitors, monitor) {
		g.Spec.Monitors = append(g.Spec.Monitors, monitor)
	}
	g.Ask(needed.Position, fact+"Start it on each node; "+
		"a monitor was added that keeps the group off nodes without it", constraints, needed.Name)
}

// checkCommand returns a shell command that succeeds while the resource runs, or "".
func (r *Resource) checkCommand() string {
	switch {
	case r.mountPoint() != "":
		return "mountpoint -q " + quoteForShell(r.mountPoint())
	case r.Spec.Systemd != "":
		return "systemctl is-active --quiet " + quoteForShell(r.Spec.Systemd)
	case r.isAgent("nfsserver"):
		return "grep -q '^[1-9]' /proc/fs/nfsd/threads"
	}
	return ""
}

func quoteForShell(text string) string {
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
