// Command holdfast-docs writes the manual pages and shell completions for holdfast. They are
// generated from the commands themselves, so they match the binary. It is a separate program
// because a manual page formatter does not belong in a file server.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"holdfast/internal/cli"
)

func main() {
	version := flag.String("version", "dev", "version to show in the pages")
	flag.Usage = func() {
		fmt.Fprintln(flag.CommandLine.Output(), "usage: holdfast-docs [-version V] DIR\n\nWrites DIR/man/*.8 and DIR/completions/*. If set, SOURCE_DATE_EPOCH is the date of the pages.")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() != 1 {
		flag.Usage()
		os.Exit(2)
	}
	if err := write(flag.Arg(0), cli.Command(*version), *version); err != nil {
		fmt.Fprintln(os.Stderr, "holdfast-docs:", err)
		os.Exit(1)
	}
}

// write generates all files in dir.
func write(dir string, root *cobra.Command, version string) error {
	completions := filepath.Join(dir, "completions")
	if err := os.MkdirAll(completions, 0o755); err != nil {
		return fmt.Errorf("create the directory for completions: %w", err)
	}
	// Each shell finds its file by name. Completions come first because generating the manual pages
	// modifies the commands' descriptions.
	err := errors.Join(
		root.GenBashCompletionFileV2(filepath.Join(completions, "holdfast"), true),
		root.GenZshCompletionFile(filepath.Join(completions, "_holdfast")),
		root.GenFishCompletionFile(filepath.Join(completions, "holdfast.fish"), true),
	)
	if err != nil {
		return fmt.Errorf("write completions: %w", err)
	}
	return writeManual(filepath.Join(dir, "man"), root, version)
}
