package pacemaker

import (
	"regexp"
	"strings"

	"holdfast/internal/cli/migrate"
)

// item is a line of an outline, with the lines indented below it.
type item struct {
	at     migrate.Position
	indent int
	text   string
	// label and rest are the text before and after the first colon.
	label, rest string
	children    []*item
}

// outline returns the top-level lines of text.
func outline(name, text string) []*item {
	open := []*item{{indent: -1}}
	for i, line := range strings.Split(text, "\n") {
		it := &item{at: migrate.Position{File: name, Line: i + 1}, indent: len(line) - len(strings.TrimLeft(line, " \t")), text: strings.TrimSpace(line)}
		if it.text == "" {
			continue
		}
		it.label, it.rest, _ = strings.Cut(it.text, ":")
		it.rest = strings.TrimSpace(it.rest)
		for open[len(open)-1].indent >= it.indent || len(open) > maxDepth {
			open = open[:len(open)-1]
		}
		outer := open[len(open)-1]
		outer.children = append(outer.children, it)
		open = append(open, it)
	}
	return open[0].children
}

// all returns the item and all of its descendants.
func (it *item) all() []*item {
	all := []*item{it}
	for _, b := range it.children {
		all = append(all, b.all()...)
	}
	return all
}

// pairs returns each NAME=VALUE in the item and its descendants.
func (it *item) pairs() pairs {
	var all pairs
	for _, line := range it.all() {
		all = append(all, migrate.Params(migrate.Words(line.text))...)
	}
	return all
}

var note = regexp.MustCompile(`\(([a-z-]+): ?([^)]*)\)`)

// note returns the value of the last "(name:VALUE)" annotation in the line. If there is none, it
// falls back to a name=VALUE pair in the item or its descendants.
func (it *item) note(name string) string {
	all := it.pairs()
	for _, m := range note.FindAllStringSubmatch(it.text, -1) {
		all = append(all, migrate.Param{Name: m[1], Value: m[2]})
	}
	return all.get(name)
}
