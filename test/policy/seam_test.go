package policy

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// positions locates the syntax that eachFile and typeCheck have parsed.
var positions = token.NewFileSet()

// eachFile parses the Go files of all modules. isTest is also true for helpers of tests.
func eachFile(t *testing.T, visit func(path string, isTest bool, f *ast.File)) {
	t.Helper()
	err := fs.WalkDir(os.DirFS("../.."), ".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" {
			return err
		}
		f, err := parser.ParseFile(positions, "../../"+path, nil, parser.SkipObjectResolution|parser.ParseComments)
		if err == nil {
			visit(path, strings.HasSuffix(path, "_test.go") || strings.HasPrefix(path, "test/") || strings.HasSuffix(filepath.Dir(path), "test"), f)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

var (
	// ownsMachine matches the code that may use the machine directly: the seam, its part for
	// floating addresses, and the parts of commands that are not nodes.
	ownsMachine = regexp.MustCompile(`^internal/(base/platform|network/address|failover/grouprunner|cli/demo|migrate/knfsd)/`)
)

// bypasses lists the ways in which a file reaches the machine without package platform, apart from
// the functions that .golangci.yml forbids by name.
func bypasses(f *ast.File) []string {
	var found []string
	for n := range ast.Preorder(f) {
		switch n := n.(type) {
		case *ast.CallExpr: // the methods of net.Dialer and net.ListenConfig
			s, ok := n.Fun.(*ast.SelectorExpr)
			if ok && len(n.Args) == 3 && slices.Contains([]string{"DialContext", "Listen", "ListenPacket"}, s.Sel.Name) && !slices.Contains([]string{"platform", "link"}, types.ExprString(s.X)) {
				found = append(found, types.ExprString(s))
			}
		case *ast.CompositeLit: // by default, these dial by themselves
			name := types.ExprString(n.Type)
			field := map[string]string{"http.Client": "Transport", "http.Transport": "Dial"}[name]
			if field != "" && !slices.ContainsFunc(n.Elts, func(e ast.Expr) bool { return strings.HasPrefix(types.ExprString(e.(*ast.KeyValueExpr).Key), field) }) {
				found = append(found, name)
			}
		}
	}
	return found
}

// TestOneSeam checks that nodes get their connections from package platform.
func TestOneSeam(t *testing.T) {
	eachFile(t, func(path string, isTest bool, f *ast.File) {
		if !isTest && (strings.HasPrefix(path, "internal/") || strings.HasPrefix(path, "client/")) && !ownsMachine.MatchString(path) {
			for _, name := range bypasses(f) {
				t.Errorf("%s uses %s: use the context's platform", path, name)
			}
		}
	})
}

// TestEveryTagRuns checks that each build tag is a tier that ./dev runs.
func TestEveryTagRuns(t *testing.T) {
	script, err := os.ReadFile("../../dev")
	if err != nil {
		t.Fatal(err)
	}
	tiers := []string{"integration", "invariants", "race"}
	for _, list := range regexp.MustCompile(`(?m)^\w*parts="(.*)"`).FindAllStringSubmatch(string(script), -1) {
		tiers = append(tiers, strings.Fields(list[1])...)
	}
	word := regexp.MustCompile(`\w+`)
	eachFile(t, func(path string, _ bool, f *ast.File) {
		if len(f.Comments) == 0 || !strings.HasSuffix(path, "_test.go") {
			return
		}
		if tags, ok := strings.CutPrefix(f.Comments[0].List[0].Text, "//go:build "); ok {
			for _, tag := range word.FindAllString(tags, -1) {
				if !slices.Contains(tiers, tag) {
					t.Errorf("%s has the tag %s, which nothing runs", path, tag)
				}
			}
		}
	})
}

// TestViolations checks that the rules detect what they forbid.
func TestViolations(t *testing.T) {
	for code, want := range map[string]int{
		`new(net.Dialer).DialContext(ctx, "tcp", a)`: 1,
		`lc.Listen(ctx, "tcp", a)`:                   1,
		`http.Client{Transport: &http.Transport{}}`:  1,
		`p.Dial(ctx, "tcp", a, net.Dialer{})`:        0,
		`platform.Listen(ctx, "tcp", a)`:             0,
	} {
		f, err := parser.ParseFile(token.NewFileSet(), "x.go", "package x; var _ = "+code, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		if got := bypasses(f); len(got) != want {
			t.Errorf("%s: found %q", code, got)
		}
	}
}
