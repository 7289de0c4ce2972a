// Package secret keeps passwords out of messages, logs, and the responses to viewers.
//
// Its types print without their secrets, with every verb of package fmt and with log/slog. Code
// that needs the value converts it to a string, and JSON has the value too. A message that is built
// from these types is safe however it is worded.
//
// The fields of the configuration and of the API must remain plain strings for the programs that
// use them. They name their type in a tag instead, which [Redact] obeys.
package secret

import (
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
)

// Hidden stands in for a secret.
const Hidden = "[hidden]"

// Text is secret as a whole, like a password or a token. Its tag is `secret:"text"`.
type Text string

// String returns Hidden, unless t is empty.
func (t Text) String() string {
	if t == "" {
		return ""
	}
	return Hidden
}

// Format prints t without its secrets.
func (t Text) Format(out fmt.State, verb rune) { Print(out, verb, t.String()) }

// LogValue logs t without its secrets.
func (t Text) LogValue() slog.Value { return slog.StringValue(t.String()) }

// Command is a line for the shell, in which any argument may be a password. Its tag is
// `secret:"command"`.
type Command string

// String returns only the program.
func (c Command) String() string {
	words := strings.Fields(string(c))
	switch {
	case len(words) == 0:
		return ""
	case strings.ContainsAny(words[0], "=<|;"): // more than the name of a program
		return Hidden
	case len(words) == 1:
		return words[0]
	}
	return words[0] + " " + Hidden
}

// Format prints c without its secrets.
func (c Command) Format(out fmt.State, verb rune) { Print(out, verb, c.String()) }

// LogValue logs c without its secrets.
func (c Command) LogValue() slog.Value { return slog.StringValue(c.String()) }

// Parameter is an agent's parameter, as name=value. Its tag is `secret:"parameter"`.
type Parameter string

// Words is a pattern for the names of parameters that are likely to hold secrets.
const Words = `(?i:pass|pw|secret|token|key|cred|community|auth|pin\b)`

var (
	secretName = regexp.MustCompile(Words)
	// plainValue matches the values that reveal nothing: paths, small numbers and switches.
	plainValue = regexp.MustCompile(`^(/[\w./-]*|\d{0,5}|true|false|yes|no|on|off)$`)
)

// plainNames lists the parameters whose values are shown. Any other may be a secret, whatever its
// name.
var plainNames = []string{
	"ip", "ipaddr", "cidr_netmask", "nic", "interface", "port", "plug", "device", "directory", "fstype",
	"region", "username", "login", "drbd_resource", "vgname", "vg_access_mode", "activation_mode",
}

// String returns the name, and the value only if it is known to be harmless.
func (p Parameter) String() string {
	name, value, _ := strings.Cut(string(p), "=")
	harmless := slices.Contains(plainNames, name) || plainValue.MatchString(value)
	if harmless && !secretName.MatchString(name) {
		return string(p)
	}
	return name + "=" + Hidden
}

// Format prints p without its secrets.
func (p Parameter) Format(out fmt.State, verb rune) { Print(out, verb, p.String()) }

// LogValue logs p without its secrets.
func (p Parameter) LogValue() slog.Value { return slog.StringValue(p.String()) }

// Options are the options of a mount, separated by commas. Their tag is `secret:"options"`.
type Options string

// String returns the options up to the first secret, because that may itself contain commas.
func (o Options) String() string {
	all := strings.Split(string(o), ",")
	for i, option := range all {
		if name, _, ok := strings.Cut(option, "="); ok && secretName.MatchString(name) {
			return strings.Join(append(all[:i], name+"="+Hidden), ",")
		}
	}
	return string(o)
}

// Format prints o without its secrets.
func (o Options) Format(out fmt.State, verb rune) { Print(out, verb, o.String()) }

// LogValue logs o without its secrets.
func (o Options) LogValue() slog.Value { return slog.StringValue(o.String()) }

// Print implements fmt.Formatter for a value with the given redacted text. A String method is not
// enough, because verbs such as %#v and %d bypass it.
func Print(f fmt.State, verb rune, redacted string) {
	if verb != 'q' {
		verb = 's'
	}
	fmt.Fprintf(f, fmt.FormatString(f, verb), redacted)
}
