package pacemaker

import (
	"slices"
	"strings"

	"holdfast/internal/migrate/importer"
)

// section is a part of a crm statement, such as "op monitor interval=15s".
type section struct {
	keyword *importer.Token
	words   importer.Tokens
}

// split divides words into those before the first of the keywords, and the sections that the
// keywords start.
func split(words importer.Tokens, keywords ...string) (head importer.Tokens, all []section) {
	for i, word := range words {
		if word.Name == idName {
			continue // claimIDs has dealt with it
		}
		switch {
		case slices.Contains(keywords, words[i:].Peek()):
			all = append(all, section{keyword: word})
		case len(all) == 0:
			head = append(head, word)
		default:
			last := &all[len(all)-1]
			last.words = append(last.words, word)
		}
	}
	return head, all
}

// settingsOf claims the sections with the given keyword and returns their words.
func settingsOf(all []section, keyword string) importer.Tokens {
	var words importer.Tokens
	for _, s := range all {
		if s.keyword.Name == keyword {
			s.keyword.Use()
			words = append(words, s.words...)
		}
	}
	return words
}

// operations returns the operations in the sections "op NAME SETTINGS [NAME SETTINGS]...".
func operations(all []section) []operation {
	var ops []operation
	words := settingsOf(all, "op")
	for words.Peek() != "" {
		name := words[0]
		words = words[1:]
		attrs := words.TakeSettings()
		attrs.SetParent(name)
		ops = append(ops, operation{Token: name, name: name.Name, attrs: attrs})
	}
	return ops
}

// takeLabel removes a word of the form "TEXT:" from the start of words, and returns the text.
func takeLabel(words *importer.Tokens) string {
	if !strings.HasSuffix(words.Peek(), ":") {
		return ""
	}
	return strings.TrimSuffix(words.Next(), ":")
}

// crmCommand reads a crm command, or a statement of `crm configure`. A command that it does not
// understand stays unclaimed, and so gets a remark.
func (c *cib) crmCommand(cmd command) {
	if cmd.words.Take("crm") {
		for cmd.words.Take("-w", "--wait", "-F", "--force") {
			continue // these options do not affect the configuration
		}
		if cmd.words.Peek() == "node" && oneOf(cmd.words[1:].Peek(), "standby", "online") {
			cmd.words.Next()
			action := cmd.words.Next()
			c.standby(cmd, action == "standby")
			return
		}
		if !oneOf(cmd.words.Peek(), "", "configure", "status") {
			return
		}
	}

	cmd.words.Take("configure")
	changesNothing := oneOf(cmd.words.Peek(), "show", "status", "commit", "quit", "exit", "verify", "end", "bye", "up")
	hasArguments := len(cmd.words) > 1
	switch {
	case changesNothing && hasArguments:
		return
	case changesNothing || len(cmd.words) == 0:
		cmd.Omit(reasonOnlyOperates)
	default:
		c.crmStatement(cmd)
	}
}

// clusterSettings returns the cluster-wide settings that a kind of statement changes, or nil.
func (c *cib) clusterSettings(kind string) *importer.Tokens {
	switch kind {
	case "property":
		return &c.properties
	case "rsc_defaults":
		return &c.defaults
	case "op_defaults":
		return &c.opDefaults
	}
	return nil
}

// crmStatement reads a statement of `crm configure`. It leaves an unknown statement unclaimed.
func (c *cib) crmStatement(cmd command) {
	kind := cmd.words.Next()
	head, sections := split(cmd.words, "params", "meta", "op", "operations", "utilization", "attributes")
	head.Find("description").Omit(reasonComment)
	head = slices.DeleteFunc(head, func(t *importer.Token) bool { return t.Name == "description" && t.IsSetting() })

	if settings := c.clusterSettings(kind); settings != nil {
		cmd.Use()
		takeLabel(&head) // the ID of the set
		*settings = override(*settings, head)
		return
	}

	if kind == "node" {
		takeLabel(&head) // the node's ID
	}
	id := head.Next()
	cmd.Name = strings.TrimSpace(kind + " " + id)

	switch kind {
	case "node":
		if id != "" {
			cmd.Use()
			name := strings.TrimSuffix(strings.TrimSuffix(id, ":normal"), ":member")
			node := c.ensureNode(cmd.Position, name)
			node.standby = settingsOf(sections, "attributes").Find("standby").Bool(false)
		}
	case "primitive":
		c.primitives = append(c.primitives, crmPrimitive(cmd, id, head, sections))
	case "group", "ms", "master", "clone":
		newSet := set{
			Token:      cmd.Token,
			id:         id,
			isClone:    kind != "group",
			promotable: kind == "ms" || kind == "master",
			meta:       settingsOf(sections, "meta"),
		}
		for head.Peek() != "" {
			newSet.members = append(newSet.members, head.Next())
		}
		c.sets = append(c.sets, newSet)
	case "modgroup":
		// Only the form "modgroup GROUP add RESOURCE" is supported.
		exists := slices.ContainsFunc(c.sets, func(s set) bool { return s.id == id })
		if len(head) != 2 {
			return
		}
		if adds := head.Take("add"); adds && exists {
			cmd.Use()
			c.addToGroup(cmd.Position, id, head.Next())
		}
	case "location":
		c.locations = append(c.locations, crmLocations(cmd, id, head)...)
	case "colocation", "collocation":
		c.colocations = append(c.colocations, crmConstraint(cmd, head, false /* isOrder */))
	case "order":
		c.orders = append(c.orders, crmConstraint(cmd, head, true /* isOrder */))
	}
}

// crmPrimitive reads "AGENT [PARAMETER]..." and the sections that follow.
func crmPrimitive(cmd command, id string, head importer.Tokens, sections []section) primitive {
	result := primitive{Token: cmd.Token, id: id, meta: settingsOf(sections, "meta"), ops: operations(sections)}
	result.setAgent(head.Next())
	// @NAME refers to a resource template, which is later reported as an unsupported class.
	if strings.HasPrefix(result.kind, "@") {
		result.class = "template"
	}

	// The keyword params is optional. Of the section operations, only the keyword is claimed.
	result.params = slices.Concat(head, settingsOf(sections, "params"))
	settingsOf(sections, "operations")
	return result
}

// crmLocations reads "RESOURCE [OPTIONS]" or "{ RESOURCE... } [OPTIONS]", followed by either
// "SCORE: NODE" or rules. It returns a location for each resource.
func crmLocations(cmd command, id string, words importer.Tokens) (locations []location) {
	resources := []string{words.Next()}
	if resources[0] == "{" {
		resources = nil
		for word := words.Next(); word != "}" && word != ""; word = words.Next() {
			resources = append(resources, word)
		}
	}

	result := location{Token: cmd.Token, id: id, attrs: words, role: words.Use("role")}
	words.TakeSettings() // skips the options, which are in attrs

	result.score = takeLabel(&words)
	result.usesRule = result.score == ""
	if result.usesRule {
		result.nodeRules = crmRules(words)
	} else {
		result.node = words.Next()
	}

	if len(resources) == 0 {
		cmd.Ask("this constraint names no resource")
	}
	for _, resource := range resources {
		result.resource = resource
		locations = append(locations, result)
	}
	return locations
}

// crmConstraint reads "[SCORE:] RESOURCE[:QUALIFIER]... [OPTIONS]". Parentheses enclose resources
// that do not depend on each other; starting them one after another satisfies an order.
func crmConstraint(cmd command, words importer.Tokens, isOrder bool) constraint {
	score := takeLabel(&words)
	result := constraint{Token: cmd.Token, score: score, attrs: words}
	for _, word := range words {
		if word.IsSetting() {
			continue
		}

		text := strings.Trim(word.Use(), "()[]")
		hasBracket := text != word.Name
		isSetInColocation := hasBracket && !isOrder
		if strings.ContainsAny(word.Name, "[]") || isSetInColocation {
			cmd.Ask("resource sets are not supported; all of these resources now depend on each other")
		}
		if text != "" {
			id, qualifier, _ := strings.Cut(text, ":")
			result.members = append(result.members, member{id: id, qualifier: qualifier})
		}
	}
	return result
}
