package portmap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"holdfast/internal/base/inbound"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/network/address"
	"holdfast/internal/wire/rpc"
)

// DefaultPort is the port that clients query.
const DefaultPort = 111

const (
	// checkEvery is how often the services are registered again, because rpcbind forgets them when
	// it restarts. retryEvery is the retry interval after a failure.
	checkEvery = 10 * time.Second
	retryEvery = time.Second
	// maxConns limits the connections across all addresses, and connLifetime limits the duration of
	// each. A client normally sends one query and disconnects.
	maxConns     = 256
	connLifetime = 30 * time.Second
	// maxRecordBytes is the maximum size of a TCP request, and maxInflight is the number of
	// requests read ahead per connection.
	maxRecordBytes = 4 << 10
	maxInflight    = 4
	// inflightBytes limits the request bytes across all connections.
	inflightBytes = 1 << 20
)

// Service is one version of an RPC program, served over TCP or UDP.
type Service struct {
	Prog, Vers uint32
	Port       uint16
	UDP        bool
}

func (s *Service) proto() uint32 {
	if s.UDP {
		return protoUDP
	}
	return protoTCP
}

// NFS returns the services of a volume: NFSv3, NFSv4, quotas and the NFSv3 lock manager and status
// monitor on one port, and MOUNT v3 on the same or another port. All but NFS and NFSACL are also
// served over UDP.
func NFS(nfs, mount uint16) []Service {
	return []Service{
		{Prog: rpc.ProgNFS, Vers: 3, Port: nfs},
		{Prog: rpc.ProgNFS, Vers: 4, Port: nfs},
		{Prog: rpc.ProgNFSACL, Vers: 3, Port: nfs},
		{Prog: rpc.ProgMount, Vers: 3, Port: mount},
		{Prog: rpc.ProgMount, Vers: 3, Port: mount, UDP: true},
		{Prog: rpc.ProgNLM, Vers: 4, Port: nfs},
		{Prog: rpc.ProgNLM, Vers: 4, Port: nfs, UDP: true},
		{Prog: rpc.ProgNSM, Vers: 1, Port: nfs},
		{Prog: rpc.ProgNSM, Vers: 1, Port: nfs, UDP: true},
		{Prog: rpc.ProgRquota, Vers: 1, Port: nfs},
		{Prog: rpc.ProgRquota, Vers: 1, Port: nfs, UDP: true},
		{Prog: rpc.ProgRquota, Vers: 2, Port: nfs},
		{Prog: rpc.ProgRquota, Vers: 2, Port: nfs, UDP: true},
	}
}

// Mapping lists the services on one address of this node.
type Mapping struct {
	// Addr is a local address, which need not be assigned to an interface yet. An unspecified
	// address means all addresses of this node, and the IPv6 unspecified address also covers IPv4.
	Addr     netip.Addr
	Services []Service
}

// Config configures a Server. A node uses the zero value.
type Config struct {
	// Port is the port to listen on. If zero, DefaultPort is used.
	Port uint16
	// Socket is the path of rpcbind's Unix socket, through which the services are registered if
	// Port is in use. If empty, DefaultSocket is used.
	Socket string
	// Log receives errors. If nil, slog.Default is used.
	Log *slog.Logger
}

// Server answers port mapper queries on a set of addresses, which changes as the node gains and
// loses leadership of volumes. It is safe for concurrent use.
type Server struct {
	cfg Config
	log *slog.Logger
	rpc *rpc.Server

	changed chan struct{} // signaled by Set

	mu            sync.Mutex
	mappings      map[netip.Addr][]Service
	status        map[netip.Addr]error // never modified, only replaced
	occupiedProgs []uint32

	// Owned by Run.
	endpoints map[netip.Addr]*endpoint
	registrar registrar
	failing   map[string]bool // failures that were logged and have not cleared yet
}

// endpoint is an address on which the Server listens.
type endpoint struct {
	stop func()
	work sync.WaitGroup
}

// New creates a Server, which answers queries while Run is running.
func New(cfg Config) *Server {
	cfg.Port = cmp.Or(cfg.Port, DefaultPort)
	cfg.Socket = cmp.Or(cfg.Socket, DefaultSocket)
	cfg.Log = cmp.Or(cfg.Log, slog.Default())

	server := &Server{
		cfg:       cfg,
		log:       cfg.Log,
		changed:   make(chan struct{}, 1),
		endpoints: make(map[netip.Addr]*endpoint),
		registrar: registrar{socket: cfg.Socket, port: cfg.Port, registered: make(map[registration]uint16)},
		failing:   make(map[string]bool),
	}

	server.rpc = rpc.NewServer(rpc.ServerConfig{
		Conn: rpc.ConnConfig{
			MaxRecord:   maxRecordBytes,
			MaxInflight: maxInflight,
			Handler:     server,
			Log:         cfg.Log,
		},
		MaxConns:         maxConns,
		MaxInflightBytes: inflightBytes,
		MaxOutputBytes:   inflightBytes,
		Log:              cfg.Log,
		Opened:           func(c *rpc.Conn) { c.SetValue(time.AfterFunc(connLifetime, c.Close)) },
		Closed:           func(c *rpc.Conn, _ error) { c.Value().(*time.Timer).Stop() },
	})
	return server
}

// Set replaces the mappings and returns immediately. The change takes effect immediately for
// existing addresses, and for a new address as soon as its port can be bound.
func (s *Server) Set(mappings []Mapping) {
	byAddr := make(map[netip.Addr][]Service)
	for _, mapping := range mappings {
		ip := mapping.Addr.Unmap().WithZone("")
		if !ip.IsValid() || len(mapping.Services) == 0 {
			continue
		}
		byAddr[ip] = append(byAddr[ip], mapping.Services...)
		if ip == netip.IPv6Unspecified() {
			// This address covers IPv4 too, but each listener serves only one family.
			byAddr[netip.IPv4Unspecified()] = append(byAddr[netip.IPv4Unspecified()], mapping.Services...)
		}
	}

	s.mu.Lock()
	s.mappings = byAddr
	s.mu.Unlock()
	wait.Notify(s.changed)
}

// Status returns, for each address that Run has dealt with, why its queries go unanswered, or nil
// if this Server or rpcbind answers them. The caller must not modify the map.
func (s *Server) Status() map[netip.Addr]error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.status
}

// OccupiedPrograms returns the NFSv3 locking programs that the host already provides, for which
// rpcbind reports the host's ports instead of ours. This happens if the kernel mounts NFSv3 with
// locking or serves NFS. The result applies to all addresses of the machine.
func (s *Server) OccupiedPrograms() []uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.occupiedProgs
}

// Run answers queries until ctx is canceled, then removes its registrations and returns nil.
func (s *Server) Run(ctx context.Context) error {
	for {
		interval := checkEvery
		if !s.reconcile(ctx) {
			interval = retryEvery
		}
		if !wait.AtMost(ctx, interval, s.changed) {
			break
		}
	}

	for _, ep := range s.endpoints {
		ep.close()
	}
	clear(s.endpoints)

	if err := s.registrar.set(context.WithoutCancel(ctx), nil); err != nil {
		s.log.Warn("failed to unregister this node's ports from rpcbind", "err", err)
	}
	return nil
}

// reconcile brings the endpoints and registrations in line with the mappings, and reports whether
// it succeeded for all of them.
func (s *Server) reconcile(ctx context.Context) bool {
	s.mu.Lock()
	mappings := s.mappings // never modified, only replaced
	s.mu.Unlock()

	for ip, ep := range s.endpoints {
		if mappings[ip] == nil || coveredByWildcard(mappings, ip) {
			ep.close()
			delete(s.endpoints, ip)
		}
	}

	listenFailed := false
	status := make(map[netip.Addr]error)
	taken := make(map[netip.Addr][]Service) // the addresses on which another program has the port
	for _, ip := range slices.SortedFunc(maps.Keys(mappings), netip.Addr.Compare) {
		if coveredByWildcard(mappings, ip) {
			// The wildcard sorts first, so it has been dealt with.
			status[ip] = status[unspecified(ip)]
			if taken[unspecified(ip)] != nil {
				taken[ip] = mappings[ip]
			}
			continue
		}

		var err error
		if s.endpoints[ip] == nil {
			err = s.open(ctx, ip)
		}
		if errors.Is(err, syscall.EADDRINUSE) {
			taken[ip] = mappings[ip]
			continue
		}
		if err != nil {
			listenFailed = true
			err = fmt.Errorf("listen for port mapper queries: %w", err)
		}
		status[ip] = err
		s.logTransition(ip.String(), err)
	}

	// Where the port is taken, the program that has it must answer for this node.
	err := s.registrar.set(ctx, taken)
	if err != nil {
		err = fmt.Errorf("port %d is in use, and the services cannot be registered with the program that has it: %w",
			s.cfg.Port, err)
	}
	if ctx.Err() == nil {
		s.logTransition("rpcbind", err)
	}
	for ip := range taken {
		status[ip] = err
	}

	s.mu.Lock()
	s.status = status
	s.occupiedProgs = s.registrar.occupiedProgs
	s.mu.Unlock()
	return !listenFailed && err == nil
}

// unspecified returns the unspecified address of ip's family.
func unspecified(ip netip.Addr) netip.Addr {
	if ip.Is6() {
		return netip.IPv6Unspecified()
	}
	return netip.IPv4Unspecified()
}

// coveredByWildcard reports whether queries for an address arrive at the listener on the
// unspecified address.
func coveredByWildcard(mappings map[netip.Addr][]Service, ip netip.Addr) bool {
	return !ip.IsUnspecified() && mappings[unspecified(ip)] != nil
}

// logTransition logs when an error first occurs and when it clears. subject is the address that err
// is about, or "rpcbind".
func (s *Server) logTransition(subject string, err error) {
	switch {
	case err != nil && !s.failing[subject]:
		s.log.Warn("port mapper queries from NFSv3 clients are not being answered", "address", subject, "err", err)
	case err == nil && s.failing[subject]:
		s.log.Info("port mapper queries from NFSv3 clients are being answered again", "address", subject)
	}
	s.failing[subject] = err != nil
}

// open starts listening on an address.
func (s *Server) open(ctx context.Context, ip netip.Addr) error {
	addr := netip.AddrPortFrom(ip, s.cfg.Port)
	listenConfig := net.ListenConfig{Control: address.ReuseAddr}
	listener, err := platform.From(ctx).Listen(ctx, family("tcp", ip), addr.String(), listenConfig)
	if err != nil {
		return err
	}
	address.ProtectNewConns(listener)
	conn, err := ListenUDP(ctx, addr)
	if err != nil {
		return errors.Join(err, listener.Close())
	}

	ctx, cancel := context.WithCancel(ctx)
	opened := &endpoint{stop: cancel}
	opened.work.Go(func() {
		if err := s.rpc.Serve(ctx, listener); err != nil {
			s.log.Error("stopped answering port mapper queries over TCP", "address", addr, "err", err)
		}
	})
	opened.work.Go(func() {
		handle := func(datagram inbound.Datagram) { s.answerUDP(conn, ip, datagram) }
		if err := inbound.ServeDatagrams(ctx, conn, maxDatagramBytes, handle); err != nil {
			s.log.Error("stopped answering port mapper queries over UDP", "address", addr, "err", err)
		}
	})

	s.endpoints[ip] = opened
	return nil
}

func (ep *endpoint) close() {
	ep.stop()
	ep.work.Wait()
}

// Handle answers a TCP request.
func (s *Server) Handle(c *rpc.Conn, rec rpc.Record) {
	defer rec.Done()

	local := c.LocalAddr().Addr()
	reply, err := answer(&request{record: rec.Bytes(), local: local, proto: protoTCP, entries: s.entries(local)})
	if err != nil {
		c.Fail(err)
		return
	}
	if reply != nil {
		_ = c.Send(reply) // an error means that the connection is closed, which is reported elsewhere
	}
}

// entries returns the services on an address of this node, including the port mapper.
func (s *Server) entries(local netip.Addr) []entry {
	s.mu.Lock()
	services, ok := s.mappings[local]
	if !ok {
		services = s.mappings[unspecified(local)]
	}
	s.mu.Unlock()

	const ownEntries = 6 // three versions on two transports
	entries := make([]entry, 0, len(services)+ownEntries)
	for _, service := range services {
		entries = append(entries, entry{
			prog:  service.Prog,
			vers:  service.Vers,
			proto: service.proto(),
			port:  service.Port,
		})
	}

	for _, proto := range []uint32{protoTCP, protoUDP} {
		for vers := uint32(versPortmap); vers <= versRPCBind4; vers++ {
			if vers == versPortmap && local.Is6() {
				continue // version 2 knows only IPv4
			}
			entries = append(entries, entry{prog: rpc.ProgPortmap, vers: vers, proto: proto, port: s.cfg.Port})
		}
	}
	return entries
}
