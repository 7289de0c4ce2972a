package volumeserver

import (
	"testing"

	"holdfast/internal/cluster/config"
)

func TestScrubLimit(t *testing.T) {
	const mib = 1 << 20
	for _, tt := range []struct {
		configured      config.Size
		usedBytes, want uint64
	}{
		{configured: 20 * mib, usedBytes: 20e12, want: 20 * mib},
		{configured: 20 * mib, usedBytes: 21e12, want: 40 * mib},
		{configured: 20 * mib, usedBytes: 100e12, want: 160 * mib},
		{configured: 30 * mib, usedBytes: 100e12, want: 30 * mib},
		{configured: 0, usedBytes: 100e12, want: 0},
	} {
		if got := scrubLimit(tt.configured, tt.usedBytes); got != tt.want {
			t.Errorf("scrubLimit(%d, %d) = %d, want %d", tt.configured, tt.usedBytes, got, tt.want)
		}
	}
}
