package api

import (
	"net/http"
	"slices"
	"strings"
	"time"

	"holdfast/internal/cluster/event"
)

// EventOptions select events. An event must match all options that are set.
type EventOptions struct {
	After uint64 `json:"after,omitempty"` // the number of the last event already seen
	Wait  bool   `json:"wait,omitempty"`  // wait until there is an event that matches
	// Kind is one or more of config, node, move, member, cluster, client, data, refused, access and
	// alert, separated by commas.
	Kind string `json:"kind,omitzero"`
	// Severity is the lowest severity to show: info, warning or critical.
	Severity event.Severity `json:"severity,omitzero"`
	Volume   string         `json:"volume,omitzero"` // the volume that the events concern
	Node     string         `json:"node,omitzero"`   // the node that the events concern
	Group    string         `json:"group,omitzero"`  // the failover group that the events concern
	Since    time.Time      `json:"since,omitzero"`  // the earliest time
	Until    time.Time      `json:"until,omitzero"`  // the latest time
	Limit    uint64         `json:"limit,omitzero"`  // how many of the newest matches to return; 0 means all
}

// Check refuses options that no event could match because they are mistyped.
func (o *EventOptions) Check() error {
	for _, kind := range o.kinds() {
		if err := checkChoice("kind", event.Kind(kind), event.Kinds); err != nil {
			return err
		}
	}
	if !o.Until.IsZero() && o.Until.Before(o.Since) {
		return Errorf(http.StatusBadRequest, "the period ends before it begins: swap since and until")
	}
	if o.Severity == "" {
		return nil
	}
	return checkChoice("severity", o.Severity, event.Severities)
}

func (o *EventOptions) kinds() []string {
	return strings.FieldsFunc(o.Kind, func(char rune) bool { return char == ',' || char == ' ' })
}

// checkChoice returns an error that lists the choices, unless value is one of them.
func checkChoice[T ~string](noun string, value T, choices []T) error {
	if slices.Contains(choices, value) {
		return nil
	}

	var names []string
	for _, choice := range choices {
		names = append(names, string(choice))
	}
	return Errorf(http.StatusBadRequest, "unknown %s %.80q: choose from %s", noun, value, List(names))
}

// Select returns the matching events, each with a severity. The result is never nil.
func (o *EventOptions) Select(all []event.Event) []event.Event {
	kinds := slices.Compact(slices.Sorted(slices.Values(o.kinds())))
	matches := func(wanted, name string) bool { return wanted == "" || name == wanted }

	selected := []event.Event{}
	for _, e := range all {
		ofKind := len(kinds) == 0 || slices.Contains(kinds, string(e.Kind))
		ofObject := matches(o.Volume, e.Volume) && matches(o.Node, e.Node) && matches(o.Group, e.Group)
		tooEarly := e.Seq <= o.After || e.Time.Before(o.Since)
		tooLate := !o.Until.IsZero() && e.Time.After(o.Until)
		if !ofKind || !ofObject || tooEarly || tooLate {
			continue
		}

		if e.Severity == "" {
			e.Severity = e.EstimateSeverity()
		}
		if e.Severity.AtLeast(o.Severity) {
			selected = append(selected, e)
		}
	}

	if total := uint64(len(selected)); o.Limit != 0 && total > o.Limit {
		return selected[total-o.Limit:]
	}
	return selected
}
