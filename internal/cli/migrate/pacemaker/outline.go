package pacemaker

import (
	"regexp"
	"slices"
	"strings"

	"holdfast/internal/cli/migrate"
)

// item is a line of an outline, with the lines indented below it.
type item struct {
	// Token stands for the label. It is already claimed if there is none.
	*migrate.Token
	indent   int
	label    string         // the text before a colon, if the line starts with a label
	words    migrate.Tokens // the rest of the line
	children []*item
}

var label = regexp.MustCompile(`^([A-Za-z][\w .-]*):(?:\s+|$)`)

// outline returns the top-level lines of text.
func (c *cib) outline(text string) []*item {
	open := []*item{{indent: -1}}
	for i, line := range strings.Split(text, "\n") {
		it, at := &item{indent: len(line) - len(strings.TrimLeft(line, " \t"))}, migrate.Position{File: c.at.File, Line: i + 1}
		if line = strings.TrimSpace(line); line == "" || emptySection.MatchString(line) || showsConfig.MatchString(line) {
			continue
		}
		for open[len(open)-1].indent >= it.indent || len(open) > maxDepth {
			open = open[:len(open)-1]
		}
		outer := open[len(open)-1]
		m := label.FindStringSubmatch(line)
		if m != nil {
			it.label, line = m[1], line[len(m[0]):]
		}
		if it.Token = c.s.Word(outer.Token, at, it.label); m == nil {
			it.Use()
		}
		it.words = c.s.Words(it.Token, at, annotations(migrate.Split(line)))
		claimIDs(it.words)
		outer.children = append(outer.children, it)
		open = append(open, it)
	}
	return open[0].children
}

var (
	emptySection = regexp.MustCompile(`^No (alerts defined|tags defined|defaults set)$`)
	showsConfig  = regexp.MustCompile(`^` + prompt + `(sudo )?pcs config( show)?$`)
)

// idName is the name of the setting that holds the ID of a statement, as in crm's syntax.
const idName = "$id"

// claimIDs claims the IDs among words. They only name parts of the configuration.
func claimIDs(words migrate.Tokens) {
	for _, w := range words {
		if w.Name == idName {
			w.Use()
		}
	}
}

// annotations rewrites the words in parentheses as settings. They have the forms (NAME=VALUE ...),
// (NAME:VALUE), (NAME: VALUE) and (ID).
func annotations(words []string) []string {
	var all []string
	for i := 0; i < len(words); i++ {
		w := words[i]
		if !strings.HasPrefix(w, "(") {
			all = append(all, w)
			continue
		}
		for !strings.HasSuffix(w, ")") && i+1 < len(words) {
			i++
			w += " " + words[i]
		}
		w = strings.Trim(w, "()")
		switch name, value, ok := strings.Cut(w, ":"); {
		case strings.Contains(w, "="):
			all = append(all, strings.Fields(w)...)
		case !ok:
			all = append(all, idName+"="+w)
		case name == "id":
			all = append(all, idName+"="+strings.TrimSpace(value))
		default:
			all = append(all, name+"="+strings.TrimSpace(value))
		}
	}
	return all
}

// settings returns the settings in the line and in the lines without a label below it.
func (it *item) settings() migrate.Tokens {
	var all migrate.Tokens
	for _, w := range it.words {
		if w.IsSetting() && w.Name != idName {
			all = append(all, w)
		}
	}
	for _, below := range it.children {
		if below.label == "" {
			all = append(all, below.settings()...)
		}
	}
	return all
}

// title claims the label and the ID after it, and returns the settings.
func (it *item) title() migrate.Tokens {
	it.Use()
	if len(it.words) == 1 {
		it.words.Next()
	}
	return it.settings()
}

// id returns the ID in the line's annotations.
func (it *item) id() string {
	if i := slices.IndexFunc(it.words, func(t *migrate.Token) bool { return t.Name == idName }); i >= 0 {
		return it.words[i].Value
	}
	return ""
}

// statement turns the line into a statement with the given name, for the translation to claim.
func (it *item) statement(name string) *migrate.Token {
	it.Name = name
	return it.Token
}
