package uml

import (
	"regexp"
	"slices"
	"strings"
)

var (
	// panicLine matches the line with which the kernel gives up.
	panicLine = regexp.MustCompile(`Kernel panic - not syncing`)
	// crashLine matches the first line of a Go program's crash. In a guest, that program is init.
	crashLine = regexp.MustCompile(`^(panic|fatal error): `)
	// dumpLine matches the registers and stack frames that surround a failure.
	dumpLine = regexp.MustCompile(
		`^(\s|(Pid|CPU|RIP|RSP|RAX|RDX|RBP|R1[03]|Stack|Call Trace|Modules linked in):|reboot: )`)
)

// Panicked reports whether a console shows a kernel panic.
func Panicked(console string) bool { return panicLine.MatchString(console) }

// Cause returns the lines of a console that say why its guest has died, joined into one. A panic
// often says only that init was killed, and its reason is in the line before it. The stack trace
// that follows is longer than any excerpt of the console's end.
func Cause(console string) string {
	var lines []string
	for line := range strings.Lines(console) {
		line = strings.TrimRight(line, " \r\n")
		if line != "" && !dumpLine.MatchString(line) {
			lines = append(lines, line)
		}
	}

	if len(lines) == 0 {
		return "the console is empty"
	}
	if i := slices.IndexFunc(lines, crashLine.MatchString); i >= 0 {
		return lines[i]
	}

	last := slices.IndexFunc(lines, panicLine.MatchString)
	if last < 0 {
		last = len(lines) - 1
	}
	return strings.Join(lines[max(0, last-1):last+1], "; ")
}
