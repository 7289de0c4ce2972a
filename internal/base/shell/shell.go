// Package shell writes the commands that Holdfast asks its users to run.
package shell

import "strings"

// Quote returns word in a form that a POSIX shell reads as that one word. It adds quotes only if
// they are needed.
func Quote(word string) string {
	if strings.ContainsAny(word, " \t\"'`$&;|<>()*?!#\\{}[]~") {
		return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	return word
}
