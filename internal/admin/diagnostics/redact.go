package diagnostics

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"holdfast/internal/base/secret"
	"holdfast/internal/cluster"
)

const hidden = secret.Hidden

var (
	// selfEvident matches secrets that have a recognizable form: tokens, password hashes and
	// private keys.
	selfEvident = regexp.MustCompile(`hf1-\w+|holdfast_\S+_[A-Z2-7]{26}|\$argon2\S+|-----BEGIN [A-Z ]*PRIVATE KEY-----[^-]*`)
	userInfo    = regexp.MustCompile(`://[^/\s]+@`)
	jsonString  = regexp.MustCompile(`"(?:[^"\\]|\\.)*":?`)
)

// Redactor removes secrets from text that Holdfast has not built from the types of package secret:
// the system's journal, what administrators have typed, and the messages of release 1.0. It
// replaces the values that it knows from the configuration, and anything that looks like a secret.
type Redactor struct {
	known *strings.Replacer
	empty bool // it knows no secret
}

// NewRedactor returns a Redactor for the parameters and commands in a state, and for more secrets.
func NewRedactor(s *cluster.State, secrets ...string) *Redactor {
	k := secret.Known{}
	for _, value := range secrets {
		k.Add(value, hidden)
	}
	for i := range s.Nodes {
		k.Parameters(s.Nodes[i].Fence.With...)
	}
	for i := range s.Volumes {
		k.Parameters(s.Volumes[i].Spec.Address.With...)
	}
	for i := range s.Failover {
		g := &s.Failover[i].Spec
		for _, r := range g.Resources {
			k.Parameters(r.With...)
			k.Commands(r.Exec.Start, r.Exec.Stop, r.Exec.Check)
			k.Assignments(strings.ReplaceAll(r.Mount.Options, ",", " "))
		}
		for _, m := range g.Monitors {
			k.Commands(m.Command)
		}
	}
	addRelease10(k, s)
	return &Redactor{k.Replacer(), len(k) == 0}
}

// Text returns text without secrets.
func (r *Redactor) Text(text string) string {
	text = selfEvident.ReplaceAllLiteralString(r.known.Replace(text), hidden)
	if strings.Contains(text, "=") {
		text = secret.Assignment.ReplaceAllString(text, "${1}"+hidden)
	}
	text = arguments.ReplaceAllString(text, "${1} "+hidden)
	return userInfo.ReplaceAllLiteralString(text, "://"+hidden+"@")
}

// JSON encodes v without its secret fields, and applies Text to each string in it.
func (r *Redactor) JSON(v any) ([]byte, error) {
	b, err := json.MarshalIndent(secret.Redact(v), "", "  ")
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

// Public returns the state without its keys and hashes. It also cuts the events of release 1.0
// that quote parameters or commands.
func Public(s *cluster.State) *cluster.State {
	s = s.Public()
	s.Events = slices.Clone(s.Events)
	for i := range s.Events {
		if e := &s.Events[i]; s.MayQuoteSecrets(e) {
			e.Text = cutDefinitions(e)
		}
	}
	return s
}
