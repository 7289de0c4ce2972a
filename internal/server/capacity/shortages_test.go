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
		t.Errorf("an unknown volume: got the reason %q or a discard, want neither", why)
	}

	s.Note(1, "too small", 100, true)
	if why := s.WaitReason(1, 100); !strings.Contains(why, "too small; the next attempt is at ") {
		t.Errorf("after a copy that did not fit: got the reason %q, want its cause and the next attempt", why)
	}
	if why := s.WaitReason(1, 101); why != "" {
		t.Errorf("after the disk was enlarged: got the reason %q, want none", why)
	}
	if !s.TakeDiscard(1) || s.TakeDiscard(1) {
		t.Error("TakeDiscard did not return true exactly once for a copy that did not fit")
	}

	for range 10 {
		s.Note(1, "too small", 100, true)
	}
	if k := s.known[1]; k.pause != maxRetryPause || time.Until(k.retryAt) < maxRetryPause/2 {
		t.Errorf("after ten more copies: got a pause of %v with %v left, want %v with at least half left",
			k.pause, time.Until(k.retryAt), maxRetryPause)
	}

	s.Forget(1)
	if why := s.WaitReason(1, 100); why != "" {
		t.Errorf("after a copy that fitted: got the reason %q, want none", why)
	}
}
