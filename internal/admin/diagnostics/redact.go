package diagnostics

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
)

const hidden = "[hidden]"

// secretWords matches the names of parameters that are likely to hold secrets.
const secretWords = `(?i:pass|pw|secret|token|key|cred|community|auth|pin\b)`

var (
	secretName = regexp.MustCompile(secretWords)
	// assignment matches name=value in free text, where the value may be quoted.
	assignment = regexp.MustCompile(`(` + secretWords + `[\w.-]*=)(\\?"(?:[^"\\\n]|\\.)*"|'[^'\n]*'|\S+)`)
	// selfEvident matches secrets that have a recognizable form: tokens, password hashes and
	// private keys.
	selfEvident = regexp.MustCompile(`hf1-\w+|holdfast_\S+_[A-Z2-7]{26}|\$argon2\S+|-----BEGIN [A-Z ]*PRIVATE KEY-----[^-]*`)
	userInfo    = regexp.MustCompile(`://[^/\s]+@`)
	// arguments matches the commands that failures quote, which may no longer be configured.
	arguments = regexp.MustCompile(`\b(exec \S+|command /\S+|monitor \\?"(?:always )?command \S+) [^\[\n].*`)
	// definition matches the place in an event where parameters or a command begin.
	definition = regexp.MustCompile(`=|\b(exec|command)\b`)
	// plainValue matches the values that reveal nothing: paths, small numbers and switches.
	plainValue = regexp.MustCompile(`^(/[\w./-]*|\d{0,5}|true|false|yes|no|on|off)$`)
	jsonString = regexp.MustCompile(`"(?:[^"\\]|\\.)*":?`)
)

// plainNames lists the agents' parameters whose values are shown. Any other parameter may be a
// secret, whatever its name.
var plainNames = []string{"ip", "ipaddr", "cidr_netmask", "nic", "interface", "port", "plug", "device", "directory", "fstype", "region", "username", "login"}

// A secret shorter than this is hidden only next to its name, because it also occurs by chance.
const minSecret, minUnknown = 4, 8

// Redactor removes secrets from texts. It replaces the values that it knows from the configuration
// wherever they occur, and also anything that looks like a secret.
type Redactor struct {
	known *strings.Replacer
	empty bool // it knows no secret
}

// NewRedactor returns a Redactor for the parameters and commands in a state, and for more secrets.
func NewRedactor(s *cluster.State, secrets ...string) *Redactor {
	k := make(known)
	for _, secret := range secrets {
		k.add(secret, hidden)
	}
	for i := range s.Nodes {
		k.parameters(s.Nodes[i].Fence.With)
	}
	for i := range s.Volumes {
		k.parameters(s.Volumes[i].Spec.Address.With)
	}
	for i := range s.Failover {
		g := &s.Failover[i].Spec
		for _, r := range g.Resources {
			k.parameters(r.With)
			k.commands(r.Exec.Start, r.Exec.Stop, r.Exec.Check)
			k.assignments(strings.ReplaceAll(r.Mount.Options, ",", " "))
		}
		for _, m := range g.Monitors {
			k.commands(m.Command)
		}
		for _, f := range s.Failover[i].Failures {
			k.failure(f.Why)
		}
	}
	for _, e := range s.Events { // for former secrets, which the logs may still have
		if e.Kind == event.Config {
			k.assignments(e.Text)
		}
		if cut := cutDefinitions(&e); cut != e.Text {
			k[e.Text] = cut
		} else {
			k.failure(e.Text)
		}
	}
	for i := range s.Reports {
		k.failure(s.Reports[i].Cause)
	}
	var pairs []string
	for _, text := range slices.SortedFunc(maps.Keys(k), func(a, b string) int { return cmp.Compare(len(b), len(a)) }) {
		pairs = append(pairs, text, k[text])
	}
	return &Redactor{strings.NewReplacer(pairs...), len(pairs) == 0}
}

// known maps texts to their replacements.
type known map[string]string

// add also adds the forms that the text has in a log, where it may be quoted once or twice.
func (k known) add(text, replacement string) {
	for range 3 {
		if len(text) >= minSecret {
			k[text] = replacement
		}
		quoted := strconv.Quote(text)
		text = quoted[1 : len(quoted)-1]
	}
}

func (k known) parameters(all []string) {
	for _, p := range all {
		name, value, _ := strings.Cut(p, "=")
		secret := secretName.MatchString(name)
		if !secret && (slices.Contains(plainNames, name) || plainValue.MatchString(value)) {
			continue
		}
		if k.add(p, name+"="+hidden); secret || len(value) >= minUnknown {
			k.add(value, hidden)
		}
	}
}

// commands hides all but the program of each command, because any argument may be a password.
func (k known) commands(all ...string) {
	for _, command := range all {
		switch program, _, hasArguments := strings.Cut(command, " "); {
		case strings.Contains(program, "="):
			k.add(command, hidden)
		case hasArguments:
			k.add(command, program+" "+hidden)
		}
		k.assignments(command)
	}
}

// failure hides the arguments of a command that a message quotes.
func (k known) failure(text string) {
	if cut := arguments.ReplaceAllString(text, "${1} "+hidden); cut != text {
		k[text] = cut
	}
}

func (k known) assignments(text string) {
	for _, m := range assignment.FindAllStringSubmatch(text, -1) {
		k.add(strings.Trim(m[2], `\"',;)]`), hidden)
	}
}

// Text returns text without secrets.
func (r *Redactor) Text(text string) string {
	text = selfEvident.ReplaceAllLiteralString(r.known.Replace(text), hidden)
	if strings.Contains(text, "=") {
		text = assignment.ReplaceAllString(text, "${1}"+hidden)
	}
	text = arguments.ReplaceAllString(text, "${1} "+hidden)
	return userInfo.ReplaceAllLiteralString(text, "://"+hidden+"@")
}

// JSON encodes v, and applies Text to each string in it.
func (r *Redactor) JSON(v any) ([]byte, error) {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return nil, fmt.Errorf("encode: %w", err)
	}
	return append(mapStrings(b, r.Text), '\n'), nil
}

// HideKnown removes only the known secrets from the strings in encoded JSON, and leaves the rest
// fit for use.
func (r *Redactor) HideKnown(encoded []byte) []byte {
	if r.empty {
		return encoded
	}
	return mapStrings(encoded, r.known.Replace)
}

// mapStrings applies f to each string value in valid JSON.
func mapStrings(encoded []byte, f func(string) string) []byte {
	return jsonString.ReplaceAllFunc(encoded, func(quoted []byte) []byte {
		if bytes.HasSuffix(quoted, []byte(":")) {
			return quoted // a key
		}
		var text string
		_ = json.Unmarshal(quoted, &text) // the input is valid
		quoted, _ = json.Marshal(f(text))
		return quoted
	})
}

// Public returns the state without its keys and hashes. It also cuts the events that quote
// parameters or commands: these may no longer be configured, so a Redactor cannot know them.
func Public(s *cluster.State) *cluster.State {
	s = s.Public()
	s.Events = slices.Clone(s.Events)
	for i := range s.Events {
		s.Events[i].Text = cutDefinitions(&s.Events[i])
	}
	return s
}

// cutDefinitions returns an event's text up to the first parameter or command that it quotes.
func cutDefinitions(e *cluster.Event) string {
	if at := definition.FindStringIndex(e.Text); at != nil && (e.Kind == event.Config || e.Kind == event.Node) {
		return e.Text[:at[1]] + " " + hidden
	}
	return e.Text
}
