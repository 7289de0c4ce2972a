package volumeserver

import (
	"context"
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/inbound"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/idmap"
	"holdfast/internal/nfs/nlm"
	"holdfast/internal/nfs/portmap"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

const (
	// maxDatagramBytes is the maximum size in bytes of a call over UDP.
	maxDatagramBytes = 4 << 10
	// maxAmplification is the maximum size of a UDP reply, as a multiple of the call's size. It
	// leaves room for the longest reply to MNT, but not for a long list of exports.
	maxAmplification = 3
	// maxReplyBytes fits one packet, so that padding a call gains nothing.
	maxReplyBytes = 1400
	// maxWaitingDatagrams limits the calls that wait at one address. Further calls are dropped.
	maxWaitingDatagrams = 64
	// udpBufferBytes is the receive buffer, in which calls queue while the log is busy.
	udpBufferBytes = 1 << 20
	// addressCheckInterval is the interval between checks for changes to the volume's addresses.
	addressCheckInterval = 10 * time.Second
)

// lockers does the leader's work for the RPC programs with which NFSv3 clients lock files.
type lockers struct {
	environment
	volume  *volume.Volume
	replica *Member
	gate    *gateway.Gateway
	manager *nlm.Program
	monitor *nlm.Monitor
}

func newLockers(
	env environment, v *volume.Volume, member *Member, gate *gateway.Gateway, programs []volume.Program,
) *lockers {
	l := &lockers{environment: env, volume: v, replica: member, gate: gate}
	for _, p := range programs {
		switch p := p.(type) {
		case *nlm.Program:
			l.manager = p
		case *nlm.Monitor:
			l.monitor = p
		}
	}
	return l
}

// run performs the leader's background work for NFSv3 locks until ctx is done. It calls
// clients back and serves MOUNT, NLM, NSM and rquota over UDP.
func (l *lockers) run(ctx context.Context) {
	// The server's context only supplies the panic handler. The goroutine ends with ctx.
	work := tasks{ctx: l.ctx}
	defer work.Wait()

	cfg := nlm.CallerConfig{
		Volume: l.volume,
		Log:    l.log,
		Propose: func(command []byte) error {
			payload := volume.CommandPayload(rpc.ProgNLM, nlm.Version, command)
			return l.gate.Command(volume.EntryCommand, netip.AddrPort{}, payload)
		},
		From: func() []netip.Addr {
			var all []netip.Addr
			for _, m := range l.spec.Load().FloatingMounts() {
				all = append(all, m.Addr.Addr())
			}
			return all
		},
	}

	work.Go(func() { l.listenUDP(ctx, nlm.NewNotifyVerifier(l.monitor, cfg)) })
	nlm.NewCaller(l.manager, cfg).Run(ctx)
}

// listenUDP serves UDP calls at the volume's addresses, which may change over time.
func (l *lockers) listenUDP(ctx context.Context, verifier *nlm.NotifyVerifier) {
	var work sync.WaitGroup
	defer work.Wait()

	listening := make(map[netip.AddrPort]context.CancelFunc)
	for ctx.Err() == nil {
		moving := l.spec.Load().FloatingMounts()
		for addr, stop := range listening {
			if !slices.ContainsFunc(moving, func(m config.Mount) bool { return m.Addr == addr }) {
				stop()
				delete(listening, addr)
			}
		}

		for _, mount := range moving {
			if listening[mount.Addr] == nil {
				addrCtx, stop := context.WithCancel(ctx)
				listening[mount.Addr] = stop
				wait.Go(ctx, &work, func() { l.listenUDPAt(addrCtx, mount.Addr, verifier) })
			}
		}

		wait.Pause(ctx, addressCheckInterval)
	}

	for _, stop := range listening {
		stop()
	}
}

// listenUDPAt serves UDP calls at one address.
func (l *lockers) listenUDPAt(ctx context.Context, addr netip.AddrPort, verifier *nlm.NotifyVerifier) {
	setting := "the UDP port for NFSv3 mounts, locks and quotas at " + addr.String()
	defer l.problems.Forget(setting)

	for ctx.Err() == nil {
		conn, err := portmap.ListenUDP(ctx, addr)
		if err == nil {
			l.problems.Forget(setting)
			err = l.serveUDP(ctx, conn, verifier)
		}
		if ctx.Err() == nil {
			l.problems.SetResult(api.FaultNotInEffect, setting, err)
		}

		// The previous leader may be a process on this machine that still holds the port.
		wait.Pause(ctx, time.Second)
	}
}

// serveUDP serves UDP calls until ctx is done, and then closes conn.
func (l *lockers) serveUDP(ctx context.Context, conn platform.UDPConn, verifier *nlm.NotifyVerifier) error {
	server := &udpServer{lockers: l, verifier: verifier, waiting: make(chan struct{}, maxWaitingDatagrams)}
	defer server.work.Wait()
	_ = conn.SetReadBuffer(udpBufferBytes) // the default only drops calls sooner

	// The source of a datagram can be forged, but a handle cannot. Calls that have one are favored.
	validHandle := func(record []byte) bool {
		defer l.replica.catch()
		var call rpc.Call
		return rpc.ParseCall(record, &call) == nil && nlm.HasValidHandle(l.volume, &call)
	}

	return inbound.ServeDatagramsFavoring(ctx, conn, maxDatagramBytes, validHandle, func(d inbound.Datagram) {
		server.serve(ctx, &datagram{
			conn:        conn,
			from:        netip.AddrPortFrom(d.From.Addr().Unmap(), d.From.Port()),
			record:      slices.Clone(d.Data),
			validHandle: d.Favored,
		})
	})
}

// udpServer answers the UDP calls at one address. A call that cannot be answered now is dropped,
// and the client retransmits it.
type udpServer struct {
	*lockers
	verifier *nlm.NotifyVerifier
	work     sync.WaitGroup
	waiting  chan struct{} // holds a token for each call that waits
}

// udpPrograms lists the RPC programs that are served over UDP.
var udpPrograms = []uint32{rpc.ProgMount, rpc.ProgNLM, rpc.ProgNSM, rpc.ProgRquota}

// serve answers one call. Calls enter the log in their order of arrival, unless they have to wait.
func (s *udpServer) serve(ctx context.Context, packet *datagram) {
	defer s.replica.catch()

	var call rpc.Call
	if err := rpc.ParseCall(packet.record, &call); err == nil && !slices.Contains(udpPrograms, call.Prog) {
		packet.refuse(call.XID, rpc.ProgUnavail)
		return
	}

	req := new(gateway.Request)
	reply, err := s.gate.Decode(packet, packet.record, req)
	if err != nil {
		return
	}

	switch {
	case reply != nil:
		packet.Reply(reply)
	case req.Mutates && nlm.ReportsRestart(&req.Call) && s.monitor.NeedsLogging(s.volume, &req.Request):
		// The report of a restart releases a machine's locks and may be forged, so that machine is
		// asked first. If the proposal fails, the client retransmits.
		propose := func() { _ = s.gate.Propose(packet, req, packet.record, nil /* done */) }
		wait.Go(ctx, &s.work, func() { s.verifier.Check(ctx, &req.Request, propose) })
	case req.PendingLookup != nil:
		s.executeAfter(ctx, packet, req, func() {
			idmap.Wait(ctx, req.PendingLookup)
			s.gate.ResolveIDs(req)
		})
	default:
		s.execute(ctx, packet, req)
	}
}

// execute proposes a decoded call, or answers it from the local state.
func (s *udpServer) execute(ctx context.Context, packet *datagram, req *gateway.Request) {
	// The source of a datagram can be forged, so only a call with a valid handle may enter the log.
	var err error
	if req.Mutates && packet.validHandle {
		// This starts any recall. Until that ends, the client is told to retry.
		s.gate.Conflict(req)
		err = s.gate.Propose(packet, req, packet.record, nil /* done */)
	} else {
		var reply xdr.Encoder
		err = s.gate.Read(packet, req, &reply)
		if err == nil {
			packet.Reply(reply.Bytes())
		}
	}

	if errors.Is(err, gateway.ErrNeedsLog) && packet.validHandle {
		err = s.gate.Propose(packet, req, packet.record, nil /* done */)
	}

	// After any other error, the call is dropped and the client retransmits it.
	if errors.Is(err, gateway.AwaitOpens) {
		s.executeAfter(ctx, packet, req, func() {
			_ = wait.For(ctx, req.OpensLogged)
		})
	}
}

// executeAfter executes a call in the background once await has returned, unless too many calls
// wait.
func (s *udpServer) executeAfter(ctx context.Context, packet *datagram, req *gateway.Request, await func()) {
	select {
	case s.waiting <- struct{}{}:
	default:
		return
	}

	wait.Go(ctx, &s.work, func() {
		defer s.replica.catch()
		defer func() { <-s.waiting }()

		await()
		if ctx.Err() == nil {
			s.execute(ctx, packet, req)
		}
	})
}

// datagram is the gateway's view of a UDP call.
type datagram struct {
	conn        platform.UDPConn
	from        netip.AddrPort
	record      []byte
	validHandle bool // see nlm.HasValidHandle
}

// Reply implements gateway.Conn. A reply that would amplify a forged call becomes an error.
func (d *datagram) Reply(record []byte) {
	limit := min(maxAmplification*len(d.record), maxReplyBytes)
	if len(record) > limit {
		xid := binary.BigEndian.Uint32(record)
		d.refuse(xid, rpc.SystemErr)
		return
	}

	// If the reply is lost, the client retransmits.
	_, _, _ = d.conn.WriteMsgUDPAddrPort(record, nil, d.from)
}

// refuse replies with an error, unless even that would amplify the call.
func (d *datagram) refuse(xid uint32, why rpc.AcceptStat) {
	var e xdr.Encoder
	rpc.AppendAccepted(&e, xid, why)
	if e.Len() <= len(d.record) {
		d.Reply(e.Bytes())
	}
}

// Transport tells the gateway that the source may be forged.
func (d *datagram) Transport() exportfs.Transport { return exportfs.TransportUDP }

// RemoteAddr implements gateway.Conn.
func (d *datagram) RemoteAddr() netip.AddrPort { return d.from }

// Call implements gateway.Conn. It always fails, because UDP has no back channel.
func (d *datagram) Call(context.Context, uint32, uint32, uint32, *rpc.Auth, []byte) ([]byte, error) {
	return nil, errors.New("volumeserver: cannot call clients over UDP")
}
