package portmap

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// ErrNotRegistered is returned by Lookup for a program that the port mapper does not know.
var ErrNotRegistered = errors.New("portmap: the program is not registered")

// Lookup queries the port mapper at the given address for a program's TCP port. from is the local
// source address; the zero value lets the kernel choose.
func Lookup(ctx context.Context, from netip.Addr, mapper netip.AddrPort, prog, vers uint32) (uint16, error) {
	conn, err := rpc.DialFrom(ctx, from, mapper.String(), rpc.ConnConfig{MaxRecord: maxRecordBytes})
	if err != nil {
		return 0, fmt.Errorf("connect to the port mapper: %w", err)
	}
	stop := conn.Go()
	defer stop()

	return lookup(mapper.Addr(), prog, vers, protoTCP, func(mapperVers uint32, args []byte) ([]byte, error) {
		return conn.Call(ctx, rpc.ProgPortmap, mapperVers, procGet, &rpc.Auth{}, args)
	})
}

// LookupUDP is like Lookup for a program's UDP port. It sends a single datagram.
func LookupUDP(ctx context.Context, from netip.Addr, mapper netip.AddrPort, prog, vers uint32) (uint16, error) {
	return lookup(mapper.Addr(), prog, vers, protoUDP, func(mapperVers uint32, args []byte) ([]byte, error) {
		return rpc.UDPCall{
			From: from,
			To:   mapper,
			Prog: rpc.ProgPortmap,
			Vers: mapperVers,
			Proc: procGet,
			Args: args,
		}.Do(ctx)
	})
}

// lookup asks the port mapper at the address mapper for a program's port on the transport proto.
// call must send GETPORT or GETADDR with the given version and arguments, and return the results.
func lookup(
	mapper netip.Addr, prog, vers, proto uint32, call func(mapperVers uint32, args []byte) ([]byte, error),
) (uint16, error) {
	e := xdr.NewEncoder(nil)
	mapperVers := uint32(versPortmap)
	if mapper.Is6() {
		// Version 2 knows only IPv4.
		mapperVers = versRPCBind4
		appendRPCB(e, prog, vers, netID(proto, mapper), "" /* addr */, "" /* owner */)
	} else {
		e.Uint32(prog)
		e.Uint32(vers)
		e.Uint32(proto)
		e.Uint32(0) // port, ignored
	}

	results, err := call(mapperVers, e.Bytes())
	if err != nil {
		return 0, fmt.Errorf("query the port mapper: %w", err)
	}

	d := xdr.NewDecoder(results)
	var port uint16
	if mapperVers == versPortmap {
		port = uint16(d.Uint32())
	} else {
		port = portOf(d.String(maxStringBytes))
	}
	if d.Err() != nil {
		return 0, fmt.Errorf("read the port mapper's reply: %w", d.Err())
	}

	if port == 0 {
		return 0, ErrNotRegistered
	}
	return port, nil
}

// portOf returns the port in a universal address, or 0 if there is none. Such an address ends with
// the two bytes of the port, as in 10.0.0.1.8.1 for port 2049.
func portOf(universal string) uint16 {
	parts := strings.Split(universal, ".")
	if len(parts) < 3 {
		return 0
	}

	high, highErr := strconv.ParseUint(parts[len(parts)-2], 10, 8)
	low, lowErr := strconv.ParseUint(parts[len(parts)-1], 10, 8)
	if highErr != nil || lowErr != nil {
		return 0
	}
	return uint16(high<<8 | low)
}
