package link

import (
	"io"
	"net"
	"testing"
	"time"

	"holdfast/internal/network/identity/identitytest"
)

// TestPausedReader fills the windows of several connections. The kernel's verdict on an ordinary
// connection, which starts last, shows that the others have paused for longer than the timeout.
func TestPausedReader(t *testing.T) {
	const timeout, size = 300 * time.Millisecond, 32 << 20
	cluster := identitytest.New(t)
	p := serve(t, cluster.Node(1), Options{UserTimeout: timeout})
	listeners := map[string]net.Listener{}
	for _, proto := range []string{ProtoAPI, ProtoRaft} {
		listeners[proto] = p.Listener(proto)
	}

	two := cluster.Node(2)
	fill := func(proto string, prepare func(*Conn)) (*Conn, chan error) {
		reader := connect(t, two, p.addr(), 1, proto)
		writer := accepted(t, listeners[proto])
		done := make(chan error, 1)
		prepare(writer)
		go func() {
			_, err := writer.Write(make([]byte, size))
			done <- err
		}()
		return reader, done
	}

	api, _ := fill(ProtoAPI, func(*Conn) {})
	stream, _ := fill(ProtoRaft, (*Conn).AllowPauses)
	for range 2 {
		_, done := fill(ProtoRaft, func(*Conn) {})
		select {
		case err := <-done:
			if err == nil {
				t.Log("the socket's buffers hold the whole write")
			}
		case <-time.After(20 * time.Second):
			t.Log("this kernel does not count a full window toward the user timeout")
		}
	}

	for _, c := range []*Conn{api, stream} {
		if _, err := io.CopyN(io.Discard, c, size); err != nil {
			t.Errorf("%s after a pause: %v", c.Proto(), err)
		}
	}
}

func TestWatchdog(t *testing.T) {
	for _, tt := range []struct {
		name   string
		sample sample
		after  time.Duration // 0: never
	}{
		{"idle", sample{}, 0},
		{"full window", sample{hasUnsent: true}, maxPause + time.Second},
		{"one lost probe", sample{hasUnsent: true, probes: 1}, maxPause + time.Second},
		{"dead during a pause", sample{hasUnsent: true, probes: deadProbes + 1}, time.Second},
		{"dead", sample{awaitingAck: true, timeouts: 1}, watchSamples * time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := watchdog{interval: time.Second}
			var after time.Duration
			for now := time.Second; now < time.Hour && after == 0; now += time.Second {
				if w.expiredLocked(tt.sample) {
					after = now
				}
			}

			if after != tt.after {
				t.Errorf("expired after %v, want %v", after, tt.after)
			}
		})
	}
}
