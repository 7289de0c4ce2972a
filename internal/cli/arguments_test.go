package cli

import (
	"regexp"
	"slices"
	"testing"

	"github.com/spf13/cobra"
)

// TestWrongNumberOfArguments tries every command with every number of arguments that it refuses.
func TestWrongNumberOfArguments(t *testing.T) {
	explains := regexp.MustCompile("^(missing [A-Z].*|unexpected argument \"x\"): usage is `holdfast |^unknown command")
	walk(Command("test"), func(command *cobra.Command) {
		for n := range 6 {
			err := command.ValidateArgs(slices.Repeat([]string{"x"}, n))
			if err != nil && !explains.MatchString(err.Error()) {
				t.Errorf("%s with %d arguments: got %q, want an explanation", command.CommandPath(), n, err)
			}
		}
	})
}
