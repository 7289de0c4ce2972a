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
	selfEvident = regexp.MustCompile(
		`hf1-\w+|holdfast_\S+_[A-Z2-7]{26}|\$argon2\S+|-----BEGIN [A-Z ]*PRIVATE KEY-----[^-]*`)
	// userInfo matches the user and the password in a URL.
	userInfo = regexp.MustCompile(`://[^/\s]+@`)
	// jsonString matches a string in JSON, with the colon that follows it if it is a key.
	jsonString = regexp.MustCompile(`"(?:[^"\\]|\\.)*":?`)
)

// Redactor removes secrets from text that Holdfast has not built from the types of package secret:
// the system's journal, what administrators have typed, and the messages of release 1.0. It
// replaces the values that it knows from the configuration, and anything that looks like a secret.
type Redactor struct {
	replacer      *strings.Replacer
	knowsNoSecret bool
}

// NewRedactor returns a Redactor for the parameters and commands in a state, and for more secrets.
func NewRedactor(state *cluster.State, secrets ...string) *Redactor {
	known := secret.Known{}
	for _, value := range secrets {
		known.Add(value, hidden)
	}

	for i := range state.Nodes {
		known.AddParameters(state.Nodes[i].Fence.With...)
	}
	for i := range state.Volumes {
		known.AddParameters(state.Volumes[i].Spec.Address.With...)
	}

	for i := range state.Failover {
		group := &state.Failover[i].Spec
		for _, resource := range group.Resources {
			known.AddParameters(resource.With...)
			known.AddCommands(resource.Exec.Start, resource.Exec.Stop, resource.Exec.Check)
			known.AddAssignments(strings.ReplaceAll(resource.Mount.Options, ",", " "))
		}
		for _, monitor := range group.Monitors {
			known.AddCommands(monitor.Command)
		}
	}

	addRelease10(known, state)
	return &Redactor{replacer: known.Replacer(), knowsNoSecret: len(known) == 0}
}

// Text returns text without secrets.
func (r *Redactor) Text(text string) string {
	text = r.replacer.Replace(text)
	text = selfEvident.ReplaceAllLiteralString(text, hidden)

	// The first group of these two patterns is the name of a parameter or a command, which stays.
	if strings.Contains(text, "=") {
		text = secret.Assignment.ReplaceAllString(text, "${1}"+hidden)
	}
	text = quotedCommand.ReplaceAllString(text, "${1} "+hidden)
	return userInfo.ReplaceAllLiteralString(text, "://"+hidden+"@")
}

// JSON encodes v without its secret fields, and applies Text to each string in it.
func (r *Redactor) JSON(v any) ([]byte, error) {
	encoded, err := json.MarshalIndent(secret.Redact(v), "", "  ")
	if err != nil {
		return nil, fmt.Errorf("encode: %w", err)
	}
	return append(mapStrings(encoded, r.Text), '\n'), nil
}

// HideKnown replaces the secrets that the Redactor was created with in the strings of encoded JSON.
// Unlike Text, it keeps whatever merely looks like a secret, so the result can still serve as a
// response of the API.
func (r *Redactor) HideKnown(encoded []byte) []byte {
	if r.knowsNoSecret {
		return encoded
	}
	return mapStrings(encoded, r.replacer.Replace)
}

// mapStrings applies replace to each string value in valid JSON.
func mapStrings(encoded []byte, replace func(string) string) []byte {
	return jsonString.ReplaceAllFunc(encoded, func(quoted []byte) []byte {
		if bytes.HasSuffix(quoted, []byte(":")) {
			return quoted // a key
		}

		var text string
		_ = json.Unmarshal(quoted, &text) // the input is valid
		quoted, _ = json.Marshal(replace(text))
		return quoted
	})
}

// WithoutSecrets returns the state without its keys and hashes. It also cuts the events of release
// 1.0 that quote parameters or commands.
func WithoutSecrets(state *cluster.State) *cluster.State {
	state = state.WithoutSecrets()
	state.Events = slices.Clone(state.Events)
	for i := range state.Events {
		if e := &state.Events[i]; state.MayQuoteSecrets(e) {
			e.Text = cutDefinitions(e)
		}
	}
	return state
}
