package manual

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// ErrNoPage is the error for a link to a page that the manual does not have.
var ErrNoPage = errors.New("the manual has no such page")

// Text returns a page, or a section with its subsections, for reading in a terminal. The text is
// Markdown, in which each link has become a number. The commands that follow the links are listed
// at the end.
func Text(link Link) (string, error) {
	page, section := link.split()
	file := files()[page]
	if !isPage(file) {
		return "", fmt.Errorf("%w: see `%s`", ErrNoPage, Contents.Command())
	}

	whole := source(file)
	text, found := cutSection(whole, section)
	if !found {
		return "", fmt.Errorf("the page has no section %q: see `%s`", section, Link(page).Command())
	}

	text, notes := numberLinks(file, text, definitionsIn(whole))
	text = strings.TrimRight(text, "\n") + "\n"
	if len(notes) > 0 {
		text += "\n"
	}
	for i, note := range notes {
		text += fmt.Sprintf("[%d] %s\n", i+1, note)
	}
	return text, nil
}

var heading = regexp.MustCompile(`^(#+) (.*)`)

// cutSection returns the named section of a page, or the whole page if name is empty.
func cutSection(page, name string) (text string, found bool) {
	if name == "" {
		return page, true
	}

	var section strings.Builder
	var level int // of the section's heading, once it is found
	var inCode bool
	names := anchors{}
	for line := range strings.Lines(page) {
		if strings.HasPrefix(line, "```") {
			inCode = !inCode
		}

		// In a block of code, such a line is a comment.
		if match := heading.FindStringSubmatch(line); match != nil && !inCode {
			marks, title := match[1], match[2]
			if len(marks) <= level {
				break
			}
			if names.next(title) == name {
				level = len(marks)
			}
		}
		if level > 0 {
			section.WriteString(line)
		}
	}
	return section.String(), level > 0
}

var (
	// linkOrCode matches a link or a picture. Its groups are the text, and either the destination
	// or the label of a definition. It also matches code, so that nothing in there is taken for a
	// link.
	linkOrCode = regexp.MustCompile("(?s)```.*?```|`[^`]*`|" + `!?\[([^\]]+)\](?:\(([^)\s]+)\)|\[(\w+)\])`)
	// definition matches a line that gives a label its destination.
	definition = regexp.MustCompile(`(?m)^\[(\w+)\]: (\S+)\n`)
)

// definitionsIn returns the destinations that a page defines, by their labels.
func definitionsIn(page string) map[string]string {
	all := map[string]string{}
	for _, match := range definition.FindAllStringSubmatch(page, -1) {
		all[match[1]] = match[2]
	}
	return all
}

// numberLinks replaces the destination of each link in a file's text with a number. The notes say
// where the numbers lead, starting with 1.
func numberLinks(file, text string, definitions map[string]string) (numbered string, notes []string) {
	text = definition.ReplaceAllString(text, "")
	numbered = linkOrCode.ReplaceAllStringFunc(text, func(markup string) string {
		if strings.HasPrefix(markup, "`") {
			return markup
		}

		match := linkOrCode.FindStringSubmatch(markup)
		words, destination, label := match[1], match[2], match[3]
		if strings.HasPrefix(markup, "!") {
			return "(Picture: " + words + ")"
		}
		if label != "" {
			destination = definitions[label]
		}

		note := resolve(file, destination).note()
		if !slices.Contains(notes, note) {
			notes = append(notes, note)
		}
		return fmt.Sprintf("%s [%d]", words, slices.Index(notes, note)+1)
	})
	return numbered, notes
}

// note tells the user of a terminal how to get to the target.
func (t target) note() string {
	switch {
	case t.url != "":
		return t.url
	case t.file != "":
		return t.file + " in Holdfast's source"
	}
	return t.link.Command()
}
