package migrate

import (
	"slices"
	"strings"

	"holdfast/internal/nfs/export"
)

// askNested names the clients that got into an export by one around it, and do not by its own list,
// which alone counts here.
func (s *Setup) askNested() {
	for i := range s.Exports {
		e := &s.Exports[i]
		if !e.Open {
			continue
		}
		var out, less []string
		for k := range s.Exports {
			if outer := &s.Exports[k]; outer.contains(e.Path) {
				o, l := e.shutOut(outer)
				out, less = append(out, o...), append(less, l...)
			}
		}
		e.askShutOut("lose access to it", out)
		e.askShutOut("may do less in it", less)
	}
}

// askShutOut asks about clients of the exports around e, if there are any.
func (e *Export) askShutOut(what string, who []string) {
	if len(who) == 0 {
		return
	}
	slices.Sort(who)
	e.Ask("clients of the exports around this folder %s, unless another entry here is for them: %s. The kernel's server let them in from there, if all is one file system; "+
		"here only this list counts. Add them, if they need it", what, strings.Join(slices.Compact(who), ", "))
}

// contains reports whether a path is below that of e.
func (e *Export) contains(path string) bool {
	return path != e.Path && strings.HasPrefix(path, strings.TrimSuffix(e.Path, "/")+"/")
}

// shutOut lists the clients of an export around e whom no entry of e lets in for certain, and those
// who may do less by the one that counts for them.
func (e *Export) shutOut(outer *Export) (out, less []string) {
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

// entryFor returns the most specific entry that lets all of some clients in, or nil.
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
