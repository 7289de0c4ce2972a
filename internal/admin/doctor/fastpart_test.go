package doctor

import (
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
)

func TestConsiderFastPart(t *testing.T) {
	platter := disk{name: "sda", rotational: true}
	for _, tt := range []struct {
		name     string
		sync     time.Duration
		device   disk
		fast     string
		want     api.FindingStatus
		suggests bool
	}{
		{"SSD", time.Millisecond, disk{}, "", api.FindingOK, false},
		{"hard disk", 4 * time.Millisecond, platter, "", api.FindingWarning, true},
		{"cloud disk", 8 * time.Millisecond, disk{}, "", api.FindingOK, true},
		{"slow cloud disk", 30 * time.Millisecond, disk{}, "", api.FindingWarning, true},
		{"slow, with a fast part", 30 * time.Millisecond, platter, "/ssd", api.FindingOK, false},
		{"very slow, with a fast part", time.Second, platter, "/ssd", api.FindingWarning, false},
		{"lying, with a fast part", time.Microsecond, platter, "/ssd", api.FindingProblem, false},
	} {
		times := []time.Duration{tt.sync}
		got := considerFastPart(evaluateSync(times, tt.device)[0], times, tt.device, tt.fast)
		if got.status != tt.want || strings.Contains(got.found+got.advice, fastAdvice) != tt.suggests {
			t.Errorf("%s: got %+v, want %s and a suggestion: %v", tt.name, got, tt.want, tt.suggests)
		}
	}
}

func TestCheckFastPart(t *testing.T) {
	dir := t.TempDir()
	for fast, want := range map[string]api.FindingStatus{
		"/proc":          api.FindingOK,
		t.TempDir():      api.FindingWarning,
		dir + "/missing": api.FindingProblem,
	} {
		if got := checkFastPart(&host{root: dir}, dir, fast); got.status != want {
			t.Errorf("%s: got %+v, want %s", fast, got, want)
		}
	}
}
