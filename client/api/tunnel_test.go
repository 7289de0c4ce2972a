package api

import (
	"bytes"
	"context"
	"io"
	"net"
	"testing"
	"testing/synctest"
)

// FuzzTunnel checks that a tunnel opens only when the node says so, and that silence ends the wait.
func FuzzTunnel(f *testing.F) {
	const accepted = "HTTP/1.1 101 Switching Protocols\r\nHoldfast-Node: a\r\n\r\n\x00\x00"
	f.Add([]byte(accepted))
	f.Add([]byte(accepted + "\x01"))
	f.Add([]byte("HTTP/1.1 403 Forbidden\r\n\r\n{\"error\": \"no\"}"))

	f.Fuzz(func(t *testing.T, response []byte) {
		synctest.Test(t, func(t *testing.T) {
			own, node := net.Pipe()
			defer own.Close()
			go func() { _, _ = io.Copy(io.Discard, node) }()
			go func() { _, _ = node.Write(response) }()

			conn := NewConn("a", "", func(context.Context) (net.Conn, error) { return own, nil })
			tunnel, err := conn.Tunnel(t.Context(), "/")

			if err == nil && bytes.IndexByte(response, TunnelOpen) < 0 {
				t.Errorf("a response without TunnelOpen: got the tunnel %v, want an error", tunnel)
			}
			if string(response) != accepted+"\x01" {
				return
			}
			if err != nil || tunnel.Node != "a" {
				t.Errorf("a valid response: got %v, %v; want a tunnel to node a", tunnel, err)
			}
		})
	})
}
