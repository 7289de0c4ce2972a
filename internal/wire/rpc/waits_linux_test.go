package rpc

import (
	"testing"
	"time"
)

// TestWaitBeforeFirstRead checks that a call's time in the kernel counts as a wait.
func TestWaitBeforeFirstRead(t *testing.T) {
	const unread = 50 * time.Millisecond
	holdReader := func(c *Conn) {
		for progress := (Progress{}); progress.Received < markBytes || progress.Idle < unread; {
			time.Sleep(time.Millisecond)
			progress, _ = c.Progress()
		}
	}
	waited := make(chan time.Duration, 1)
	handle := HandlerFunc(func(c *Conn, rec Record) {
		waited <- c.Waited()
		rec.Done()
	})
	s := startServer(t, ServerConfig{Conn: ConnConfig{Handler: handle}, Opened: holdReader})

	if err := dial(t, s.addr, ConnConfig{}).Send(callRecord(1, nil)); err != nil {
		t.Fatal(err)
	}
	if got := <-waited; got < unread {
		t.Errorf("the call waited for %v, want at least the %v that the kernel reported", got, unread)
	}
}
