package cli

import (
	"bytes"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// runHelp runs a command line that needs no node.
func runHelp(t *testing.T, args ...string) (out, errOut string, code int) {
	var stdout, stderr bytes.Buffer
	code = Run(t.Context(), Environment{Out: &stdout, ErrOut: &stderr}, args)
	return stdout.String(), stderr.String(), code
}

// TestSections follows the link in each command's help, as a user would.
func TestSections(t *testing.T) {
	paths := map[string]bool{}
	walk(Command("test"), func(command *cobra.Command) {
		path := pathOf(command)
		paths[strings.Join(path, " ")] = true

		help, _, _ := runHelp(t, append(path, "--help")...)
		_, after, _ := strings.Cut(help, "\nManual: holdfast ")
		line, _, _ := strings.Cut(after, "\n")
		if command.HasParent() && line == "help index" {
			t.Errorf("%s has no section of the manual: add it to sections", command.CommandPath())
		}

		text, problem, code := runHelp(t, strings.Fields(line)...)
		if code != ExitOK || !strings.HasPrefix(text, "#") {
			t.Errorf("%s links to %q: got exit code %d, %q and %.40q, want a heading",
				command.CommandPath(), line, code, problem, text)
		}
	})

	for path := range sections {
		if !paths[path] {
			t.Errorf("sections lists %q, which is no command", path)
		}
	}
}

func TestWrongLinks(t *testing.T) {
	for link, want := range map[string]string{
		"guide/nothing":       "the manual has no such page: see `holdfast help index`",
		"guide/mount#nothing": "the page has no section \"nothing\": see `holdfast help guide/mount`",
		"images/write.svg":    "the manual has no such page",
		"manual":              "did you mean `holdfast help index`?",
	} {
		out, problem, code := runHelp(t, "help", link)
		if code != ExitUsage || out != "" || !strings.Contains(problem, want) {
			t.Errorf("help %s: got exit code %d, %q and %q, want %d and the error %q",
				link, code, out, problem, ExitUsage, want)
		}
	}
}
