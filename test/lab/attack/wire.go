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
	statusOK      = 0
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
	conn, err := dial(ctx, from, server, rpc.ConnConfig{})
	if err != nil {
		return nil, err
	}

	go func() { _ = conn.Run() }() // exits with the connection; calls report the reason
	context.AfterFunc(ctx, conn.Close)
	return &adversary{Conn: conn, ctx: ctx}, nil
}

// compound sends one operation without a session, and returns its status and result.
func (a *adversary) compound(op uint32, args func(*xdr.Encoder)) (uint32, *xdr.Decoder) {
	var e xdr.Encoder
	e.String("") // tag
	e.Uint32(1)  // minor version
	e.Uint32(1)  // operations
	e.Uint32(op)
	args(&e)

	res, err := a.Call(a.ctx, rpc.ProgNFS, 4, procCompound, &root, e.Bytes())
	if err != nil {
		return statusRefused, nil
	}

	d := xdr.NewDecoder(res)
	d.Uint32()          // the compound's status
	d.Opaque(maxResult) // tag
	d.Uint32()          // number of results
	d.Uint32()          // operation
	status := d.Uint32()
	return status, d
}

// exchangeID creates a client record for an owner. padding is the amount of extra data sent after
// the request.
func (a *adversary) exchangeID(owner string, padding int) (status uint32, client uint64, seq uint32) {
	status, result := a.compound(opExchangeID, func(e *xdr.Encoder) {
		// A new verifier claims that the client has restarted.
		newVerifier := uint64(os.Getpid())<<32 | uint64(boots.Add(1))
		e.Uint64(newVerifier)
		e.String(owner)
		e.Uint32(excludesPNFS)
		e.Uint32(0) // no state protection
		e.Uint32(0) // no implementation id
		e.Raw(make([]byte, padding))
	})
	if status != statusOK {
		return status, 0, 0
	}

	client = result.Uint64()
	seq = result.Uint32()
	return status, client, seq
}

// createSession creates a session, which confirms the client.
func (a *adversary) createSession(client uint64, seq uint32) (status uint32, session []byte) {
	status, result := a.compound(opCreateSession, func(e *xdr.Encoder) {
		e.Uint64(client)
		e.Uint32(seq)
		e.Uint32(0) // flags

		// These are the attributes of the fore channel and the back channel.
		for _, slots := range []uint32{64, 1} {
			e.Uint32(0)       // header padding
			e.Uint32(1 << 20) // size of a request
			e.Uint32(1 << 20) // size of a response
			e.Uint32(1 << 16) // size of a cached response
			e.Uint32(16)      // operations in a request
			e.Uint32(slots)
			e.Uint32(0) // no RDMA
		}

		e.Uint32(anyProgram)
		e.Uint32(1) // security flavors for callbacks
		e.Uint32(rpc.AuthNone)
	})
	if status != statusOK {
		return status, nil
	}
	return status, result.Fixed(sessionBytes)
}

// getAttr3 asks for the attributes of a file by its handle, and returns the status.
func (a *adversary) getAttr3(handle []byte) uint32 {
	var e xdr.Encoder
	e.Opaque(handle)
	res, err := a.Call(a.ctx, rpc.ProgNFS, 3, procGetAttr3, &root, e.Bytes())
	if err != nil {
		return statusRefused
	}
	return xdr.NewDecoder(res).Uint32()
}

// mount3 mounts an export, and returns the status and the export's handle.
func (a *adversary) mount3(path string) (uint32, []byte) {
	var e xdr.Encoder
	e.String(path)
	res, err := a.Call(a.ctx, rpc.ProgMount, versMount, procMount, &root, e.Bytes())
	if err != nil {
		return statusRefused, nil
	}

	d := xdr.NewDecoder(res)
	if status := d.Uint32(); status != statusOK {
		return status, nil
	}
	return statusOK, d.Opaque(maxResult)
}

// hold keeps up to count connections open until ctx is done. If announced is set, each connection
// announces a 1 MiB record and sends the first sent bytes of it.
func hold(ctx context.Context, from netip.Addr, server string, count int, announced bool, sent int) {
	var start []byte
	if announced {
		const lastFragment = 1 << 31
		start = binary.BigEndian.AppendUint32(nil, lastFragment|1<<20)
		start = append(start, make([]byte, sent)...)
	}

	dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))}
	for range count {
		conn, err := dialer.DialContext(ctx, "tcp", server)
		if err != nil {
			continue
		}
		defer conn.Close()
		_, _ = conn.Write(start) // the server is expected to close the connection
	}
	<-ctx.Done()
}

// boots counts the client restarts that this process has claimed.
var boots atomic.Uint32
