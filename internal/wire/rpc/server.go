package rpc

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/inbound"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/pace"
)

// Defaults of ServerConfig.
const (
	DefaultMaxConns         = 4096
	DefaultMaxInflightBytes = 256 << 20
	DefaultMaxOutputBytes   = 256 << 20
)

// ServerConfig holds the limits of a server. Zero values select the defaults.
type ServerConfig struct {
	// Conn is the configuration of each connection; its Handler receives all calls.
	Conn ConnConfig
	// MaxConns limits the number of open connections. Further connections are reset as soon as they
	// are accepted, unless they can replace an idle connection. Once half of the limit is in use,
	// no address gets more than a quarter.
	MaxConns int
	// Authorized, if set, reports whether an address has any access here. Other addresses are
	// unauthorized and are limited to few connections and small records.
	Authorized func(addr netip.Addr) bool
	// Prepare, if set, is called by a connection's reader before an unauthorized peer is refused
	// for sending a large record. It may block until Authorized can give a more accurate answer.
	Prepare func(c *Conn)
	// MaxInflightBytes limits the bytes of calls being read or handled, across all connections. At
	// the limit, reading pauses. One address gets about half.
	MaxInflightBytes int
	// MaxOutputBytes limits the output queued for slow peers, across all connections. Beyond it,
	// connections whose own queue exceeds ConnConfig.MaxQueued are closed. So is, at any time, a
	// connection whose output takes its address beyond a quarter of the limit.
	MaxOutputBytes int
	// Memory, if set, also limits the connections, calls and replies of this server together with
	// those of others. Group tells this server from those.
	Memory *memory.Plan
	Group  uint32
	// Opened and Closed, if set, are called for each connection, before its first call is read and
	// after its last call is dispatched. Closed receives the reason for the close.
	Opened func(c *Conn)
	Closed func(c *Conn, err error)
	// Log receives accept failures and refusals, and is the default of Conn.Log. If nil,
	// slog.Default is used.
	Log *slog.Logger
}

// Server accepts connections and serves them. It may serve several listeners.
type Server struct {
	cfg    ServerConfig
	shared shared
	gate   *inbound.Gate

	mu                sync.Mutex // guards the fields below
	conns             map[*Conn]struct{}
	hosts             map[netip.Addr]*host
	unauthorizedConns int       // number of connections from unauthorized peers
	lastFullWarning   time.Time // when we last warned about too many connections
	lastIdleScan      time.Time // time of the last search for an idle connection
	refusals          []Refusal
}

// extraConns is the number of connections accepted beyond MaxConns, so that register can choose
// between refusing a connection and replacing an idle connection.
const extraConns = 1024

// NewGate returns an inbound.Gate for a port that serves RPC clients.
func NewGate(name string, conns int, log *slog.Logger) *inbound.Gate {
	return inbound.NewGate(inbound.Limits{Name: name, Conns: conns, ForClients: true}, log)
}

// NewServer creates a server. cfg.Conn.Handler must be set.
func NewServer(cfg ServerConfig) *Server {
	cfg.MaxConns = cmp.Or(cfg.MaxConns, DefaultMaxConns)
	cfg.MaxInflightBytes = cmp.Or(cfg.MaxInflightBytes, DefaultMaxInflightBytes)
	cfg.MaxOutputBytes = cmp.Or(cfg.MaxOutputBytes, DefaultMaxOutputBytes)
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	if cfg.Conn.Log == nil {
		cfg.Conn.Log = cfg.Log
	}
	cfg.Conn.setDefaults()

	server := &Server{cfg: cfg, conns: make(map[*Conn]struct{}), hosts: make(map[netip.Addr]*host)}
	server.gate = NewGate("RPC clients", cfg.MaxConns+extraConns, cfg.Log)

	server.shared.inflight = memory.NewClientPool(cfg.MaxInflightBytes)
	server.shared.plan = cmp.Or(cfg.Memory, &noLimits)
	server.shared.group = cfg.Group
	server.shared.authorized = cfg.Authorized
	server.shared.prepare = cfg.Prepare
	server.shared.maxOutputBytes = int64(cfg.MaxOutputBytes)
	return server
}

// Serve accepts connections from listener until ctx is canceled. It then closes listener and the
// connections accepted from it, waits for their goroutines and returns nil. It returns an error if
// listener fails permanently.
func (s *Server) Serve(ctx context.Context, listener net.Listener) error {
	return s.gate.Serve(ctx, listener, s.ServeConn)
}

// admit wraps an accepted connection in a Conn, or closes it and returns nil.
func (s *Server) admit(netConn net.Conn, turnstile *pace.Turnstile) *Conn {
	if err := Tune(netConn); err != nil {
		_ = netConn.Close() // the peer is already gone
		return nil
	}

	conn := newConn(netConn, s.cfg.Conn, &s.shared)
	conn.turnstile = turnstile
	conn.resetOnExit()
	limit, replaced, ok := s.register(conn)
	if replaced != nil {
		replaced.Reset()
	}
	if ok {
		return conn
	}

	// register names no limit for an unauthorized peer, whose refusal is not reported.
	if limit != "" {
		s.mu.Lock()
		complain := s.recordRefusalLocked(limit, conn.remote.Addr())
		s.mu.Unlock()
		if complain {
			s.cfg.Log.Warn("too many connections from NFS clients: "+
				"refusing new connections (see `limits.connections` in the node's configuration file)",
				"limit", s.cfg.MaxConns, "what", string(limit), "peer", conn.peer())
		}
	}
	conn.Reset()
	return nil
}

// ServeConn serves a connection that was accepted elsewhere, until the connection closes or ctx is
// canceled. The connection counts toward the server's limits and is reset if there are too many.
// netConn need not be a socket, but should still have TCP addresses. If it has a SetLinger method,
// that method determines whether the peer sees a reset or a graceful close, as on a socket.
// Calls are read only as fast as the pace.Turnstile of ctx allows.
func (s *Server) ServeConn(ctx context.Context, netConn net.Conn) {
	conn := s.admit(netConn, pace.TurnstileFrom(ctx))
	if conn == nil {
		return
	}
	stop := context.AfterFunc(ctx, func() {
		// All connections of a listener get here at the same time.
		conn.markEnded(ErrClosed)
		conn.passTurnstile(pace.ConnCost)
		conn.closeSocket()
	})
	defer stop()

	if s.cfg.Opened != nil {
		s.cfg.Opened(conn)
	}
	err := conn.Run()

	s.mu.Lock()
	s.unregisterLocked(conn)
	s.mu.Unlock()
	if s.cfg.Closed != nil {
		s.cfg.Closed(conn, err)
	}
}

// Conns returns the connections that are open.
func (s *Server) Conns() []*Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.conns))
}

// AbandonConns ends all currently open connections, so that none of their further calls is handled
// or answered. New connections are still accepted.
//
// Closing thousands of sockets can take seconds, so that is left to closeSockets, which the caller
// must call. If reset is true, the peers then see a reset.
func (s *Server) AbandonConns(reset bool) (closeSockets func()) {
	conns := s.Conns()
	for _, conn := range conns {
		if reset {
			conn.ResetOnClose()
		}
		conn.markEnded(ErrClosed)
	}

	return func() {
		for _, conn := range conns {
			conn.turnstile.PassConn()
			conn.closeSocket()
		}
	}
}
