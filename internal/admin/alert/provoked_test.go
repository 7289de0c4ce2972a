package alert

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestEveryAlertIsProvoked checks that each rule has a test, in any tier, that causes the real
// fault and then calls ExpectAlert. See package test/alerttest.
func TestEveryAlertIsProvoked(t *testing.T) {
	repository := os.DirFS("../../..")
	expectedIn := map[string]string{} // a file for each code

	err := fs.WalkDir(repository, ".", func(path string, _ fs.DirEntry, err error) error {
		if path == "internal/admin/alert" {
			return fs.SkipDir // its examples are typed by hand
		}
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}

		source, err := fs.ReadFile(repository, path)
		if err != nil || !bytes.Contains(source, []byte("ExpectAlert")) {
			return err
		}
		for _, code := range provokedCodes(t, source) {
			expectedIn[code] = path
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	for i := range rules {
		code := rules[i].Code
		if expectedIn[code] == "" {
			t.Errorf("no test provokes the alert %s: cause its fault in a Test function that "+
				"builds no status by hand, and call ExpectAlert(node, %[1]q)", code)
		}
		delete(expectedIn, code)
	}
	for code, path := range expectedIn {
		t.Errorf("%s expects the alert %s, which has no rule", path, code)
	}
}

// provokedCodes returns the codes that the tests of a file expect. Helpers do not count, because
// they may never be called.
func provokedCodes(t *testing.T, source []byte) []string {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), "", source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}

	var codes []string
	for _, declaration := range file.Decls {
		function, ok := declaration.(*ast.FuncDecl)
		if !ok || !strings.HasPrefix(function.Name.Name, "Test") || buildsStatus(function) {
			continue
		}
		for node := range ast.Preorder(function) {
			if code := expectedCode(node); code != "" {
				codes = append(codes, code)
			}
		}
	}
	return codes
}

// statusTypes matches the types from which the rules take their facts.
var statusTypes = regexp.MustCompile(`\bapi\.(\w*Status|Alert|Fault|DatasetSummary|ExportTrouble)$`)

// buildsStatus reports whether a function fills in a part of a status itself.
func buildsStatus(function *ast.FuncDecl) bool {
	for node := range ast.Preorder(function) {
		literal, ok := node.(*ast.CompositeLit)
		if !ok || literal.Type == nil || len(literal.Elts) == 0 {
			continue
		}
		if statusTypes.MatchString(types.ExprString(literal.Type)) {
			return true
		}
	}
	return false
}

// expectedCode returns the first string literal among the arguments of a call of ExpectAlert, and
// "" for any other node.
func expectedCode(node ast.Node) string {
	call, ok := node.(*ast.CallExpr)
	if !ok || !strings.HasSuffix(types.ExprString(call.Fun), ".ExpectAlert") {
		return ""
	}

	for _, argument := range call.Args {
		if literal, ok := argument.(*ast.BasicLit); ok && literal.Kind == token.STRING {
			return strings.Trim(literal.Value, "\"`")
		}
	}
	return ""
}

// TestProvokedCodes checks that merely mentioning a code does not count as a test of its alert.
func TestProvokedCodes(t *testing.T) {
	for source, want := range map[string][]string{
		`func TestA() { c.ExpectAlert(n, "x", "holdfast move") }`:         {"x"},
		`func TestA() { alerttest.ExpectAlert(t, of("a"), "x") }`:         {"x"},
		`func TestA() { c.Alerts(n, "x") }`:                               nil,
		`func TestA() { /* c.ExpectAlert(n, "x") */ }`:                    nil,
		`func unused() { c.ExpectAlert(n, "x") }`:                         nil,
		`func TestA() { c.ExpectAlert(of([]api.Fault{{Kind: k}}), "x") }`: nil,
	} {
		got := provokedCodes(t, []byte("package p; "+source))
		if !slices.Equal(got, want) {
			t.Errorf("%s provokes %q, want %q", source, got, want)
		}
	}
}
