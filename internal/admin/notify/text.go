package notify

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/manual"
)

const (
	maxSubject = 250 // bytes
	maxLine    = 2000
)

// pageOf returns the URL of a web page of the cluster, preferably the queried node's, or "".
func pageOf(status *api.Status) string {
	var page string
	for i := range status.Nodes {
		node := &status.Nodes[i]
		if node.Page != "" && (page == "" || node.Name == status.Node) {
			page = node.Page
		}
	}
	return page
}

// headline returns the most important news of a message. The verdict would not do: it describes the
// whole cluster, and may begin with good news.
func headline(message *api.Notification) string {
	worstFirst := func(a, b api.Alert) int { return rank(b.Severity) - rank(a.Severity) }
	begun := merge(slices.SortedStableFunc(slices.Values(message.Begun), worstFirst))
	ended := merge(slices.SortedStableFunc(slices.Values(message.Ended), worstFirst))

	switch {
	case len(begun) > 0:
		return strings.ToUpper(string(begun[0].Severity)) + ": " + begun[0].Text + andMore(len(begun)-1)
	case len(message.Failovers) > 0:
		return "FAILOVER: " + describeFailover(&message.Failovers[0]) + andMore(len(message.Failovers)-1)
	case len(ended) > 0 && message.Verdict.Severity != api.SeverityOK:
		still := strings.ToUpper(string(message.Verdict.Severity))
		return "RESOLVED (still " + still + "): " + ended[0].Text + andMore(len(ended)-1)
	case len(ended) > 0:
		return "RESOLVED: " + ended[0].Text + andMore(len(ended)-1)
	}
	return message.Verdict.String()
}

func andMore(count int) string {
	if count == 0 {
		return ""
	}
	return fmt.Sprintf(" (and %d more)", count)
}

// compose fills in a message's subject and text. page is the result of pageOf.
func compose(message *api.Notification, page string) {
	var body strings.Builder
	// Texts contain the names of files and clients, which must not be able to forge a line.
	line := func(indent, text string) { body.WriteString(indent + shorten(api.Printable(text), maxLine) + "\n") }

	testPrefix := ""
	if message.Test {
		testPrefix = "Test: "
		line("", "This is a test of the notifications. The cluster's current state is:")
	}
	message.Subject = shorten(api.Printable("["+message.Cluster+"] "+testPrefix+headline(message)), maxSubject)

	// A chat shows no subject, and its preview shows only the first line.
	line("", headline(message))

	if len(message.Begun) > 0 {
		body.WriteString("\nNew alerts:\n")
	}
	for _, alert := range merge(message.Begun) {
		line("- ", strings.ToUpper(string(alert.Severity))+": "+alert.Text)
		// With NamesCause, the remedy already ends with the detail.
		if alert.Detail != "" && !alert.NamesCause {
			line("  ", alert.Detail)
		}
		line("  ", "What to do: "+alert.Remedy)
		line("  ", "Manual: "+wayTo(manual.ForAlert(alert.Code), page))
	}

	if len(message.Failovers) > 0 {
		body.WriteString("\nFailovers:\n")
	}
	for i := range message.Failovers {
		line("- ", describeFailover(&message.Failovers[i]))
	}

	if len(message.Ended) > 0 {
		body.WriteString("\nOver:\n")
	}
	for _, alert := range merge(message.Ended) {
		line("- ", alert.Text)
	}

	if !message.Test {
		line("\nThe cluster is now ", message.Verdict.String())
	}
	if page != "" {
		line("\nWeb page: ", page)
	}

	seenAt := message.Time.Format("2006-01-02 15:04:05 MST")
	footer := fmt.Sprintf("As seen by node %s of cluster %s at %s. `holdfast status` shows the current state.",
		message.Node, message.Cluster, seenAt)
	line("\n", footer)
	message.Text = body.String()
}

// wayTo returns the address of a section of the manual, or a command if there is no web page.
func wayTo(section manual.Link, page string) string {
	if page == "" {
		return "`" + section.Command() + "`"
	}
	return section.URL(page)
}

// describeFailover returns the line that a message has for a failover.
func describeFailover(failover *api.Failover) string {
	what := "volume " + failover.Volume
	if failover.Volume == "" {
		what = "failover group " + failover.Group
	}

	where := "went from node " + failover.From + " to node " + failover.To
	if failover.From == failover.To {
		where = "resumed on node " + failover.To
	}

	outage := failover.Outage.Round(time.Millisecond).String()
	if failover.AtLeast || failover.Unfinished {
		outage = "at least " + outage
	}

	why := cmp.Or(failover.Cause, "unknown cause")
	return fmt.Sprintf("%s %s, and was unavailable for %s: %s", what, where, outage, why)
}

// merge combines the alerts that differ only in their volume, and names the volumes in the texts.
func merge(alerts []api.Alert) []api.Alert {
	type wording struct{ severity, text, remedy, detail string }
	wordingOf := func(alert api.Alert) wording {
		return wording{severity: string(alert.Severity), text: alert.Text, remedy: alert.Remedy, detail: alert.Detail}
	}

	var merged []api.Alert
	volumes := make(map[wording][]string)
	for _, alert := range alerts {
		key := wordingOf(alert)
		if _, seen := volumes[key]; !seen {
			merged = append(merged, api.Alert{
				Code:       alert.Code,
				Severity:   alert.Severity,
				Text:       alert.Text,
				Remedy:     alert.Remedy,
				Detail:     alert.Detail,
				NamesCause: alert.NamesCause,
			})
			volumes[key] = nil // marks the wording as seen, even if the alert has no volume
		}
		if alert.Volume != "" && !slices.Contains(volumes[key], alert.Volume) {
			volumes[key] = append(volumes[key], alert.Volume)
		}
	}

	for i, alert := range merged {
		// The names come last if there are many, because a long line is cut.
		if names := volumes[wordingOf(alert)]; len(names) == 1 {
			merged[i].Text = "volume " + names[0] + ": " + alert.Text
		} else if len(names) > 1 {
			merged[i].Text = fmt.Sprintf("%d volumes: %s (%s)", len(names), alert.Text, strings.Join(names, ", "))
		}
	}
	return merged
}

// shorten cuts text to at most the given number of bytes.
func shorten(text string, bytes int) string {
	if len(text) <= bytes {
		return text
	}
	// The cut may split a character, whose remains are dropped.
	return strings.ToValidUTF8(text[:bytes-len("...")], "") + "..."
}
