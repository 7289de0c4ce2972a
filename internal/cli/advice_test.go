package cli

import (
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

var advisedCommand = regexp.MustCompile("`holdfast ([^`]*)`")

// textOf returns the text of a concatenation, with X for each part that is not a literal.
func textOf(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BinaryExpr:
		return textOf(e.X) + textOf(e.Y)
	case *ast.BasicLit:
		text, _ := strconv.Unquote(e.Value) // a number has no text
		return text
	}
	return "X"
}

// argumentsOf returns the texts of a call's arguments, separated by spaces.
func argumentsOf(call *ast.CallExpr) string {
	var words []string
	for _, argument := range call.Args {
		words = append(words, textOf(argument))
	}
	return strings.Join(words, " ")
}

// TestAdviceParses checks the subcommands, flags and arguments of every command in every branch of
// every alert.
func TestAdviceParses(t *testing.T) {
	files, _ := filepath.Glob("../admin/alert/*.go")
	files = slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") })

	commands := map[string]bool{}
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}

		for n := range ast.Preorder(file) {
			if call, ok := n.(*ast.CallExpr); ok && types.ExprString(call.Fun) == "holdfast" {
				commands[argumentsOf(call)] = true
			}
			if e, ok := n.(ast.Expr); ok {
				for _, m := range advisedCommand.FindAllStringSubmatch(textOf(e), -1) {
					commands[m[1]] = true
				}
			}
		}
	}
	if len(commands) < 50 {
		t.Errorf("found %d advised commands, want at least 50", len(commands))
	}

	for command := range commands {
		if err := parseAdvisedCommand(command); err != nil {
			t.Errorf("holdfast %s: got %v, want a valid command line", command, err)
		}
	}
}

// parseAdvisedCommand returns an error unless a command line could be run. It does not check the
// values of flags, which may be placeholders.
func parseAdvisedCommand(line string) error {
	words := regexp.MustCompile(`'.*?'|\S+`).FindAllString(line, -1)
	cmd, rest, err := Command("test").Find(words)
	if err != nil {
		return err
	}

	cmd.InheritedFlags() // adds them to Flags
	ignoreValue := func(*pflag.Flag, string) error { return nil }
	if err := cmd.Flags().ParseAll(rest, ignoreValue); err != nil {
		return err
	}
	if err := cmd.ValidateArgs(cmd.Flags().Args()); err != nil {
		return err
	}

	if !cmd.Runnable() {
		return errors.New("the command is not runnable")
	}
	return nil
}
