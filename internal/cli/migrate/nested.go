package migrate

import (
	"slices"
	"strings"

	"holdfast/internal/nfs/export"
)

// askNested asks about clients that could access an export through an enclosing export but are not
// in its own client list. Holdfast uses only the export's own list.
func (s *Setup) askNested() {
	for i := range s.Exports {
		e := &s.Exports[i]
		if !e.Open {
			continue
		}
		var out, less []string
		for k := range s.Exports {
			if outer := &s.Exports[k]; outer.contains(e.Path) {
				o, l := e.restrictedClients(outer)
				out, less = append(out, o...), append(less, l...)
			}
		}
		e.askRestricted("lose access to it", out)
		e.askRestricted("have less access to it", less)
	}
}

// askRestricted asks about the given clients of the exports that enclose e, if there are any.
func (e *Export) askRestricted(what string, who []string) {
	if len(who) == 0 {
		return
	}
	slices.Sort(who)
	e.Ask("these clients of the exports that enclose this directory %s, unless another entry here matches them: %s. Within one file system, the kernel NFS server admitted them through the enclosing export; "+
		"Holdfast uses only this export's list. Add them if they need access", what, strings.Join(slices.Compact(who), ", "))
}

// contains reports whether path is below e's path.
func (e *Export) contains(path string) bool {
	return path != e.Path && strings.HasPrefix(path, strings.TrimSuffix(e.Path, "/")+"/")
}

// restrictedClients returns the clients of the enclosing export outer that no entry of e is certain
// to admit, and the clients whose matching entry in e grants less access.
func (e *Export) restrictedClients(outer *Export) (out, less []string) {
	for _, c := range outer.Clients {
		who, err := export.ParseMatch(c.Match)
		if err != nil || c.Held {
			continue
		}
		switch own := e.entryFor(who); {
		case own == nil:
			out = append(out, c.Match)
		case !own.Options.Covers(c.Options):
			less = append(less, c.Match)
		}
	}
	return out, less
}

// entryFor returns the most specific entry that covers all of the given clients, or nil.
func (e *Export) entryFor(who export.Match) *Client {
	var best *Client
	var kind export.MatchKind
	for i := range e.Clients {
		m, err := export.ParseMatch(e.Clients[i].Match)
		if err == nil && m.Covers(who) && (best == nil || m.Kind < kind) {
			best, kind = &e.Clients[i], m.Kind
		}
	}
	return best
}
