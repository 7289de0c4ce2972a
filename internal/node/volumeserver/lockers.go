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

// lockers holds the RPC programs with which NFSv3 clients lock files.
type lockers struct {
	manager *nlm.Program
	monitor *nlm.Monitor
}

func lockersAmong(programs []volume.Program) (l lockers) {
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

// callLockers performs the leader's background work for NFSv3 locks until ctx is done. It calls
// clients back and receives their restart notifications over UDP.
func (s *Server) callLockers(ctx context.Context) {
	work := tasks{s: s}
	defer work.Wait()
	s.activity.begin()
	cfg := nlm.CallerConfig{
		Volume: s.volume, Log: s.log,
		Propose: func(command []byte) error {
			return s.gate.Command(volume.EntryCommand, netip.AddrPort{}, volume.CommandPayload(rpc.ProgNLM, nlm.Version, command))
		},
		From: func() []netip.Addr {
			var all []netip.Addr
			for _, m := range s.spec.Load().FloatingMounts() {
				all = append(all, m.Addr.Addr())
			}
			return all
		},
	}
	work.Go(func() { s.listenRestarts(ctx, nlm.NewNotifyVerifier(s.lockers.monitor, cfg)) })
	nlm.NewCaller(s.lockers.manager, cfg).Run(ctx)
}

// listenRestarts serves SM_NOTIFY at the volume's addresses, which may change over time.
func (s *Server) listenRestarts(ctx context.Context, verifier *nlm.NotifyVerifier) {
	var work sync.WaitGroup
	defer work.Wait()
	at := make(map[netip.AddrPort]context.CancelFunc)
	for ctx.Err() == nil {
		moving := s.spec.Load().FloatingMounts()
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
				wait.Go(ctx, &work, func() { s.listenRestartsAt(here, m.Addr, verifier) })
			}
		}
		wait.Pause(ctx, addressesCheck)
	}
	for _, stop := range at {
		stop()
	}
}

// listenRestartsAt serves SM_NOTIFY at one address. Clients send it only over UDP.
func (s *Server) listenRestartsAt(ctx context.Context, at netip.AddrPort, verifier *nlm.NotifyVerifier) {
	setting := "the NFSv3 status monitor at " + at.String()
	defer s.problems.Forget(setting)
	for ctx.Err() == nil {
		conn, err := portmap.ListenUDP(ctx, at)
		if err == nil {
			s.problems.Forget(setting)
			err = s.serveRestarts(ctx, conn, verifier)
		}
		if ctx.Err() == nil {
			s.problems.Note(api.FaultNotInEffect, setting, err)
		}
		wait.Pause(ctx, time.Second) // the previous leader may be a process on this machine
	}
}

// serveRestarts serves UDP calls until ctx is done, and then closes conn.
func (s *Server) serveRestarts(ctx context.Context, conn *net.UDPConn, verifier *nlm.NotifyVerifier) error {
	var questions sync.WaitGroup
	defer questions.Wait()
	return inbound.ServeDatagrams(ctx, conn, maxNotice, func(d inbound.Datagram) {
		from := &datagram{conn: conn, from: netip.AddrPortFrom(d.From.Addr().Unmap(), d.From.Port())}
		s.serveRestart(from, slices.Clone(d.Data), func(req *gateway.Request, verified func()) {
			wait.Go(ctx, &questions, func() { verifier.Check(ctx, &req.Request, verified) })
		})
	})
}

// serveRestart answers one call. If it cannot be answered now, the client retransmits it. check
// calls its callback unless the notification is forged.
func (s *Server) serveRestart(from *datagram, record []byte, check func(req *gateway.Request, verified func())) {
	defer s.catch()
	var req gateway.Request
	reply, err := s.gate.Decode(from, record, &req)
	switch {
	case err != nil || req.Call.Prog != rpc.ProgNSM && reply == nil:
		return
	case reply != nil:
		from.Reply(reply)
		return
	}
	if req.Mutates && s.lockers.monitor.NeedsLogging(s.volume, &req.Request) {
		check(&req, func() { _ = s.gate.Propose(from, &req, record, nil) })
		return
	}
	var e xdr.Encoder
	if s.gate.Read(from, &req, &e) == nil {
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
