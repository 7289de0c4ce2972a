//go:build integration

package address

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/platform"
	"holdfast/test/tier"
)

// TestStranded checks that when an address leaves a machine, a local program learns immediately
// that its connection is gone. Other connections stay open.
func TestStranded(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	var aborted error = unix.ECONNABORTED
	if err := CheckAbort(); err != nil {
		t.Logf("this kernel cannot abort connections, which must not prevent the release: %v", err)
		aborted = os.ErrDeadlineExceeded
	}

	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ln, err := net.Listen("tcp", ":2049")
	must(err)
	defer ln.Close()

	for _, text := range tier.Families("10.9.0.100/24", "fd00:9::64/64") {
		host := NewHost(platform.OS, slog.Default())
		prefix := netip.MustParsePrefix(text)
		m, err := New(Config{Host: host, Prefix: prefix, Device: "lo", MayHold: func() bool { return true }})
		must(err)
		must(m.Acquire(t.Context()))

		wanted := map[net.Conn]error{}
		for ip, want := range map[string]error{prefix.Addr().String(): aborted, "127.0.0.1": os.ErrDeadlineExceeded} {
			c, err := net.Dial("tcp", net.JoinHostPort(ip, "2049"))
			must(err)
			defer c.Close()
			wanted[c] = want
		}

		must(errors.Join(m.Close(), host.Close()))
		for c, want := range wanted {
			wait := time.Minute
			if want == os.ErrDeadlineExceeded {
				wait = 200 * time.Millisecond
			}
			must(c.SetDeadline(time.Now().Add(wait)))
			if _, err := c.Read(make([]byte, 1)); !errors.Is(err, want) {
				t.Errorf("%v, want %v", err, want)
			}
		}
	}
}
