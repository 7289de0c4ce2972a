package manpage

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"holdfast/internal/cli"
)

func TestMarkdown(t *testing.T) {
	for in, want := range map[string]string{
		"plain text":                          "plain text\n",
		"a_b*c <id> `x_y` [z]":                "a\\_b\\*c \\<id\\> `x_y` \\[z\\]\n",
		"first\n  init  makes\n  join  joins": "first\n\n      init  makes\n      join  joins\n",
		"  a_b\nlast":                         "\n      a_b\n\nlast\n",
		"`a\nb_` c_":                          "`a\nb_` c\\_\n",
	} {
		if got := markdown(in); got != want {
			t.Errorf("markdown(%q) = %q, want %q", in, got, want)
		}
	}
}

// TestReproducible generates all files twice with a fixed date.
func TestReproducible(t *testing.T) {
	t.Setenv("SOURCE_DATE_EPOCH", "1700000000")
	var runs [2]map[string]string
	for i := range runs {
		dir := t.TempDir()
		if err := Write(dir, cli.Command("1"), "1", ""); err != nil {
			t.Fatal(err)
		}

		runs[i] = make(map[string]string)
		for _, pattern := range []string{"man/*.8", "completions/*"} {
			names, _ := filepath.Glob(filepath.Join(dir, pattern))
			for _, name := range names {
				b, err := os.ReadFile(name)
				if err != nil {
					t.Fatal(err)
				}
				runs[i][filepath.Base(name)] = string(b)
			}
		}
	}

	for name, content := range runs[0] {
		if runs[1][name] != content {
			t.Errorf("%s differs from one run to the next", name)
		}
	}
	if !regexp.MustCompile(`Nov 2023`).MatchString(runs[0]["holdfast.8"]) {
		t.Errorf("holdfast(8): want the date Nov 2023 from SOURCE_DATE_EPOCH, got:\n%.200s", runs[0]["holdfast.8"])
	}

	for _, name := range []string{"holdfast", "_holdfast", "holdfast.fish"} {
		if !strings.Contains(runs[0][name], "__complete") {
			t.Errorf("the completion %s lacks __complete, want it to ask the binary", name)
		}
	}
}
