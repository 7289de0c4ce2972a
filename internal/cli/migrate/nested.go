package migrate

import (
	"slices"
	"strings"

	"holdfast/internal/nfs/export"
)

// askNested adds remarks about clients that reached an export through an enclosing export and would
// now lose some or all of that access. Holdfast consults only the export's own client list.
func askNested(exports []Export) {
	for i := range exports {
		e := &exports[i]
		if !e.AdmitsOuterClients {
			continue
		}
		var out, less []string
		for k := range exports {
			if outer := &exports[k]; outer.contains(e.Path) {
				o, l := e.restrictedClients(outer)
				out, less = append(out, o...), append(less, l...)
			}
		}
		e.askRestricted("lose access to it", out)
		e.askRestricted("have less access to it", less)
	}
}

// askRestricted adds a remark that the given clients of enclosing exports will have restricted
// access to e. It does nothing if there are no such clients.
func (e *Export) askRestricted(effect string, clients []string) {
	if len(clients) == 0 {
		return
	}
	slices.Sort(clients)
	e.Ask("these clients of the exports that enclose this directory %s, unless another entry here matches them: %s. Within one file system, the kernel NFS server admitted them through the enclosing export; "+
		"Holdfast uses only this export's list. Add them if they need access", effect, strings.Join(slices.Compact(clients), ", "))
}

// contains reports whether path is below e's path.
func (e *Export) contains(path string) bool {
	return path != e.Path && strings.HasPrefix(path, strings.TrimSuffix(e.Path, "/")+"/")
}

// restrictedClients compares e with its enclosing export, outer. It returns the clients of outer
// that e may not admit at all, and those to which e grants less access.
func (e *Export) restrictedClients(outer *Export) (out, less []string) {
	for _, c := range outer.Clients {
		clients, err := export.ParseMatch(c.Match)
		if err != nil || c.Held {
			continue
		}
		switch own := e.entryFor(clients); {
		case own == nil:
			out = append(out, c.Match)
		case !own.Options.Covers(c.Options):
			less = append(less, c.Match)
		}
		for _, inner := range e.Clients { // an entry for some of these clients
			some, err := export.ParseMatch(inner.Match)
			if err == nil && clients.Covers(some) && outer.entryFor(some).Match == c.Match && !inner.Options.Covers(c.Options) {
				less = append(less, inner.Match)
			}
		}
	}
	return out, less
}

// entryFor returns the most specific entry that covers all of the given clients, or nil.
func (e *Export) entryFor(clients export.Match) *Client {
	var best *Client
	var kind export.MatchKind
	for i := range e.Clients {
		m, err := export.ParseMatch(e.Clients[i].Match)
		if err == nil && m.Covers(clients) && (best == nil || m.Kind < kind) {
			best, kind = &e.Clients[i], m.Kind
		}
	}
	return best
}
