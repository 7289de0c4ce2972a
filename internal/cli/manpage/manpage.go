// Package manpage generates manual pages and shell completions from a tree of commands.
package manpage

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
)

// section is the manual section for administration commands.
const section = "8"

// writeManual writes one page for each command to dir.
func writeManual(dir string, root *cobra.Command, version, files string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("create the directory for manual pages: %w", err)
	}

	return eachCommand(root, func(cmd *cobra.Command) error {
		page, err := manualPage(cmd, version, files)
		if err != nil {
			return fmt.Errorf("manual page of %s: %w", cmd.CommandPath(), err)
		}

		name := strings.ReplaceAll(cmd.CommandPath(), " ", "-") + "." + section
		if err := os.WriteFile(filepath.Join(dir, name), page, 0o644); err != nil {
			return fmt.Errorf("write manual page: %w", err)
		}
		return nil
	})
}

// eachCommand calls f for cmd and all of its visible subcommands, recursively.
func eachCommand(cmd *cobra.Command, f func(*cobra.Command) error) error {
	if err := f(cmd); err != nil {
		return err
	}
	for _, c := range cmd.Commands() {
		if !c.IsAvailableCommand() || c.IsAdditionalHelpTopicCommand() {
			continue
		}
		if err := eachCommand(c, f); err != nil {
			return err
		}
	}
	return nil
}

// manualPage returns a command's page in roff. The root command's page also gets files, which is
// the text of the section FILES.
func manualPage(cmd *cobra.Command, version, files string) ([]byte, error) {
	cmd.DisableAutoGenTag = true

	// cobra reads the description as Markdown, so it is replaced while the page is generated.
	text := cmd.Long
	if text == "" {
		text = cmd.Short
	}
	cmd.Long = markdown(text)
	defer func() { cmd.Long = text }()

	var roff bytes.Buffer
	header := &doc.GenManHeader{
		Title:   strings.ToUpper(strings.ReplaceAll(cmd.CommandPath(), " ", "-")),
		Section: section,
		Source:  "Holdfast " + version,
		Manual:  "Holdfast",
	}
	if err := doc.GenMan(cmd, header, &roff); err != nil {
		return nil, err
	}

	page := roff.String()
	if !cmd.HasParent() {
		const next = ".SH SEE ALSO\n"
		if !strings.Contains(page, next) {
			return nil, fmt.Errorf("cannot insert the list of files: line %q not found", strings.TrimSpace(next))
		}
		page = strings.Replace(page, next, files+next, 1)
	}
	return []byte(page), nil
}

// markdownEscaper escapes the characters that have a special meaning in Markdown.
var markdownEscaper = strings.NewReplacer("\\", "\\\\", "*", "\\*", "_", "\\_", "<", "\\<", ">", "\\>", "[", "\\[", "]",
	"\\]",
	"#", "\\#", "|", "\\|", "~", "\\~")

// markdown converts help text to Markdown, from which cobra generates manual pages. Text outside
// backquotes is escaped, and indented lines are kept verbatim.
func markdown(text string) string {
	var out strings.Builder
	var inBackquotes, inCodeBlock bool
	for line := range strings.Lines(text) {
		line = strings.TrimRight(line, "\n")
		indented := strings.HasPrefix(line, "  ") || strings.HasPrefix(line, "\t")
		// Markdown needs a blank line where a block of code starts or ends.
		if indented != inCodeBlock && line != "" {
			out.WriteString("\n")
			inCodeBlock = indented
		}
		if indented {
			out.WriteString("    " + line + "\n")
			continue
		}

		for i, part := range strings.Split(line, "`") {
			if i > 0 {
				inBackquotes = !inBackquotes
				out.WriteByte('`')
			}
			if !inBackquotes {
				part = markdownEscaper.Replace(part)
			}
			out.WriteString(part)
		}
		out.WriteByte('\n')
	}
	return out.String()
}

// Write generates dir/man and dir/completions. files is the FILES section of the first page, in
// roff.
func Write(dir string, root *cobra.Command, version, files string) error {
	completions := filepath.Join(dir, "completions")
	if err := os.MkdirAll(completions, 0o755); err != nil {
		return fmt.Errorf("create the directory for completions: %w", err)
	}

	// Each shell finds its file by name. Completions come first because generating the manual pages
	// modifies the commands' descriptions.
	const withDescriptions = true
	bashErr := root.GenBashCompletionFileV2(filepath.Join(completions, root.Name()), withDescriptions)
	zshErr := root.GenZshCompletionFile(filepath.Join(completions, "_"+root.Name()))
	fishErr := root.GenFishCompletionFile(filepath.Join(completions, root.Name()+".fish"), withDescriptions)
	if err := errors.Join(bashErr, zshErr, fishErr); err != nil {
		return fmt.Errorf("write completions: %w", err)
	}

	return writeManual(filepath.Join(dir, "man"), root, version, files)
}
