//go:build long

package manpage

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"holdfast/internal/cli"
)

// render formats a manual page as a reader sees it, on one line and without terminal codes for bold
// type.
func render(t *testing.T, page string) string {
	t.Helper()
	cmd := exec.Command("man", "--warnings", "--encoding=UTF-8", "--local-file", page)
	cmd.Env = append(os.Environ(), "LC_ALL=C.UTF-8", "MANWIDTH=1000", "MAN_KEEP_FORMATTING=",
		"MANOPT=--no-hyphenation --no-justification")
	var out, warnings strings.Builder
	cmd.Stdout = &out
	cmd.Stderr = &warnings

	if err := cmd.Run(); err != nil {
		t.Fatalf("man %s: %v\n%s", page, err, warnings.String())
	}
	if warnings.Len() > 0 {
		t.Errorf("man %s: want no warnings, got: %s", page, warnings.String())
	}
	return words(out.String())
}

func words(s string) string { return strings.Join(strings.Fields(s), " ") }

// TestManual compares the pages with the commands' help texts.
func TestManual(t *testing.T) {
	if _, err := exec.LookPath("man"); err != nil {
		t.Fatal("no man here to format the pages: install man-db")
	}

	dir := t.TempDir()
	root := cli.Command("1.2.3")
	if err := writeManual(dir, root, "1.2.3", ".SH FILES\n"); err != nil {
		t.Fatal(err)
	}

	commands := 0
	err := eachCommand(root, func(cmd *cobra.Command) error {
		commands++
		name := strings.ReplaceAll(cmd.CommandPath(), " ", "-")
		text := render(t, filepath.Join(dir, name+".8"))
		description := strings.ReplaceAll(cmd.Long, "`", "")
		for _, want := range []string{name + " - " + cmd.Short, description, cmd.Example, "Holdfast 1.2.3"} {
			want = words(want)
			if !strings.Contains(text, want) {
				t.Errorf("%s(8): want %q in it, got:\n%s", name, want, text)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	if pages, _ := filepath.Glob(filepath.Join(dir, "*")); len(pages) != commands || commands < 3 {
		t.Errorf("got %d pages for %d commands, want one for each and at least 3", len(pages), commands)
	}
}
