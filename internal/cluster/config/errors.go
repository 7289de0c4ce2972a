package config

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Error is a single problem in a file.
type Error struct {
	File string `json:"file,omitempty"`
	// starts at 1; 0 if the error concerns the whole file, or values that come from no file
	Line    int    `json:"line,omitempty"`
	Column  int    `json:"column,omitempty"`
	Key     string `json:"key,omitempty"` // path of the value, such as volumes[0].exports[1].path; may be empty
	Message string `json:"message"`
	Source  string `json:"source,omitempty"` // text of the offending line

	// inForm is Message without the other keys and the flags that it cites. It is empty if the
	// error was not made by a decoder.
	inForm string
}

// ForForm returns the error for a user who has filled in a form, and so has seen neither keys nor
// flags: the parts of Key, such as volumes, 0 and size, and a message that cites no others.
func (e *Error) ForForm() (path []string, message string) {
	isSeparator := func(r rune) bool { return r == '.' || r == '[' || r == ']' }
	return strings.FieldsFunc(e.Key, isSeparator), cmp.Or(e.inForm, e.Message)
}

// wording is an argument of a message that reads differently in a form.
type wording struct{ inFile, inForm string }

// String returns the words for the user of a file or a command.
func (w wording) String() string { return w.inFile }

// formatForForm is like fmt.Sprintf, with the words for the user of a form.
func formatForForm(format string, args []any) string {
	args = slices.Clone(args)
	for i, arg := range args {
		if words, ok := arg.(wording); ok {
			args[i] = words.inForm
		}
	}
	return fmt.Sprintf(format, args...)
}

// Error returns "file:line:column: key: message", omitting unknown parts, followed by the source
// line with a caret under the column.
func (e *Error) Error() string {
	var text strings.Builder
	text.WriteString(e.File)
	switch {
	case e.Line > 0 && e.File == "":
		fmt.Fprintf(&text, "line %d:%d", e.Line, e.Column)
	case e.Line > 0:
		fmt.Fprintf(&text, ":%d:%d", e.Line, e.Column)
	}

	for _, part := range []string{e.Key, e.Message} {
		if part != "" && text.Len() > 0 {
			text.WriteString(": ")
		}
		text.WriteString(part)
	}

	if e.Line > 0 {
		number := fmt.Sprint(e.Line)
		indent := []rune(strings.Repeat(" ", e.Column-1))
		for i, r := range []rune(e.Source) {
			if i < len(indent) && r == '\t' {
				indent[i] = '\t' // keeps the caret under its column for any tab width
			}
		}

		fmt.Fprintf(&text, "\n  %s | %s", number, e.Source)
		fmt.Fprintf(&text, "\n  %s | %s^", strings.Repeat(" ", len(number)), string(indent))
	}
	return text.String()
}

// Errors lists all problems in a file, in line order.
type Errors []*Error

// Error returns the messages one after another.
func (e Errors) Error() string {
	text := make([]string, len(e))
	for i, err := range e {
		text[i] = err.Error()
	}
	return strings.Join(text, "\n")
}

// Locate adds the file name, line number and source line to errors that identify a value only by
// its key, such as errors from Validate, CheckAgainst or another machine. It looks the keys up in
// text. Other errors are returned unchanged.
func Locate(file string, text []byte, err error) error {
	var errs Errors
	if !errors.As(err, &errs) {
		return err
	}

	// The text is parsed only for its positions. Its own errors are not wanted.
	parsed := newDecoder(file, text)
	parsed.parse(text, new(Spec))

	located := newDecoder(file, text)
	located.positions = parsed.positions
	for _, problem := range errs {
		if problem.Line > 0 || problem.Key == "" {
			located.errs = append(located.errs, problem)
			continue
		}
		located.failAt(problem.Key, "%s", problem.Message)
	}
	return located.result()
}

// sort orders the errors by their position in the file.
func (e Errors) sort() {
	slices.SortStableFunc(e, func(a, b *Error) int {
		return cmp.Or(cmp.Compare(a.Line, b.Line), cmp.Compare(a.Column, b.Column))
	})
}

// nearest returns the word that was probably meant, or "" if none is close.
func nearest(word string, words []string) string {
	best := ""

	// A third of the characters may be wrong, and at least one, but not all of them.
	tolerated := max(1, len(word)/3)
	distanceToBeat := min(tolerated+1, len(word))
	for _, candidate := range words {
		if edits := distance(strings.ToLower(word), candidate); edits < distanceToBeat {
			best = candidate
			distanceToBeat = edits
		}
	}
	return best
}

// distance returns the optimal string alignment distance: the number of insertions, deletions,
// substitutions and adjacent swaps that turn a into b.
func distance(a, b string) int {
	// rows[i][j] is the distance between a[:i] and b[:j].
	rows := make([][]int, len(a)+1)
	for i := range rows {
		rows[i] = make([]int, len(b)+1)
		rows[i][0] = i
	}
	for j := range rows[0] {
		rows[0][j] = j
	}

	for i := 1; i <= len(a); i++ {
		for j := 1; j <= len(b); j++ {
			replace := rows[i-1][j-1]
			if a[i-1] != b[j-1] {
				replace++
			}

			remove := rows[i-1][j] + 1
			insert := rows[i][j-1] + 1
			rows[i][j] = min(remove, insert, replace)

			// A swap of neighbors needs two characters on each side.
			if i < 2 || j < 2 {
				continue
			}
			swapped := a[i-1] == b[j-2] && a[i-2] == b[j-1]
			if swapped {
				rows[i][j] = min(rows[i][j], rows[i-2][j-2]+1)
			}
		}
	}
	return rows[len(a)][len(b)]
}
