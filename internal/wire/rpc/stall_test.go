package rpc

import (
	"errors"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestStallBetweenFragments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer client.Close()
		conn := NewConn(server, ConnConfig{Handler: HandlerFunc(echo), Log: quiet()})
		ended := make(chan error, 1)
		go func() { ended <- conn.Run() }()

		const fragmentBytes = 16
		record := fragments(callRecord(1, nil), fragmentBytes)
		if _, err := client.Write(record[:markBytes+fragmentBytes]); err != nil {
			t.Fatal(err)
		}

		select {
		case err := <-ended:
			if !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("the connection ended with %v, want a timeout", err)
			}
		case <-time.After(2 * DefaultReadTimeout):
			t.Errorf("the connection is still open, want it closed after %v", DefaultReadTimeout)
		}
	})
}
