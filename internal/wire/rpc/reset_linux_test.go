//go:build integration

package rpc

import (
	"net"
	"testing"
	"time"

	"holdfast/internal/network/link/linktest"
)

// TestResetIsAnAnswer checks a client that has given up its connection unnoticed, as happens while
// the address is absent. It answers the next probe with a reset, so it is not blocked.
func TestResetIsAnAnswer(t *testing.T) {
	if !linktest.InNetwork(t) {
		return
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	client, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	socket, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	conn := NewConn(socket, ConnConfig{})
	defer conn.Close()

	linktest.Lose(t, "tcp flags rst")
	NewConn(client, ConnConfig{}).Reset()
	linktest.Lose(t)

	conn.SetQuickProbes(true /* on */)
	_ = socket.SetReadDeadline(time.Now().Add(time.Minute))
	_, err = socket.Read(make([]byte, 1))
	if progress, _ := conn.Progress(); progress.Unanswered {
		t.Errorf("after %v, the client counts as not answering", err)
	}
}
