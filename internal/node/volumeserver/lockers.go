package volumeserver

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/inbound"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nlm"
	"holdfast/internal/nfs/portmap"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

const (
	// maxNotice is the maximum size in bytes of a restart notification over UDP.
	maxNotice = 4 << 10
	// addressesCheck is the interval between checks for changes to the volume's addresses.
	addressesCheck = 10 * time.Second
)

// lockers does the leader's work for the RPC programs with which NFSv3 clients lock files.
type lockers struct {
	*instance
	manager *nlm.Program
	monitor *nlm.Monitor
}

func newLockers(in *instance, programs []volume.Program) *lockers {
	l := &lockers{instance: in}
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
// clients back and receives their restart notifications over UDP.
func (l *lockers) run(ctx context.Context) {
	work := tasks{ctx: l.ctx}
	defer work.Wait()
	cfg := nlm.CallerConfig{
		Volume: l.volume, Log: l.log,
		Propose: func(command []byte) error {
			return l.gate.Command(volume.EntryCommand, netip.AddrPort{}, volume.CommandPayload(rpc.ProgNLM, nlm.Version, command))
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
	at := make(map[netip.AddrPort]context.CancelFunc)
	for ctx.Err() == nil {
		moving := l.spec.Load().FloatingMounts()
		for addr, stop := range at {
			if !slices.ContainsFunc(moving, func(m config.Mount) bool { return m.Addr == addr }) {
				stop()
				delete(at, addr)
			}
		}
		for _, m := range moving {
			if at[m.Addr] == nil {
				var here context.Context
				here, at[m.Addr] = context.WithCancel(ctx)
				wait.Go(ctx, &work, func() { l.listenUDPAt(here, m.Addr, verifier) })
			}
		}
		wait.Pause(ctx, addressesCheck)
	}
	for _, stop := range at {
		stop()
	}
}

// listenUDPAt serves SM_NOTIFY and quota queries at one address. Clients send them over UDP.
func (l *lockers) listenUDPAt(ctx context.Context, at netip.AddrPort, verifier *nlm.NotifyVerifier) {
	setting := "the UDP port for NFSv3 locks and quotas at " + at.String()
	defer l.problems.Forget(setting)
	for ctx.Err() == nil {
		conn, err := portmap.ListenUDP(ctx, at)
		if err == nil {
			l.problems.Forget(setting)
			err = l.serveUDP(ctx, conn, verifier)
		}
		if ctx.Err() == nil {
			l.problems.Note(api.FaultNotInEffect, setting, err)
		}
		wait.Pause(ctx, time.Second) // the previous leader may be a process on this machine that still holds the port
	}
}

// serveUDP serves UDP calls until ctx is done, and then closes conn.
func (l *lockers) serveUDP(ctx context.Context, conn *net.UDPConn, verifier *nlm.NotifyVerifier) error {
	var questions sync.WaitGroup
	defer questions.Wait()
	return inbound.ServeDatagrams(ctx, conn, maxNotice, func(d inbound.Datagram) {
		from := &datagram{conn: conn, from: netip.AddrPortFrom(d.From.Addr().Unmap(), d.From.Port())}
		l.serveDatagram(from, slices.Clone(d.Data), func(req *gateway.Request, verified func()) {
			wait.Go(ctx, &questions, func() { verifier.Check(ctx, &req.Request, verified) })
		})
	})
}

// serveDatagram answers one UDP call. A call that cannot be answered now is dropped, and the
// client retransmits it. check verifies the notification and invokes its callback only if the
// notification is genuine.
func (l *lockers) serveDatagram(from *datagram, record []byte, check func(req *gateway.Request, verified func())) {
	defer l.catch()
	var req gateway.Request
	reply, err := l.gate.Decode(from, record, &req)
	switch {
	case err != nil || req.Call.Prog != rpc.ProgNSM && req.Call.Prog != rpc.ProgRquota && reply == nil:
		return
	case reply != nil:
		from.Reply(reply)
		return
	}
	if req.Mutates && l.monitor.NeedsLogging(l.volume, &req.Request) {
		check(&req, func() { _ = l.gate.Propose(from, &req, record, nil) })
		return
	}
	var e xdr.Encoder
	if l.gate.Read(from, &req, &e) == nil {
		from.Reply(e.Bytes())
	}
}

// datagram is the gateway's view of a UDP call.
type datagram struct {
	conn *net.UDPConn
	from netip.AddrPort
}

// Reply implements gateway.Conn.
func (d *datagram) Reply(record []byte) {
	_, _ = d.conn.WriteToUDPAddrPort(record, d.from) // the client retransmits
}

// RemoteAddr implements gateway.Conn.
func (d *datagram) RemoteAddr() netip.AddrPort { return d.from }

// Call implements gateway.Conn. It always fails, because UDP has no back channel.
func (d *datagram) Call(context.Context, uint32, uint32, uint32, *rpc.Auth, []byte) ([]byte, error) {
	return nil, errors.New("volumeserver: cannot call clients over UDP")
}
