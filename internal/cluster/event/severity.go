package event

import (
	"slices"
	"strings"
)

// Severity ranks an event by what clients experienced.
type Severity string

// The values of Severity.
const (
	Info     Severity = "info"     // something planned or routine, or the end of a problem
	Warning  Severity = "warning"  // a failure that the cluster has survived, or a refusal
	Critical Severity = "critical" // clients got no response, or data may have been lost
)

// Severities lists the severities in rising order.
var Severities = []Severity{Info, Warning, Critical}

// AtLeast reports whether s is as severe as least. Every severity is as severe as the empty one.
func (s Severity) AtLeast(least Severity) bool {
	return slices.Index(Severities, s) >= slices.Index(Severities, least)
}

// DefaultSeverity returns the severity that follows from the event's kind alone. The cluster's
// state machine stores the result, so it must not change.
func (e *Event) DefaultSeverity() Severity {
	raisesAlert := e.Kind == Alert && !e.Over
	if raisesAlert || e.Kind == Refused {
		return Warning
	}
	return Info
}

// release10Troubles has the wording by which release 1.0 reported trouble, worst first. That
// wording cannot change any more, and events with a severity of their own do not depend on it.
var release10Troubles = []struct {
	kind     Kind
	severity Severity
	phrases  []string
}{
	{Member, Critical, []string{
		"had no leader for at least", "may have been lost", "may be missing", "most nodes were rolled back",
		"that only other nodes had are lost",
	}},
	{Config, Critical, []string{"was abandoned: "}},
	{Cluster, Critical, []string{"nodes were abandoned"}},
	{Member, Warning, []string{
		"is no longer running", "after a failure", "lost contact", "outdated", "rolled back", "went down",
		"check the disk", "was recovered", "did not fit", "not starting a copy",
	}},
	{Move, Warning, []string{"took over from"}},
	{Node, Warning, []string{"is continuing alone"}},
	{Client, Warning, []string{"revoked", "lost its delegation"}},
	{Config, Warning, []string{"has lost backups", "is incomplete, because", "other side lacks"}},
}

// EstimateSeverity returns a severity for an event that was recorded in the format of release 1.0,
// which has none.
func (e *Event) EstimateSeverity() Severity {
	occurs := func(phrase string) bool { return strings.Contains(e.Text, phrase) }
	for _, trouble := range release10Troubles {
		if trouble.kind == e.Kind && slices.ContainsFunc(trouble.phrases, occurs) {
			return trouble.severity
		}
	}
	return e.DefaultSeverity()
}
