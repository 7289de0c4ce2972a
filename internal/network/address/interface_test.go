//go:build integration

package address

import (
	"errors"
	"log/slog"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"holdfast/internal/base/platform"
)

// ip runs ip(8) in the namespace of the test.
func ip(t *testing.T, args string) {
	t.Helper()
	if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
		t.Fatalf("ip %s: %v\n%s", args, err, out)
	}
}

func newTestHost(t *testing.T) *Host {
	h := NewHost(platform.OS, slog.New(slog.DiscardHandler))
	t.Cleanup(func() {
		if err := h.Close(); err != nil {
			t.Error(err)
		}
	})
	return h
}

// TestInterface checks that a caller of Host.Interface learns of every change immediately, through
// kernel events.
func TestInterface(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	host := newTestHost(t)
	prefix := netip.MustParsePrefix("10.9.0.100/24")
	now, changed, err := host.Interface(prefix, "")
	var deviceErr *DeviceError
	if !errors.As(err, &deviceErr) {
		t.Fatalf("without an interface: got %+v, %v; want a DeviceError", now, err)
	}

	for _, c := range []struct {
		do   string
		want Interface
	}{
		{"link add v0 type veth peer name v1", Interface{}},
		{"addr add 10.9.0.1/24 dev v0", Interface{"v0", false}},
		{"link set v0 up", Interface{"v0", false}},
		{"link set v1 up", Interface{"v0", true}},
		{"link set v1 down", Interface{"v0", false}},
		{"link set v1 up", Interface{"v0", true}},
		{"link set v0 down", Interface{"v0", false}}, // Linux before 6.2 renames no interface that is up
		{"link set v0 name lan0", Interface{"lan0", false}},
		{"link set lan0 up", Interface{"lan0", true}},
		{"addr flush dev lan0", Interface{}},
		{"route add 10.9.0.0/24 dev lan0", Interface{"lan0", true}},
		{"link del v1", Interface{}},
	} {
		start := time.Now()
		ip(t, c.do)
		for now != c.want || (err == nil) != (c.want != Interface{}) {
			select {
			case <-changed:
			case <-time.After(time.Minute):
				t.Fatalf("after ip %s: %+v, %v; want %+v", c.do, now, err, c.want)
			}
			now, changed, err = host.Interface(prefix, "")
		}
		t.Logf("ip %s: known after %v", c.do, time.Since(start).Round(time.Millisecond))
	}
}
