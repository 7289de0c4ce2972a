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
	maxStringBytes = 255 // limit on the strings in a request; RFC 1833 sets none
	owner          = "holdfast"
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
func answer(req *request) ([]byte, error) {
	var call rpc.Call
	e := xdr.NewEncoder(make([]byte, 0, 128))
	if err := rpc.ParseCall(req.record, &call); err != nil {
		var reject *rpc.RejectError
		if !errors.As(err, &reject) {
			return nil, err
		}
		rpc.AppendRejected(e, reject)
		return e.Bytes(), nil
	}

	minVers := uint32(versPortmap)
	if req.local.Is6() {
		minVers = versRPCBind3 // version 2 knows only IPv4
	}
	indirect := call.Vers == versRPCBind4 && call.Proc == procIndirect
	forwards := call.Proc == procCallit || indirect

	switch {
	case call.Prog != rpc.ProgPortmap:
		rpc.AppendAccepted(e, call.XID, rpc.ProgUnavail)
	case call.Vers < minVers || call.Vers > versRPCBind4:
		rpc.AppendAccepted(e, call.XID, rpc.ProgMismatch)
		e.Uint32(minVers)
		e.Uint32(versRPCBind4)
	case req.proto == protoUDP && forwards:
		return nil, nil // these procedures send no reply on error (RFC 1833 section 2.2.1)
	default:
		execute(e, req, &call)
	}
	return e.Bytes(), nil
}

// execute runs a call of a supported version and appends the whole reply.
func execute(e *xdr.Encoder, req *request, call *rpc.Call) {
	rpc.AppendAccepted(e, call.XID, rpc.Success)
	headerLen := e.Len()

	var stat rpc.AcceptStat
	if call.Vers == versPortmap {
		stat = portmapper(e, req, call)
	} else {
		stat = rpcbind(e, req, call)
	}
	if req.proto == protoUDP && e.Len() > maxAmplification*len(req.record) {
		// The sender may be forged, so a long reply could be used to flood another machine.
		stat = rpc.SystemErr
	}

	// A failed call has no results. Its status is the last word of the header.
	if stat != rpc.Success {
		e.Truncate(headerLen)
		e.PutUint32(headerLen-4, uint32(stat))
	}
}

// portmapper executes a call of version 2.
func portmapper(e *xdr.Encoder, req *request, call *rpc.Call) rpc.AcceptStat {
	d := xdr.NewDecoder(call.Args)
	switch call.Proc {
	case procNull:
	case procSet, procUnset:
		e.Bool(false) // registrations are refused
	case procGet:
		prog := d.Uint32()
		vers := d.Uint32()
		proto := d.Uint32()
		d.Uint32() // port, ignored
		if d.Err() != nil {
			return rpc.GarbageArgs
		}
		found, _ := find(req.entries, prog, vers, proto)
		e.Uint32(uint32(found.port)) // 0 if the program is not registered
	case procDump:
		for _, service := range req.entries {
			e.Bool(true) // an entry follows
			e.Uint32(service.prog)
			e.Uint32(service.vers)
			e.Uint32(service.proto)
			e.Uint32(uint32(service.port))
		}
		e.Bool(false) // end of the list
	default:
		return rpc.ProcUnavail
	}
	return rpc.Success
}

// rpcbind executes a call of version 3 or 4.
func rpcbind(e *xdr.Encoder, req *request, call *rpc.Call) rpc.AcceptStat {
	switch call.Proc {
	case procNull:
		return rpc.Success
	case procSet, procUnset:
		e.Bool(false) // registrations are refused
		return rpc.Success
	case procDump:
		for _, service := range req.entries {
			e.Bool(true) // an entry follows
			appendRPCB(e, service.prog, service.vers, netID(service.proto, req.local),
				universalAddr(req.local, service.port), owner)
		}
		e.Bool(false) // end of the list
		return rpc.Success
	case procGet:
		return lookupAddr(e, req, call)
	case procGetVersAddr, procGetAddrList:
		if call.Vers != versRPCBind4 {
			return rpc.ProcUnavail
		}
		return lookupAddr(e, req, call)
	default:
		return rpc.ProcUnavail
	}
}

// lookupAddr executes GETADDR, GETVERSADDR or GETADDRLIST, which have the same arguments.
func lookupAddr(e *xdr.Encoder, req *request, call *rpc.Call) rpc.AcceptStat {
	d := xdr.NewDecoder(call.Args)
	prog := d.Uint32()
	vers := d.Uint32()
	transport := d.String(maxStringBytes)
	d.Opaque(maxStringBytes) // address
	d.Opaque(maxStringBytes) // owner
	if d.Err() != nil {
		return rpc.GarbageArgs
	}

	if call.Proc == procGetAddrList {
		addrList(e, req, prog, vers)
		return rpc.Success
	}

	found, exact := find(req.entries, prog, vers, transportOf(transport, req))
	wrongVersion := call.Proc == procGetVersAddr && !exact
	if found.port == 0 || wrongVersion {
		e.String("") // not registered
		return rpc.Success
	}
	e.String(universalAddr(req.local, found.port))
	return rpc.Success
}

// transportOf returns the transport that a request asks about. If name is empty, that is the
// transport over which the request arrived (RFC 1833 section 2.2.1). It returns 0, which matches
// nothing, for a transport of another address family.
func transportOf(name string, req *request) uint32 {
	switch name {
	case netID(protoTCP, req.local):
		return protoTCP
	case netID(protoUDP, req.local):
		return protoUDP
	case "":
		return req.proto
	}
	return 0
}

// find returns the entry for a program. If the requested version does not exist, it returns the
// entry for another version, so that the server on that port can tell the client which versions it
// supports. The port of the result is 0 if the program has no entry.
func find(entries []entry, prog, vers, proto uint32) (found entry, exact bool) {
	for _, service := range entries {
		if service.prog != prog || service.proto != proto {
			continue
		}
		if service.vers == vers {
			return service, true
		}
		found = service
	}
	return found, false
}

// addrList appends an rpcb_entry_list (RFC 1833 section 2.1).
func addrList(e *xdr.Encoder, req *request, prog, vers uint32) {
	for _, service := range req.entries {
		if service.prog != prog || service.vers != vers {
			continue
		}

		e.Bool(true) // an entry follows
		e.String(universalAddr(req.local, service.port))
		e.String(netID(service.proto, req.local))
		if service.proto == protoUDP {
			e.Uint32(semanticsDatagram)
		} else {
			e.Uint32(semanticsStream)
		}
		if req.local.Is6() {
			e.String("inet6")
		} else {
			e.String("inet")
		}
		e.String(netID(service.proto, netip.IPv4Unspecified())) // the protocol name has no "6" suffix
	}
	e.Bool(false) // end of the list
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
