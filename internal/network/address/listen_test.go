//go:build integration

package address

import (
	"errors"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestUnacceptedConnIsReset moves the address away from a frozen process, whose kernel has accepted
// a connection and acknowledged its request. No other node can know of that connection.
func TestUnacceptedConnIsReset(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	bridge(t, "10.9.0.1/24")
	client, successor := newOtherMachine(t), newOtherMachine(t)
	client.attach(t, "br0", "uplink", "10.9.0.1", "10.9.0.2/24")
	listener := listenAt(t, "10.9.0.100:2049")
	ProtectNewConns(listener)
	_, manager := newKernelManager(t, "10.9.0.100/24")
	if err := manager.Acquire(t.Context()); err != nil {
		t.Fatal(err)
	}

	var conn net.Conn
	var err error
	dialer := net.Dialer{KeepAlive: -1 /* disabled */}
	client.do(func() { conn, err = dialer.Dial("tcp", listener.Addr().String()) })
	if err == nil {
		_, err = conn.Write([]byte("request"))
	}
	if err != nil {
		t.Fatal(err)
	}
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, "the request is acknowledged", func() bool {
		unacknowledged := -1
		_ = raw.Control(func(fd uintptr) { unacknowledged, _ = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) })
		return unacknowledged == 0
	})

	manager.Close()
	successor.attach(t, "br0", "successor", "10.9.0.1", "10.9.0.100/24")
	client.do(func() { shell(t, "ip neighbor flush all") })

	_ = conn.SetReadDeadline(time.Now().Add(time.Minute))
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the connection ended with %v, want a reset", err)
	}
}
