package volumeserver

import (
	"net/netip"
	"testing"
	"time"
)

func TestWriteStreams(t *testing.T) {
	const mib, ms = 1 << 20, time.Millisecond
	copier, other := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")

	var streams writeStreams
	now := time.Unix(1, 0)
	for _, step := range []struct {
		name         string
		client       netip.Addr
		pause, every time.Duration
		count, bytes int
		wantStream   bool // after the last write
	}{
		{"a burst", copier, 0, 0, 64, mib, false},
		{"the same after a pause", copier, streamPause, 0, 64, mib, false},
		{"it goes on", copier, 0, 10 * ms, 10, mib, true},
		{"another client's burst beside it", other, 0, ms, 60, mib, false},
		{"its own small write", copier, 0, 0, 1, 8192, false},
		{"it goes on for long", copier, 0, 10 * ms, 10_000, mib, true},
		{"it slows down to a trickle", copier, 0, 500 * ms, 20, mib, false},
		{"a busy database", other, 0, ms / 10, 100_000, 64 << 10, false},
		{"a later burst", other, 0, ms, 1, mib, false},
	} {
		now = now.Add(step.pause)
		var got bool
		for range step.count {
			now = now.Add(step.every)
			got = streams.add(now, step.client, step.bytes)
		}
		if got != step.wantStream {
			t.Errorf("%s: got stream = %t, want %t", step.name, got, step.wantStream)
		}
	}

	if len(streams.clients) != 1 {
		t.Errorf("%d clients are remembered, want only the last", len(streams.clients))
	}
}
