package alert

import (
	"fmt"
	"time"
)

// plural returns its second argument for a single name and its third otherwise.
func plural(names []string, one, more string) string {
	if len(names) == 1 {
		return one
	}
	return more
}

// formatDuration formats a duration for display, with only as much precision as a reader needs.
func formatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d < 10*time.Second:
		return fmt.Sprintf("%.1f s", d.Seconds())
	case d < time.Minute:
		return fmt.Sprintf("%d s", d/time.Second)
	case d < time.Hour:
		return fmt.Sprintf("%d min %d s", d/time.Minute, d%time.Minute/time.Second)
	case d < 2*day:
		return fmt.Sprintf("%d h %d min", d/time.Hour, d%time.Hour/time.Minute)
	}
	return fmt.Sprintf("%d days", d/day)
}

// date formats a time for display.
func date(t time.Time) string { return t.Local().Format(time.DateTime) }
