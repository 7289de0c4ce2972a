package manual

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
)

var update = flag.Bool("update-manual", false, "write the output of the manual's commands into its pages")

// Updating reports whether the test runs with -update-manual.
func Updating() bool { return *update }

// omission is a line that stands for omitted lines. At the end of a line, it stands for the rest of
// that line.
const omission = "..."

// Check returns an error unless the command has printed every line that the page shows.
//
// Two runs differ in their numbers, times and identifiers, in which node leads, and in how many
// lines of progress they print. Check therefore ignores words with digits and their units, the
// names of nodes, spacing, the order of lines, and lines that the page does not show.
//
// With -update-manual, Check instead replaces output that has become untrue. To get the output of a
// new command, write any line below it, such as "(output)".
func (s *Step) Check(printed string) error {
	err := s.Compare(printed)
	if err != nil && Updating() {
		return s.rewrite(printed)
	}
	return err
}

// Compare is like Check, but never changes the page.
func (s *Step) Compare(printed string) error {
	lines := cleanLines(printed)
	for _, shown := range s.Output {
		start, isPrefix := strings.CutSuffix(shown, omission)
		want := shape(start)
		matches := func(line string) bool {
			if !isPrefix {
				return shape(line) == want
			}
			// A start that ends within a word can have another shape than the whole word.
			return strings.HasPrefix(line, start) || strings.HasPrefix(shape(line), want)
		}
		if want != "" && !slices.ContainsFunc(lines, matches) {
			return fmt.Errorf("the page shows the line\n%s\nbut the command has printed\n%s\n"+
				"If the command is right, run the test with -update-manual", shown, printed)
		}
	}
	return nil
}

var (
	// A random hexadecimal identifier may happen to have no digit.
	figure = regexp.MustCompile(`[\w.:/+=µ-]*\d[\w.:/+=µ%-]*|\b[a-f]{8,}\b`)
	// figures matches adjacent figures with their units, such as "1 min 3 s" or "1,024 MiB".
	figures = regexp.MustCompile(`#([ ,]#| (µs|ms|s|min|h|B|[KMGT]i?B)(/s)?\b\.?)*`)
	plural  = regexp.MustCompile(`(# [a-z]+)s\b`)
	// encryption matches the status's column for that, which depends on the machine.
	encryption = regexp.MustCompile(`# (unknown|no|yes)( /|$)`)
	nodeName   = regexp.MustCompile(`\b[a-e]\b`)
	calendar   = regexp.MustCompile(`\b(Mon|Tue|Wed|Thu|Fri|Sat|Sun|Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)\b`)
)

// shape returns what remains of a line in every run.
func shape(line string) string {
	line = strings.Join(strings.Fields(line), " ")
	line = calendar.ReplaceAllString(line, "0")
	line = figure.ReplaceAllString(line, "#")
	line = figures.ReplaceAllString(line, "#")
	line = encryption.ReplaceAllString(line, "# ?$2")
	line = plural.ReplaceAllString(line, "$1")
	return nodeName.ReplaceAllString(line, "@")
}

// cleanLines returns the lines of a command's output as a terminal would leave them.
func cleanLines(printed string) []string {
	var lines []string
	for line := range strings.Lines(strings.Trim(printed, "\r\n")) {
		line = strings.TrimRight(line, " \t\r\n")
		lines = append(lines, line[strings.LastIndex(line, "\r")+1:])
	}
	return lines
}

// rewriting serializes parallel tests that follow the same page.
var rewriting sync.Mutex

// rewrite replaces the step's output in its page.
func (s *Step) rewrite(printed string) error {
	rewriting.Lock()
	defer rewriting.Unlock()

	// The output of earlier steps may have moved this one.
	text, err := os.ReadFile(s.File)
	if err != nil {
		return err
	}
	steps, err := Parse(s.File, string(text))
	if err != nil {
		return err
	}
	if s.index >= len(steps) || steps[s.index].Machine != s.Machine {
		return fmt.Errorf("%s has changed during the test", s.File)
	}

	current := steps[s.index]
	lines := strings.Split(string(text), "\n")
	s.Output = cleanLines(printed)
	lines = slices.Replace(lines, current.outputStart, current.outputStart+len(current.Output), s.Output...)
	return os.WriteFile(s.File, []byte(strings.Join(lines, "\n")), 0o644)
}
