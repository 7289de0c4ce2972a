// Package calendar divides time into the hours, days, weeks and months of a time zone.
//
// The periods of each kind follow each other without a gap or an overlap, whatever the zone's
// clocks do. A job that runs once in each period is therefore neither skipped nor repeated when
// daylight saving time begins or ends.
//
// A wall time is what the zone's clocks show. It is held in a time.Time in UTC, where arithmetic
// meets no changes of the clocks.
package calendar

import (
	"sort"
	"time"
)

const (
	day = 24 * time.Hour
	// quarter divides the offsets of all zones, and the times at which their clocks change.
	quarter = 15 * time.Minute
)

// Wall returns the wall time at an instant.
func Wall(t time.Time, zone *time.Location) time.Time { return t.UTC().Add(offsetAt(t, zone)) }

func offsetAt(t time.Time, zone *time.Location) time.Duration {
	_, seconds := t.In(zone).Zone()
	return time.Duration(seconds) * time.Second
}

// Reached returns the first instant at which the clocks show a wall time or a later one. For a time
// that they skip, that is the moment of their change. time.Date promises neither.
func Reached(wall time.Time, zone *time.Location) time.Time {
	before := offsetAt(wall.Add(-day), zone)
	after := offsetAt(wall.Add(day), zone)
	earliest := wall.Add(-max(before, after))
	if !Wall(earliest, zone).Before(wall) {
		return earliest
	}

	candidate := func(seconds int) time.Time { return earliest.Add(time.Duration(seconds) * time.Second) }
	isReached := func(seconds int) bool { return !Wall(candidate(seconds), zone).Before(wall) }
	return candidate(sort.Search(int((before-after).Abs()/time.Second), isReached))
}

// Span is one period.
type Span struct {
	// Start is its first instant, and End that of the next period.
	Start, End time.Time
	// Label is the wall time at which it begins, even if the clocks have skipped that time. Periods
	// of an hour or less share their labels when the clocks are set back.
	Label time.Time
}

// Contains reports whether an instant lies in the period.
func (s Span) Contains(t time.Time) bool { return !t.Before(s.Start) && t.Before(s.End) }

// Period is a kind of period. Weeks begin on Monday.
type Period int

// The kinds of period, from the shortest to the longest.
const (
	QuarterHour Period = iota
	Hour
	Day
	Week
	Month
)

// Containing returns the period in which an instant lies.
func (p Period) Containing(t time.Time, zone *time.Location) Span {
	switch p {
	case QuarterHour:
		return Every(quarter, 0 /* offset */, t, zone)
	case Hour:
		return hourContaining(t, zone)
	case Day:
		return Every(day, 0 /* offset */, t, zone)
	case Week:
		return Every(7*day, 0 /* offset */, t, zone) // Time.Truncate counts from a Monday
	default:
		return Monthly(1, 0 /* offset */, t, zone)
	}
}

// StartAfter returns the start of the period that comes count periods after the one that contains
// an instant.
func (p Period) StartAfter(t time.Time, count int, zone *time.Location) time.Time {
	span := p.Containing(t, zone)
	switch p {
	case QuarterHour:
		return span.Start.Add(time.Duration(count) * quarter)
	case Hour:
		return span.Start.Add(time.Duration(count) * time.Hour)
	case Day:
		return Reached(span.Label.AddDate(0, 0, count), zone)
	case Week:
		return Reached(span.Label.AddDate(0, 0, 7*count), zone)
	default:
		return Reached(span.Label.AddDate(0, count, 0), zone)
	}
}

// hourContaining returns the time between two full hours of the clocks. It lasts 90 minutes if they
// change by half an hour.
func hourContaining(t time.Time, zone *time.Location) Span {
	isFull := func(t time.Time) bool { return Wall(t, zone).Minute() < int(quarter/time.Minute) }

	start := t.UTC().Truncate(quarter)
	end := start.Add(quarter)
	for !isFull(start) {
		start = start.Add(-quarter)
	}
	for !isFull(end) {
		end = end.Add(quarter)
	}
	return Span{Start: start, End: end, Label: Wall(start, zone).Truncate(time.Hour)}
}

// Every returns the period that contains an instant, if periods begin at the multiples of an
// interval, counted from the time of day in offset.
func Every(interval, offset time.Duration, t time.Time, zone *time.Location) Span {
	wall := Wall(t, zone)
	label := wall.Add(-offset).Truncate(interval).Add(offset)

	// Short intervals go on through the hour that the clocks repeat.
	if interval <= time.Hour {
		start := t.UTC().Add(label.Sub(wall))
		return Span{Start: start, End: start.Add(interval), Label: label}
	}
	return spanFrom(label, t, zone, func(label time.Time) time.Time { return label.Add(interval) })
}

// Monthly is like Every for periods that begin on a day of each month, or on its last day if the
// month is shorter.
func Monthly(dayOfMonth int, offset time.Duration, t time.Time, zone *time.Location) Span {
	startIn := func(near time.Time, monthsLater time.Month) time.Time {
		first := time.Date(near.Year(), near.Month()+monthsLater, 1, 0, 0, 0, 0, time.UTC)
		days := first.AddDate(0, 1, -1).Day()
		return first.AddDate(0, 0, min(dayOfMonth, days)-1).Add(offset)
	}
	next := func(label time.Time) time.Time { return startIn(label, 1) }
	return spanFrom(startIn(Wall(t, zone), -1), t, zone, next)
}

// spanFrom returns the period that contains an instant, given the label of that period or an
// earlier one. The wall time alone does not tell: once the clocks are set back, it can precede a
// period that has already begun.
func spanFrom(label, t time.Time, zone *time.Location, next func(label time.Time) time.Time) Span {
	for {
		end := Reached(next(label), zone)
		if end.After(t) {
			return Span{Start: Reached(label, zone), End: end, Label: label}
		}
		label = next(label)
	}
}
