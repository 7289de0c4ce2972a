package exports

import "strings"

// word is a token of an entry, with quotes and escapes removed.
type word struct {
	text string
	line int // starts at 1
}

// entries returns the words of each entry. An entry continues on the next line if its line ends
// with a backslash.
func entries(text string) [][]word {
	var all [][]word
	var entry []word
	for i, line := range strings.Split(text, "\n") {
		line, _, hasComment := strings.Cut(strings.TrimSuffix(line, "\r"), "#")
		line, continues := strings.CutSuffix(line, `\`)
		entry = append(entry, split(line, i+1)...)
		if continues && !hasComment {
			continue
		}

		if len(entry) > 0 {
			all = append(all, entry)
		}
		entry = nil
	}

	if len(entry) > 0 {
		all = append(all, entry)
	}
	return all
}

// split splits a line at unquoted white space.
func split(line string, lineNumber int) []word {
	var words []word
	var current strings.Builder
	var quoted, inWord bool
	endWord := func() {
		if inWord {
			words = append(words, word{text: current.String(), line: lineNumber})
		}
		current.Reset()
		inWord = false
	}

	for i := 0; i < len(line); i++ {
		switch char := line[i]; {
		case char == '"':
			quoted = !quoted
			inWord = true
		case !quoted && strings.IndexByte(" \t\v\f\r", char) >= 0:
			endWord()
		default:
			if code, ok := octal(line[i:]); ok {
				char = code
				i += len(`\040`) - 1
			}
			current.WriteByte(char)
			inWord = true
		}
	}
	endWord()
	return words
}

// octal parses a backslash followed by three octal digits, such as \040 for a space.
func octal(s string) (code byte, ok bool) {
	// Values above \377 do not fit in a byte.
	if len(s) < 4 || s[0] != '\\' || s[1] > '3' {
		return 0, false
	}

	for _, digit := range []byte(s[1:4]) {
		if digit < '0' || digit > '7' {
			return 0, false
		}
		code = code*8 + (digit - '0')
	}
	return code, true
}
