package rpc

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/platform"
)

// Keepalive settings for all our TCP connections. A peer that silently disappears is detected after
// about a minute.
const (
	keepAliveIdle     = 30 * time.Second
	keepAliveInterval = 10 * time.Second
	keepAliveCount    = 3
	userTimeout       = 60 * time.Second // for unacknowledged data, and for a peer that keeps its window closed
)

// Tune sets the options of a TCP connection, or of the TCP connection beneath a TLS connection.
// Other connections are left unchanged. It enables keepalives and a user timeout, so that a dead
// peer is detected. Small records must not be delayed either, but package net already sets
// TCP_NODELAY. An error means that the connection is already closed.
func Tune(netConn net.Conn) error {
	if wrapper, ok := netConn.(interface{ NetConn() net.Conn }); ok {
		return Tune(wrapper.NetConn())
	}
	tcpConn, ok := netConn.(platform.TCPConn)
	if !ok {
		return nil
	}

	keepAlive := net.KeepAliveConfig{
		Enable:   true,
		Idle:     keepAliveIdle,
		Interval: keepAliveInterval,
		Count:    keepAliveCount,
	}
	if err := tcpConn.SetKeepAliveConfig(keepAlive); err != nil {
		return fmt.Errorf("rpc: setting keep-alive: %w", err)
	}

	socket, ok := netConn.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return fmt.Errorf("rpc: setting the user timeout: %w", err)
	}

	var optErr error
	err = raw.Control(func(fd uintptr) {
		optErr = setUserTimeout(int(fd), userTimeout)
	})
	if err == nil {
		err = optErr
	}
	if err != nil {
		return fmt.Errorf("rpc: setting the user timeout: %w", err)
	}
	return nil
}

// Dial connects to a TCP address. The caller must call Run in a separate goroutine for replies to
// arrive.
func Dial(ctx context.Context, address string, cfg ConnConfig) (*Conn, error) {
	return DialFrom(ctx, netip.Addr{}, address, cfg)
}

// DialFrom is like Dial, but uses a local source address. The zero Addr lets the kernel choose.
func DialFrom(ctx context.Context, from netip.Addr, address string, cfg ConnConfig) (*Conn, error) {
	if !from.IsValid() {
		return connect(ctx, nil /* from */, address, cfg)
	}

	const anyPort = 0
	return connect(ctx, net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, anyPort)), address, cfg)
}

// connect dials a TCP address from the local address from, which may be nil, and sets the options
// of Tune. ctx supplies the network (see platform.From) and limits the dialing, but not the life of
// the connection.
func connect(ctx context.Context, from net.Addr, address string, cfg ConnConfig) (*Conn, error) {
	dialer := net.Dialer{LocalAddr: from}
	netConn, err := platform.From(ctx).Dial(ctx, "tcp", address, dialer)
	if err != nil {
		return nil, fmt.Errorf("rpc: connecting: %w", err)
	}

	if err := Tune(netConn); err != nil {
		_ = netConn.Close()
		return nil, err
	}
	return NewConn(netConn, cfg), nil
}

// Reserved ports are the ports below 1024, which only root may use, so servers trust the
// credentials sent from them. Like the kernel's client, we use only the upper half, because
// services listen on the lower ports.
const (
	firstReserved = 512
	reservedPorts = 512
	reservedTries = 32
)

// DialReserved is like DialFrom, but uses a reserved port if this process is allowed to.
func DialReserved(ctx context.Context, from netip.Addr, address string, cfg ConnConfig) (*Conn, error) {
	for range reservedTries {
		port := firstReserved + int(platform.From(ctx).Random()%reservedPorts)
		local := &net.TCPAddr{IP: from.AsSlice(), Port: port}
		conn, err := connect(ctx, local, address, cfg)

		portTaken := errors.Is(err, unix.EADDRINUSE) || errors.Is(err, unix.EADDRNOTAVAIL)
		if portTaken {
			continue
		}
		unprivileged := errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM)
		if unprivileged {
			return DialFrom(ctx, from, address, cfg)
		}
		return conn, err
	}

	// No free reserved port was found. The server may accept another port.
	return DialFrom(ctx, from, address, cfg)
}
