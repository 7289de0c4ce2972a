package nfsclient

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/wire/nfsstatus"
)

// TestExactlyOnce writes from many goroutines while the connection is cut every few requests,
// before or after execution. Each write must be executed once, and no caller may see an error.
func TestExactlyOnce(t *testing.T) {
	for _, version := range []string{"4.1", "3"} {
		t.Run(version, func(t *testing.T) {
			server := newFakeServer(t)
			client := mountFake(t, server, version, func(n int) fault {
				switch {
				case n > 400:
					return serve
				case n%13 == 5:
					return cutBefore
				case n%13 == 11:
					return cutAfter
				}
				return serve
			})
			f := openFake(client)

			var want []string
			var wg sync.WaitGroup
			for w := range 8 {
				for i := range 50 {
					want = append(want, fmt.Sprintf("write-%d-%03d", w, i))
				}
				wg.Go(func() {
					for i := range 50 {
						if err := f.Write(t.Context(), fmt.Appendf(nil, "write-%d-%03d", w, i), 0); err != nil {
							t.Errorf("write %d of worker %d: %v", i, w, err)
						}
					}
				})
			}
			wg.Wait()

			server.mu.Lock()
			defer server.mu.Unlock()
			got := slices.Clone(server.executed)
			slices.Sort(got)
			slices.Sort(want)
			if !slices.Equal(got, want) {
				t.Errorf("%d writes were executed, want each of the %d exactly once", len(got), len(want))
			}

			stats := client.Stats()
			// Duplicates that arrive after the retry are out of order, and their replies go to a
			// closed connection.
			if stats.Reconnects == 0 || stats.Retries == 0 || stats.LostState != 0 || server.resent == 0 {
				t.Errorf("got %+v and %d cached replies, want reconnects, retries, cached replies and no lost state",
					stats, server.resent)
			}
		})
	}
}

// TestServerAway checks that a client waits for a server that is not listening, until its context
// is done.
func TestServerAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(platformtest.Local(t), time.Second)
		defer cancel()
		_, err := Mount(ctx, Config{Address: "127.0.0.1:1", Export: "/"})
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "refused") {
			t.Errorf("Mount: got %v, want DeadlineExceeded that mentions the refused connection", err)
		}
	})
}

func TestLostStateIsReturned(t *testing.T) {
	server := newFakeServer(t)
	c := mountFake(t, server, "4.1", func(int) fault { return badSession })
	if _, err := c.GetAttr(t.Context(), c.Root()); !errors.Is(err, nfsstatus.ErrBadSession) {
		t.Errorf("GetAttr: got %v, want NFS4ERR_BADSESSION", err)
	}
	if n := c.Stats().LostState; n != 1 {
		t.Errorf("LostState: got %d, want 1", n)
	}
}

func TestStateFlagIsCounted(t *testing.T) {
	server := newFakeServer(t)
	c := mountFake(t, server, "4.1", func(int) fault { return stateRevoked })
	if _, err := c.GetAttr(t.Context(), c.Root()); err != nil {
		t.Errorf("GetAttr: got %v, want success", err)
	}
	if n := c.Stats().LostState; n != 1 {
		t.Errorf("LostState: got %d, want 1", n)
	}
}

func TestDelayIsWaitedOut(t *testing.T) {
	tests := []struct {
		version string
		fault   fault
	}{{"4.1", delaySeq}, {"4.1", delayOp}, {"3", delayOp}}
	for _, tt := range tests {
		server := newFakeServer(t)
		c := mountFake(t, server, tt.version, func(n int) fault {
			if n < 3 {
				return tt.fault
			}
			return serve
		})

		if err := openFake(c).Write(t.Context(), []byte("x"), 0); err != nil {
			t.Errorf("%+v: %v", tt, err)
		}

		server.mu.Lock()
		if len(server.executed) != 1 || c.Stats().Delays != 3 {
			t.Errorf("%+v: got %d executions and %d delays, want 1 and 3", tt, len(server.executed), c.Stats().Delays)
		}
		server.mu.Unlock()
	}
}

// TestCancelKeepsSlotInStep cancels requests that the server has not answered. The slots must be
// usable afterwards, whatever the outcome of the requests.
func TestCancelKeepsSlotInStep(t *testing.T) {
	server := newFakeServer(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c := mountFake(t, server, "4.1", func(n int) fault {
		switch n {
		case 0:
			cancel() // not before the server has the request
			return hold
		case 2:
			return cutAfter
		}
		return serve
	})
	f := openFake(c)

	if err := f.Write(ctx, []byte("given up"), 0); !errors.Is(err, context.Canceled) {
		t.Errorf("canceled Write: got %v, want context.Canceled", err)
	}

	close(server.held)
	for range 20 { // in the same slot, the lowest
		if err := f.Write(t.Context(), []byte("later"), 0); err != nil {
			t.Fatal(err)
		}
	}

	server.mu.Lock()
	defer server.mu.Unlock()
	if len(server.executed) != 21 || server.misorders != 0 {
		t.Errorf("%d writes were executed and %d were out of order, want 21 and 0",
			len(server.executed), server.misorders)
	}
}

// TestNoReply checks that the client closes a connection that receives no replies.
func TestNoReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := newFakeServer(t)
		defer close(server.held)
		c, err := Mount(server.ctx, Config{
			Address:      server.addr,
			Export:       "/",
			Version:      "3",
			ReplyTimeout: 30 * time.Millisecond,
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close(server.ctx)

		server.mu.Lock()
		server.requests = 0
		server.fault = faultAtFirst(hold)
		server.mu.Unlock()

		if _, err := c.GetAttr(server.ctx, c.Root()); err != nil {
			t.Error(err)
		}
		if stats := c.Stats(); stats.Retries != 1 || stats.Reconnects != 1 {
			t.Errorf("Stats: got %+v, want one retry and one reconnect", stats)
		}
	})
}

func TestRubbishIsAnError(t *testing.T) {
	for _, version := range []string{"4.1", "3"} {
		server := newFakeServer(t)
		c := mountFake(t, server, version, func(int) fault { return rubbish })
		if _, err := c.GetAttr(t.Context(), c.Root()); err == nil {
			t.Errorf("version %s: GetAttr accepted an invalid reply, want an error", version)
		}
	}
}

func TestUnstableWriteIsAnError(t *testing.T) {
	server := newFakeServer(t)
	server.committed = 0
	if err := openFake(mountFake(t, server, "4.1", nil)).Write(t.Context(), []byte("x"), 0); err == nil {
		t.Error("Write accepted an UNSTABLE reply to a stable write, want an error")
	}
}

func TestParseTarget(t *testing.T) {
	tests := []struct{ in, address, export string }{
		{"host:/data", "host:2049", "/data"},
		{"host:12049:/data/x", "host:12049", "/data/x"},
		{"[::1]:/data", "[::1]:2049", "/data"},
		{"[::1]:99:/", "[::1]:99", "/"},
		{"10.0.0.1:/", "10.0.0.1:2049", "/"},
		{"host", "", ""}, {":/x", "", ""}, {"host:x", "", ""},
	}
	for _, tt := range tests {
		address, export, err := ParseTarget(tt.in)
		if address != tt.address || export != tt.export || (err == nil) != (tt.address != "") {
			t.Errorf("ParseTarget(%q): got %q, %q, %v, want %q, %q (an error if empty)",
				tt.in, address, export, err, tt.address, tt.export)
		}
	}
}

func TestDelayedReadIsRetried(t *testing.T) {
	c := mountFake(t, newFakeServer(t), "4.1", faultAtFirst(delayOp))
	if _, err := c.GetAttr(t.Context(), c.Root()); err != nil || c.Stats().Delays != 1 {
		t.Errorf("GetAttr: got %v, %+v, want success after one delay", err, c.Stats())
	}
}

func TestLostConnectionIsNoTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := newFakeServer(t)
		server.fault = faultAtFirst(cutBefore)
		var log strings.Builder
		logger := slog.New(slog.NewTextHandler(&log, nil))
		c, err := Mount(server.ctx, Config{Address: server.addr, Export: "/", Version: "3", Log: logger})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close(server.ctx)

		if c.Stats().Retries != 1 || log.Len() > 0 {
			t.Errorf("got %+v and the log %q, want one retry and an empty log", c.Stats(), &log)
		}
	})
}
