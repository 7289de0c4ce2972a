package doctor

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
)

// Link describes a fault between two nodes.
type Link struct {
	Kind LinkKind
	// From and To are the nodes' names. For a symmetric fault, From is the name that sorts first.
	From, To string
	// Percent is the packet loss for LinkLossy.
	Percent int
}

// LinkKind classifies a fault between two nodes.
type LinkKind string

// The values of LinkKind, worst first.
const (
	// LinkNone means that the nodes cannot reach each other, although other nodes reach both.
	LinkNone LinkKind = "no-link"
	// LinkOneWay means that traffic from From does not reach To.
	LinkOneWay LinkKind = "one-way"
	// LinkLarge means that large packets are lost but small packets are not.
	LinkLarge LinkKind = "large-packets-lost"
	// LinkLossy means that packets are lost at random.
	LinkLossy LinkKind = "packets-lost"
)

var linkKinds = []LinkKind{LinkNone, LinkOneWay, LinkLarge, LinkLossy}

// Describe returns a clause that describes the fault.
func (l Link) Describe() string {
	switch l.Kind {
	case LinkOneWay:
		return fmt.Sprintf("packets from %s do not reach %s", l.From, l.To)
	case LinkLarge:
		return fmt.Sprintf("large packets are lost between %s and %s: MTU", l.From, l.To)
	case LinkLossy:
		return fmt.Sprintf("%d %% of packets are lost between %s and %s", l.Percent, l.From, l.To)
	}
	return fmt.Sprintf("no traffic passes between %s and %s", l.From, l.To)
}

// Advice returns a sentence that says how to fix the fault.
func (l Link) Advice() string {
	switch l.Kind {
	case LinkOneWay:
		return fmt.Sprintf("Check whether a firewall on %s or on the path to it drops traffic from %s, and whether both nodes have correct routes.", l.To, l.From)
	case LinkLarge:
		return "Give all devices, switches and tunnels between the two nodes the same MTU. Until then all data is sent in small packets, which is slower."
	case LinkLossy:
		return "Check the cables, ports and switches between the two nodes: `ip -s link` and the switch show error counters."
	}
	return "Check the cables, switches, firewalls and routes between the two nodes: other nodes can reach both."
}

// Links merges the link faults that nodes have reported. It keeps only the worst fault for each
// pair of nodes and sorts the result worst first.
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
		case old.Kind == LinkNone && l.Kind == LinkOneWay: // the receiving end sees a one-way fault as no link at all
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

// checkLinks reports the faults that the nodes have detected in their traffic to each other.
func checkLinks(_ context.Context, _ *host, cfg *Config) []finding {
	if !cfg.LinksKnown {
		return []finding{skip("This check needs a running node.")}
	}
	var all []finding
	for _, l := range Links(cfg.Links) {
		f := finding{Problem, sentence(l.Describe()), l.Advice()}
		if l.Kind == LinkLossy && l.Percent < lossProblem {
			f.status = Warning
		}
		all = append(all, f)
	}
	if len(all) == 0 {
		return []finding{fine("Traffic between the nodes is getting through.")}
	}
	return all
}

// sentence capitalizes words and appends a period.
func sentence(words string) string { return strings.ToUpper(words[:1]) + words[1:] + "." }

// lossProblem is the packet loss, in percent, that clients start to notice.
const lossProblem = 10
