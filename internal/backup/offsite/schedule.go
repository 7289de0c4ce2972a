package offsite

import (
	"context"
	"slices"
	"time"

	"holdfast/internal/backup/repository"
	"holdfast/internal/base/calendar"
	"holdfast/internal/cluster/config"
)

// maxSkew is how far the previous leader's clock may be ahead without causing a second backup.
const maxSkew = 30 * time.Minute

// checkClock compares this node's clock with those of the others, for Jobs.now.
func (js *Jobs) checkClock(ctx context.Context) {
	if js.MajorityTime == nil {
		return
	}

	var correction time.Duration
	if majority, outvoted := js.MajorityTime(ctx); outvoted {
		correction = time.Until(majority.Round(0))
	}
	js.clockCorrection.Store(int64(correction))
}

// now returns the time by this node's clock, unless checkClock has found that to be wrong.
func (js *Jobs) now() time.Time { return time.Now().Add(time.Duration(js.clockCorrection.Load())) }

// zone returns the time zone of the schedules.
func (js *Jobs) zone() *time.Location {
	if js.TimeZone == nil {
		return time.UTC
	}
	return js.TimeZone()
}

// untilDue returns the time until the next backup is due, given the time of the newest one.
func untilDue(spec *config.Backup, newest, now time.Time, zone *time.Location) time.Duration {
	period := spec.PeriodAt(now, zone)

	// A backup from the future means that a clock was wrong, and must not hold up the next ones.
	fromFuture := newest.After(now.Add(min(maxSkew, spec.Interval())))
	if newest.Before(period.Start) || fromFuture {
		return 0
	}
	return period.End.Sub(now)
}

// retain returns the IDs of the backups to keep. all is in the order of creation. It counts backups
// rather than measuring their age, so that neither a wrong clock nor a long outage makes them
// expire.
func retain(all []repository.Backup, retention config.Retention) map[string]bool {
	keep := map[string]bool{}
	for _, backup := range all[max(len(all)-int(retention.Last), 0):] {
		keep[backup.ID] = true
	}

	for _, times := range plausibleTimes(all) {
		for period, count := range retention.Keeps() {
			// Each of the last count periods that have a backup keeps its newest.
			seen := map[int64]bool{}
			for i := len(all) - 1; i >= 0 && len(seen) < int(count); i-- {
				key := periodKey(calendar.Period(period), times[i], calendar.Zone(all[i].Zone))
				if !seen[key] {
					seen[key] = true
					keep[all[i].ID] = true
				}
			}
		}
	}
	return keep
}

// periodKey identifies the period of a backup. zone is the one in which it was made: in another,
// the one backup that is left of a month could fall into the next month, and expire.
func periodKey(period calendar.Period, taken time.Time, zone *time.Location) int64 {
	span := period.Containing(taken, zone)
	if period <= calendar.Hour {
		return span.Start.Unix() // the labels repeat when the clocks are set back
	}
	return span.Label.Unix()
}

// plausibleTimes returns three lists with a time for each backup, which are equal unless a time
// contradicts the order of creation. A clock was then either behind or ahead, and nothing says
// which. The lists are the recorded times and a correction for each case.
func plausibleTimes(all []repository.Backup) [3][]time.Time {
	recorded := make([]time.Time, len(all))
	for i := range all {
		recorded[i] = all[i].Time
	}

	raised := slices.Clone(recorded)
	for i := 1; i < len(all); i++ {
		if raised[i].Before(raised[i-1]) {
			raised[i] = raised[i-1]
		}
	}

	lowered := slices.Clone(recorded)
	for i := len(all) - 2; i >= 0; i-- {
		lowered[i] = earlier(lowered[i], lowered[i+1])
	}
	return [...][]time.Time{recorded, raised, lowered}
}
