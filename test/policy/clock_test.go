package policy

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// clocks lists the functions in package time that read or wait on a clock.
var clocks = []string{"Now", "Since", "Until", "After", "AfterFunc", "Sleep", "Tick", "NewTimer", "NewTicker"}

// TestNoClock checks the packages that, according to docs/architecture.md, use no clock and no
// random numbers. Their behavior must depend only on their input, on every replica and in the
// simulator.
func TestNoClock(t *testing.T) {
	b, err := os.ReadFile("../../docs/architecture.md")
	if err != nil {
		t.Fatal(err)
	}
	_, list, _ := strings.Cut(string(b), "These packages get time and random numbers only from their callers")
	list, _, _ = strings.Cut(list, "\n\n")
	names := regexp.MustCompile("`internal/([a-z0-9/]+)`").FindAllStringSubmatch(list, -1)
	if len(names) < 10 {
		t.Fatalf("docs/architecture.md names %d packages", len(names))
	}
	for _, name := range names {
		dir := filepath.Join("../../internal", name[1])
		files, err := filepath.Glob(filepath.Join(dir, "*.go"))
		if err != nil || len(files) == 0 {
			t.Errorf("%s: %d files, %v", dir, len(files), err)
		}
		fset := token.NewFileSet()
		for _, file := range files {
			if strings.HasSuffix(file, "_test.go") {
				continue
			}
			f, err := parser.ParseFile(fset, file, nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			for _, at := range impure(f) {
				t.Errorf("%s reads a clock or draws a random number", fset.Position(at))
			}
		}
	}
}

// impure lists the positions at which a file reads a clock or imports a random number package.
func impure(f *ast.File) []token.Pos {
	var found []token.Pos
	for _, i := range f.Imports {
		if path, _ := strconv.Unquote(i.Path.Value); slices.Contains([]string{"math/rand", "math/rand/v2", "crypto/rand"}, path) {
			found = append(found, i.Pos())
		}
	}
	ast.Inspect(f, func(n ast.Node) bool {
		if s, ok := n.(*ast.SelectorExpr); ok && slices.Contains(clocks, s.Sel.Name) {
			if x, ok := s.X.(*ast.Ident); ok && x.Name == "time" {
				found = append(found, s.Pos())
			}
		}
		return true
	})
	return found
}

// TestImpure checks that impure detects violations.
func TestImpure(t *testing.T) {
	f, err := parser.ParseFile(token.NewFileSet(), "x.go", `package x
import ("math/rand/v2"; "time")
var a, b, c = time.Now(), time.Unix(0, 0), rand.Int()`, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	if got := impure(f); len(got) != 2 {
		t.Errorf("%d places", len(got))
	}
}
