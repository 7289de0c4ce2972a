package importer_test

import (
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"holdfast/test/seed"
	"holdfast/test/tier"
)

// unknown is a word that means nothing in any format.
const unknown = "zq9x"

// inert matches the parts of each format that configure nothing: comments, the names of things that
// nothing refers to, and sections that are omitted as a whole. It is independent of the parsers.
var inert = map[string]*regexp.Regexp{
	"exports":       regexp.MustCompile(`#.*`),
	"haresources":   regexp.MustCompile(`#.*`),
	"ha.cf":         regexp.MustCompile(`#.*`),
	"corosync.conf": regexp.MustCompile(`#.*|(?ms:^logging \{.*?^\})`),
	"conf":          regexp.MustCompile(`#.*|(?m:^LOG .*)`),
	"cib":           regexp.MustCompile(` id="[^"]*"|<status/>`),
	"crm": regexp.MustCompile(`crm\(live\)configure|(?m:^node \d+:)|cib-bootstrap-options|` +
		`\b(order|colocation|location) \S+`),
}

// inertBytes returns the offsets in a file that the mutations leave alone.
func inertBytes(name, text string) map[int]bool {
	pattern := inert[filepath.Base(name)]
	if pattern == nil {
		pattern = inert[filepath.Ext(name)[1:]]
	}

	spans := pattern.FindAllStringIndex(text, -1)
	all := map[int]bool{}
	for _, span := range spans {
		for i := span[0]; i <= span[1]; i++ {
			all[i] = true
		}
	}
	return all
}

// questioned reports whether the result asks for a decision about the line at an offset of a file,
// or about a line that encloses it.
func questioned(result, name, text string, offset int) bool {
	lines := strings.Split(text, "\n")
	limit := len(text)
	for i := strings.Count(text[:offset], "\n"); i >= 0; i-- {
		// A line encloses the later ones if it is indented less than all of them.
		indent := len(lines[i]) - len(strings.TrimLeft(lines[i], " \t"))
		if indent >= limit {
			continue
		}
		limit = indent

		if strings.Contains(result, fmt.Sprintf("! %s:%d:", name, i+1)) {
			return true
		}
	}
	return false
}

var (
	anyWord  = regexp.MustCompile(`[\w.*-]+`)
	boundary = regexp.MustCompile(`[ \t]+|\n|/?>`)
	decision = regexp.MustCompile(`# ! \S+ (.*)`)
)

// mutation replaces the bytes of a file from start to end.
type mutation struct {
	start, end int
	text       string
}

// mutations replaces each word with the unknown word, and inserts it between any two words, in the
// forms that the format has for words, settings and sections.
func mutations(name, text string) []mutation {
	var all []mutation
	for _, span := range anyWord.FindAllStringIndex(text, -1) {
		all = append(all, mutation{start: span[0], end: span[1], text: unknown})
	}

	inLine := []string{" @ ", " @=1 "}
	ownLine := []string{"\n@", "\n@: 1"}
	switch filepath.Ext(name) {
	case ".cib":
		inLine = []string{` @="1"`}
		ownLine = []string{"\n<@/>"}
	case ".conf":
		ownLine = append(ownLine, "\n@ = 1;", "\n@ {\n}")
	}

	for _, span := range boundary.FindAllStringIndex(text, -1) {
		forms := inLine
		if text[span[0]] == '\n' {
			forms = slices.Concat(inLine, ownLine)
		} else if filepath.Ext(name) == ".cib" && text[span[1]-1] != '>' {
			continue
		}

		for _, form := range forms {
			all = append(all, mutation{start: span[0], end: span[0], text: strings.Replace(form, "@", unknown, 1)})
		}
	}
	return all
}

// mutationShows reports whether the result after a mutation has the unknown word or a new decision.
func mutationShows(before, after string) bool {
	if strings.Contains(after, unknown) {
		return true
	}
	isNew := func(match []string) bool { return !strings.Contains(before, match[1]) }
	return slices.ContainsFunc(decision.FindAllStringSubmatch(after, -1), isNew)
}

// TestEveryToken checks that no part of any input is lost silently. After each mutation, the result
// must contain the unknown word or ask for another decision. Only the long tier tries them all.
func TestEveryToken(t *testing.T) {
	for golden, in := range inputs(t) {
		t.Run(filepath.Base(golden), func(t *testing.T) {
			base, _ := in.run(t).File()
			before := string(base)
			stride := tier.Size[uint64](11, 1)
			first := seed.Value(t) % stride

			for name, text := range in.files {
				skip := inertBytes(name, text)
				count := 0
				for i, m := range mutations(name, text) {
					if uint64(i)%stride != first || skip[m.start] || questioned(before, name, text, m.start) {
						continue
					}
					count++

					changed := in
					changed.files = maps.Clone(in.files)
					changed.files[name] = text[:m.start] + m.text + text[m.end:]
					after, _ := changed.run(t).File()

					if !mutationShows(before, string(after)) {
						line := 1 + strings.Count(text[:m.start], "\n")
						head := text[max(m.start-30, 0):m.start]
						tail := text[m.end:min(m.end+10, len(text))]
						t.Errorf("%s:%d: %q is lost silently, want it mentioned or a new decision",
							name, line, head+m.text+tail)
					}
				}
				t.Logf("%s: %d mutations", name, count)
			}
		})
	}
}
