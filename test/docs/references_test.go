package docs

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	builtin "holdfast/internal/admin/manual"
)

// sources returns the text of the files that are neither tests nor the data of tests, keyed by
// their paths from the repository root.
func sources(t *testing.T) map[string]string {
	t.Helper()
	all := map[string]string{}
	tree := os.DirFS(root)
	err := fs.WalkDir(tree, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{".git", "dist", "testdata"}, entry.Name()) {
			return fs.SkipDir
		}
		if !entry.Type().IsRegular() || strings.HasSuffix(name, "_test.go") || name == "holdfast" {
			return nil
		}

		text, err := fs.ReadFile(tree, name)
		all[name] = string(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// TestReferences checks the places where messages, comments, scripts and the web page name a part
// of the manual.
func TestReferences(t *testing.T) {
	link := regexp.MustCompile(`(?:holdfast help |manual: "|Manual\} link=")([a-z-]+/[a-z0-9#-]*[a-z0-9])`)
	file := regexp.MustCompile(`\bdocs/[a-z/-]+\.md`)

	for name, text := range sources(t) {
		for _, match := range link.FindAllStringSubmatch(text, -1) {
			if _, err := builtin.Text(builtin.Link(match[1])); err != nil {
				t.Errorf("%s: %s: %v", name, match[1], err)
			}
		}
		for _, page := range file.FindAllString(text, -1) {
			if _, err := os.Stat(filepath.Join(root, page)); err != nil {
				t.Errorf("%s names %s, which does not exist", name, page)
			}
		}
	}
}

// TestDialogsHaveLinks checks that each action of the web page names its section of the manual.
func TestDialogsHaveLinks(t *testing.T) {
	titleAndNextLine := regexp.MustCompile(`(?m)^ *(title: .*)\n *(.*)`)
	dialogs := 0
	for name, text := range sources(t) {
		if !strings.HasPrefix(name, "internal/admin/web/static/actions/") {
			continue
		}
		for _, match := range titleAndNextLine.FindAllStringSubmatch(text, -1) {
			dialogs++
			if !regexp.MustCompile(`^manual: "[a-z-]+/[a-z0-9#-]+",$`).MatchString(match[2]) {
				t.Errorf("%s: got %q after %s, want the property manual", name, match[2], match[1])
			}
		}
	}

	if dialogs < 50 {
		t.Errorf("found %d dialogs, want at least 50", dialogs)
	}
}
