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

// allowedSearches lists the exceptions, each as a file and what it looks for. Never add one for a
// message that Holdfast may reword.
var allowedSearches = []string{
	// Other programs and libraries have no codes for these.
	`internal/admin/doctor/firewall.go "hook input"`,
	`internal/admin/doctor/firewall.go "policy drop"`,
	`internal/cluster/config/decode.go "not allowed in this context"`,
	`internal/failover/grouprunner/drbd.go "holdfast group fence-peer"`,
	`internal/failover/grouprunner/drbdstatus.go "No such resource"`,

	// These replace a known value in the error of a library, whatever its wording.
	`cloud/aws/internal/amazon/client.go call.Error()`,
	`internal/admin/notify/send.go part`,
	`internal/admin/notify/send.go req.URL.Hostname()`,
	`internal/migrate/adopt/dir.go fdPath.ReplaceAllLiteralString`,

	// Release 1.0 has stored these in the cluster state, which makes them frozen formats.
	`internal/admin/diagnostics/release10.go definitionStart.FindStringIndex`,
	`internal/cluster/event/severity.go phrase`,
	`internal/cluster/reports.go then`,
}

const messageNames = `error|message|detail|remedy|problem|why|reason|stalled|danger|found|warning`

var (
	// Fields and variables with these names hold messages. A variable "text" is usually input.
	messageField    = regexp.MustCompile(`^(?i:` + messageNames + `|cause|note|fix|Sentence)$|^Text$`)
	messageVariable = regexp.MustCompile(`^(` + messageNames + `|msg)$`)

	searchFunction = regexp.MustCompile(
		`^(strings|bytes)\.(Contains|Count|(Has|Cut|Trim)(Pre|Suf)fix|Cut|` +
			`(Last)?Index|Replace(All)?|EqualFold|Split\w*)$`)
	regexpMethod = regexp.MustCompile(`\.(Match|Find|ReplaceAll)\w*String\w*$`)
	phrase       = regexp.MustCompile(`^".*[a-zA-Z]{2} [a-z]{2}`)
	// punctuation matches a literal without words. Searching for it only formats a message.
	punctuation = regexp.MustCompile(`^"(\\.|\W)*"$`)

	scriptMessage = `\b(` + messageNames + `|\w+\.text|cause)\b`
	scriptSearch  = regexp.MustCompile(scriptMessage +
		`\)?(\??\.(includes|startsWith|endsWith|indexOf|match|search)\(| [!=]==? ["'][^"'])` +
		`|\.(test|exec)\([\w.?]*` + scriptMessage)
)

// TestNoCodeReadsMessages checks that a message can be reworded without changing what Holdfast
// does. Two messages may be compared with each other, to avoid saying the same thing twice.
func TestNoCodeReadsMessages(t *testing.T) {
	t.Parallel()
	root := os.DirFS("../..")
	var found []string
	for _, top := range []string{"client", "cloud", "cmd", "csi", "internal"} {
		err := fs.WalkDir(root, top, func(file string, entry fs.DirEntry, err error) error {
			isCode := filepath.Ext(file) == ".go" || filepath.Ext(file) == ".js"
			switch {
			case err != nil:
				return err
			case entry.IsDir() && (entry.Name() == "test" || entry.Name() == "lib"):
				return fs.SkipDir
			case !isCode || strings.HasSuffix(file, "_test.go"):
				return nil
			}

			source, err := fs.ReadFile(root, file)
			for _, search := range searchesIn(t, file, string(source)) {
				found = append(found, file+" "+search)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	for _, search := range found {
		if !slices.Contains(allowedSearches, search) {
			t.Errorf("%s: this reads a message; use a code or a field (internal/base/cause)", search)
		}
	}

	for _, search := range allowedSearches {
		if !slices.Contains(found, search) {
			t.Errorf("remove this from allowedSearches: %s", search)
		}
	}
}

func TestSearchesOfMessagesAreFound(t *testing.T) {
	for statement, want := range map[string]int{
		`strings.Contains(err.Error(), "full")`:                        1,
		`s := strings.ToLower(t.Detail); strings.HasPrefix(s, prefix)`: 1,
		`strings.Contains(fmt.Sprint(err), "full")`:                    1,
		`strings.Contains(s, "a disk of volume "+name)`:                1,
		`pattern.MatchString(e.Text)`:                                  1,
		`_ = e.Message == "busy"`:                                      1,
		`switch err.Error() { case "busy": }`:                          1,
		`_ = a.Text == textFor(disk)`:                                  1,
		`_ = e.Message == ""`:                                          0,
		`strings.TrimSuffix(e.Message, ".")`:                           0,
	} {
		if got := searchesIn(t, "x.go", "package x; func f() {"+statement+"}"); len(got) != want {
			t.Errorf("%s: found %q, want %d", statement, got, want)
		}
	}

	for _, script := range []string{`e.message.includes("x")`, `/x/.test(a.text)`, `a.detail === "x"`} {
		if got := searchesIn(t, "x.js", script); len(got) != 1 {
			t.Errorf("%s: found %q, want 1", script, got)
		}
	}
}

// searchesIn returns what a file of Go or JavaScript looks for in messages.
func searchesIn(t *testing.T, file, source string) (all []string) {
	if filepath.Ext(file) == ".js" {
		return scriptSearch.FindAllString(source, -1)
	}

	syntax, err := parser.ParseFile(token.NewFileSet(), file, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}

	for _, declaration := range syntax.Decls {
		finder := &searchFinder{messages: map[string]bool{}}
		ast.Inspect(declaration, finder.visit)
		all = append(all, finder.searches...)
	}
	return all
}

// searchFinder follows messages through the variables of one declaration.
type searchFinder struct {
	messages map[string]bool
	searches []string
}

func (f *searchFinder) visit(node ast.Node) bool {
	switch node := node.(type) {
	case *ast.AssignStmt:
		for i, value := range node.Rhs {
			if f.isMessage(value) {
				f.messages[types.ExprString(node.Lhs[i])] = true
			}
		}
	case *ast.BinaryExpr:
		if node.Op == token.EQL || node.Op == token.NEQ {
			f.comparison(node.X, node.Y)
			f.comparison(node.Y, node.X)
		}
	case *ast.SwitchStmt:
		for _, clause := range node.Body.List {
			for _, value := range clause.(*ast.CaseClause).List {
				f.comparison(node.Tag, value)
			}
		}
	case *ast.CallExpr:
		f.call(node)
	}
	return true
}

// comparison records value if subject is a message, and value spells out or rebuilds its words.
func (f *searchFinder) comparison(subject, value ast.Expr) {
	text := types.ExprString(value)
	isLiteral := strings.Contains(text, `"`) && !punctuation.MatchString(text)
	_, isCall := value.(*ast.CallExpr)
	isRebuilt := isCall && !f.isMessage(value) && !strings.HasPrefix(text, "cause.Of(")
	if f.isMessage(subject) && (isLiteral || isRebuilt) {
		f.searches = append(f.searches, text)
	}
}

// call records a call that searches a message, or that searches any text for a phrase.
func (f *searchFinder) call(call *ast.CallExpr) {
	function := types.ExprString(call.Fun)
	switch {
	case searchFunction.MatchString(function) && len(call.Args) > 1:
		sought := types.ExprString(call.Args[1])
		inMessage := f.isMessage(call.Args[0]) && !punctuation.MatchString(sought)
		if inMessage || phrase.MatchString(sought) {
			f.searches = append(f.searches, sought)
		}
	case regexpMethod.MatchString(function) && slices.ContainsFunc(call.Args, f.isMessage):
		f.searches = append(f.searches, function)
	}
}

// isMessage guesses from the names in an expression whether its value is a message.
func (f *searchFinder) isMessage(expr ast.Expr) bool {
	switch expr := expr.(type) {
	case *ast.Ident:
		return f.messages[expr.Name] || messageVariable.MatchString(expr.Name)
	case *ast.SelectorExpr:
		return messageField.MatchString(expr.Sel.Name)
	case *ast.BinaryExpr:
		return expr.Op == token.ADD && (f.isMessage(expr.X) || f.isMessage(expr.Y))
	case *ast.CallExpr:
		function := types.ExprString(expr.Fun)
		if strings.HasPrefix(function, "strings.") || strings.HasPrefix(function, "fmt.Sprint") {
			return slices.ContainsFunc(expr.Args, func(arg ast.Expr) bool {
				return f.isMessage(arg) || types.ExprString(arg) == "err"
			})
		}
		return strings.HasSuffix(function, ".Error") && len(expr.Args) == 0
	}
	return false
}
