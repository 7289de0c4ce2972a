package pacemaker

import (
	"regexp"
	"strings"

	"holdfast/internal/cli/migrate"
)

// item is a line of an outline, with those that are indented below it.
type item struct {
	at     migrate.Place
	indent int
	text   string
	// label and rest are what is before and behind the first colon.
	label, rest string
	below       []*item
}

// outline returns the outermost lines of a text.
func outline(name, text string) []*item {
	open := []*item{{indent: -1}}
	for i, line := range strings.Split(text, "\n") {
		it := &item{at: migrate.Place{File: name, Line: i + 1}, indent: len(line) - len(strings.TrimLeft(line, " \t")), text: strings.TrimSpace(line)}
		if it.text == "" {
			continue
		}
		it.label, it.rest, _ = strings.Cut(it.text, ":")
		it.rest = strings.TrimSpace(it.rest)
		for open[len(open)-1].indent >= it.indent || len(open) > maxDepth {
			open = open[:len(open)-1]
		}
		outer := open[len(open)-1]
		outer.below = append(outer.below, it)
		open = append(open, it)
	}
	return open[0].below
}

// all returns the line and all below it.
func (it *item) all() []*item {
	all := []*item{it}
	for _, b := range it.below {
		all = append(all, b.all()...)
	}
	return all
}

// pairs returns each NAME=VALUE in the line and below it.
func (it *item) pairs() pairs {
	var all pairs
	for _, line := range it.all() {
		all = append(all, migrate.Params(migrate.Words(line.text))...)
	}
	return all
}

var note = regexp.MustCompile(`\(([a-z-]+): ?([^)]*)\)`)

// note returns the last "(NAME:VALUE)" of the line, or else what pairs has of that name.
func (it *item) note(name string) string {
	all := it.pairs()
	for _, m := range note.FindAllStringSubmatch(it.text, -1) {
		all = append(all, migrate.Param{Name: m[1], Value: m[2]})
	}
	return all.get(name)
}
