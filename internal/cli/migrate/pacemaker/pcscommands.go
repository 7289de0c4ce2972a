package pacemaker

import (
	"cmp"
	"slices"
	"strings"

	"holdfast/internal/cli/migrate"
	"holdfast/internal/cli/migrate/corosync"
	"holdfast/internal/cluster/config"
)

// flagsWithValue lists the options of pcs that are followed by a value.
var flagsWithValue = []string{"-f", "-u", "-p", "--group", "--name", "--token", "--before", "--after"}

// pcsFlags removes the options from a command and returns them as settings.
func (c *cib) pcsFlags(cmd *command) migrate.Tokens {
	var flags, rest migrate.Tokens
	for words := cmd.words; len(words) > 0; {
		w := words[0]
		words = words[1:]
		switch {
		case !strings.HasPrefix(w.Name, "-") || oneOf(w.Name, "-inf", "-infinity") || strings.Trim(w.Name, "-0123456789") == "":
			rest = append(rest, w)
		case w.IsSetting():
			flags = append(flags, w)
		case slices.Contains(flagsWithValue, w.Use()):
			flags = append(flags, c.s.Setting(cmd.Token, w.Position, w.Name, words.Next()))
		default:
			flags = append(flags, c.s.Setting(cmd.Token, w.Position, w.Name, "true"))
		}
	}
	cmd.words = rest
	for _, name := range []string{"-f", "--force", "--wait", "--yes"} {
		flags.Use(name) // these only affect how pcs carries out the command
	}
	return flags
}

// pcsCommand reads a pcs command.
func (c *cib) pcsCommand(cmd command) {
	flags := c.pcsFlags(&cmd)
	switch area, action := cmd.words.Next(), cmd.words.Next(); area + " " + action {
	case "status ", "status resources", "status nodes", "status corosync", "config ", "resource status", "resource show", "resource cleanup", "resource refresh", "constraint ",
		"host auth", "cluster auth", "cluster start", "cluster enable", "cluster status", "cluster cib", "cluster cib-push", "cluster verify":
		if action == "" && len(cmd.words) > 0 {
			return
		}
		cmd.Name = strings.TrimSpace("pcs " + area + " " + action)
		cmd.Omit(onlyRuns)
	case "cluster setup":
		c.pcsSetup(cmd, flags)
	case "node standby", "cluster standby", "node unstandby", "cluster unstandby":
		c.standby(cmd, action == "standby")
	case "property set":
		cmd.Use()
		c.properties = override(c.properties, cmd.words)
	case "resource defaults":
		cmd.Use()
		cmd.words.Take("update")
		c.defaults = override(c.defaults, cmd.words)
	case "resource create", "stonith create":
		c.pcsCreate(cmd, flags, area == "stonith")
	case "resource op":
		if cmd.words.Take("defaults") {
			cmd.Use()
			cmd.words.Take("update")
			c.opDefaults = override(c.opDefaults, cmd.words)
		}
	case "resource group":
		if cmd.words.Take("add") {
			cmd.Use()
			for group := cmd.words.Next(); cmd.words.Peek() != ""; {
				c.addToGroup(cmd.Position, group, cmd.words.Next())
			}
		}
	case "resource clone", "resource promotable":
		c.pcsClone(cmd.Token, action, cmd.words.Next(), cmd.words)
	case "resource master":
		id, resource := cmd.words.Next(), cmd.words.Next()
		if resource == "" {
			id, resource = id+"-master", id
		}
		c.sets = append(c.sets, set{Token: cmd.Token, id: id, clone: true, promotable: true, members: []string{resource}, meta: cmd.words})
	case "resource meta":
		id := cmd.words.Next()
		c.setMeta(cmd, id, cmd.words)
	case "resource enable", "resource disable":
		role := map[string]string{"enable": "Started", "disable": "Stopped"}[action]
		c.setMeta(cmd, cmd.words.Next(), migrate.Tokens{c.s.Setting(cmd.Token, cmd.Position, "target-role", role)})
	case "constraint location":
		c.pcsLocate(cmd)
	case "constraint colocation":
		c.pcsConstrain(cmd, false)
	case "constraint order":
		c.pcsConstrain(cmd, true)
	}
}

// pcsSetup reads `pcs cluster setup`. A node is written as "NAME[,SECOND-ADDRESS]" or as
// "NAME addr=ADDRESS...".
func (c *cib) pcsSetup(cmd command, flags migrate.Tokens) {
	cmd.Use()
	flags.Use("--start")
	flags.Use("--enable")
	name := flags.Use("--name")
	if name == "" {
		name = cmd.words.Next()
	}
	c.s.Word(cmd.Token, cmd.Position, name).Omit("`holdfast init --cluster` names the cluster")
	head, sections := split(cmd.words, "totem", "transport", "quorum")
	m := &migrate.Membership{Position: cmd.Position}
	for head.Peek() != "" {
		name, second, _ := strings.Cut(head.Next(), ",")
		for i, t := range head.Settings() {
			switch {
			case t.Name == "addr" && i == 0:
				t.Omit("a node gets its address when it joins")
			case t.Name == "addr" && i == 1:
				second = t.Use()
			}
		}
		if m.Nodes = append(m.Nodes, c.node(cmd.Position, name).name); second != "" {
			c.s.Nodes = append(c.s.Nodes, migrate.Node{Position: cmd.Position, Spec: config.NodeSpec{Name: name, SecondPeer: second}})
		}
	}
	totem := settingsOf(sections, "totem")
	corosync.SetToken(m, cmp.Or(flags.Find("--token"), totem.Find("token")), totem.Find("token_coefficient"))
	if m.Silence > 0 { // otherwise it adds nothing, and corosync.conf may be imported too
		c.s.Membership = m
	}
}

// pcsCreate reads `pcs resource create` and `pcs stonith create`.
func (c *cib) pcsCreate(cmd command, flags migrate.Tokens, stonith bool) {
	p := primitive{Token: cmd.Token, id: cmd.words.Next()}
	if agent := cmd.words.Next(); stonith {
		p.class, p.kind = "stonith", agent
	} else {
		p.agent(agent)
	}
	head, sections := split(cmd.words, "op", "meta", "clone", "promotable", "master")
	p.params, p.ops, p.agentOps = head, operations(sections), true
	for i, s := range sections {
		if oneOf(s.keyword.Name, "clone", "promotable", "master") {
			// The meta-attributes that follow belong to the clone.
			c.pcsClone(s.keyword, s.keyword.Name, p.id, append(s.words, settingsOf(sections[i:], "meta")...))
			sections = sections[:i]
			break
		}
	}
	p.meta = settingsOf(sections, "meta")
	for _, kind := range []string{"clone", "master"} {
		if t := flags.Find("--" + kind); t != nil {
			c.pcsClone(t, kind, p.id, nil)
		}
	}
	if flags.Use("--disabled") != "" {
		p.meta = append(p.meta, c.s.Setting(cmd.Token, cmd.Position, "target-role", "Stopped"))
	}
	if group := flags.Use("--group"); group != "" {
		c.addToGroup(cmd.Position, group, p.id)
	}
	c.primitives = append(c.primitives, p)
}

// pcsClone adds a clone of the given kind. The words are its optional ID and its meta-attributes.
func (c *cib) pcsClone(statement *migrate.Token, kind, resource string, words migrate.Tokens) {
	id := resource + "-clone"
	if kind == "master" {
		id = resource + "-master"
	}
	if words.Peek() != "meta" {
		id = cmp.Or(words.Next(), id)
	}
	words.Take("meta")
	c.sets = append(c.sets, set{Token: statement, id: id, clone: true, promotable: kind != "clone", members: []string{resource}, meta: words})
}

// setMeta changes the meta-attributes of a resource that an earlier command has created.
func (c *cib) setMeta(cmd command, id string, meta migrate.Tokens) {
	if i := slices.IndexFunc(c.primitives, func(p primitive) bool { return p.id == id }); i >= 0 {
		c.primitives[i].meta = override(c.primitives[i].meta, meta)
	} else if i := slices.IndexFunc(c.sets, func(k set) bool { return k.id == id }); i >= 0 {
		c.sets[i].meta = override(c.sets[i].meta, meta)
	} else {
		cmd.Ask("resource %q is not defined", id)
	}
	cmd.Use()
}

// pcsLocate reads "RESOURCE prefers|avoids NODE[=SCORE]...".
func (c *cib) pcsLocate(cmd command) {
	l := location{Token: cmd.Token, resource: cmd.words.Next()}
	sign := map[string]string{"avoids": "-"}[cmd.words.Peek()]
	if l.rule = cmd.words.Take("rule"); l.rule {
		c.locations = append(c.locations, l)
	} else if cmd.words.Take("prefers", "avoids") {
		for _, w := range cmd.words {
			w.Use()
			l.node, l.score = w.Name, sign+cmp.Or(w.Value, "INFINITY")
			c.locations = append(c.locations, l)
		}
	}
}

// pcsConstrain reads "set ...", "add [ROLE] A with [ROLE] B [SCORE]" or "[ACTION] A then [ACTION]
// B".
func (c *cib) pcsConstrain(cmd command, order bool) {
	k := constraint{Token: cmd.Token, attrs: cmd.words}
	all, qualifier, between, qualifiers := &c.colocations, "role", "with", []string{"master", "slave", "promoted", "unpromoted", "started"}
	if order {
		all, qualifier, between, qualifiers = &c.orders, "action", "then", []string{"start", "stop", "promote", "demote"}
	} else {
		k.score = "INFINITY"
	}
	next := func() (m member) {
		if oneOf(cmd.words.Peek(), qualifiers...) {
			m.qualifier = cmd.words.Next()
		}
		m.id = cmd.words.Next()
		return m
	}
	switch {
	case cmd.words.Peek() == "set":
		k.members = setMembers(&cmd.words, qualifier)
	case order || cmd.words.Take("add"):
		first := next()
		if !cmd.words.Take(between) {
			return
		}
		if k.members = []member{first, next()}; !order {
			k.score = cmp.Or(cmd.words.Next(), k.score)
			k.members[1].qualifier = cmp.Or(k.members[1].qualifier, k.attrs.Use("with-rsc-role"))
		}
	default:
		return
	}
	k.attrs.Use("id")
	k.score = cmp.Or(cmp.Or(k.attrs.Find("kind"), k.attrs.Find("score")).Use(), k.score)
	*all = append(*all, k)
}
