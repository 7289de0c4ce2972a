package cli

import (
	"io"

	"github.com/spf13/cobra"
)

// Command returns the command tree that Main runs, for generating manual pages and shell
// completions.
func Command(version string) *cobra.Command {
	return newRoot(&options{release: version, out: io.Discard, errOut: io.Discard})
}
