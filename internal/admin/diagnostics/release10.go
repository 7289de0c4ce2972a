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
	// arguments matches the commands that failures quote, which may no longer be configured.
	arguments = regexp.MustCompile(`\b(exec \S+|command /\S+|monitor \\?"(?:always )?command \S+) [^\[\n].*`)
	// definition matches the place in an event where parameters or a command begin.
	definition = regexp.MustCompile(`=|\b(exec|command)\b`)
)

// Release10Redactor returns a Redactor for the messages of release 1.0, or nil if the cluster has
// none.
func Release10Redactor(s *cluster.State) *Redactor {
	if s.Version >= clusterversion.RedactedMessages && s.LastUnredacted == 0 {
		return nil // it was formed by a later release
	}
	return NewRedactor(s)
}

// addRelease10 adds the secrets that stored messages quote, which may no longer be configured.
func addRelease10(known secret.Known, s *cluster.State) {
	addFailure := func(text string) {
		if cut := arguments.ReplaceAllString(text, "${1} "+hidden); cut != text {
			known[text] = cut
		}
	}

	for i := range s.Failover {
		for _, failure := range s.Failover[i].Failures {
			addFailure(failure.Why)
		}
	}
	for i := range s.Reports {
		addFailure(s.Reports[i].Cause)
	}
	for _, e := range s.Events {
		addFailure(e.Text) // a new event may repeat an old failure
		if !s.MayQuoteSecrets(&e) {
			continue
		}
		if e.Kind == event.Config {
			known.Assignments(e.Text)
		}
		if cut := cutDefinitions(&e); cut != e.Text {
			known[e.Text] = cut
		}
	}
}

// cutDefinitions returns an event's text up to the first parameter or command that it quotes.
func cutDefinitions(e *event.Event) string {
	if at := definition.FindStringIndex(e.Text); at != nil && (e.Kind == event.Config || e.Kind == event.Node) {
		return e.Text[:at[1]] + " " + hidden
	}
	return e.Text
}
