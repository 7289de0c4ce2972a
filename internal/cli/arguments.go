package cli

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client/api"
)

// optionalPart matches an innermost part in brackets of a usage line.
var optionalPart = regexp.MustCompile(`\[[^\[\]]*\]`)

// requiredArguments returns the names of the arguments that a command's usage line demands.
func requiredArguments(command *cobra.Command) (names []string) {
	line := command.Use
	for optionalPart.MatchString(line) {
		line = optionalPart.ReplaceAllString(line, "")
	}

	for _, word := range strings.Fields(line)[1:] {
		startsFlags := word == "FLAGS..." || word[0] == '-' || word[0] == '('
		if startsFlags {
			break
		}
		names = append(names, strings.TrimSuffix(word, "..."))
	}
	return names
}

// argumentProblem says which arguments are missing or surplus, given that check has refused args.
func argumentProblem(command *cobra.Command, check cobra.PositionalArgs, args []string) string {
	for accepted := range slices.Backward(args) {
		if check(command, args[:accepted]) == nil {
			return fmt.Sprintf("unexpected argument %q", args[accepted])
		}
	}

	if required := requiredArguments(command); len(args) < len(required) {
		return "missing " + api.List(required[len(args):])
	}
	return check(command, args).Error()
}
