package pacemaker

import (
	"regexp"
	"slices"
	"strings"

	"holdfast/internal/migrate/importer"
)

const (
	// prompt matches the prompts of shells and of crm, such as "# ", "[root@a ~]# " and
	// "crm(live)configure# ".
	prompt = `(?:\[[^\]]*\]|crm\([^)]*\)\w*|[\w.@:~/-]*) ?[#$] +`
	// tool matches the start of a crm command, and keyword that of a crm statement.
	tool    = `(?:sudo +)?crm(?:\s|$)`
	keyword = `(?:configure|node|primitive|group|ms|master|clone|location|coll?ocation|order|` +
		`property|rsc_defaults|op_defaults) `
)

var (
	anyCommand    = regexp.MustCompile(`(?m)^[ \t]*(?:` + prompt + `)?` + tool + `|^(?:crm\(.*# +)?` + keyword)
	hashCommand   = regexp.MustCompile(`(?m)^[ \t]*# +` + tool)
	leadingPrompt = regexp.MustCompile(`^` + prompt)
	showCommand   = regexp.MustCompile(`^# +(sudo +)?crm( configure( show)?)?$`)
	// variable matches what a shell would replace, and placeholder what the reader should.
	variable    = regexp.MustCompile("\\$[\\w{(]|`")
	placeholder = regexp.MustCompile(`^<.+>$`)
)

// command is a shell command or a crm statement.
type command struct {
	*importer.Token
	words importer.Tokens
}

// readCommands reads crm statements and commands, with or without prompts.
func (c *cib) readCommands(text string) {
	lines := strings.Split(text, "\n")
	for i := 0; i < len(lines); i++ {
		position := importer.Position{File: c.start.File, Line: i + 1}
		line := strings.TrimSpace(lines[i])
		switch {
		case line == "":
			continue
		case line[0] == '#':
			// A # may also be the prompt of a root shell.
			if hashCommand.MatchString(line) && !showCommand.MatchString(line) {
				c.setup.Ask(position, "this line was taken for a comment; if it is a command, remove the #")
			}
			continue
		}

		line = strings.TrimPrefix(line, leadingPrompt.FindString(line))
		for strings.HasSuffix(line, `\`) && i+1 < len(lines) {
			i++
			line = strings.TrimSuffix(line, `\`) + " " + strings.TrimSpace(lines[i])
		}
		c.command(position, line)
	}
}

// command reads one command.
func (c *cib) command(position importer.Position, line string) {
	words := importer.Split(line)
	if i := slices.Index(words, "#"); i >= 0 {
		words = words[:i]
	}
	wrappers := []string{"sudo", "watch"}
	for len(words) > 0 && slices.Contains(wrappers, words[0]) {
		words = words[1:]
	}
	if len(words) == 0 {
		return
	}

	// Remarks name the command by its first words, without the value of any setting.
	const wordsInName = 4
	start := strings.Join(words[:min(len(words), wordsInName)], " ")
	name, _, _ := strings.Cut(start, "=")
	cmd := command{Token: c.setup.AddWord(nil /* parent */, position, name)}
	cmd.words = c.setup.AddWords(cmd.Token, position, words)
	claimIDs(cmd.words)

	ranInShell := words[0] == "crm"
	for _, word := range cmd.words {
		hasVariable := ranInShell && word.Name != idName && variable.MatchString(word.Name+word.Value)
		if placeholder.MatchString(word.Value) || hasVariable {
			word.Ask("this looks like a placeholder or a shell variable; replace it with the real value, " +
				"and import the file again")
		}
	}
	c.crmCommand(cmd)
}

const reasonOnlyOperates = "these commands only operate the cluster or its tools"

// standby handles a command that puts nodes into standby, or takes them out of it.
func (c *cib) standby(cmd command, inStandby bool) {
	var names []string
	for cmd.words.Peek() != "" {
		names = append(names, cmd.words.Next())
	}
	if len(names) == 0 {
		names = []string{""} // the machine on which the command ran
	}

	for _, name := range names {
		if !slices.ContainsFunc(c.nodes, func(n node) bool { return n.name == name }) {
			cmd.Ask("this command refers to an unknown node; to put a node into standby, run `holdfast standby NODE`")
			return
		}
		n := c.ensureNode(cmd.Position, name)
		n.position = cmd.Position
		n.standby = inStandby
	}
	cmd.Use()
}

// override returns the tokens of settings followed by the tokens of more. If a name occurs in both
// lists, the token in settings is dropped and reported as omitted.
func override(settings, more importer.Tokens) importer.Tokens {
	settings = slices.DeleteFunc(slices.Clone(settings), func(t *importer.Token) bool {
		overridden := slices.ContainsFunc(more, func(m *importer.Token) bool { return m.Name == t.Name })
		if overridden {
			t.Omit("a later command changes this setting")
		}
		return overridden
	})
	return append(settings, more...)
}

// idName is the name of the setting that holds the ID of a statement, as in crm's syntax.
const idName = "$id"

// claimIDs claims the IDs among words. They only name parts of the configuration.
func claimIDs(words importer.Tokens) {
	for _, w := range words {
		if w.Name == idName {
			w.Use()
		}
	}
}

// addToGroup appends a resource to a group, which it creates if necessary.
func (c *cib) addToGroup(position importer.Position, group, resource string) {
	i := slices.IndexFunc(c.sets, func(k set) bool { return k.id == group && !k.isClone })
	if i < 0 {
		i = len(c.sets)
		c.sets = append(c.sets, set{Token: c.setup.AddWord(nil, position, "group "+group), id: group})
	}
	c.sets[i].members = append(c.sets[i].members, resource)
}
