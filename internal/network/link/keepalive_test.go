package link

import (
	"testing"
	"time"
)

func TestKeepAliveFitsUserTimeout(t *testing.T) {
	lasts := keepAlive.Idle + time.Duration(keepAlive.Count)*keepAlive.Interval
	if keepAlive.Count < 2 || lasts > defaultUserTimeout {
		t.Errorf("%d probes take %v, want at least two within %v", keepAlive.Count, lasts, defaultUserTimeout)
	}
}
