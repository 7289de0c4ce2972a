package cli

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// TestVerbs checks that the same action has the same verb everywhere.
func TestVerbs(t *testing.T) {
	root := Command("test")
	verbs := []string{"add", "list", "show", "set", "remove"}

	walk(root, func(command *cobra.Command) {
		for _, verb := range verbs {
			if slices.Contains(synonyms[verb], command.Name()) {
				t.Errorf("%s: the verb for that is %s", command.CommandPath(), verb)
			}
		}

		// A word must lead to one command only.
		taken := map[string]bool{}
		for _, sub := range command.Commands() {
			for _, word := range append([]string{sub.Name()}, sub.Aliases...) {
				if taken[word] {
					t.Errorf("%s %s is ambiguous", command.CommandPath(), word)
				}
				taken[word] = true
			}
		}

		// Whatever can be listed or removed must have an answer to the other verbs.
		if !taken["remove"] && !taken["add"] {
			return
		}
		for _, verb := range []string{"add", "list", "remove"} {
			isKeys := command.Name() == "keys" // a volume has exactly one set of them
			if !taken[verb] && guessed(command, verb) == nil && !isKeys {
				t.Errorf("%s %s neither works nor is among the guesses", command.CommandPath(), verb)
			}
		}
	})

	files, _ := filepath.Glob("*.go")
	declares := regexp.MustCompile(`\b(Aliases|SuggestFor): `)
	for _, file := range files {
		if source, _ := os.ReadFile(file); declares.Match(source) {
			t.Errorf("%s gives a command other names: list them in names.go", file)
		}
	}
}

// TestGuessesAreTrue checks that each guess is no command, and that it names some.
func TestGuessesAreTrue(t *testing.T) {
	for _, known := range guesses {
		for _, line := range known.tried {
			if _, rest, _ := Command("test").Find(strings.Fields(line)); len(rest) != 1 {
				t.Errorf("%s: got the unknown words %q, want only the last", line, rest)
			}
		}

		for _, line := range known.meant {
			root := Command("test")
			root.InitDefaultHelpCmd()
			command, rest, _ := root.Find(strings.Fields(line))
			if onlyGroups(command) || !strings.HasPrefix("holdfast "+line, command.CommandPath()) {
				t.Errorf("%s is not the present name of a command", line)
			}
			for _, word := range rest {
				if flag, isFlag := strings.CutPrefix(word, "--"); isFlag && command.Flag(flag) == nil {
					t.Errorf("%s has no flag %s", command.CommandPath(), word)
				}
			}
		}
	}
}

func TestGuesses(t *testing.T) {
	for tried, want := range map[string]string{
		// These work.
		"export create --help":     "holdfast export add VOLUME PATH",
		"volume add --help":        "holdfast volume add NAME",
		"volume create --help":     "holdfast volume add NAME",
		"snapshots rm --help":      "holdfast snapshot remove VOLUME",
		"share ls --help":          "holdfast export list",
		"backup create --help":     "holdfast backup add VOLUME JOB",
		"node disk list --help":    "List the disks of all data nodes",
		"notify add --help":        "holdfast alert add NAME",
		"config secret add --help": "holdfast config secret set NAME",

		// These name the right command.
		"notify":                         "see `holdfast alert --help`",
		"upgrade":                        "mean `holdfast node roll` or `holdfast node finalize-upgrade`?",
		"help upgrade":                   "mean `holdfast node roll`",
		"snapshot restore main /home x":  "mean `holdfast export file restore` or `holdfast snapshot rollback`?",
		"snapshot restore --help":        "mean `holdfast export file restore`",
		"snapshot schedule main --daily": "mean `holdfast export set VOLUME PATH --snapshots ",
		"cert delete 12":                 "mean `holdfast cert revoke`?",
		"events ls":                      "mean `holdfast events`?",
		"secrets ls":                     "mean `holdfast config secret list`?",
		"disk add big /srv/big":          "mean `holdfast node disk add`?",
		"create volume main":             "mean `holdfast volume add`?",
		"token create":                   "mean `holdfast node add`?",
		"volume snapshots":               "mean `holdfast snapshot list` or",
		"df":                             "mean `holdfast status` or",
		"logs":                           "mean `holdfast events` or",

		"jobs":     "mean `holdfast backup list` or",
		"shutdown": "mean `holdfast standby NODE` or",

		"timezone":                          setTimeZone,
		"config set timezone Europe/Berlin": setTimeZone,
		"config set time_zone=UTC":          setTimeZone,
		"backup set v j --time-zone UTC":    setTimeZone,

		"quota list":              "missing VOLUME: usage is `holdfast quota list VOLUME",
		"snapshot rollback main":  "missing NAME: usage",
		"export add":              "missing VOLUME and PATH: usage",
		"volume show main second": `unexpected argument "second": usage`,

		"alert add chat --webhook-file https://example.com/x": "pass the URL with --webhook",
	} {
		_, out, errOut := run(strings.Fields(tried)...)
		if !strings.Contains(out+errOut, want) || strings.Contains(out, "Aliases:") {
			t.Errorf("holdfast %s: got\n%s%s\nwant %q, and no aliases", tried, out, errOut, want)
		}
	}
}

// TestTextsUsePresentNames keeps synonyms out of the manual, the help and the messages.
func TestTextsUsePresentNames(t *testing.T) {
	root := Command("test")
	mention := regexp.MustCompile("(?m)(?:`|^\\s*|\\$ )holdfast((?: [a-z-]+)+)")

	check := func(path string, entry fs.DirEntry, err error) error {
		isText := slices.Contains([]string{".go", ".md", ".js"}, filepath.Ext(path))
		if err != nil || entry.IsDir() || !isText || strings.HasSuffix(path, "_test.go") {
			return err
		}

		text, err := os.ReadFile(path)
		for _, match := range mention.FindAllSubmatch(text, -1) {
			words := strings.Fields(string(match[1]))
			command, _, _ := root.Find(words)
			if present := pathOf(command); !slices.Equal(words[:len(present)], present) {
				t.Errorf("%s has holdfast%s, want %s", path, match[1], command.CommandPath())
			}
		}
		return err
	}
	for _, path := range []string{"../../README.md", "../../KNOWN_ISSUES.md", "../../docs", "../../client", ".."} {
		if err := filepath.WalkDir(path, check); err != nil {
			t.Fatal(err)
		}
	}
}
