package policy

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf8"
)

// commentWidth is the maximum width of a full-line comment, in columns. A tab counts as four.
const commentWidth = 100

// TestCommentWidth limits comments to a width at which two files fit side by side. Links and tool
// directives are exempt.
func TestCommentWidth(t *testing.T) {
	files := 0
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || filepath.Ext(path) != ".go" {
			return err
		}

		files++
		source, err := os.ReadFile(path)
		for i, line := range strings.Split(string(source), "\n") {
			if columns := tooWide(line); columns > 0 {
				t.Errorf("%s:%d: a comment of %d columns; wrap it at %d", path, i+1, columns, commentWidth)
			}
		}
		return err
	})
	if err != nil || files < 100 {
		t.Errorf("checked %d files with error %v, want at least 100 and no error", files, err)
	}
}

// tooWide returns the width of a comment line that is too wide, and 0 for any other line.
func tooWide(line string) int {
	columns := utf8.RuneCountInString(strings.ReplaceAll(line, "\t", "    "))
	text, comment := strings.CutPrefix(strings.TrimSpace(line), "//")
	exempt := strings.HasPrefix(text, "go:") || strings.Contains(text, "://")
	if !comment || exempt || columns <= commentWidth {
		return 0
	}
	return columns
}

// TestTooWide checks that tooWide detects violations.
func TestTooWide(t *testing.T) {
	long := strings.Repeat("word ", 20)
	for line, want := range map[string]int{
		"\t// " + long:                   107,
		"// " + long[:97]:                0,
		"code() // " + long:              0,
		"// https://example.org/" + long: 0,
	} {
		if got := tooWide(line); got != want {
			t.Errorf("%q: %d, want %d", line, got, want)
		}
	}
}
