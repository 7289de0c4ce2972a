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
	for i, w := range words {
		switch {
		case w.Name == idName:
		case slices.Contains(keywords, words[i:].Peek()):
			all = append(all, section{keyword: w})
		case len(all) == 0:
			head = append(head, w)
		default:
			all[len(all)-1].words = append(all[len(all)-1].words, w)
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
	for words := settingsOf(all, "op"); words.Peek() != ""; {
		name := words[0]
		words = words[1:]
		attrs := words.Settings()
		attrs.Within(name)
		ops = append(ops, operation{name, name.Name, attrs})
	}
	return ops
}

// labeled removes a word of the form "TEXT:" from the start of words, and returns the text.
func labeled(words *importer.Tokens) string {
	if !strings.HasSuffix(words.Peek(), ":") {
		return ""
	}
	return strings.TrimSuffix(words.Next(), ":")
}

// crmCommand reads a crm command, or a statement of `crm configure`.
func (c *cib) crmCommand(cmd command) {
	if cmd.words.Take("crm") {
		for cmd.words.Take("-w", "--wait", "-F", "--force") {
		}
		if action := cmd.words[min(1, len(cmd.words)):].Peek(); cmd.words.Peek() == "node" && oneOf(action, "standby", "online") {
			cmd.words.Next()
			c.standby(cmd.skip(), action == "standby")
			return
		}
		if !oneOf(cmd.words.Peek(), "", "configure", "status") {
			return
		}
	}
	cmd.words.Take("configure")
	if len(cmd.words) == 0 || oneOf(cmd.words.Peek(), "show", "status", "commit", "quit", "exit", "verify", "end", "bye", "up") {
		if len(cmd.words) <= 1 {
			cmd.Omit(onlyRuns)
		}
		return
	}
	kind := cmd.words.Next()
	head, sections := split(cmd.words, "params", "meta", "op", "operations", "utilization", "attributes")
	head.Find("description").Omit(isComment)
	head = slices.DeleteFunc(head, func(t *importer.Token) bool { return t.Name == "description" && t.IsSetting() })
	if settings := map[string]*importer.Tokens{"property": &c.properties, "rsc_defaults": &c.defaults, "op_defaults": &c.opDefaults}[kind]; settings != nil {
		cmd.Use()
		labeled(&head)
		*settings = override(*settings, head)
		return
	}
	if kind == "node" {
		labeled(&head) // the node's ID
	}
	id := head.Next()
	cmd.Name = strings.TrimSpace(kind + " " + id)
	switch kind {
	case "node":
		if id != "" {
			cmd.Use()
			name := strings.TrimSuffix(strings.TrimSuffix(id, ":normal"), ":member")
			c.node(cmd.Position, name).standby = settingsOf(sections, "attributes").Find("standby").Bool(false)
		}
	case "primitive":
		p := primitive{Token: cmd.Token, id: id, meta: settingsOf(sections, "meta"), ops: operations(sections)}
		p.agent(head.Next())
		if strings.HasPrefix(p.kind, "@") {
			p.class = "template"
		}
		p.params = append(head, settingsOf(sections, "params")...) // the keyword is optional
		settingsOf(sections, "operations")
		c.primitives = append(c.primitives, p)
	case "group", "ms", "master", "clone":
		k := set{Token: cmd.Token, id: id, clone: kind != "group", promotable: kind == "ms" || kind == "master", meta: settingsOf(sections, "meta")}
		for head.Peek() != "" {
			k.members = append(k.members, head.Next())
		}
		c.sets = append(c.sets, k)
	case "modgroup":
		if len(head) == 2 && head.Take("add") && slices.ContainsFunc(c.sets, func(k set) bool { return k.id == id }) {
			cmd.Use()
			c.addToGroup(cmd.Position, id, head.Next())
		}
	case "location":
		l := location{Token: cmd.Token, id: id, resource: head.Next(), attrs: head, role: head.Use("role")}
		head.Settings()
		l.score = labeled(&head)
		l.rule = l.score == ""
		if l.rule {
			l.nodeRules = crmRules(head)
		} else {
			l.node = head.Next()
		}
		c.locations = append(c.locations, l)
	case "colocation", "collocation":
		c.colocations = append(c.colocations, crmConstraint(cmd, head, false))
	case "order":
		c.orders = append(c.orders, crmConstraint(cmd, head, true))
	}
}

// skip returns the command without its next word.
func (cmd command) skip() command {
	cmd.words.Next()
	return cmd
}

// crmConstraint reads "[SCORE:] RESOURCE[:QUALIFIER]... [OPTIONS]". Parentheses enclose resources
// that do not depend on each other; starting them one after another satisfies an order.
func crmConstraint(cmd command, words importer.Tokens, order bool) constraint {
	k := constraint{Token: cmd.Token, score: labeled(&words), attrs: words}
	for _, w := range words {
		if w.IsSetting() {
			continue
		}
		text := strings.Trim(w.Use(), "()[]")
		if strings.ContainsAny(w.Name, "[]") || (!order && text != w.Name) {
			cmd.Ask("resource sets are not supported; all of these resources now depend on each other")
		}
		if id, qualifier, _ := strings.Cut(text, ":"); text != "" {
			k.members = append(k.members, member{id, qualifier})
		}
	}
	return k
}
