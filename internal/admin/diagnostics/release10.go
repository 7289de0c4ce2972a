package diagnostics

import (
	"regexp"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/secret"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
)

// Release 1.0 quoted commands and parameters in its messages. Its nodes send them until an upgrade
// is finalized, and the cluster state keeps them for longer. These patterns match the wording of
// that release, which cannot change any more. Later messages do not depend on them.
var (
	// quotedCommand matches the commands that failures quote, which may no longer be configured.
	quotedCommand = regexp.MustCompile(`\b(exec \S+|command /\S+|monitor \\?"(?:always )?command \S+) [^\[\n].*`)
	// definitionStart matches the place in an event where parameters or a command begin.
	definitionStart = regexp.MustCompile(`=|\b(exec|command)\b`)
)

// Release10Redactor returns a Redactor for the messages of release 1.0, or nil if the cluster has
// none.
func Release10Redactor(state *cluster.State) *Redactor {
	if state.Version >= clusterversion.RedactedMessages && state.LastUnredacted == 0 {
		return nil // it was formed by a later release
	}
	return NewRedactor(state)
}

// addRelease10 adds to known the secrets that release 1.0 has quoted in the failures, failover
// reports and events in state. The configuration may no longer contain these secrets.
func addRelease10(known secret.Known, state *cluster.State) {
	// If a message quotes a command, the whole message counts as a secret. Its replacement is the
	// same message without the command's arguments.
	addFailure := func(text string) {
		if cut := quotedCommand.ReplaceAllString(text, "${1} "+hidden); cut != text {
			known[text] = cut
		}
	}

	for i := range state.Failover {
		for _, failure := range state.Failover[i].Failures {
			addFailure(failure.Why)
		}
	}
	for i := range state.Reports {
		addFailure(state.Reports[i].Cause)
	}

	for _, stored := range state.Events {
		addFailure(stored.Text) // a new event may repeat an old failure
		if !state.MayQuoteSecrets(&stored) {
			continue
		}

		if stored.Kind == event.Config {
			known.AddAssignments(stored.Text)
		}
		if cut := cutDefinitions(&stored); cut != stored.Text {
			known[stored.Text] = cut
		}
	}
}

// cutDefinitions returns an event's text up to the first parameter or command that it quotes.
func cutDefinitions(e *event.Event) string {
	if e.Kind != event.Config && e.Kind != event.Node {
		return e.Text
	}

	match := definitionStart.FindStringIndex(e.Text)
	if match == nil {
		return e.Text
	}
	return e.Text[:match[1]] + " " + hidden
}
