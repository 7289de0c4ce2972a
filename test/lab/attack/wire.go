package main

import (
	"context"
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"sync/atomic"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// NFSv4 operations (RFC 8881 section 16.2), and NFSv3 (RFC 1813) and MOUNT procedures.
const (
	opCreateSession  = 43
	opDestroySession = 44
	opExchangeID     = 42
	procCompound     = 1
	procGetAttr3     = 1
	procMount        = 1

	versMount     = 3
	excludesPNFS  = 0x10000
	anyProgram    = 0x40000000
	sessionBytes  = 16
	maxResult     = 1 << 20
	statusRefused = ^uint32(0) // the call was not executed
)

var root = rpc.Auth{Flavor: rpc.AuthSys, Machine: "adversary"}

// adversary is a connection on which anything can be sent.
type adversary struct {
	*rpc.Conn
	ctx context.Context
}

// connect connects from a reserved or an unprivileged port.
func connect(ctx context.Context, from netip.Addr, server string, reserved bool) (*adversary, error) {
	dial := rpc.DialFrom
	if reserved {
		dial = rpc.DialReserved
	}
	c, err := dial(ctx, from, server, rpc.ConnConfig{})
	if err != nil {
		return nil, err
	}
	go func() { _ = c.Run() }() // exits with the connection; calls report the reason
	context.AfterFunc(ctx, c.Close)
	return &adversary{c, ctx}, nil
}

// compound sends one operation without a session, and returns its status and result.
func (a *adversary) compound(op uint32, args func(*xdr.Encoder)) (uint32, *xdr.Decoder) {
	var e xdr.Encoder
	e.String("")
	e.Uint32(1) // minor version
	e.Uint32(1) // operations
	e.Uint32(op)
	args(&e)
	res, err := a.Call(a.ctx, rpc.ProgNFS, 4, procCompound, &root, e.Bytes())
	if err != nil {
		return statusRefused, nil
	}
	d := xdr.NewDecoder(res)
	d.Uint32()
	d.Opaque(maxResult)
	d.Uint32()
	d.Uint32()
	return d.Uint32(), d
}

// exchangeID creates a client record for an owner. more is the amount of extra data sent after the
// request.
func (a *adversary) exchangeID(owner string, more int) (st uint32, client uint64, seq uint32) {
	st, d := a.compound(opExchangeID, func(e *xdr.Encoder) {
		e.Uint64(uint64(os.Getpid())<<32 | uint64(boots.Add(1))) // a new verifier
		e.String(owner)
		e.Uint32(excludesPNFS)
		e.Uint32(0) // no state protection
		e.Uint32(0) // no implementation id
		e.Raw(make([]byte, more))
	})
	if st != 0 {
		return st, 0, 0
	}
	return st, d.Uint64(), d.Uint32()
}

// createSession creates a session, which confirms the client.
func (a *adversary) createSession(client uint64, seq uint32) (st uint32, session []byte) {
	st, d := a.compound(opCreateSession, func(e *xdr.Encoder) {
		e.Uint64(client)
		e.Uint32(seq)
		e.Uint32(0)
		for _, slots := range []uint32{64, 1} {
			for _, v := range []uint32{0, 1 << 20, 1 << 20, 1 << 16, 16, slots, 0} {
				e.Uint32(v)
			}
		}
		e.Uint32(anyProgram)
		e.Uint32(1)
		e.Uint32(rpc.AuthNone)
	})
	if st != 0 {
		return st, nil
	}
	return st, d.Fixed(sessionBytes)
}

// getAttr3 asks for the attributes of a file by its handle.
func (a *adversary) getAttr3(handle []byte) uint32 {
	var e xdr.Encoder
	e.Opaque(handle)
	res, err := a.Call(a.ctx, rpc.ProgNFS, 3, procGetAttr3, &root, e.Bytes())
	if err != nil {
		return statusRefused
	}
	return xdr.NewDecoder(res).Uint32()
}

// mount3 returns the handle of an export.
func (a *adversary) mount3(path string) (uint32, []byte) {
	var e xdr.Encoder
	e.String(path)
	res, err := a.Call(a.ctx, rpc.ProgMount, versMount, procMount, &root, e.Bytes())
	if err != nil {
		return statusRefused, nil
	}
	d := xdr.NewDecoder(res)
	if st := d.Uint32(); st != 0 {
		return st, nil
	}
	return 0, d.Opaque(maxResult)
}

// hold keeps up to count connections open until ctx is done. If announced is set, each connection
// announces a 1 MiB record and sends the first sent bytes of it.
func hold(ctx context.Context, from netip.Addr, server string, count int, announced bool, sent int) {
	var start []byte
	if announced {
		start = append(binary.BigEndian.AppendUint32(nil, 1<<31|1<<20), make([]byte, sent)...)
	}
	d := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))}
	for range count {
		c, err := d.DialContext(ctx, "tcp", server)
		if err != nil {
			continue
		}
		defer c.Close()
		_, _ = c.Write(start) // the server is expected to close the connection
	}
	<-ctx.Done()
}

// boots counts the client restarts that this process has claimed.
var boots atomic.Uint32
