package pacemaker

import (
	"cmp"
	"errors"
	"regexp"
	"slices"
	"strings"

	"holdfast/internal/cli/migrate"
)

// pcsOutput matches the output of `pcs config`, and the parts of it that other pcs commands print.
var pcsOutput = regexp.MustCompile(`(?m)^(?:Cluster [Nn]ame:|\s*Resource: \S+ \(class=)`)

// pcsParser parses the output of `pcs config`. That output is meant for humans and its wording
// changes between releases, so every unrecognized line produces a remark that asks for a decision.
type pcsParser struct {
	*cib
	s *migrate.Setup
}

func readPCS(s *migrate.Setup, name, text string) (*cib, error) {
	sections := outline(name, text)
	if !slices.ContainsFunc(sections, func(it *item) bool { return it.label == "Cluster Name" }) {
		// Partial output may be missing the constraints, and without them a file system could be
		// mounted on a node that does not have its disk.
		return nil, errors.New("this is only part of the configuration; import the complete output of `pcs config`")
	}
	l := pcsParser{&cib{at: migrate.Position{File: name, Line: 1}}, s}
	for _, section := range sections {
		for _, it := range section.children {
			if !strings.HasPrefix(it.text, "No ") { // such as "No tags defined"
				l.entry(section.label, it)
			}
		}
	}
	return l.cib, nil
}

func (l pcsParser) unknown(it *item) {
	l.s.Ask(it.at, "%s: no known equivalent in Holdfast", it.text)
}

func (l pcsParser) entry(section string, it *item) {
	switch section {
	case "Corosync Nodes", "Pacemaker Nodes":
		for _, name := range strings.Fields(it.text) {
			if !slices.ContainsFunc(l.nodes, func(n node) bool { return n.name == name }) {
				l.nodes = append(l.nodes, node{at: it.at, name: name})
			}
		}
	case "Node Attributes":
		if i := slices.IndexFunc(l.nodes, func(n node) bool { return n.name == it.label }); i >= 0 {
			l.nodes[i].standby = isTrue(it.pairs().get("standby"))
		}
	case "Resources", "Stonith Devices":
		l.resource(it)
	case "Location Constraints":
		l.location(it)
	case "Colocation Constraints", "Colocation Set Constraints":
		l.colocations = append(l.colocations, l.constraints(it, pcsColocation)...)
	case "Ordering Constraints", "Order Constraints", "Order Set Constraints":
		l.orders = append(l.orders, l.constraints(it, pcsOrder)...)
	case "Resources Defaults":
		l.defaults = append(l.defaults, l.settings(it)...)
	case "Operations Defaults":
		l.opDefaults = append(l.opDefaults, l.settings(it)...)
	case "Cluster Properties":
		l.properties = append(l.properties, l.settings(it)...)
	case "Quorum":
		l.s.Omitted = append(l.s.Omitted, migrate.Omission{Name: section, Why: "it configures Corosync"})
	default:
		l.s.Ask(it.at, "%s, %s: no known equivalent in Holdfast", section, it.text)
	}
}

// settings parses "NAME: VALUE" or NAME=VALUE pairs.
func (l pcsParser) settings(it *item) pairs {
	if !strings.ContainsAny(it.label, "= ") && it.label != "Attributes" {
		return pairs{{Name: it.label, Value: it.rest}}
	}
	if slices.ContainsFunc(it.children, func(b *item) bool { return strings.HasPrefix(b.label, "Rule") }) {
		l.s.Ask(it.at, "%s: rules are not supported, so these settings were omitted", it.text)
		return nil
	}
	return it.pairs()
}

// resource reads a primitive, a group or a clone, and returns its id.
func (l pcsParser) resource(it *item) string {
	id, agent, _ := strings.Cut(it.rest, " ")
	if !slices.Contains([]string{"Resource", "Group", "Clone", "Master"}, it.label) {
		l.unknown(it)
		return id
	}
	is := pairs(migrate.Params(strings.Fields(strings.Trim(agent, "()"))))
	p := primitive{at: it.at, id: id, class: is.get("class"), provider: is.get("provider"), kind: is.get("type")}
	var members []string
	for _, part := range it.children {
		switch plain := it.label == "Resource"; {
		case part.label == "Description":
		case part.label == "Meta Attrs", part.label == "Meta Attributes":
			p.meta = append(p.meta, l.settings(part)...)
		case !plain:
			members = append(members, l.resource(part))
		case part.label == "Attributes":
			p.params = append(p.params, l.settings(part)...)
		case part.label == "Operations":
			for _, op := range append([]*item{{text: part.rest}}, part.children...) { // the first operation may be on the same line
				name, _, _ := strings.Cut(op.text, " ")
				p.ops = append(p.ops, operation{strings.TrimSuffix(name, ":"), op.pairs()})
			}
		default:
			l.unknown(part)
		}
	}
	if it.label == "Resource" {
		l.primitives = append(l.primitives, p)
	} else {
		l.sets = append(l.sets, set{at: it.at, id: id, clone: it.label != "Group", promotable: it.label == "Master" || isTrue(p.meta.get("promotable")), members: members, meta: p.meta})
	}
	return id
}

// pcsResource matches a resource in a constraint: either its bare name or "[ROLE] resource 'NAME'".
const pcsResource = `(?:(?:\w+ )?resource ')?([^\s']+)'?`

var (
	pcsColocation = regexp.MustCompile(`^` + pcsResource + ` with ` + pcsResource)
	pcsOrder      = regexp.MustCompile(`^(?:start|promote) ` + pcsResource + ` then (?:start|promote) ` + pcsResource)
	pcsLocation   = regexp.MustCompile(`^(?:\w+ )?resource '([^']+)'(?: (prefers|avoids) node '([^']+)' with score -?(\S+))?`)
)

func (l pcsParser) location(it *item) {
	if m := pcsLocation.FindStringSubmatch(it.text); m != nil {
		score := m[4]
		if m[2] == "avoids" {
			score = "-" + score
		}
		l.locations = append(l.locations, location{at: it.at, id: it.note("id"), resource: m[1], node: m[3], score: score, rule: m[3] == ""})
		return
	}
	if it.label != "Resource" {
		l.unknown(it)
		return
	}
	for _, part := range it.children {
		if part.label != "Enabled on" && part.label != "Disabled on" {
			l.locations = append(l.locations, location{at: part.at, id: part.rest, resource: it.rest, rule: true})
			continue
		}
		for _, line := range part.all() { // the node is on the same line or on the lines below
			if node, _, _ := strings.Cut(line.rest, " "); node != "" {
				l.locations = append(l.locations, location{at: line.at, id: line.note("id"), resource: it.rest, node: node, score: line.note("score")})
			}
		}
	}
}

// constraints parses either a constraint between two resources, using the given pattern, or
// constraints between resource sets.
func (l pcsParser) constraints(it *item, two *regexp.Regexp) []constraint {
	k := constraint{at: it.at, id: cmp.Or(it.note("id"), it.rest), score: it.note("score"), unsupported: true}
	switch m := two.FindStringSubmatch(it.text); {
	case m != nil:
		k.names, k.unsupported = m[1:], false
	case it.label == "Resource Sets":
		var all []constraint
		for _, line := range it.children {
			all = append(all, l.constraints(line, two)...)
		}
		return all
	case strings.HasPrefix(it.text, "set "):
		k.names = slices.DeleteFunc(strings.Fields(it.text), func(w string) bool { return w == "set" || w == "setoptions" || strings.ContainsAny(w, "=(") })
	case it.label == "Set Constraint":
		for _, line := range it.all() {
			if line.label == "Resources" {
				k.names = append(k.names, migrate.Words(strings.ReplaceAll(line.rest, ",", ""))...)
			}
		}
	default:
		l.unknown(it)
		return nil
	}
	return []constraint{k}
}
