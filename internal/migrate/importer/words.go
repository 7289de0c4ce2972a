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
		words[i] = quoted.ReplaceAllStringFunc(w, unquote)
	}
	return words
}

// unquote removes the quotes around text. Only double quotes allow escapes.
func unquote(text string) string {
	inner := text[1 : len(text)-1]
	if text[0] == '\'' {
		return inner
	}
	return unescape.Replace(inner)
}
