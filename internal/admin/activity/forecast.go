package activity

import (
	"math"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

const (
	// trendDays is the number of daily changes in a trend. It has everything weekly twice.
	trendDays = 14
	// minTrendDays is the number of daily changes without which there is no trend.
	minTrendDays = 7
	// episodeDays is the number of consecutive days that count as a single event, like a copy.
	episodeDays = 5

	// An alert is raised if the space lasts less than raiseWithin, and stays until it lasts longer
	// than clearBeyond.
	raiseWithin = 21 * day
	clearBeyond = 35 * day
	horizonDays = 3650
)

// spaceKey identifies a volume, or else a disk or a fast part of this node.
type spaceKey struct {
	volume uint32
	disk   string
	fast   bool
}

// trends holds the trends that were derived during a slot of the hourly tier. It is immutable.
type trends struct {
	hour int64
	of   map[spaceKey]*trend
}

// trend describes how the use of some space develops, in bytes.
type trend struct {
	perDay float64
	basis  time.Duration
	// peak is the highest use of the last day, and swing the usual range within a day.
	peak, swing float64
}

// dailyUse holds the hourly readings of the bytes in use, by their age in days.
type dailyUse [trendDays + 1][]float64

func (s *Service) updateTrends() {
	// Otherwise a result from before the history was loaded could replace one from after.
	s.updatingTrends.Lock()
	defer s.updatingTrends.Unlock()

	state := s.cfg.State()
	hour := tiers[hourly].slotAt(s.clock.now())
	uses := map[spaceKey]*dailyUse{}
	for age := range int64(24 * len(dailyUse{})) {
		for key, used := range s.spaceAt(state, hour-age) {
			if uses[key] == nil {
				uses[key] = new(dailyUse)
			}
			uses[key][age/24] = append(uses[key][age/24], float64(used))
		}
	}

	next := &trends{hour: hour, of: map[spaceKey]*trend{}}
	for key, use := range uses {
		next.of[key] = use.trend()
	}
	s.trends.Store(next)
}

// spaceAt returns the bytes that were in use during a slot of the hourly tier.
func (s *Service) spaceAt(state *cluster.State, slot int64) map[spaceKey]uint64 {
	used := map[spaceKey]uint64{}
	for _, frame := range s.store.at(hourly, slot) {
		measured := decode(frame.Data, allVolumes)
		for id, totals := range measured.volumes {
			key := spaceKey{volume: id}
			if recovered := state.RecoveredFrom(id); recovered != nil {
				key.volume = recovered.ID
			}
			used[key] = max(used[key], totals.space.Used)
		}

		if frame.Node == s.cfg.Self {
			for _, disk := range measured.disks {
				used[spaceKey{disk: disk.Name, fast: disk.Fast}] = disk.UsedBytes
			}
		}
	}
	return used
}

// trend compares the medians of whole days, which a daily cycle does not affect. It returns nil if
// there are too few.
func (u *dailyUse) trend() *trend {
	// The day on which the history began covers only a part of the daily cycle.
	oldest := len(u) - 1
	for oldest > 0 && len(u[oldest]) == 0 {
		oldest--
	}
	if len(u[oldest]) < 24 {
		oldest--
	}

	var result trend
	var changes, swings []float64
	previous := -1 // the age of the last day that had readings
	for age, readings := range slices.Backward(u[:oldest+1]) {
		if len(readings) == 0 {
			continue
		}

		if previous >= 0 {
			days := previous - age
			changes = append(changes, (median(readings)-median(u[previous]))/float64(days))
			result.basis += time.Duration(days) * day
		}
		previous = age
		result.peak = slices.Max(readings)
		swings = append(swings, result.peak-slices.Min(readings))
	}
	if len(changes) < minTrendDays {
		return nil
	}

	result.perDay = recurringMean(changes)
	result.swing = median(swings)
	return &result
}

// recurringMean returns the mean of daily changes, of which each is limited to the range of those
// that are several days away. That removes a single copy, rebuild or cleanup. A median would also
// remove a weekly import or purge, and a fitted line would remove nothing.
func recurringMean(changes []float64) float64 {
	distance := min(episodeDays, len(changes)/2)

	var recurring, lastWeek float64
	for i, change := range changes {
		earlier := changes[:max(i-distance+1, 0)]
		later := changes[min(i+distance, len(changes)):]
		distant := slices.Concat(earlier, later, []float64{0}) // with 0, no change is enlarged
		recurring += min(max(change, slices.Min(distant)), slices.Max(distant))
		if i >= len(changes)-minTrendDays {
			lastWeek += change
		}
	}
	mean := recurring / float64(len(changes))

	// Growth on every day of a week is neither an episode nor a weekly cycle, however new it is.
	if week := changes[len(changes)-minTrendDays:]; slices.Min(week) > 0 {
		mean = max(mean, slices.Min(week))
	}

	// In a short history, a cleanup may be a weekly one that has not recurred yet.
	if len(changes) < trendDays {
		return min(mean, max(lastWeek, 0)/minTrendDays)
	}
	return mean
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// forecast applies a trend, which may be nil, to the present use. A limit of 0 means none. raised
// says whether there is an alert already.
func (t *trend) forecast(used, limit uint64, raised bool) *api.Forecast {
	if t == nil {
		return nil
	}
	forecast := &api.Forecast{BytesPerDay: int64(math.Round(t.perDay)), Basis: t.basis}
	if limit == 0 || forecast.BytesPerDay <= 0 {
		return forecast
	}

	// Space runs out at the daily peak. A drop beyond the usual swing is a cleanup, and counts
	// immediately.
	level := max(float64(used), min(t.peak, float64(used)+t.swing))
	days := max(float64(limit)-level, 0) / t.perDay
	if days > horizonDays {
		return forecast
	}

	forecast.FullIn = max(time.Duration(days*24), 1) * time.Hour
	forecast.Soon = forecast.FullIn < raiseWithin || (raised && forecast.FullIn <= clearBeyond)
	return forecast
}

// VolumeForecast returns the forecast for a volume, or nil. It takes the open alerts from state, so
// that they outlast failovers and restarts.
func (s *Service) VolumeForecast(state *cluster.State, volume *api.VolumeStatus) *api.Forecast {
	alert := cluster.AlertKey{Code: api.AlertVolumeFilling, Volume: volume.Name}
	trend := s.trends.Load().of[spaceKey{volume: volume.ID}]
	return trend.forecast(volume.UsedBytes, volume.SizeBytes, slices.Contains(state.Alerts, alert))
}

// DiskForecast is like VolumeForecast for a disk of this node, on which reserve must stay free.
func (s *Service) DiskForecast(state *cluster.State, disk api.DiskPoint, reserve uint64) *api.Forecast {
	alert := cluster.AlertKey{Code: api.AlertDiskFilling, Node: state.NodeName(s.cfg.Self)}
	trend := s.trends.Load().of[spaceKey{disk: disk.Name, fast: disk.Fast}]
	limit := disk.TotalBytes - min(reserve, disk.TotalBytes)
	return trend.forecast(disk.UsedBytes, limit, slices.Contains(state.Alerts, alert))
}
