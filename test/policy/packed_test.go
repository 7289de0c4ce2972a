package policy

import (
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
	"testing"
)

// The ways of packing code that TestNothingIsPacked rejects.
const (
	hiddenStatement = "this statement does not exist for its condition: give it a line of its own"
	mixedOperators  = "&& and || are mixed: name the parts, or add parentheses"
)

// TestNothingIsPacked checks that no statement hides in the header of an if or a switch, and that
// no condition relies on the precedence of && over ||.
func TestNothingIsPacked(t *testing.T) {
	eachFile(t, func(_ string, _ bool, file *ast.File) {
		for node := range ast.Preorder(file) {
			if problem := packing(node); problem != "" {
				t.Errorf("%s: %s", positions.Position(node.Pos()), problem)
			}
		}
	})
}

// packing returns what is wrong with a node itself, or "".
func packing(node ast.Node) string {
	switch node := node.(type) {
	case *ast.IfStmt:
		if isHidden(node.Init, node.Cond) {
			return hiddenStatement
		}
	case *ast.SwitchStmt:
		if isHidden(node.Init, conditionsOf(node)...) {
			return hiddenStatement
		}
	case *ast.TypeSwitchStmt:
		if isHidden(node.Init, node.Assign) {
			return hiddenStatement
		}
	case *ast.BinaryExpr:
		if node.Op == token.LOR && (isConjunction(node.X) || isConjunction(node.Y)) {
			return mixedOperators
		}
	}
	return ""
}

// conditionsOf returns the expressions by which a switch chooses its case.
func conditionsOf(statement *ast.SwitchStmt) []ast.Node {
	var conditions []ast.Node
	if statement.Tag != nil {
		conditions = append(conditions, statement.Tag)
	}
	for _, clause := range statement.Body.List {
		for _, condition := range clause.(*ast.CaseClause).List {
			conditions = append(conditions, condition)
		}
	}
	return conditions
}

// isHidden reports whether the statement in a header does anything but compute the values that the
// conditions test.
func isHidden(header ast.Stmt, conditions ...ast.Node) bool {
	if header == nil {
		return false
	}
	assignment, ok := header.(*ast.AssignStmt)
	if !ok {
		return true
	}

	var tested []ast.Expr
	for _, variable := range assignment.Lhs {
		if mentions(variable, conditions...) {
			tested = append(tested, variable)
		}
	}

	switch assignment.Tok {
	case token.DEFINE:
		// Of a call's results, one is enough, as in "value, ok := f(); ok".
		return len(tested) < len(assignment.Rhs)
	case token.ASSIGN:
		// "n, err = f(); err != nil" tests an outcome, but "n = n + 1; n > 3" hides an update.
		outcome := assignment.Lhs[len(assignment.Lhs)-1]
		isUpdate := mentions(outcome, assignment.Rhs[0])
		return len(assignment.Rhs) > 1 || isUpdate || !slices.Contains(tested, outcome)
	default:
		return true
	}
}

// mentions reports whether variable is a plain name that occurs in one of the trees.
func mentions(variable ast.Expr, trees ...ast.Node) bool {
	name, ok := variable.(*ast.Ident)
	if !ok {
		return false
	}

	for _, tree := range trees {
		for node := range ast.Preorder(tree) {
			if other, ok := node.(*ast.Ident); ok && other.Name == name.Name {
				return true
			}
		}
	}
	return false
}

func isConjunction(expression ast.Expr) bool {
	binary, ok := expression.(*ast.BinaryExpr)
	return ok && binary.Op == token.LAND
}

// TestPacking checks that packing detects what it forbids, and accepts good Go.
func TestPacking(t *testing.T) {
	for header, want := range map[string]string{
		"if err := f(); err != nil":       "",
		"if value, ok := m[key]; ok":      "",
		"if n, err = f(); err != nil":     "",
		"if got, want := f(); got > want": "",
		"if (a && b) || c":                "",
		"switch kind := f(); kind":        "",
		"if close(done); last":            hiddenStatement,
		"if n++; n > 3":                   hiddenStatement,
		"if n += 2; n > 3":                hiddenStatement,
		"if s = append(s, 1); len(s) > 3": hiddenStatement,
		"if s.cursor = next; done":        hiddenStatement,
		"if a, b := f(), g(); a":          hiddenStatement,
		"switch unrelated := f(); kind":   hiddenStatement,
		"switch f(); value.(type)":        hiddenStatement,
		"if a && b || c":                  mixedOperators,
		"if a || b && c":                  mixedOperators,
	} {
		function, err := parser.ParseExpr("func() { " + header + " {} }")
		if err != nil {
			t.Fatal(err)
		}

		got := ""
		for node := range ast.Preorder(function) {
			got += packing(node)
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", header, got, want)
		}
	}
}
