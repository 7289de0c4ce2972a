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
	"sync"
	"testing"
)

// positions locates the syntax that eachFile and typeCheck have parsed.
var positions = token.NewFileSet()

// parsedFile is a Go file, with its path in the repository.
type parsedFile struct {
	path   string
	syntax *ast.File
}

// parseAll parses the Go files of all modules, once for all tests.
var parseAll = sync.OnceValues(func() (files []parsedFile, err error) {
	err = fs.WalkDir(os.DirFS("../.."), ".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" {
			return err
		}

		file, err := parser.ParseFile(positions, "../../"+path, nil, parser.SkipObjectResolution|parser.ParseComments)
		files = append(files, parsedFile{path: path, syntax: file})
		return err
	})
	return files, err
})

// eachFile visits the Go files of all modules. isTest is also true for helpers of tests.
func eachFile(t *testing.T, visit func(path string, isTest bool, file *ast.File)) {
	t.Helper()
	files, err := parseAll()
	if err != nil {
		t.Fatal(err)
	}

	for _, file := range files {
		inTestDir := strings.HasPrefix(file.path, "test/") || strings.HasSuffix(filepath.Dir(file.path), "test")
		isTest := inTestDir || strings.HasSuffix(file.path, "_test.go")
		visit(file.path, isTest, file.syntax)
	}
}

var (
	// ownsMachine matches the code that may use the machine directly: the seam, its part for
	// floating addresses, and the parts of commands that are not nodes.
	ownsMachine = regexp.MustCompile(
		`^internal/(base/platform|network/address|failover/grouprunner|cli/demo|migrate/knfsd)/`)
)

// bypasses lists the ways in which a file reaches the machine without package platform, apart from
// the functions that .golangci.yml forbids by name.
func bypasses(file *ast.File) []string {
	var found []string
	for node := range ast.Preorder(file) {
		switch node := node.(type) {
		case *ast.CallExpr:
			if opensSocket(node) {
				found = append(found, types.ExprString(node.Fun))
			}
		case *ast.CompositeLit:
			if dialsByItself(node) {
				found = append(found, types.ExprString(node.Type))
			}
		}
	}
	return found
}

// opensSocket reports whether a call looks like a method of net.Dialer or net.ListenConfig.
func opensSocket(call *ast.CallExpr) bool {
	selector, ok := call.Fun.(*ast.SelectorExpr)
	if !ok || len(call.Args) != 3 {
		return false
	}

	opens := slices.Contains([]string{"DialContext", "Listen", "ListenPacket"}, selector.Sel.Name)
	isOurs := slices.Contains([]string{"platform", "link"}, types.ExprString(selector.X))
	return opens && !isOurs
}

// dialsByItself reports whether a literal is an HTTP client or transport with the default dialer.
func dialsByItself(literal *ast.CompositeLit) bool {
	var fieldPrefix string
	switch types.ExprString(literal.Type) {
	case "http.Client":
		fieldPrefix = "Transport"
	case "http.Transport":
		fieldPrefix = "Dial"
	default:
		return false
	}

	for _, element := range literal.Elts {
		field := types.ExprString(element.(*ast.KeyValueExpr).Key)
		if strings.HasPrefix(field, fieldPrefix) {
			return false
		}
	}
	return true
}

// TestOneSeam checks that nodes get their connections from package platform.
func TestOneSeam(t *testing.T) {
	eachFile(t, func(path string, isTest bool, file *ast.File) {
		isLibrary := strings.HasPrefix(path, "internal/") || strings.HasPrefix(path, "client/")
		if isTest || !isLibrary || ownsMachine.MatchString(path) {
			return
		}

		for _, name := range bypasses(file) {
			t.Errorf("%s uses %s: use the context's platform", path, name)
		}
	})
}

// TestEveryTagRuns checks that each build tag is a tier that ./dev runs.
func TestEveryTagRuns(t *testing.T) {
	script, err := os.ReadFile("../../dev")
	if err != nil {
		t.Fatal(err)
	}

	tiers := []string{"integration", "invariants", "race", "noguests", "noipv6"}
	for _, list := range regexp.MustCompile(`(?m)^\w*parts="(.*)"`).FindAllStringSubmatch(string(script), -1) {
		tiers = append(tiers, strings.Fields(list[1])...)
	}

	word := regexp.MustCompile(`\w+`)
	eachFile(t, func(path string, _ bool, file *ast.File) {
		if len(file.Comments) == 0 || !strings.HasSuffix(path, "_test.go") {
			return
		}
		if tags, ok := strings.CutPrefix(file.Comments[0].List[0].Text, "//go:build "); ok {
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
		file, err := parser.ParseFile(token.NewFileSet(), "x.go", "package x; var _ = "+code,
			parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		if got := bypasses(file); len(got) != want {
			t.Errorf("%s: found %q, want %d", code, got, want)
		}
	}
}
