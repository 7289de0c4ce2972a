package activity

import (
	"testing"
)

// TestForecast follows a disk of 10,000 bytes until it is full or for 100 days.
func TestForecast(t *testing.T) {
	const limit, week = 10_000, 7 * 24
	// ramp rises from 0 to size.
	ramp := func(hour, start, hours, size int) int { return size * min(max(hour-start, 0), hours) / hours }

	for name, used := range map[string]func(hour int) int{
		"constant":             func(int) int { return 9900 },
		"first copy":           func(h int) int { return ramp(h, 0, 60, 9000) },
		"long copy":            func(h int) int { return ramp(h, 500, 90, 9000) },
		"rebuild":              func(h int) int { return 9000 - ramp(h, 500, 1, 9000) + ramp(h, 510, 40, 9000) },
		"daily sawtooth":       func(h int) int { return 5000 + h%24*200 },
		"weekly sawtooth":      func(h int) int { return 5000 + h%week*20 },
		"growth":               func(h int) int { return 6 * h },
		"late growth":          func(h int) int { return ramp(h, 700, 1000, limit) },
		"growth and sawtooth":  func(h int) int { return 4*h + h%24*150 },
		"growth and a copy":    func(h int) int { return 4*h + ramp(h, 400, 5, 3000) },
		"growth and a cleanup": func(h int) int { return 5000 + 4*h - ramp(h, 650, 1, 600) },
		"weekly import":        func(h int) int { return h / week * 950 },
	} {
		var changes []int // the hours at which the alert began or ended
		hour := 0
		for ; hour < 2400 && used(hour) < limit; hour += 7 {
			var use dailyUse
			for age := range min(hour+1, 24*len(use)) {
				use[age/24] = append(use[age/24], float64(used(hour-age)))
			}

			raised := len(changes)%2 == 1
			forecast := use.trend().forecast(uint64(used(hour)), limit, raised)
			if forecast != nil && forecast.Soon != raised {
				changes = append(changes, hour)
			}
		}

		full := used(hour) >= limit
		timely := len(changes) == 1 && hour-changes[0] >= 2*week && hour-changes[0] <= 4*week
		if full && !timely {
			t.Errorf("%s: the alert changed at the hours %v, want once, 2 to 4 weeks before %d", name, changes, hour)
		}
		if !full && len(changes) > 0 {
			t.Errorf("%s: the alert changed at the hours %v, want no alert", name, changes)
		}
	}
}

func TestNewGrowthCountsInFull(t *testing.T) {
	changes := []float64{0, 0, 0, 0, 0, 0, 0, 100, 100, 100, 100, 100, 100, 100}
	if got := recurringMean(changes); got != 100 {
		t.Errorf("after a week of growth by 100 a day: got %v a day, want 100", got)
	}
}
