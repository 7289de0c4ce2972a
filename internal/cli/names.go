package cli

import (
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
)

// A command is a noun and a verb. Objects are added, listed, shown, set and removed, whatever they
// are; other verbs are for what only one kind of object can do. This file has every other word that
// a user may try. TestVerbs keeps commands from declaring such words themselves.

// synonyms lists the words that work in place of a command's name. A key is a name wherever it
// occurs, or the path of one command. The help shows none of them. Some were names in earlier
// releases, so none may be removed.
var synonyms = map[string][]string{
	"add":    {"create", "new"},
	"list":   {"ls"},
	"show":   {"get", "info", "describe"},
	"set":    {"edit", "change", "modify"},
	"remove": {"delete", "rm", "del"},

	// These store a value whether or not there is one.
	"config secret set": {"add", "create"},
	"quota set":         {"add", "create"},
	"volume keys set":   {"add"},

	"alert":    {"alerts", "notify", "notification", "notifications", "channel", "channels"},
	"backup":   {"backups"},
	"cert":     {"certs", "certificate", "certificates"},
	"clients":  {"client"},
	"disk":     {"disks"},
	"events":   {"event"},
	"export":   {"exports", "share", "shares"},
	"file":     {"files"},
	"group":    {"groups"},
	"mirror":   {"mirrors"},
	"node":     {"nodes"},
	"quota":    {"quotas"},
	"secret":   {"secrets"},
	"snapshot": {"snapshots", "snap"},
	"token":    {"tokens"},
	"user":     {"users"},
	"volume":   {"volumes", "vol"},
}

// guess is a group of command lines that do not exist, and what their user is looking for.
type guess struct {
	// tried has the lines, each of which is the path of a command and one more word. That word also
	// stands for its synonyms.
	tried []string
	// meant has the commands, with any flags that select the action.
	meant []string
}

// guesses are the lines that cannot simply work, because the right command takes other arguments or
// there are several.
var guesses = []guess{
	{
		tried: []string{"restore", "undelete", "volume restore", "export restore"},
		meant: []string{"export file restore", "snapshot rollback", "backup restore"},
	},
	{
		tried: []string{"snapshot restore", "snapshot revert", "snapshot recover"},
		meant: []string{"export file restore", "snapshot rollback"},
	},
	{
		tried: []string{"schedule", "snapshot schedule", "snapshot set", "snapshot policy", "export schedule"},
		meant: []string{"export set VOLUME PATH --snapshots hourly=24,daily=7"},
	},
	{tried: []string{"snapshot show", "snapshot browse", "backup browse"}, meant: []string{"export file list"}},
	{tried: []string{"volume snapshot", "export snapshot"}, meant: []string{"snapshot list", "snapshot add"}},
	{tried: []string{"snapshot take"}, meant: []string{"snapshot add"}},
	{tried: []string{"snapshot mount"}, meant: []string{"snapshot clone", "export file list"}},
	{tried: []string{"snapshot destroy"}, meant: []string{"snapshot remove"}},

	{
		tried: []string{"upgrade", "update", "node upgrade", "node update"},
		meant: []string{"node roll", "node finalize-upgrade"},
	},
	{tried: []string{"finalize", "node finalize"}, meant: []string{"node finalize-upgrade"}},
	{tried: []string{"restart", "reboot", "node restart", "node reboot"}, meant: []string{"node roll", "standby"}},
	{tried: []string{"drain", "node drain", "node stop"}, meant: []string{"standby"}},
	{tried: []string{"resume", "node resume", "node start"}, meant: []string{"unstandby"}},
	{tried: []string{"start"}, meant: []string{"serve", "unstandby", "group start"}},
	{tried: []string{"stop"}, meant: []string{"standby", "group stop"}},
	{
		tried: []string{"shutdown", "poweroff", "halt", "node shutdown", "node poweroff", "node halt"},
		meant: []string{"standby NODE", "node maintenance on"},
	},
	{tried: []string{"failover", "migrate", "volume failover", "volume migrate"}, meant: []string{"move"}},
	{tried: []string{"node show", "node status"}, meant: []string{"explain NODE", "node list"}},
	{tried: []string{"node fence"}, meant: []string{"node set"}},
	{tried: []string{"node token add"}, meant: []string{"node add"}},
	{tried: []string{"node disk show", "node disk status"}, meant: []string{"node disk list"}},
	{tried: []string{"node maintenance start"}, meant: []string{"node maintenance on"}},
	{tried: []string{"node maintenance stop", "node maintenance end"}, meant: []string{"node maintenance off"}},

	{tried: []string{"manual", "man", "doc", "docs", "guide"}, meant: []string{"help index"}},
	{tried: []string{"health", "cluster", "info", "alert status"}, meant: []string{"status"}},
	{
		tried: []string{"df", "du", "space", "usage", "capacity", "volume df", "volume usage", "export usage"},
		meant: []string{"status", "quota list VOLUME", "node disk list"},
	},
	{tried: []string{"log", "logs", "history", "node log", "node logs"}, meant: []string{"events", "audit"}},
	{tried: []string{"stats", "iostat", "load", "metrics"}, meant: []string{"top"}},
	{tried: []string{"ui", "gui", "console", "dashboard", "login"}, meant: []string{"web"}},
	{tried: []string{"mount", "export show", "export mount", "volume mount"}, meant: []string{"volume show"}},
	{tried: []string{"volume status"}, meant: []string{"volume show"}},
	{tried: []string{"mounts", "clients list", "clients show"}, meant: []string{"clients"}},
	{tried: []string{"events list", "events show"}, meant: []string{"events"}},
	{tried: []string{"audit list", "audit show"}, meant: []string{"audit"}},

	{
		tried: []string{"resize", "volume resize", "volume grow", "volume expand"},
		meant: []string{"volume set NAME --size SIZE"},
	},
	{tried: []string{"scrub", "fsck", "volume scrub", "volume verify"}, meant: []string{"volume check"}},
	{tried: []string{"volume update"}, meant: []string{"volume set"}},
	{tried: []string{"export update", "export allow"}, meant: []string{"export set"}},
	{tried: []string{"volume destroy"}, meant: []string{"volume remove"}},
	{tried: []string{"unexport", "export unexport", "export destroy"}, meant: []string{"export remove"}},
	{tried: []string{"quota show"}, meant: []string{"quota list"}},
	{tried: []string{"group show", "group status"}, meant: []string{"explain GROUP", "group list"}},

	{tried: []string{"backup show", "backup status", "backup job", "backup jobs"}, meant: []string{"backup list"}},
	{tried: []string{"job", "jobs"}, meant: []string{"backup list", "mirror list", "export file restores"}},
	{tried: []string{"backup now", "backup start"}, meant: []string{"backup run"}},
	{tried: []string{"backup check"}, meant: []string{"backup verify"}},
	{tried: []string{"backup schedule", "backup update", "backup prune"}, meant: []string{"backup set"}},
	{tried: []string{"backup key", "backup rekey", "backup rotate"}, meant: []string{"backup change-key"}},
	{tried: []string{"mirror show", "mirror status"}, meant: []string{"mirror list"}},
	{tried: []string{"mirror run"}, meant: []string{"mirror sync"}},

	{tried: []string{"webhook", "alert webhook"}, meant: []string{"alert add NAME --webhook URL"}},
	{tried: []string{"mail", "email", "alert mail", "alert email"}, meant: []string{"alert add NAME --to ADDRESS"}},
	{tried: []string{"alert show"}, meant: []string{"alert list"}},
	{tried: []string{"alert set"}, meant: []string{"alert remove", "alert add"}},
	{tried: []string{"alert mute", "alert silence"}, meant: []string{"node maintenance on"}},
	{
		tried: []string{"passwd", "password", "user passwd", "user password"},
		meant: []string{"user set NAME --password"},
	},
	{tried: []string{"user show"}, meant: []string{"user list"}},
	{tried: []string{"cert remove"}, meant: []string{"cert revoke"}},
	{tried: []string{"cert show"}, meant: []string{"cert list"}},
	{tried: []string{"config set"}, meant: []string{"config apply", "volume set", "node set"}},
	{tried: []string{"config list"}, meant: []string{"config show"}},
}

// pathOf returns the words that lead to a command, without the program's name.
func pathOf(command *cobra.Command) []string { return strings.Fields(command.CommandPath())[1:] }

// addSynonyms makes a command respond to its synonyms.
func addSynonyms(command *cobra.Command) {
	command.Aliases = synonyms[command.Name()]
	if path := pathOf(command); len(path) > 1 {
		command.Aliases = slices.Concat(command.Aliases, synonyms[strings.Join(path, " ")])
	}
}

// withoutAliases returns cobra's template of the help without the list of a command's aliases.
func withoutAliases(template string) string {
	return strings.Replace(template, "(len .Aliases)", "0", 1)
}

// guessed returns the commands that a user wants who has tried word after parent, if it is among
// the guesses.
func guessed(parent *cobra.Command, word string) (meant []string) {
	matches := func(line string) bool {
		path := strings.Fields(line)
		last := path[len(path)-1]
		sameWord := word == last || slices.Contains(synonyms[last], word)
		return sameWord && slices.Equal(path[:len(path)-1], pathOf(parent))
	}

	for _, known := range guesses {
		if slices.ContainsFunc(known.tried, matches) {
			for _, line := range known.meant {
				meant = append(meant, parent.Root().Name()+" "+line)
			}
		}
	}
	return meant
}

// reordered returns the command that words name if the verb is put after the noun, as in "add
// volume".
func reordered(parent *cobra.Command, words []string) []string {
	if len(words) < 2 {
		return nil
	}

	found, rest, err := parent.Find([]string{words[1], words[0]})
	if err != nil || len(rest) > 0 {
		return nil
	}
	return []string{found.CommandPath()}
}

// elsewhere returns the commands that words name under another parent. The user may have left out
// the command's parent, or put one before a top-level command.
func elsewhere(parent *cobra.Command, words []string) (meant []string) {
	root := parent.Root()
	walk(root, func(c *cobra.Command) {
		plausible := parent == root || c.Parent() == root
		named := c.Name() == words[0] || c.HasAlias(words[0])
		if !plausible || !named || c.Hidden {
			return
		}

		deepest, rest, _ := c.Find(words[1:]) // it is c if the other words are arguments
		if len(rest) > 0 && guessed(deepest, rest[0]) != nil {
			meant = append(meant, guessed(deepest, rest[0])...)
		} else {
			meant = append(meant, deepest.CommandPath())
		}
	})
	return meant
}

// misspelled returns the subcommand of parent whose name is most like word, if any is.
func misspelled(parent *cobra.Command, word string) []string {
	parent.SuggestionsMinimumDistance = 2 // cobra's own default
	if near := parent.SuggestionsFor(word); len(near) > 0 {
		return []string{parent.CommandPath() + " " + near[0]}
	}
	return nil
}

var errUnknownCommand = errors.New("unknown command")

// unknownCommand returns the error for words that do not start with a subcommand of parent. It
// names the commands that may have been meant.
func unknownCommand(parent *cobra.Command, words []string) error {
	word := words[0]
	for _, meant := range [][]string{
		reordered(parent, words), guessed(parent, word), elsewhere(parent, words), misspelled(parent, word),
	} {
		if len(meant) > 0 {
			return usagef("%w %q: did you mean `%s`?", errUnknownCommand, word, strings.Join(meant, "` or `"))
		}
	}
	return usagef("%w %q: see `%s --help`", errUnknownCommand, word, parent.CommandPath())
}

// timeZoneWord matches an argument or a flag with which a user looks for the time zone.
var timeZoneWord = regexp.MustCompile(`(?i)^(--)?(set-)?(time[-_]?zone|tz)(=|$)`)

// setTimeZone is a shell command that changes the cluster's time zone.
const setTimeZone = `holdfast config show | sed -e '/^time_zone:/d' -e '$a time_zone: Europe/Berlin' | ` +
	`holdfast config apply -f -`

// ifAboutTimeZone replaces the error about an unknown command or flag, if the command line mentions
// the time zone. That setting has no command of its own.
func ifAboutTimeZone(err error, args []string) error {
	_, unknownFlag := errors.AsType[*pflag.NotExistError](err)
	unknown := unknownFlag || errors.Is(err, errUnknownCommand)
	if !unknown || !slices.ContainsFunc(args, timeZoneWord.MatchString) {
		return err
	}
	return usagef("there is no such command or flag: the time zone of schedules is the key time_zone in "+
		"`holdfast config show`. Set it under Settings on the web page, or with:\n  %s", setTimeZone)
}

// ifGuess replaces the error of a command that has taken a guess for its argument, as in "clients
// list". An object of that name would have been found.
func ifGuess(err error, command *cobra.Command, args []string) error {
	if !errors.Is(err, cause.NotFound) || len(args) == 0 {
		return err
	}
	if api.ErrorFrom(err).Fields.Name != args[0] || guessed(command, args[0]) == nil {
		return err
	}
	return unknownCommand(command, args)
}

// onlyNew makes a command that adds or changes an object refuse one that exists. existing returns
// the error for arguments that name an object of the configuration.
func (o *options) onlyNew(add *cobra.Command, existing func(cfg *api.Config, args []string) error) *cobra.Command {
	run := add.RunE
	add.RunE = func(cmd *cobra.Command, args []string) error {
		cfg, err := ask(cmd, o, o.config)
		if err != nil {
			return err
		}
		if err := existing(cfg, args); err != nil {
			return err
		}
		return run(cmd, args)
	}
	return add
}
