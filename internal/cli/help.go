package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client/api"
	"holdfast/internal/admin/manual"
)

// sections has the place in the manual that explains each command. A command that is not listed
// has that of its parent. TestHelpLinks in test/docs checks the links.
var sections = map[string]manual.Link{
	"": manual.Contents,
}

// sectionOf returns the place in the manual that explains a command.
func sectionOf(command *cobra.Command) manual.Link {
	if link, ok := sections[strings.Join(pathOf(command), " ")]; ok {
		return link
	}
	return sectionOf(command.Parent())
}

// addManualLink ends a command's description with the way to its place in the manual.
func addManualLink(command *cobra.Command) {
	command.Long += "\n\nManual: " + sectionOf(command).Command()
}

// namesManual reports whether an argument of `holdfast help` is meant for the manual. One with a
// slash is, even if it is misspelled.
func namesManual(word string) bool {
	_, err := manual.Text(manual.Link(word))
	return strings.Contains(word, "/") || !errors.Is(err, manual.ErrNoPage)
}

// printManual prints a page or a section of the manual.
func printManual(o *options, link manual.Link) error {
	text, err := manual.Text(link)
	if err != nil {
		return usagef("%s: %w", link, err)
	}
	fmt.Fprint(o.out, text)
	return nil
}

// printAlertLinks prints the way to the manual for each kind of alert.
func printAlertLinks(o *options, alerts []api.Alert) {
	var codes []string
	for i := range alerts {
		if code := alerts[i].Code; !slices.Contains(codes, code) {
			codes = append(codes, code)
			fmt.Fprintln(o.out, "  Manual:", manual.ForAlert(code).Command())
		}
	}
}
