package pacemaker

import (
	"slices"
	"strings"

	"holdfast/internal/cli/migrate"
)

// statement is a statement from `crm configure show`, including its continuation lines.
type statement struct {
	at    migrate.Position
	words []string
}

// statements splits text into statements and words. As in the shell, quotes protect white space.
func statements(name, text string) []statement {
	var all []statement
	var word strings.Builder
	in, quote, more := false, rune(0), false
	number := 0
	end := func() {
		if in {
			last := &all[len(all)-1]
			last.words = append(last.words, word.String())
			word.Reset()
			in = false
		}
	}
	for l := range strings.Lines(text) {
		number++
		l = strings.TrimRight(l, "\r\n")
		if !more && quote == 0 {
			if trimmed := strings.TrimSpace(l); trimmed == "" || trimmed[0] == '#' {
				continue
			}
			all = append(all, statement{at: migrate.Position{File: name, Line: number}})
		}
		rest, continued := strings.CutSuffix(strings.TrimRight(l, " \t"), "\\")
		for _, c := range rest {
			switch {
			case quote != 0 && c == quote:
				quote = 0
			case quote != 0:
				word.WriteRune(c)
			case c == '"' || c == '\'':
				in, quote = true, c
			case c == ' ' || c == '\t':
				end()
			default:
				in = true
				word.WriteRune(c)
			}
		}
		if quote == 0 {
			end()
		}
		more = continued
	}
	end()
	return slices.DeleteFunc(all, func(s statement) bool { return len(s.words) == 0 })
}

// statementKinds are the keywords that a configuration may start with.
var statementKinds = []string{
	"crm", "configure", "node", "primitive", "group", "ms", "master", "clone", "location", "colocation", "collocation", "order", "property", "rsc_defaults", "op_defaults",
}

// sections are the keywords that start a section of a statement.
var sections = []string{"params", "meta", "op", "operations", "utilization", "attributes", "description"}

// section is a part of a statement, such as "op monitor interval=15s".
type section struct {
	kind  string
	words []string
	pairs pairs
}

// split divides the words after a statement's keyword into sections. The first section has no name.
func split(words []string) []section {
	all := []section{{}}
	for _, w := range words {
		last := &all[len(all)-1]
		name, value, ok := strings.Cut(w, "=")
		switch {
		case slices.Contains(sections, w):
			all = append(all, section{kind: w})
		case ok && !strings.HasPrefix(w, "$"):
			last.pairs = append(last.pairs, migrate.Param{Name: name, Value: value})
		case ok: // an id
		default:
			last.words = append(last.words, w)
		}
	}
	return all
}

// readCRM reads the output of `crm configure show`, or commands as typed at the `crm configure`
// prompt.
func readCRM(s *migrate.Setup, name, text string) *cib {
	c := &cib{at: migrate.Position{File: name, Line: 1}}
	for _, st := range statements(name, text) {
		words := st.words
		if words[0] == "crm" {
			words = words[1:]
		}
		if len(words) > 0 && words[0] == "configure" {
			words = words[1:]
		}
		if len(words) == 0 {
			continue
		}
		c.statement(s, st.at, words[0], words[1:])
	}
	return c
}

func (c *cib) statement(s *migrate.Setup, at migrate.Position, kind string, words []string) {
	parts := split(words)
	id := ""
	if len(parts[0].words) > 0 {
		id = parts[0].words[0]
	}
	rest := parts[0].words[min(1, len(parts[0].words)):]
	meta := pairs{}
	for _, p := range parts[1:] {
		if p.kind == "meta" {
			meta = append(meta, p.pairs...)
		}
	}
	switch kind {
	case "node":
		n := node{at: at, name: id}
		if strings.HasSuffix(id, ":") && len(rest) > 0 { // the node ID comes first
			n.name = rest[0]
		}
		for _, p := range parts {
			n.standby = n.standby || isTrue(p.pairs.get("standby"))
		}
		c.nodes = append(c.nodes, n)
	case "primitive":
		p := primitive{at: at, id: id, class: "ocf", provider: "heartbeat", meta: meta}
		if len(rest) > 0 {
			p.agent(rest[0])
		}
		p.params = append(p.params, parts[0].pairs...) // the "params" keyword is optional
		for _, part := range parts[1:] {
			switch part.kind {
			case "params":
				p.params = append(p.params, part.pairs...)
			case "op":
				if len(part.words) > 0 {
					p.ops = append(p.ops, operation{part.words[0], part.pairs})
				}
			}
		}
		c.primitives = append(c.primitives, p)
	case "group", "ms", "master", "clone":
		c.sets = append(c.sets, set{at: at, id: id, clone: kind != "group", promotable: kind == "ms" || kind == "master" || isTrue(meta.get("promotable")), members: rest, meta: meta})
	case "location":
		c.location(at, id, rest, parts[0].pairs)
	case "colocation", "collocation", "order":
		k := constraint{at: at, id: id}
		if len(rest) > 0 && strings.HasSuffix(rest[0], ":") {
			k.score, rest = strings.TrimSuffix(rest[0], ":"), rest[1:]
		}
		k.unsupported = len(rest) != 2 || strings.ContainsAny(strings.Join(rest, ""), "[]()")
		for _, r := range rest {
			r, _, _ = strings.Cut(r, ":") // strip the role or action
			k.names = append(k.names, r)
		}
		if kind == "order" {
			c.orders = append(c.orders, k)
		} else {
			c.colocations = append(c.colocations, k)
		}
	case "property":
		c.properties = append(c.properties, parts[0].pairs...)
	case "rsc_defaults":
		c.defaults = append(c.defaults, parts[0].pairs...)
	case "op_defaults":
		c.opDefaults = append(c.opDefaults, parts[0].pairs...)
	case "show", "commit", "quit", "exit", "verify", "end":
	default:
		s.Ask(at, "%s %s: no known equivalent in Holdfast", kind, id)
	}
}

// agent parses CLASS:PROVIDER:TYPE. The first two parts are optional.
func (p *primitive) agent(text string) {
	parts := strings.Split(text, ":")
	p.kind = parts[len(parts)-1]
	switch {
	case len(parts) == 3:
		p.class, p.provider = parts[0], parts[1]
	case len(parts) == 2 && parts[0] != "ocf":
		p.class, p.provider = parts[0], ""
	}
}

// location parses "RESOURCE SCORE: NODE", or a location constraint with a rule.
func (c *cib) location(at migrate.Position, id string, rest []string, attrs pairs) {
	l := location{at: at, id: id, rule: true}
	if len(rest) > 0 {
		l.resource = rest[0]
	}
	if len(rest) == 3 && !slices.ContainsFunc(attrs, func(p migrate.Param) bool { return p.Name != "role" && p.Name != "resource-discovery" }) && strings.HasSuffix(rest[1], ":") {
		l.score, l.node, l.rule = strings.TrimSuffix(rest[1], ":"), rest[2], false
	}
	c.locations = append(c.locations, l)
}
