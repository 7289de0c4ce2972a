package platformtest

import (
	"context"
	"net"
	"testing"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
)

// Local returns the context for a test whose parts talk over loopback addresses: that of a new
// machine in virtual time, and that of this machine otherwise.
func Local(t testing.TB) context.Context {
	if !wait.InVirtualTime() {
		return t.Context()
	}
	t.Cleanup(func() { time.Sleep(time.Second) }) // for the last packets and ticks
	return NewNetwork(t).NewMachine("10.0.0.1/24").Context(t.Context())
}

// Listen listens for TCP connections on the context's platform, or fails the test.
func Listen(ctx context.Context, t testing.TB, address string) net.Listener {
	t.Helper()
	ln, err := platform.Listen(ctx, "tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	return ln
}
