package importer

import (
	"regexp"
	"strings"
)

var (
	quoted   = regexp.MustCompile(`"(?:\\.|[^"\\])*"|'[^']*'`)
	word     = regexp.MustCompile(`(?:` + quoted.String() + `|\S)+`)
	unescape = strings.NewReplacer(`\"`, `"`, `\\`, `\`)
)

// Split splits text at unquoted white space and removes the quotes.
func Split(text string) []string {
	words := word.FindAllString(text, -1)
	for i, w := range words {
		words[i] = quoted.ReplaceAllStringFunc(w, func(q string) string {
			if q[0] == '\'' {
				return q[1 : len(q)-1]
			}
			return unescape.Replace(q[1 : len(q)-1])
		})
	}
	return words
}
