package alert

import (
	"fmt"
	"time"

	"holdfast/client/api"
)

// plural returns its second argument for a single name and its third otherwise.
func plural(names []string, one, more string) string {
	if len(names) == 1 {
		return one
	}
	return more
}

// nodesText returns a phrase such as "node a" or "nodes a and b".
func nodesText(names []string) string {
	return plural(names, "node ", "nodes ") + api.List(names)
}

// formatDuration formats a duration for display, with only as much precision as a reader needs.
func formatDuration(duration time.Duration) string {
	const day = 24 * time.Hour

	switch {
	case duration < 10*time.Second:
		return fmt.Sprintf("%.1f s", duration.Seconds())
	case duration < time.Minute:
		return fmt.Sprintf("%d s", duration/time.Second)
	case duration < time.Hour:
		return fmt.Sprintf("%d min %d s", duration/time.Minute, duration%time.Minute/time.Second)
	case duration < 2*day:
		return fmt.Sprintf("%d h %d min", duration/time.Hour, duration%time.Hour/time.Minute)
	}
	return fmt.Sprintf("%d days", duration/day)
}

// date formats a time for display.
func date(t time.Time) string { return t.Local().Format(time.DateTime) }
