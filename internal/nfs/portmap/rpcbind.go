package portmap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// DefaultSocket is the socket on which rpcbind lets root register services.
const DefaultSocket = "/run/rpcbind.sock"

// rpcbindTimeout bounds one exchange with rpcbind.
const rpcbindTimeout = 5 * time.Second

// registration is rpcbind's key for a service. rpcbind stores one port per key, for all addresses
// of the machine.
type registration struct {
	prog, vers uint32
	netID      string
}

// registrar keeps services registered with the local rpcbind.
type registrar struct {
	socket     string
	port       uint16
	registered map[registration]uint16 // current registrations and their ports
	// occupiedProgs lists the locking programs that rpcbind maps to the host's own services.
	occupiedProgs []uint32
}

// set registers the given services and removes any others that it registered earlier. Existing
// registrations are repeated, in case rpcbind has forgotten them. It also rebuilds r.occupiedProgs
// from the registrations that rpcbind refuses.
func (r *registrar) set(ctx context.Context, services map[netip.Addr][]Service) error {
	r.occupiedProgs = nil
	want, wantErr := desiredRegistrations(services)
	if len(want) == 0 && len(r.registered) == 0 {
		return wantErr
	}

	ctx, cancel := context.WithTimeout(ctx, rpcbindTimeout)
	defer cancel()
	conn, err := r.dial(ctx)
	if err != nil {
		if len(want) == 0 {
			clear(r.registered) // the registrations disappeared with rpcbind
			return wantErr
		}
		return err
	}
	defer conn.close()

	errs := []error{wantErr}
	for _, reg := range slices.SortedFunc(maps.Keys(r.registered), compareRegistrations) {
		if want[reg] == r.registered[reg] {
			continue
		}
		// It does not matter if the registration is already gone.
		if _, err := conn.change(ctx, procUnset, reg, r.registered[reg]); err != nil {
			errs = append(errs, err)
			continue
		}
		delete(r.registered, reg)
	}

	for _, reg := range slices.SortedFunc(maps.Keys(want), compareRegistrations) {
		if err := r.register(ctx, conn, reg, want[reg]); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// register makes or repeats one registration. If rpcbind refuses because another service has
// registered the program, that is an error only for the programs that a client needs in order to
// mount.
func (r *registrar) register(ctx context.Context, conn *bindConn, reg registration, port uint16) error {
	accepted, err := conn.change(ctx, procSet, reg, port)
	if err != nil {
		return err
	}
	if accepted {
		r.registered[reg] = port
		return nil
	}

	switch reg.prog {
	case rpc.ProgNLM, rpc.ProgNSM:
		// The host has its own lock manager or status monitor. Server.OccupiedPrograms reports
		// that.
		if !slices.Contains(r.occupiedProgs, reg.prog) {
			r.occupiedProgs = append(r.occupiedProgs, reg.prog)
		}
	case rpc.ProgRquota:
	// The host has its own rpc.rquotad. Mounts work regardless.
	case rpc.ProgNFSACL:
	// Clients use the port of NFS without asking.
	default:
		return fmt.Errorf("rpcbind already has program %d version %d for %s on another port: stop that service, "+
			"or remove its stale registration with \"rpcinfo -d %d %d\"",
			reg.prog, reg.vers, reg.netID, reg.prog, reg.vers)
	}
	delete(r.registered, reg)
	return nil
}

func compareRegistrations(a, b registration) int {
	return cmp.Or(cmp.Compare(a.prog, b.prog), cmp.Compare(a.vers, b.vers), cmp.Compare(a.netID, b.netID))
}

// desiredRegistrations returns the registrations for the given services. The error lists the
// services that have different ports on different addresses.
func desiredRegistrations(services map[netip.Addr][]Service) (map[registration]uint16, error) {
	want := make(map[registration]uint16)
	var errs []error
	for _, ip := range slices.SortedFunc(maps.Keys(services), netip.Addr.Compare) {
		for _, service := range services[ip] {
			reg := registration{prog: service.Prog, vers: service.Vers, netID: netID(service.proto(), ip)}
			if port, ok := want[reg]; ok && port != service.Port {
				errs = append(errs,
					fmt.Errorf("program %d version %d uses port %d, but on %s it uses port %d, "+
						"and rpcbind can report only one port: use the same port, or stop rpcbind",
						service.Prog, service.Vers, port, ip, service.Port))
				continue
			}
			want[reg] = service.Port
		}
	}
	return want, errors.Join(errs...)
}

// bindConn is a connection to rpcbind.
type bindConn struct {
	rpc   *rpc.Conn
	useV2 bool // connected over TCP, using version 2
	close func()
}

// dial connects to rpcbind through its socket or, if there is no socket, over TCP from a privileged
// port.
func (r *registrar) dial(ctx context.Context) (*bindConn, error) {
	conn, err := platform.Dial(ctx, "unix", r.socket)
	noSocket := err != nil
	if noSocket {
		var tcpErr error
		conn, tcpErr = dialReserved(ctx, r.port)
		if tcpErr != nil {
			return nil, fmt.Errorf("connect to rpcbind: %w; and over TCP: %w", err, tcpErr)
		}
	}

	c := &bindConn{rpc: rpc.NewConn(conn, rpc.ConnConfig{MaxRecord: maxRecordBytes}), useV2: noSocket}
	c.close = c.rpc.Go()
	return c, nil
}

// dialReserved connects to this machine from a port below 1024.
func dialReserved(ctx context.Context, port uint16) (net.Conn, error) {
	loopback := netip.MustParseAddr("127.0.0.1")
	const first, last = 665, 1023 // lower ports are assigned to services

	var err error
	for from := last; from >= first; from-- {
		dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(loopback, uint16(from)))}
		var conn net.Conn
		conn, err = platform.From(ctx).Dial(ctx, "tcp", netip.AddrPortFrom(loopback, port).String(), dialer)
		if !errors.Is(err, syscall.EADDRINUSE) {
			return conn, err
		}
	}
	return nil, err
}

// change calls SET or UNSET and reports whether rpcbind made the change.
func (c *bindConn) change(ctx context.Context, proc uint32, reg registration, port uint16) (bool, error) {
	e := xdr.NewEncoder(nil)
	vers := uint32(versRPCBind4)
	if c.useV2 {
		if reg.netID != "tcp" && reg.netID != "udp" {
			return false, fmt.Errorf("IPv6 services can be registered with rpcbind only through %s, which is missing",
				DefaultSocket)
		}
		vers = versPortmap
		e.Uint32(reg.prog)
		e.Uint32(reg.vers)
		if reg.netID == "udp" {
			e.Uint32(protoUDP)
		} else {
			e.Uint32(protoTCP)
		}
		e.Uint32(uint32(port))
	} else {
		everywhere := netip.IPv4Unspecified()
		if strings.HasSuffix(reg.netID, "6") {
			everywhere = netip.IPv6Unspecified()
		}
		appendRPCB(e, reg.prog, reg.vers, reg.netID, universalAddr(everywhere, port), owner)
	}

	results, err := c.rpc.Call(ctx, rpc.ProgPortmap, vers, proc, &rpc.Auth{}, e.Bytes())
	if err != nil {
		return false, fmt.Errorf("update program %d version %d in rpcbind: %w", reg.prog, reg.vers, err)
	}

	d := xdr.NewDecoder(results)
	ok := d.Bool()
	if d.Err() != nil {
		return false, fmt.Errorf("update program %d version %d in rpcbind: read reply: %w", reg.prog, reg.vers, d.Err())
	}
	return ok, nil
}
