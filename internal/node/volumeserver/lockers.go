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
	// maxNotice is the longest notice of a restart by UDP.
	maxNotice = 4 << 10
	// addressesCheck is how often it is looked whether the volume has other addresses.
	addressesCheck = 10 * time.Second
)

// lockers are the programs by which clients of NFSv3 lock files.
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

// callLockers does what a leader has to do for the locks of NFSv3 besides answering, until ctx
// ends: it calls clients back, and hears by UDP which of them have restarted.
func (s *Server) callLockers(ctx context.Context) {
	work := tasks{s: s}
	defer work.Wait()
	s.heard.begin()
	cfg := nlm.CallerConfig{
		Volume: s.volume, Log: s.log,
		Propose: func(command []byte) error {
			return s.gate.Command(volume.EntryCommand, netip.AddrPort{}, volume.CommandPayload(rpc.ProgNLM, nlm.Version, command))
		},
		From: func() []netip.Addr {
			var all []netip.Addr
			for _, m := range s.spec.Load().Moving() {
				all = append(all, m.Addr.Addr())
			}
			return all
		},
	}
	work.Go(func() { s.hearRestarts(ctx, nlm.NewAlibis(s.lockers.monitor, cfg)) })
	nlm.NewCaller(s.lockers.manager, cfg).Run(ctx)
}

// hearRestarts serves SM_NOTIFY at the volume's addresses, which may change meanwhile.
func (s *Server) hearRestarts(ctx context.Context, alibis *nlm.Alibis) {
	var work sync.WaitGroup
	defer work.Wait()
	at := make(map[netip.AddrPort]context.CancelFunc)
	for ctx.Err() == nil {
		moving := s.spec.Load().Moving()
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
				wait.Go(ctx, &work, func() { s.hearRestartsAt(here, m.Addr, alibis) })
			}
		}
		wait.Pause(ctx, addressesCheck)
	}
	for _, stop := range at {
		stop()
	}
}

// hearRestartsAt serves SM_NOTIFY at one address. Clients send it by UDP only.
func (s *Server) hearRestartsAt(ctx context.Context, at netip.AddrPort, alibis *nlm.Alibis) {
	setting := "the status monitor of NFSv3 at " + at.String()
	defer s.problems.Forget(setting)
	for ctx.Err() == nil {
		conn, err := portmap.ListenUDP(ctx, at)
		if err == nil {
			s.problems.Forget(setting)
			err = s.serveRestarts(ctx, conn, alibis)
		}
		if ctx.Err() == nil {
			s.problems.Note(api.FaultNotInEffect, setting, err)
		}
		wait.Pause(ctx, time.Second) // the last leader may be a process of this machine
	}
}

// serveRestarts serves what comes by UDP until ctx ends, and closes conn.
func (s *Server) serveRestarts(ctx context.Context, conn *net.UDPConn, alibis *nlm.Alibis) error {
	var questions sync.WaitGroup
	defer questions.Wait()
	return inbound.ServeDatagrams(ctx, conn, maxNotice, func(d inbound.Datagram) {
		from := &datagram{conn: conn, from: netip.AddrPortFrom(d.From.Addr().Unmap(), d.From.Port())}
		s.serveRestart(from, slices.Clone(d.Data), func(req *gateway.Request, believed func()) {
			wait.Go(ctx, &questions, func() { alibis.Check(ctx, &req.Request, believed) })
		})
	})
}

// serveRestart answers one call. Where it cannot be answered now, the client sends it again. check
// calls what it is given unless the notice is forged.
func (s *Server) serveRestart(from *datagram, record []byte, check func(req *gateway.Request, believed func())) {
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
	if req.Mutates && s.lockers.monitor.Concerns(s.volume, &req.Request) {
		check(&req, func() { _ = s.gate.Propose(from, &req, record, 0, nil) })
		return
	}
	var e xdr.Encoder
	if s.gate.Read(from, &req, &e) == nil {
		from.Reply(e.Bytes())
	}
}

// datagram is a call by UDP, as the gateway sees it.
type datagram struct {
	conn *net.UDPConn
	from netip.AddrPort
}

// Reply implements gateway.Conn.
func (d *datagram) Reply(record []byte) {
	_, _ = d.conn.WriteToUDPAddrPort(record, d.from) // the client asks again
}

// RemoteAddr implements gateway.Conn.
func (d *datagram) RemoteAddr() netip.AddrPort { return d.from }

// Call implements gateway.Conn: there is no way back.
func (d *datagram) Call(context.Context, uint32, uint32, uint32, *rpc.Auth, []byte) ([]byte, error) {
	return nil, errors.New("volumeserver: clients cannot be called by datagrams")
}
