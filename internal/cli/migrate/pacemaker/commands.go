package pacemaker

import (
	"regexp"
	"slices"
	"strings"

	"holdfast/internal/cli/migrate"
)

const (
	// prompt matches the prompts of shells and of crm, such as "# ", "[root@a ~]# " and
	// "crm(live)configure# ".
	prompt = `(?:\[[^\]]*\]|crm\([^)]*\)\w*|[\w.@:~/-]*) ?[#$] +`
	// tool matches the start of a pcs or crm command, and keyword that of a crm statement.
	tool    = `(?:sudo +)?(?:pcs|crm)(?:\s|$)`
	keyword = `(?:configure|node|primitive|group|ms|master|clone|location|coll?ocation|order|property|rsc_defaults|op_defaults) `
)

var (
	anyCommand  = regexp.MustCompile(`(?m)^[ \t]*(?:` + prompt + `)?` + tool + `|^(?:crm\(.*# +)?` + keyword)
	bareCommand = regexp.MustCompile(`(?m)^(?:` + tool + `|` + keyword + `)`)
	hashCommand = regexp.MustCompile(`(?m)^[ \t]*# +` + tool)
	pcsCreate   = regexp.MustCompile(`pcs .*resource create`)
	prompted    = regexp.MustCompile(`^` + prompt)
	promptHost  = regexp.MustCompile(`@([\w.-]+)`)
	onlyShows   = regexp.MustCompile(`^# +(sudo +)?crm( configure( show)?)?$`)
	// variable matches what a shell would replace, and placeholder what the reader should.
	variable    = regexp.MustCompile("\\$[\\w{(]|`")
	placeholder = regexp.MustCompile(`^<.+>$`)
	// otherCommand matches the commands that usually prepare or test a machine, and clusterTool
	// anything that may configure the cluster or its exports.
	otherCommand = regexp.MustCompile(`^(yum|dnf|apt|apt-get|zypper|mkdir|chmod|chown|passwd|firewall-cmd|systemctl|hostnamectl|pvcreate|vgcreate|lvcreate|lvdisplay|mkfs[.\w]*|blkid|mount|umount|drbdadm|cat|ls|df|for)$`)
	clusterTool  = regexp.MustCompile(`\b(pcs|crm\w*|cibadmin|exportfs|exports)\b`)
)

// command is a shell command or a crm statement.
type command struct {
	*migrate.Token
	words migrate.Tokens
	host  string // the machine in the prompt, if any
}

// readCommands reads crm statements, a script of crm and pcs commands, or a terminal session with
// prompts and output.
func (c *cib) readCommands(text string) {
	lines := strings.Split(text, "\n")
	hashPrompts := hashCommand.MatchString(text) && !bareCommand.MatchString(text)
	output := hashPrompts // lines without a prompt are not commands
	for i := 0; i < len(lines); i++ {
		at, line := migrate.Position{File: c.at.File, Line: i + 1}, strings.TrimSpace(lines[i])
		start := prompted.FindString(line)
		switch {
		case line == "":
			continue
		case line[0] == '#' && (!hashPrompts || start == ""):
			if hashCommand.MatchString(line) && !onlyShows.MatchString(line) {
				c.s.Ask(at, "this line was taken for a comment, because other commands have no prompt; if it is a command, remove the #")
			}
			continue
		case start == "" && output && !bareCommand.MatchString(line):
			if strings.HasPrefix(strings.ToLower(line), "error") {
				c.s.Ask(at, "a command seems to have failed, but it was imported: %s", line)
			}
			c.s.Word(nil, at, "lines without a prompt").Omit("they are the output of commands")
			continue
		}
		for line = line[len(start):]; strings.HasSuffix(line, `\`) && i+1 < len(lines); {
			i++
			line = strings.TrimSuffix(line, `\`) + " " + strings.TrimSpace(lines[i])
		}
		if c.command(at, start, line); start != "" {
			output = !strings.Contains(start+line, "crm") || strings.Contains(line, "status")
		}
	}
}

// command reads one command. start is its prompt.
func (c *cib) command(at migrate.Position, start, line string) {
	words := migrate.Split(line)
	if i := slices.Index(words, "#"); i >= 0 {
		words = words[:i]
	}
	for len(words) > 0 && (words[0] == "sudo" || words[0] == "watch") {
		words = words[1:]
	}
	if len(words) == 0 {
		return
	}
	name, _, _ := strings.Cut(strings.Join(words[:min(len(words), 4)], " "), "=")
	cmd := command{Token: c.s.Word(nil, at, name)}
	cmd.words = c.s.Words(cmd.Token, at, words)
	claimIDs(cmd.words)
	if m := promptHost.FindStringSubmatch(start); m != nil {
		cmd.host = m[1]
	}
	for _, w := range cmd.words {
		if placeholder.MatchString(w.Value) || (words[0] == "pcs" || words[0] == "crm") && w.Name != idName && variable.MatchString(w.Name+w.Value) {
			w.Ask("this looks like a placeholder or a shell variable; replace it with the real value, and import the file again")
		}
	}
	switch {
	case otherCommand.MatchString(words[0]) && !clusterTool.MatchString(line):
		cmd.Name = words[0]
		cmd.Omit("these commands do not configure the cluster manager")
	case cmd.words.Take("pcs"):
		c.pcsCommand(cmd)
	default:
		c.crmCommand(cmd)
	}
}

const onlyRuns = "these commands only operate the cluster or its tools"

// standby handles a command that puts nodes into standby, or takes them out of it.
func (c *cib) standby(cmd command, on bool) {
	var names []string
	for cmd.words.Peek() != "" {
		names = append(names, cmd.words.Next())
	}
	if len(names) == 0 {
		names = []string{cmd.host}
	}
	for _, name := range names {
		if !slices.ContainsFunc(c.nodes, func(n node) bool { return n.name == name }) {
			cmd.Ask("this command refers to an unknown node; to put a node into standby, run `holdfast standby NODE`")
			return
		}
		n := c.node(cmd.Position, name)
		n.at, n.standby = cmd.Position, on
	}
	cmd.Use()
}

// override returns the settings after a command has set more of them.
func override(settings, more migrate.Tokens) migrate.Tokens {
	settings = slices.DeleteFunc(slices.Clone(settings), func(t *migrate.Token) bool {
		again := slices.ContainsFunc(more, func(m *migrate.Token) bool { return m.Name == t.Name })
		if again {
			t.Omit("a later command changes this setting")
		}
		return again
	})
	return append(settings, more...)
}

// addToGroup appends a resource to a group, which it creates if necessary.
func (c *cib) addToGroup(at migrate.Position, group, resource string) {
	i := slices.IndexFunc(c.sets, func(k set) bool { return k.id == group && !k.clone })
	if i < 0 {
		i, c.sets = len(c.sets), append(c.sets, set{Token: c.s.Word(nil, at, "group "+group), id: group})
	}
	c.sets[i].members = append(c.sets[i].members, resource)
}
