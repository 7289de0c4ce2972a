package rpc

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/memory"
)

// TestBacklog has a client send 100 large calls, each of which takes the server 100 ms.
func TestBacklog(t *testing.T) {
	const calls, callBytes, callTime = 100, 4 * smallBytes, 100 * time.Millisecond
	for _, test := range []struct {
		name         string
		poolBytes    int
		pauseAtEnd   time.Duration // before the last call
		least, limit time.Duration // of the last call's backlog
	}{
		{name: "held back", poolBytes: callBytes, least: 4 * time.Second, limit: assumedQueue * callTime},
		{name: "enough memory", poolBytes: 4 * calls * callBytes},
		{name: "caught up", poolBytes: callBytes, pauseAtEnd: 2 * callTime},
	} {
		synctest.Test(t, func(t *testing.T) {
			var backlog time.Duration
			handle := HandlerFunc(func(c *Conn, rec Record) {
				backlog = c.Backlog()
				time.AfterFunc(callTime, rec.Done)
			})
			plan := &memory.Plan{Requests: memory.NewPool(test.poolBytes)}
			server := NewServer(ServerConfig{Conn: ConnConfig{Handler: handle}, Memory: plan})

			near, far := net.Pipe()
			go func() {
				call := fragments(callRecord(1, make([]byte, callBytes)), 1<<30)
				for range calls - 1 {
					_, _ = near.Write(call)
				}
				time.Sleep(test.pauseAtEnd)
				_, _ = near.Write(call)

				time.Sleep(time.Second) // A closed pipe refuses deadlines.
				_ = near.Close()
			}()
			server.ServeConn(t.Context(), far)

			if backlog < test.least || backlog > test.limit {
				t.Errorf("%s: the backlog is %v, want %v to %v", test.name, backlog, test.least, test.limit)
			}
		})
	}
}
