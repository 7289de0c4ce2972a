package importer

import (
	"path"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// askNested adds remarks about clients that reached an export through an enclosing export and would
// now have other access, or none. Holdfast consults only the export's own client list.
func askNested(exports []Export) {
	for i := range exports {
		e := &exports[i]
		for k := range exports {
			if outer := &exports[k]; e.NeedsOuterAccess && outer.contains(e.Path) {
				if out, _, _ := outer.restrictedClients(e); len(out) > 0 {
					e.Ask("NFSv4 clients that %s does not admit could not reach this export, but will now: %s", outer.Path, strings.Join(out, ", "))
				}
			}
		}
		if !e.AdmitsOuterClients {
			continue
		}
		var out, less, more []string
		for k := range exports {
			if outer := &exports[k]; outer.contains(e.Path) {
				o, l, m := e.restrictedClients(outer)
				out = append(out, o...)
				less = append(less, l...)
				more = append(more, m...)
			}
		}
		e.askRestricted("lose access to it", out)
		e.askRestricted("have less access to it", less)
		slices.Sort(more)
		if len(more) > 0 {
			e.Ask("this export grants more access than an enclosing one to %s. The old server could apply either, but Holdfast always applies this one. If that is intended, change nothing", strings.Join(slices.Compact(more), ", "))
		}
	}
}

// askShared adds remarks about exports whose paths are not related as their directories were. In a
// volume, a path is a directory.
func askShared(exports []Export) {
	for i := range exports {
		e := &exports[i]
		for k := range exports {
			switch o := &exports[k]; {
			case k == i || e.Origin == "" || o.Origin == "":
			case within(e.Origin, o.Origin):
				if twin := path.Join(o.Path, strings.TrimPrefix(e.Origin, o.Origin)); twin != e.Path && (e.Origin != o.Origin || k < i) {
					e.Ask("clients saw the same files at %s and at %s, which are unrelated directories in a volume. Export one path to all of them, and change the clients of the other", e.Path, twin)
				}
			case o.contains(e.Path) && e.AdmitsOuterClients:
				e.Ask("NFSv3 clients of %s saw its own files at %s, and will see this export's instead", o.Path, e.Path)
			}
		}
	}
}

// askRestricted adds a remark that the given clients of enclosing exports will have other
// access to e. It does nothing if there are no such clients.
func (e *Export) askRestricted(effect string, clients []string) {
	if len(clients) == 0 {
		return
	}
	slices.Sort(clients)
	e.Ask("these clients of the exports that enclose this directory %s, unless another entry here matches them: %s. Within one file system, the old server admitted them through the enclosing export; "+
		"Holdfast uses only this export's list. Give them the access that they need here", effect, strings.Join(slices.Compact(clients), ", "))
}

// contains reports whether path is below e's path.
func (e *Export) contains(path string) bool {
	return path != e.Path && strings.HasPrefix(path, strings.TrimSuffix(e.Path, "/")+"/")
}

// restrictedClients compares e with its enclosing export, outer. It returns the clients of outer
// that e may not admit at all, and those to which e grants less or more access.
func (e *Export) restrictedClients(outer *Export) (out, less, more []string) {
	for _, c := range outer.Clients {
		clients, err := exportfs.ParseMatch(c.Match)
		if err != nil || c.Held {
			continue
		}
		switch own := e.entryFor(clients); {
		case own == nil:
			out = append(out, c.Match)
		case !own.Options.Covers(c.Options):
			less = append(less, c.Match)
		case !c.Options.Covers(own.Options):
			more = append(more, c.Match)
		}
		for _, inner := range e.Clients { // an entry for some of these clients
			some, err := exportfs.ParseMatch(inner.Match)
			switch {
			case err != nil || !clients.Covers(some) || outer.entryFor(some).Match != c.Match:
			case !inner.Options.Covers(c.Options):
				less = append(less, inner.Match)
			case !c.Options.Covers(inner.Options):
				more = append(more, inner.Match)
			}
		}
	}
	return out, less, more
}

// entryFor returns the most specific entry that covers all of the given clients, or nil.
func (e *Export) entryFor(clients exportfs.Match) *Client {
	var best *Client
	var kind exportfs.MatchKind
	for i := range e.Clients {
		m, err := exportfs.ParseMatch(e.Clients[i].Match)
		if err == nil && m.Covers(clients) && (best == nil || m.Kind < kind) {
			best, kind = &e.Clients[i], m.Kind
		}
	}
	return best
}
