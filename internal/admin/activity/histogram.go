package activity

import (
	"math/bits"
	"time"
)

const (
	// binUnit is the width of the narrowest bins.
	binUnit = 8 * time.Microsecond
	// binCount makes the last bin start at 100 seconds.
	binCount = 48
)

// histogram counts requests by latency. Its bins start at 0, 1, 2, 3, 4, 6, 8, 12, ... times
// binUnit: two for each doubling. They take most of the space of a busy volume's history.
type histogram [binCount]uint64

func binOf(latency time.Duration) int {
	units := uint64(max(latency, 0) / binUnit)
	// The two leading bits select the half of the doubling.
	shift := max(bits.Len64(units)-2, 0)
	return min(2*shift+int(units>>shift), binCount-1)
}

// binStart returns the lowest latency of a bin.
func binStart(bin int) time.Duration {
	shift := max(bin/2-1, 0)
	return binUnit * time.Duration((bin-2*shift)<<shift)
}

// percentile estimates the latency that a share of the requests did not exceed. It assumes that
// they are spread evenly within a bin, up to the longest latency.
func (h *histogram) percentile(share float64, longest time.Duration) time.Duration {
	var total uint64
	for _, count := range h {
		total += count
	}

	rank := share * float64(total)
	for bin, count := range h {
		if count > 0 && rank <= float64(count) {
			low := min(binStart(bin), longest)
			high := min(binStart(bin+1), longest)
			return low + time.Duration(float64(high-low)*rank/float64(count))
		}
		rank -= float64(count)
	}
	return 0
}
