//go:build setups || switch || clients

package lab

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"holdfast/test/manual"
)

// pageChanges adapts a page of the manual to the lab. It holds pairs of the page's text and the
// lab's. Where several pairs match, the first one applies.
type pageChanges []string

// toLab returns a page's command as the lab runs it.
func (c pageChanges) toLab(command string) string {
	return strings.NewReplacer(c...).Replace(command)
}

// toPage returns output from the lab as the page shows it.
func (c pageChanges) toPage(output string) string {
	var reversed []string
	for pair := range slices.Chunk(c, 2) {
		reversed = append(reversed, pair[1], pair[0])
	}
	return strings.NewReplacer(reversed...).Replace(output)
}

// pageCommands returns the commands in a section of a page, without its directives.
func pageCommands(t *testing.T, file, section string) []manual.Step {
	t.Helper()
	steps, err := manual.ReadSection(file, section)
	mustAll(t, err)
	return slices.DeleteFunc(steps, func(step manual.Step) bool { return step.Directive != "" })
}

// stepScript returns a script that runs command in place of a step, and fails unless it exits with
// the step's code.
//
// If the page shows the output, the command writes to a terminal, so its machine needs /dev/pts.
// Without a terminal, Holdfast would leave lines of progress that depend on the machine's speed.
func stepScript(step *manual.Step, command string) string {
	shell := "sh -c " + shellWord(command)
	if len(step.Output) > 0 {
		shell = "TERM=xterm SHELL=/bin/sh script -qec " + shellWord(command) + " /dev/null </dev/null"
	}

	const script = `code=0; %s || code=$?
[ $code = %[2]d ] || { echo "got exit code $code, want %[2]d"; false; }`
	return fmt.Sprintf(script, shell, step.Code)
}

// shellWord quotes a text for sh.
func shellWord(text string) string {
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// erasedOrColor matches a line of progress up to the code that erases it, or the code of a color.
var erasedOrColor = regexp.MustCompile(`.*\r\x1b\[K|\x1b\[[0-9;]*m`)

// visibleText returns the text that remains on a terminal.
func visibleText(output string) string {
	return strings.ReplaceAll(erasedOrColor.ReplaceAllString(output, ""), "\r\n", "\n")
}
