package pacemaker

import (
	"cmp"
	"regexp"
	"strings"

	"holdfast/internal/cli/migrate"
)

var (
	// pcsConfig matches the output of `pcs config`, and pcsOutput also the parts of it that other
	// pcs commands print.
	pcsConfig = regexp.MustCompile(`(?m)^Cluster Name:`)
	pcsOutput = regexp.MustCompile(`(?m)^(?:Cluster [Nn]ame:|\s*Resource: \S+ \(class=)`)
)

// readPCS reads the output of `pcs config`. That output is meant for humans, and its wording
// changes between releases.
func (c *cib) readPCS(text string) {
	for _, section := range c.outline(text) {
		switch section.label {
		case "Cluster Name":
			section.Omit("`holdfast init --cluster` names the cluster")
		case "Cluster Properties":
			section.title()
			c.properties = append(c.properties, c.pcsSettings(section.children)...)
		case "Resources Defaults":
			c.defaults = append(c.defaults, c.pcsSettings(section.children)...)
		case "Operations Defaults":
			c.opDefaults = append(c.opDefaults, c.pcsSettings(section.children)...)
		case "Quorum":
			for _, it := range section.children {
				if it.label == "Options" {
					it.Omit("groups run while a majority of the nodes, including any witness, is in contact")
				}
			}
		case "Fencing Levels", "Ticket Constraints", "Alerts", "Tags": // these may be present but empty
		default:
			read := c.pcsSection(section.label)
			if read == nil {
				continue
			}
			for _, it := range section.children {
				read(it)
			}
		}
		section.Use()
	}
}

// pcsSection returns the function that reads the entries of a section, or nil.
func (c *cib) pcsSection(title string) func(*item) {
	switch title {
	case "Corosync Nodes", "Pacemaker Nodes":
		return func(it *item) {
			for it.words.Peek() != "" {
				c.node(it.Position, it.words.Next())
			}
		}
	case "Node Attributes":
		return func(it *item) {
			if it.label != "" {
				it.Use()
				c.node(it.Position, it.label).standby = it.settings().Find("standby").Bool(false)
			}
		}
	case "Resources", "Stonith Devices":
		return func(it *item) { c.pcsResource(it) }
	case "Location Constraints":
		return c.pcsLocation
	case "Colocation Constraints", "Colocation Set Constraints":
		return func(it *item) { c.colocations = append(c.colocations, pcsConstraints(it, false)...) }
	case "Ordering Constraints", "Order Constraints", "Order Set Constraints":
		return func(it *item) { c.orders = append(c.orders, pcsConstraints(it, true)...) }
	}
	return nil
}

// pcsSettings reads lines of the forms "NAME: VALUE", NAME=VALUE and "Meta Attrs: ID".
func (c *cib) pcsSettings(lines []*item) migrate.Tokens {
	var all migrate.Tokens
	for _, it := range lines {
		switch {
		case it.label == "":
			all = append(all, it.settings()...)
		case it.label == "Meta Attrs":
			all = append(all, it.title()...)
		case !strings.Contains(it.label, " "):
			it.Use()
			all = append(all, c.s.Setting(it.Token, it.Position, it.label, it.words.Next()))
		}
	}
	return all
}

// pcsResource reads a primitive, a group or a clone, and returns its ID, or "" for anything else.
func (c *cib) pcsResource(it *item) string {
	if !oneOf(it.label, "resource", "group", "clone", "master") {
		return ""
	}
	id, plain := it.words.Next(), it.label == "Resource"
	p := primitive{Token: it.statement(it.label + " " + id), id: id}
	var members []string
	for _, part := range it.children {
		switch {
		case part.label == "Description":
			part.Omit(isComment)
		case part.label == "Meta Attrs", part.label == "Meta Attributes":
			p.meta = append(p.meta, part.title()...)
		case !plain:
			if member := c.pcsResource(part); member != "" {
				members = append(members, member)
			}
		case part.label == "Attributes":
			p.params = append(p.params, part.title()...)
		case part.label == "Operations":
			p.ops = append(p.ops, c.pcsOperations(part)...)
		}
	}
	if !plain {
		c.sets = append(c.sets, set{Token: p.Token, id: id, clone: it.label != "Group", promotable: it.label == "Master", members: members, meta: p.meta})
		return id
	}
	if p.class, p.kind = it.words.Use("class"), it.words.Use("type"); p.class == "ocf" {
		p.provider = it.words.Use("provider")
	}
	c.primitives = append(c.primitives, p)
	return id
}

// pcsOperations reads operations of the forms "NAME: ID" and "NAME SETTINGS (ID)". The first may be
// on the line of the label.
func (c *cib) pcsOperations(part *item) []operation {
	part.Use()
	var all []operation
	for _, it := range append([]*item{{words: part.words}}, part.children...) {
		switch {
		case it.label != "":
			all = append(all, operation{it.Token, it.label, it.title()})
		case it.words.Peek() != "":
			name := it.words[0]
			attrs := it.settings()
			attrs.Within(name)
			all = append(all, operation{name, name.Name, attrs})
		}
	}
	return all
}

// pcsMember reads "[QUALIFIER] resource 'ID'", "ACTION ID" (if there must be an action) or "ID".
func pcsMember(words *migrate.Tokens, hasAction bool) member {
	var m member
	if hasAction || len(*words) > 1 && (*words)[1:].Peek() == "resource" {
		m.qualifier = words.Next()
	}
	words.Take("resource")
	m.id = words.Next()
	return m
}

func (c *cib) pcsLocation(it *item) {
	if it.label == "" {
		m := pcsMember(&it.words, false)
		l := location{Token: it.statement("location " + it.id()), id: it.id(), resource: m.id, role: m.qualifier, attrs: it.settings(), rule: true}
		sign := map[string]string{"avoids": "-"}[it.words.Peek()]
		if it.words.Take("prefers", "avoids") && it.words.Take("node") {
			l.node = it.words.Next()
			if l.rule = !it.words.Take("with") || !it.words.Take("score"); !l.rule {
				l.score = sign + strings.TrimPrefix(it.words.Next(), sign)
			}
		}
		c.locations = append(c.locations, l)
		return
	}
	if it.label != "Resource" {
		return
	}
	it.Use()
	resource := it.words.Next()
	for _, part := range it.children {
		if part.label == "Constraint" {
			c.locations = append(c.locations, location{Token: part.statement("location " + part.words.Next()), resource: resource, rule: true})
		}
		if part.label != "Enabled on" && part.label != "Disabled on" {
			continue
		}
		part.Use()
		for _, line := range append([]*item{part}, part.children...) { // the node is on the same line or on the lines below
			if line.words.Peek() != "" && (line == part || line.label == "Node") {
				c.locations = append(c.locations, location{
					Token: line.statement("location " + line.id()), id: line.id(), resource: resource, node: line.words.Next(),
					score: line.words.Use("score"), role: line.words.Use("role"), attrs: line.words,
				})
			}
		}
	}
}

// pcsConstraints reads a constraint between two resources, or constraints between resource sets.
func pcsConstraints(it *item, order bool) []constraint {
	kind, qualifier := "colocation ", "role"
	if order {
		kind, qualifier = "order ", "action"
	}
	k := constraint{attrs: it.settings()}
	switch {
	case it.label == "Resource Sets":
		it.Use()
		var all []constraint
		for _, line := range it.children {
			all = append(all, pcsConstraints(line, order)...)
		}
		return all
	case it.label == "Set Constraint":
		k.Token = it.statement(kind + it.words.Next())
		for _, set := range it.children {
			if set.label != "Resource Set" {
				continue
			}
			options := set.title()
			k.attrs = append(k.attrs, options...)
			for _, line := range set.children {
				for line.label == "Resources" && line.words.Peek() != "" {
					line.Use()
					k.members = append(k.members, member{strings.TrimSuffix(line.words.Next(), ","), options.Use(qualifier)})
				}
			}
		}
	case it.label != "":
		return nil
	case it.words.Peek() == "set":
		k.Token = it.statement(kind + it.words[len(it.words)-1].Value)
		k.members = setMembers(&it.words, qualifier)
	default:
		k.Token = it.statement(kind + it.id())
		k.members = []member{pcsMember(&it.words, order)}
		if !order && !it.words.Take("with") || order && !it.words.Take("then") {
			k.Ask("could not parse this constraint")
		}
		k.members = append(k.members, pcsMember(&it.words, order))
		if !order {
			k.members[0].qualifier = cmp.Or(k.members[0].qualifier, k.attrs.Use("rsc-role"))
			k.members[1].qualifier = cmp.Or(k.members[1].qualifier, k.attrs.Use("with-rsc-role"))
		}
	}
	k.score = cmp.Or(k.attrs.Find("kind"), k.attrs.Find("score")).Use()
	return []constraint{k}
}

// setMembers reads "set ID... OPTIONS [set ...] [setoptions]". The qualifier names the option that
// has the role or action of a set.
func setMembers(words *migrate.Tokens, qualifier string) []member {
	var all []member
	for words.Take("set") {
		first := len(all)
		for !oneOf(words.Peek(), "", "set", "setoptions") {
			all = append(all, member{id: words.Next()})
		}
		options := words.Settings()
		for i := first; i < len(all); i++ {
			all[i].qualifier = options.Use(qualifier)
		}
	}
	words.Take("setoptions")
	return all
}
