package portmap

import (
	"errors"
	"fmt"
	"net/netip"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Protocol versions (RFC 1833). Version 2 supports only IPv4.
const (
	versPortmap  = 2
	versRPCBind3 = 3
	versRPCBind4 = 4
)

// Procedures (RFC 1833 sections 2.2.1 and 3.1).
const (
	procNull        = 0
	procSet         = 1
	procUnset       = 2
	procGet         = 3 // GETPORT or GETADDR
	procDump        = 4
	procCallit      = 5 // BCAST in version 4
	procGetVersAddr = 9 // this and the following procedures exist only in version 4
	procIndirect    = 10
	procGetAddrList = 11
)

// IP protocol numbers, by which version 2 identifies transports.
const (
	protoTCP = 6
	protoUDP = 17
)

// Transport semantics in a GETADDRLIST reply (nc_semantics of netconfig.h).
const (
	semanticsDatagram = 1
	semanticsStream   = 3
)

const (
	maxString = 255 // limit on the strings in a request; RFC 1833 sets none
	owner     = "holdfast"
)

// entry maps a program to a port, as reported in replies.
type entry struct {
	prog, vers uint32
	proto      uint32
	port       uint16
}

// netID returns the name of a transport in versions 3 and 4 (RFC 5665 section 5.1).
func netID(proto uint32, ip netip.Addr) string {
	name := "tcp"
	if proto == protoUDP {
		name = "udp"
	}
	if ip.Is6() {
		name += "6"
	}
	return name
}

// universalAddr returns the universal address (RFC 5665 section 5.2.3) of a port.
func universalAddr(ip netip.Addr, port uint16) string {
	return fmt.Sprintf("%s.%d.%d", ip, port>>8, port&0xff)
}

// request is a call together with the endpoint at which it arrived.
type request struct {
	record  []byte
	local   netip.Addr // the destination address
	proto   uint32     // the transport over which it arrived
	entries []entry    // the services on that address
}

// answer returns the reply to a call, or nil if no reply is due. An error means that the record is
// not a call that can be answered.
func answer(q *request) ([]byte, error) {
	var c rpc.Call
	e := xdr.NewEncoder(make([]byte, 0, 128))
	if err := rpc.ParseCall(q.record, &c); err != nil {
		var reject *rpc.RejectError
		if !errors.As(err, &reject) {
			return nil, err
		}
		rpc.AppendRejected(e, reject)
		return e.Bytes(), nil
	}
	low := uint32(versPortmap)
	if q.local.Is6() {
		low = versRPCBind3
	}
	switch {
	case c.Prog != rpc.ProgPortmap:
		rpc.AppendAccepted(e, c.XID, rpc.ProgUnavail)
	case c.Vers < low || c.Vers > versRPCBind4:
		rpc.AppendAccepted(e, c.XID, rpc.ProgMismatch)
		e.Uint32(low)
		e.Uint32(versRPCBind4)
	case q.proto == protoUDP && (c.Proc == procCallit || (c.Vers == versRPCBind4 && c.Proc == procIndirect)):
		return nil, nil // these procedures send no reply on error (RFC 1833 section 2.2.1)
	default:
		rpc.AppendAccepted(e, c.XID, rpc.Success)
		header := e.Len()
		stat := rpc.Success
		if c.Vers == versPortmap {
			stat = portmapper(e, q, &c)
		} else {
			stat = rpcbind(e, q, &c)
		}
		if q.proto == protoUDP && e.Len() > maxAmplification*len(q.record) {
			stat = rpc.SystemErr
		}
		if stat != rpc.Success {
			e.Truncate(header)
			e.PutUint32(header-4, uint32(stat))
		}
	}
	return e.Bytes(), nil
}

// portmapper executes a call of version 2.
func portmapper(e *xdr.Encoder, q *request, c *rpc.Call) rpc.AcceptStat {
	d := xdr.NewDecoder(c.Args)
	switch c.Proc {
	case procNull:
	case procSet, procUnset:
		e.Bool(false)
	case procGet:
		prog := d.Uint32()
		vers := d.Uint32()
		proto := d.Uint32()
		d.Uint32() // port, ignored
		if d.Err() != nil {
			return rpc.GarbageArgs
		}
		found, _ := find(q.entries, prog, vers, proto)
		e.Uint32(uint32(found.port))
	case procDump:
		for _, x := range q.entries {
			e.Bool(true)
			e.Uint32(x.prog)
			e.Uint32(x.vers)
			e.Uint32(x.proto)
			e.Uint32(uint32(x.port))
		}
		e.Bool(false)
	default:
		return rpc.ProcUnavail
	}
	return rpc.Success
}

// rpcbind executes a call of version 3 or 4.
func rpcbind(e *xdr.Encoder, q *request, c *rpc.Call) rpc.AcceptStat {
	switch c.Proc {
	case procNull:
		return rpc.Success
	case procSet, procUnset:
		e.Bool(false)
		return rpc.Success
	case procDump:
		for _, x := range q.entries {
			e.Bool(true)
			appendRPCB(e, x.prog, x.vers, netID(x.proto, q.local), universalAddr(q.local, x.port), owner)
		}
		e.Bool(false)
		return rpc.Success
	case procGet:
	case procGetVersAddr, procGetAddrList:
		if c.Vers != versRPCBind4 {
			return rpc.ProcUnavail
		}
	default:
		return rpc.ProcUnavail
	}
	d := xdr.NewDecoder(c.Args)
	prog := d.Uint32()
	vers := d.Uint32()
	transport := d.String(maxString)
	d.Opaque(maxString) // address
	d.Opaque(maxString) // owner
	if d.Err() != nil {
		return rpc.GarbageArgs
	}
	if c.Proc == procGetAddrList {
		addrList(e, q, prog, vers)
		return rpc.Success
	}
	found, exact := find(q.entries, prog, vers, transportOf(transport, q))
	if found.port == 0 || (c.Proc == procGetVersAddr && !exact) {
		e.String("")
		return rpc.Success
	}
	e.String(universalAddr(q.local, found.port))
	return rpc.Success
}

// transportOf returns the transport that a request asks about. If name is empty, that is the
// transport over which the request arrived (RFC 1833 section 2.2.1). It returns 0, which matches
// nothing, for a transport of another address family.
func transportOf(name string, q *request) uint32 {
	switch name {
	case netID(protoTCP, q.local):
		return protoTCP
	case netID(protoUDP, q.local):
		return protoUDP
	case "":
		return q.proto
	}
	return 0
}

// find returns the entry for a program. If the requested version does not exist, it returns the
// entry for another version, so that the server on that port can tell the client which versions it
// supports. The port of the result is 0 if the program has no entry.
func find(entries []entry, prog, vers, proto uint32) (found entry, exact bool) {
	for _, x := range entries {
		if x.prog != prog || x.proto != proto {
			continue
		}
		if x.vers == vers {
			return x, true
		}
		found = x
	}
	return found, false
}

// addrList appends an rpcb_entry_list (RFC 1833 section 2.1).
func addrList(e *xdr.Encoder, q *request, prog, vers uint32) {
	for _, x := range q.entries {
		if x.prog != prog || x.vers != vers {
			continue
		}
		e.Bool(true)
		e.String(universalAddr(q.local, x.port))
		e.String(netID(x.proto, q.local))
		if x.proto == protoUDP {
			e.Uint32(semanticsDatagram)
		} else {
			e.Uint32(semanticsStream)
		}
		if q.local.Is6() {
			e.String("inet6")
		} else {
			e.String("inet")
		}
		e.String(netID(x.proto, netip.IPv4Unspecified())) // the protocol name has no "6" suffix
	}
	e.Bool(false)
}

// appendRPCB appends an rpcb, which is the argument of most procedures of versions 3 and 4 and an
// element of the DUMP reply.
func appendRPCB(e *xdr.Encoder, prog, vers uint32, netID, addr, owner string) {
	e.Uint32(prog)
	e.Uint32(vers)
	e.String(netID)
	e.String(addr)
	e.String(owner)
}
