package notify

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
)

const (
	maxSubject = 250 // bytes
	maxLine    = 2000
)

// compose fills in a message's subject and text.
func compose(m *api.Notification) {
	var b strings.Builder
	// Texts contain the names of files and clients, which must not be able to forge a line.
	line := func(indent, text string) { b.WriteString(indent + shorten(api.Printable(text), maxLine) + "\n") }
	test := ""
	if m.Test {
		test = "Test: "
		line("", "This is a test of the notifications. The cluster's current state is:")
	}
	m.Subject = shorten(api.Printable("["+m.Cluster+"] "+test+m.Verdict.String()), maxSubject)
	line("", m.Verdict.String())
	if len(m.Begun) > 0 {
		b.WriteString("\nNew alerts:\n")
	}
	for _, a := range merge(m.Begun) {
		line("- ", strings.ToUpper(string(a.Severity))+": "+a.Text)
		if a.Detail != "" && !a.NamesCause {
			line("  ", a.Detail)
		}
		line("  ", "What to do: "+a.Remedy)
	}
	if len(m.Failovers) > 0 {
		b.WriteString("\nFailovers:\n")
	}
	for _, f := range m.Failovers {
		what := "volume " + f.Volume
		if f.Volume == "" {
			what = "failover group " + f.Group
		}
		where, outage := "went from node "+f.From+" to node "+f.To, f.Outage.Round(time.Millisecond).String()
		if f.From == f.To {
			where = "resumed on node " + f.To
		}
		if f.AtLeast || f.Unfinished {
			outage = "at least " + outage
		}
		line("- ", fmt.Sprintf("%s %s, and was unavailable for %s: %s", what, where, outage, cmp.Or(f.Cause, "unknown cause")))
	}
	if len(m.Ended) > 0 {
		b.WriteString("\nOver:\n")
	}
	for _, a := range merge(m.Ended) {
		line("- ", a.Text)
	}
	line("\n", fmt.Sprintf("As seen by node %s of cluster %s at %s. `holdfast status` shows the current state.", m.Node, m.Cluster, m.Time.Format("2006-01-02 15:04:05 MST")))
	m.Text = b.String()
}

// merge combines the alerts that differ only in their volume, and names the volumes in the texts.
func merge(alerts []api.Alert) []api.Alert {
	var merged []api.Alert
	wording := func(a api.Alert) [4]string { return [...]string{string(a.Severity), a.Text, a.Remedy, a.Detail} }
	volumes := make(map[[4]string][]string)
	for _, a := range alerts {
		same := wording(a)
		if _, seen := volumes[same]; !seen {
			merged = append(merged, api.Alert{Severity: a.Severity, Text: a.Text, Remedy: a.Remedy, Detail: a.Detail, NamesCause: a.NamesCause})
			volumes[same] = nil
		}
		if a.Volume != "" && !slices.Contains(volumes[same], a.Volume) {
			volumes[same] = append(volumes[same], a.Volume)
		}
	}
	for i, a := range merged {
		// The names come last if there are many, because a long line is cut.
		if names := volumes[wording(a)]; len(names) == 1 {
			merged[i].Text = "volume " + names[0] + ": " + a.Text
		} else if len(names) > 1 {
			merged[i].Text = fmt.Sprintf("%d volumes: %s (%s)", len(names), a.Text, strings.Join(names, ", "))
		}
	}
	return merged
}

// shorten cuts text to at most the given number of bytes.
func shorten(text string, bytes int) string {
	if len(text) <= bytes {
		return text
	}
	return strings.ToValidUTF8(text[:bytes-len("...")], "") + "..."
}
