// Package manual reads the commands in the manual's pages, and checks the output that the pages
// show. The tests in test/docs, test/lab and packaging supply the machines that run the commands.
//
// A fenced block with the info string console contains commands:
//
//	a# holdfast status   # exit code 3
//	ATTENTION: volume main has only one copy...
//	...
//	alice@client$ ls /mnt
//
// The prompt names the machine, and the user unless that is root. A command that is expected to
// fail ends with the comment "# exit code N". The lines after a command are its output; see
// (*Step).Check. A comment of the form <!-- book: TEXT --> outside the blocks is a directive: it
// tells the test about an event that is no command, such as a power failure.
package manual

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Step is a command of the manual, or a directive.
type Step struct {
	// File and Line say where the step is. Section is the nearest heading of the second level.
	File    string
	Line    int
	Section string

	// Machine is where the command runs, and User is "" for root.
	Machine, User string
	// Command includes its continuation lines and its here-document.
	Command string
	// Code is the expected exit code.
	Code int
	// Output has the lines that the page shows after the command.
	Output []string

	// Directive is "" if the step is a command.
	Directive string

	index       int // among the steps of the page
	outputStart int // the index of the line after the command
}

// String returns the step's position and its text.
func (s *Step) String() string {
	if s.Directive != "" {
		return fmt.Sprintf("%s:%d: <!-- book: %s -->", s.File, s.Line, s.Directive)
	}
	return fmt.Sprintf("%s:%d: %s# %s", s.File, s.Line, s.Machine, s.Command)
}

var (
	rootPrompt   = regexp.MustCompile(`^([a-z]+\d*)# (.*)$`)
	userPrompt   = regexp.MustCompile(`^([a-z]+)@([a-z]+\d*)\$ (.*)$`)
	directive    = regexp.MustCompile(`^<!-- book: (.*) -->$`)
	exitCode     = regexp.MustCompile(`\s+# exit code (\d+)$`)
	fence        = regexp.MustCompile("^ {0,3}```+\\s*(\\S*)")
	hereDocument = regexp.MustCompile(`<<'?([A-Z]+)'?`)
)

// Read returns the steps of the page in a file.
func Read(file string) ([]Step, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	return Parse(file, string(text))
}

// ReadSection is like Read for the steps under one heading of the second level. It is an error if
// there are none.
func ReadSection(file, section string) ([]Step, error) {
	steps, err := Read(file)
	if err != nil {
		return nil, err
	}

	steps = slices.DeleteFunc(steps, func(step Step) bool { return step.Section != section })
	if len(steps) == 0 {
		return nil, fmt.Errorf("%s has no section %q with commands", file, section)
	}
	return steps, nil
}

// Parse returns the steps of a page's text.
func Parse(file, text string) ([]Step, error) {
	var steps []Step
	var section, blockKind string
	inBlock := false
	afterCommand := false

	lines := strings.Split(text, "\n")
	for i := 0; i < len(lines); i++ {
		line := lines[i]
		if match := fence.FindStringSubmatch(line); match != nil {
			blockKind = match[1]
			inBlock = !inBlock
			afterCommand = false
			continue
		}

		step := Step{File: file, Line: i + 1, Section: section, index: len(steps)}
		if !inBlock {
			if title, ok := strings.CutPrefix(line, "## "); ok {
				section = title
			}
			if match := directive.FindStringSubmatch(line); match != nil {
				step.Directive = match[1]
				steps = append(steps, step)
			}
			continue
		}

		step.User, step.Machine, step.Command = cutPrompt(line)
		if step.Machine == "" {
			if afterCommand {
				last := &steps[len(steps)-1]
				last.Output = append(last.Output, line)
			}
			continue
		}
		if blockKind != "console" {
			return nil, fmt.Errorf(
				"%s:%d: a command with a prompt in a block of the kind %q, which is not run: make it console",
				file, i+1, blockKind)
		}

		command, used := completeCommand(step.Command, lines[i+1:])
		i += used
		step.Command, step.Code = cutExitCode(command)
		step.outputStart = i + 1
		steps = append(steps, step)
		afterCommand = true
	}

	if inBlock {
		return nil, fmt.Errorf("%s: a fenced block does not end", file)
	}
	return steps, nil
}

// cutPrompt splits a line that starts with a prompt. For any other line, machine is "".
func cutPrompt(line string) (user, machine, command string) {
	if match := rootPrompt.FindStringSubmatch(line); match != nil {
		return "", match[1], match[2]
	}
	if match := userPrompt.FindStringSubmatch(line); match != nil {
		return match[1], match[2], match[3]
	}
	return "", "", ""
}

// completeCommand adds a command's here-document or its continuation lines to its first line. It
// also returns how many of the following lines it has used.
func completeCommand(first string, following []string) (command string, used int) {
	command = first
	if match := hereDocument.FindStringSubmatch(first); match != nil {
		for i, line := range following {
			command += "\n" + line
			if line == match[1] {
				return command, i + 1
			}
		}
		return command, len(following)
	}

	for i, line := range following {
		start, continues := strings.CutSuffix(command, "\\")
		if !continues {
			return command, i
		}
		command = start + strings.TrimSpace(line)
	}
	return command, len(following)
}

// cutExitCode splits off the comment "# exit code N". Without one, the code is 0.
func cutExitCode(line string) (command string, code int) {
	match := exitCode.FindStringSubmatch(line)
	if match == nil {
		return line, 0
	}
	code, _ = strconv.Atoi(match[1])
	return strings.TrimSuffix(line, match[0]), code
}
