package secret

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// A value shorter than these is hidden only next to its name, because it also occurs by chance.
const (
	minSecret  = 4 // for any value
	minUnknown = 8 // for the value of a parameter whose name does not suggest a secret
)

// Assignment matches name=value with the name of a secret, where the value may be quoted.
var Assignment = regexp.MustCompile(`(` + Words + `[\w.-]*=)(\\?"(?:[^"\\\n]|\\.)*"|'[^'\n]*'|\S+)`)

// Known maps secrets to their replacements. It is for text that has no structure, such as the
// output of a program that repeats what it was given.
type Known map[string]string

// Add adds a secret, also in the forms that it has when it is quoted once or twice. Hide will put
// replacement in the secret's place.
func (k Known) Add(text, replacement string) {
	for range 3 {
		// A very short text would also match by chance.
		if len(text) >= minSecret {
			k[text] = replacement
		}
		quoted := strconv.Quote(text)
		text = quoted[1 : len(quoted)-1] // only the escapes, without the quotation marks
	}
}

// AddParameters adds the secrets among an agent's parameters, and returns k. Each parameter has the
// form name=value.
func (k Known) AddParameters(all ...string) Known {
	for _, parameter := range all {
		redacted := Parameter(parameter).String()
		if redacted == parameter {
			continue
		}
		k.Add(parameter, redacted)

		name, value, _ := strings.Cut(parameter, "=")
		tooLongForChance := len(value) >= minUnknown
		if secretName.MatchString(name) || tooLongForChance {
			k.Add(value, Hidden)
		}

		// The value may itself be a list of assignments, such as the options of a mount.
		k.AddAssignments(strings.ReplaceAll(value, ",", " "))
	}
	return k
}

// AddCommands adds the secrets in lines for the shell, and returns k.
func (k Known) AddCommands(all ...string) Known {
	for _, command := range all {
		if redacted := Command(command).String(); redacted != command {
			k.Add(command, redacted)
		}
		k.AddAssignments(command)
	}
	return k
}

// AddAssignments adds the value of every name=value in a text whose name suggests a secret.
func (k Known) AddAssignments(text string) {
	for _, match := range Assignment.FindAllStringSubmatch(text, -1) {
		// The second group is the value, with its quotes and any punctuation that follows it.
		value := strings.Trim(match[2], `\"',;)]`)
		k.Add(value, Hidden)
	}
}

// Replacer returns a Replacer for the secrets, which prefers the longest.
func (k Known) Replacer() *strings.Replacer {
	longestFirst := func(a, b string) int { return cmp.Compare(len(b), len(a)) }

	var pairs []string
	for _, text := range slices.SortedFunc(maps.Keys(k), longestFirst) {
		pairs = append(pairs, text, k[text])
	}
	return strings.NewReplacer(pairs...)
}

// Hide returns output without the secrets.
func (k Known) Hide(output string) string { return k.Replacer().Replace(output) }
