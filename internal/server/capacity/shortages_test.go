package capacity

import (
	"strings"
	"testing"
	"time"
)

// TestShortages checks when a copy that did not fit may be retried.
func TestShortages(t *testing.T) {
	var s Shortages
	if why := s.WaitReason(1, 100); why != "" || s.TakeDiscard(1) {
		t.Errorf("of a volume of which nothing is known: %q", why)
	}
	s.Note(1, "too small", 100, true)
	if why := s.WaitReason(1, 100); !strings.Contains(why, "too small; the next attempt is at ") {
		t.Errorf("after one that did not fit: %q", why)
	}
	if why := s.WaitReason(1, 101); why != "" {
		t.Errorf("after the disk was enlarged: %q", why)
	}
	if !s.TakeDiscard(1) || s.TakeDiscard(1) {
		t.Error("what came is to be thrown away once")
	}
	for range 10 {
		s.Note(1, "too small", 100, true)
	}
	if k := s.known[1]; k.pause != maxRetryPause || time.Until(k.until) < maxRetryPause/2 {
		t.Errorf("after ten of them: %v", k.pause)
	}
	s.Forget(1)
	if why := s.WaitReason(1, 100); why != "" {
		t.Errorf("after one that fitted: %q", why)
	}
}
