package policy

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// TestImportsPointDown checks that each directory under internal imports only the directories below
// it in the table of docs/architecture.md.
func TestImportsPointDown(t *testing.T) {
	page, err := os.ReadFile("../../docs/architecture.md")
	if err != nil {
		t.Fatal(err)
	}
	layers := tableOfLayers(string(page))

	const root = "../../internal/"
	err = filepath.WalkDir(root, func(file string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(file) != ".go" || strings.HasSuffix(file, "_test.go") {
			return err
		}

		own, _, _ := strings.Cut(strings.TrimPrefix(file, root), "/")
		level := slices.Index(layers, own)
		if level < 0 {
			t.Fatalf("docs/architecture.md does not list internal/%s", own)
		}

		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		for _, spec := range f.Imports {
			path, _ := strconv.Unquote(spec.Path.Value)
			below, ours := strings.CutPrefix(path, "holdfast/internal/")
			layer, _, _ := strings.Cut(below, "/")
			if ours && slices.Index(layers, layer) < level {
				t.Errorf("%s imports %s, which is above it in docs/architecture.md", file, path)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// tableOfLayers returns the directories of the table, from top to bottom.
func tableOfLayers(page string) (layers []string) {
	_, table, _ := strings.Cut(page, "| directory |")
	table, _, _ = strings.Cut(table, "\n\n")
	for _, row := range regexp.MustCompile("(?m)^\\| `([a-z]+)`").FindAllStringSubmatch(table, -1) {
		layers = append(layers, row[1])
	}
	return layers
}
