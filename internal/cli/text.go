package cli

import (
	"fmt"
	"io"
	"os"
	"strings"
	"time"
	"unicode/utf8"

	"holdfast/client/api"
)

// style is the appearance of a cell on a terminal.
type style string

// These styles are ANSI SGR parameters (ECMA-48).
const (
	plain  style = ""
	good   style = "32"
	warn   style = "33"
	bad    style = "31;1"
	header style = "1"
)

// These control sequences erase what a terminal shows, and move the cursor to where that began.
const (
	clearLine   = "\r\x1b[K"
	clearScreen = "\x1b[H\x1b[2J"
)

// columnGap is the number of spaces between the columns of a table.
const columnGap = 2

// painter colors text if color is enabled.
type painter bool

// painter returns a painter for standard output.
func (o *options) painter() painter {
	return painter(isTerminal(o.out) && os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb")
}

func (p painter) paint(s style, text string) string {
	if !p || s == plain {
		return text
	}
	return "\x1b[" + string(s) + "m" + text + "\x1b[0m"
}

// cell is one cell of a table.
type cell struct {
	text  string
	style style
}

// table is printed with aligned columns; the first row is the header.
type table struct {
	rows [][]cell
}

func newTable(columns ...string) *table {
	t := &table{}
	var row []cell
	for _, c := range columns {
		row = append(row, cell{c, header})
	}
	t.rows = append(t.rows, row)
	return t
}

// row adds a row of strings and cells.
func (t *table) row(values ...any) {
	var row []cell
	for _, v := range values {
		if c, ok := v.(cell); ok {
			row = append(row, c)
		} else {
			row = append(row, cell{text: fmt.Sprint(v)})
		}
	}
	t.rows = append(t.rows, row)
}

// print writes the table, omitting columns that are empty below the header.
func (t *table) print(w io.Writer, colors painter) error {
	width := make([]int, len(t.rows[0]))
	used := make([]bool, len(t.rows[0]))
	for i, row := range t.rows {
		for column, cell := range row {
			width[column] = max(width[column], utf8.RuneCountInString(cell.text))
			if i > 0 && cell.text != "" {
				used[column] = true
			}
		}
	}

	var out strings.Builder
	for _, row := range t.rows {
		var line strings.Builder
		pad := 0
		for column, cell := range row {
			if !used[column] {
				continue
			}
			line.WriteString(strings.Repeat(" ", pad))
			line.WriteString(colors.paint(cell.style, cell.text))
			pad = width[column] - utf8.RuneCountInString(cell.text) + columnGap
		}
		out.WriteString(strings.TrimRight(line.String(), " "))
		out.WriteByte('\n')
	}

	if _, err := io.WriteString(w, out.String()); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}

// printList prints the items in all as JSON, or as a table with the given column headings. cells
// returns an item's row, with one value for each column. Instead of an empty table, the message in
// none is printed.
func printList[T any](o *options, all []T, none string, columns []string, cells func(T) []any) error {
	return o.print(all, func() error {
		if len(all) == 0 {
			o.sayf("%s", none)
			return nil
		}

		t := newTable(columns...)
		for _, one := range all {
			t.row(cells(one)...)
		}
		return t.print(o.out, o.painter())
	})
}

// printable sanitizes s and truncates it to fit in a table.
func printable(s string) string {
	const most = 40
	clean := api.Printable(s)
	if r := []rune(clean); len(r) > most {
		clean = string(r[:most-1]) + "…"
	}
	return clean
}

// durationText formats a duration in human-readable form, with at most two units.
func durationText(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%d s", int(d.Seconds()))
	case d < time.Hour:
		return fmt.Sprintf("%d min", int(d.Minutes()))
	case d < day:
		return fmt.Sprintf("%d h %d min", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%d d %d h", int(d/day), int(d%day/time.Hour))
}

// timeText formats a time in the local time zone. It returns "" for the zero time.
func timeText(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Local().Format("2006-01-02 15:04:05")
}

// zonedTimeText is like timeText, but names the zone. It is for times beside the names of scheduled
// snapshots, which are in the cluster's zone.
func zonedTimeText(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return timeText(t) + t.Local().Format(" MST")
}

// count formats a number with the singular or plural noun.
func count(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}

// helpWidth is the width of the help text in columns.
const helpWidth = 110

// fill rewraps paragraphs to width columns, and leaves indented lines unchanged.
func fill(text string, width int) string {
	var out strings.Builder
	column := 0
	for line := range strings.Lines(text) {
		line = strings.TrimRight(line, "\n")
		if line == "" || line[0] == ' ' {
			if column > 0 {
				out.WriteByte('\n')
			}
			out.WriteString(line + "\n")
			column = 0
			continue
		}

		for word := range strings.FieldsSeq(line) {
			length := utf8.RuneCountInString(word)
			switch {
			case column > 0 && column+1+length > width:
				out.WriteByte('\n')
				column = 0
			case column > 0:
				out.WriteByte(' ')
				column++
			}
			out.WriteString(word)
			column += length
		}
	}
	return strings.TrimRight(out.String(), "\n")
}
