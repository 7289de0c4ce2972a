package limit

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"
)

func TestRejectionLogIsRateLimited(t *testing.T) {
	errExpired := errors.New("expired")
	errForeign := errors.New("foreign")
	var output strings.Builder
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	rejections := NewRejectionLog(slog.New(slog.NewTextHandler(&output, nil)), nil, errExpired, errForeign)
	rejections.now = func() time.Time { return now }

	from := func(ip string) net.Addr { return &net.TCPAddr{IP: net.ParseIP(ip), Port: 1} }
	lines := func() int { return strings.Count(output.String(), "\n") }
	step := func(what string, want int, f func()) {
		t.Helper()
		before := lines()
		f()
		if got := lines() - before; got != want {
			t.Errorf("%s: got %d lines, want %d", what, got, want)
		}
	}

	expired := fmt.Errorf("%w: at some time", errExpired)
	step("the same again and again", 1, func() {
		for range 100 {
			rejections.Log(from("192.0.2.1"), expired)
		}
	})
	step("another reason, another source", 2, func() {
		rejections.Log(from("192.0.2.1"), errForeign)
		rejections.Log(from("192.0.2.2"), expired)
	})
	step("words that the other side chooses", 1, func() {
		for i := range 100 {
			rejections.Log(from("192.0.2.1"), fmt.Errorf("no such thing as %d%s", i, strings.Repeat("x", 1000)))
		}
	})
	step("a network of IPv6", 1, func() {
		for i := range 100 {
			rejections.Log(from(fmt.Sprintf("2001:db8::%x", i+1)), expired)
		}
	})
	step("probes", 0, func() {
		rejections.Log(from("192.0.2.3"), io.EOF)
		rejections.Log(from("192.0.2.3"), fmt.Errorf("read: %w", net.ErrClosed))
	})

	now = now.Add(logInterval)
	step("a minute later", 1, func() { rejections.Log(from("192.0.2.1"), expired) })
	if !strings.Contains(output.String(), "times_since_last=99") {
		t.Errorf("got the log %q, want times_since_last=99 in it", output.String())
	}

	step("thousands of sources", maxRejectionKeys-1, func() { // all except the source that was just logged
		for i := range 5000 {
			rejections.Log(from(fmt.Sprintf("10.0.%d.%d", i/256, i%256)), errors.New("some reason"))
		}
	})
	if len(rejections.seen) > maxRejectionKeys {
		t.Errorf("%d keys are kept, want at most %d", len(rejections.seen), maxRejectionKeys)
	}

	for _, line := range strings.Split(output.String(), "\n") {
		if len(line) > maxReason+200 {
			t.Errorf("got a line of %d bytes, want at most %d", len(line), maxReason+200)
		}
	}
}
