package doctor

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
)

// Link is what is wrong between two nodes.
type Link struct {
	Kind LinkKind
	// From and To are their names. Where it is the same in both directions the smaller one comes
	// first.
	From, To string
	// Percent is how many packets are lost, of LinkLossy.
	Percent int
}

// LinkKind says what is wrong between two nodes.
type LinkKind string

// The values of LinkKind, the worst first.
const (
	// LinkNone: they do not reach each other, although others reach both.
	LinkNone LinkKind = "no-link"
	// LinkOneWay: what From sends does not reach To.
	LinkOneWay LinkKind = "one-way"
	// LinkLarge: large packets are lost, small ones are not.
	LinkLarge LinkKind = "large-packets-lost"
	// LinkLossy: packets are lost by chance.
	LinkLossy LinkKind = "packets-lost"
)

var linkKinds = []LinkKind{LinkNone, LinkOneWay, LinkLarge, LinkLossy}

// Says is what is wrong, as a part of a sentence.
func (l Link) Says() string {
	switch l.Kind {
	case LinkOneWay:
		return fmt.Sprintf("packets from %s do not reach %s", l.From, l.To)
	case LinkLarge:
		return fmt.Sprintf("large packets are lost between %s and %s: MTU", l.From, l.To)
	case LinkLossy:
		return fmt.Sprintf("%d %% of packets are lost between %s and %s", l.Percent, l.From, l.To)
	}
	return fmt.Sprintf("nothing passes between %s and %s", l.From, l.To)
}

// Advice is what to do about it, in a sentence.
func (l Link) Advice() string {
	switch l.Kind {
	case LinkOneWay:
		return fmt.Sprintf("See whether a firewall on %s or on the way to it drops what comes from %s, and whether both have the right routes.", l.To, l.From)
	case LinkLarge:
		return "Give all devices, switches and tunnels between the two the same MTU. Until then everything is sent in small packets, which costs speed."
	case LinkLossy:
		return "See to cables, ports and switches between the two: `ip -s link` and the switch count errors."
	}
	return "See to cables, switches, firewalls and routes between the two: each is reached by others."
}

// Links puts in order what nodes have found out about their links: what two nodes say of the same
// thing is there once, the worst of what is wrong between two nodes counts, and the worst comes
// first.
func Links(found []Link) []Link {
	worst := make(map[[2]string]Link)
	for _, l := range found {
		pair := [2]string{min(l.From, l.To), max(l.From, l.To)}
		if l.Kind != LinkOneWay {
			l.From, l.To = pair[0], pair[1]
		}
		old, known := worst[pair]
		switch {
		case !known, old.Kind == l.Kind && l.Percent > old.Percent:
		case old.Kind == LinkNone && l.Kind == LinkOneWay: // the other end merely hears nothing
		case old.Kind == LinkOneWay && l.Kind == LinkNone, slices.Index(linkKinds, l.Kind) >= slices.Index(linkKinds, old.Kind):
			continue
		}
		worst[pair] = l
	}
	var all []Link
	for _, l := range worst {
		all = append(all, l)
	}
	slices.SortFunc(all, func(a, b Link) int {
		return cmp.Or(cmp.Compare(slices.Index(linkKinds, a.Kind), slices.Index(linkKinds, b.Kind)), cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To))
	})
	return all
}

// checkLinks says what the nodes have found out while they talk to each other.
func checkLinks(_ context.Context, _ *host, cfg *Config) []finding {
	if !cfg.LinksKnown {
		return []finding{skip("This is known when the node runs.")}
	}
	var all []finding
	for _, l := range Links(cfg.Links) {
		f := finding{Problem, sentence(l.Says()), l.Advice()}
		if l.Kind == LinkLossy && l.Percent < lossProblem {
			f.status = Warning
		}
		all = append(all, f)
	}
	if len(all) == 0 {
		return []finding{fine("What the nodes send each other arrives.")}
	}
	return all
}

// sentence makes one of its words.
func sentence(words string) string { return strings.ToUpper(words[:1]) + words[1:] + "." }

// lossProblem is how many packets of a hundred may be lost until clients feel it.
const lossProblem = 10
