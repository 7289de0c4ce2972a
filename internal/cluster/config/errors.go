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
	File    string `json:"file,omitempty"`
	Line    int    `json:"line,omitempty"` // starts at 1; 0 if the error concerns the whole file, or values that come from no file
	Column  int    `json:"column,omitempty"`
	Key     string `json:"key,omitempty"` // path of the value, such as volumes[0].exports[1].path; may be empty
	Message string `json:"message"`
	Source  string `json:"source,omitempty"` // text of the offending line
}

// Error returns "file:line:column: key: message", omitting unknown parts, followed by the source
// line with a caret under the column.
func (e *Error) Error() string {
	var b strings.Builder
	b.WriteString(e.File)
	switch {
	case e.Line > 0 && e.File == "":
		fmt.Fprintf(&b, "line %d:%d", e.Line, e.Column)
	case e.Line > 0:
		fmt.Fprintf(&b, ":%d:%d", e.Line, e.Column)
	}
	for _, part := range []string{e.Key, e.Message} {
		if part != "" && b.Len() > 0 {
			b.WriteString(": ")
		}
		b.WriteString(part)
	}
	if e.Line > 0 {
		number := fmt.Sprint(e.Line)
		mark := []rune(strings.Repeat(" ", e.Column-1))
		for i, r := range []rune(e.Source) {
			if i < len(mark) && r == '\t' {
				mark[i] = '\t' // keeps the caret under its column for any tab width
			}
		}
		fmt.Fprintf(&b, "\n  %s | %s", number, e.Source)
		fmt.Fprintf(&b, "\n  %s | %s^", strings.Repeat(" ", len(number)), string(mark))
	}
	return b.String()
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
	known := newDecoder(file, text)
	known.parse(text, new(Spec))
	d := newDecoder(file, text)
	d.positions = known.positions
	for _, e := range errs {
		if e.Line > 0 || e.Key == "" {
			d.errs = append(d.errs, e)
			continue
		}
		d.failAt(e.Key, "%s", e.Message)
	}
	return d.result()
}

func (e Errors) sort() {
	slices.SortStableFunc(e, func(a, b *Error) int {
		return cmp.Or(cmp.Compare(a.Line, b.Line), cmp.Compare(a.Column, b.Column))
	})
}

// nearest returns the word that was probably meant, or "" if none is close.
func nearest(word string, words []string) string {
	best := ""
	bestDistance := max(1, len(word)/3) + 1
	for _, w := range words {
		if d := distance(strings.ToLower(word), w); d < min(bestDistance, len(word)) {
			best, bestDistance = w, d
		}
	}
	return best
}

// distance returns the optimal string alignment distance: the number of insertions, deletions,
// substitutions and adjacent swaps that turn a into b.
func distance(a, b string) int {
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
			rows[i][j] = min(rows[i-1][j]+1, rows[i][j-1]+1, replace)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				rows[i][j] = min(rows[i][j], rows[i-2][j-2]+1)
			}
		}
	}
	return rows[len(a)][len(b)]
}
