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
		export := &exports[i]
		if export.NeedsOuterAccess {
			export.askNewlyReachable(exports)
		}
		if export.AdmitsOuterClients {
			export.askOuterClients(exports)
		}
	}
}

// askNewlyReachable adds remarks about the clients of e that an enclosing export kept away.
func (e *Export) askNewlyReachable(exports []Export) {
	for i := range exports {
		outer := &exports[i]
		if !outer.contains(e.Path) {
			continue
		}

		// The exports swap roles here, to find the clients of e that outer does not admit.
		if denied, _, _ := outer.compareAccess(e); len(denied) > 0 {
			e.Ask("NFSv4 clients that %s does not admit could not reach this export, but will now: %s",
				outer.Path, strings.Join(denied, ", "))
		}
	}
}

// askOuterClients adds remarks about the clients of enclosing exports whose access to e changes.
func (e *Export) askOuterClients(exports []Export) {
	var allDenied, allLess, allMore []string
	for i := range exports {
		if outer := &exports[i]; outer.contains(e.Path) {
			denied, less, more := e.compareAccess(outer)
			allDenied = append(allDenied, denied...)
			allLess = append(allLess, less...)
			allMore = append(allMore, more...)
		}
	}

	e.askRestricted("lose access to it", allDenied)
	e.askRestricted("have less access to it", allLess)
	slices.Sort(allMore)
	if len(allMore) > 0 {
		e.Ask("this export grants more access than an enclosing one to %s. The old server could apply either, "+
			"but Holdfast always applies this one. If that is intended, change nothing",
			strings.Join(slices.Compact(allMore), ", "))
	}
}

// askShared adds remarks about exports whose paths and directories (Origin) are nested differently.
// The old server could export any directory under any path, but in a volume, an export's path is
// its directory.
func askShared(exports []Export) {
	for i := range exports {
		export := &exports[i]
		for k := range exports {
			other := &exports[k]
			if k == i || export.Origin == "" || other.Origin == "" {
				continue
			}

			switch {
			case within(export.Origin, other.Origin):
				otherPath := path.Join(other.Path, strings.TrimPrefix(export.Origin, other.Origin))
				// Of two exports of the same directory, only the later one gets the remark.
				askedLater := export.Origin == other.Origin && k > i
				if otherPath != export.Path && !askedLater {
					export.Ask("clients saw the same files at %s and at %s, which are unrelated directories in a "+
						"volume. Export one path to all of them, and change the clients of the other",
						export.Path, otherPath)
				}
			case other.contains(export.Path) && export.AdmitsOuterClients:
				export.Ask("NFSv3 clients of %s saw its own files at %s, and will see this export's instead",
					other.Path, export.Path)
			}
		}
	}
}

// askRestricted adds a remark that the given clients of enclosing exports will have other access to
// e, as described by effect, such as "lose access to it". It does nothing without clients.
func (e *Export) askRestricted(effect string, clients []string) {
	if len(clients) == 0 {
		return
	}
	slices.Sort(clients)
	e.Ask("these clients of the exports that enclose this directory %s, unless another entry here matches them: %s. "+
		"Within one file system, the old server admitted them through the enclosing export; "+
		"Holdfast uses only this export's list. Give them the access that they need here",
		effect, strings.Join(slices.Compact(clients), ", "))
}

// contains reports whether dir is below e's path.
func (e *Export) contains(dir string) bool {
	return dir != e.Path && strings.HasPrefix(dir, strings.TrimSuffix(e.Path, "/")+"/")
}

// compareAccess compares e with its enclosing export, outer. It returns the clients of outer
// that e may not admit at all, and those to which e grants less or more access.
func (e *Export) compareAccess(outer *Export) (denied, less, more []string) {
	for _, outerEntry := range outer.Clients {
		clients, err := exportfs.ParseMatch(outerEntry.Match)
		if err != nil || outerEntry.Held {
			continue
		}

		switch own := e.entryFor(clients); {
		case own == nil:
			denied = append(denied, outerEntry.Match)
		case !own.Options.Covers(outerEntry.Options):
			less = append(less, outerEntry.Match)
		case !outerEntry.Options.Covers(own.Options):
			more = append(more, outerEntry.Match)
		}

		// e may also have entries for just some of the clients to which the outer entry applied.
		for _, inner := range e.Clients {
			subset, err := exportfs.ParseMatch(inner.Match)
			if err != nil {
				continue
			}
			outerEntryApplied := clients.Covers(subset) && outer.entryFor(subset).Match == outerEntry.Match
			if !outerEntryApplied {
				continue
			}
			switch {
			case !inner.Options.Covers(outerEntry.Options):
				less = append(less, inner.Match)
			case !outerEntry.Options.Covers(inner.Options):
				more = append(more, inner.Match)
			}
		}
	}
	return denied, less, more
}

// entryFor returns the most specific entry that covers all of the given clients, or nil.
func (e *Export) entryFor(clients exportfs.Match) *Client {
	var best *Client
	var bestKind exportfs.MatchKind
	for i := range e.Clients {
		match, err := exportfs.ParseMatch(e.Clients[i].Match)
		if err != nil || !match.Covers(clients) {
			continue
		}
		// A lower kind is more specific.
		if best == nil || match.Kind < bestKind {
			best = &e.Clients[i]
			bestKind = match.Kind
		}
	}
	return best
}
