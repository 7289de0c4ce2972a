package rpc

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"holdfast/internal/base/inbound"
)

// Defaults of ServerConfig.
const (
	DefaultMaxConns         = 4096
	DefaultMaxInflightBytes = 256 << 20
	DefaultMaxOutputBytes   = 256 << 20
)

// ServerConfig are the limits of a server. Zero values stand for the defaults.
type ServerConfig struct {
	// Conn is the configuration of each connection; its Handler receives all calls.
	Conn ConnConfig
	// MaxConns is how many connections may be open; further ones are reset as soon as they are
	// accepted, unless one that is idle can make room. Once half of them are open, no address gets
	// more than a quarter.
	MaxConns int
	// Entitled, if set, reports whether an address has any business here. Others are strangers, who
	// get few connections and small records.
	Entitled func(addr netip.Addr) bool
	// Prepare, if set, is called by a connection's reader before a stranger is refused because of
	// the size of a record. It may wait until Entitled knows better.
	Prepare func(c *Conn)
	// MaxInflightBytes bounds the calls being read or with the handler, of all connections
	// together; beyond it nothing more is read.
	MaxInflightBytes int
	// MaxOutputBytes is how much output of all connections may wait for slow peers; beyond it the
	// connections whose own queue exceeds ConnConfig.MaxQueued are closed.
	MaxOutputBytes int
	// Opened and Closed, if set, are called for each connection, before its first call is read and
	// after its last one was handed over. Closed gets the reason of the end.
	Opened func(c *Conn)
	Closed func(c *Conn, err error)
	// Log receives accept failures; nil: slog.Default.
	Log *slog.Logger
}

// Server accepts connections and serves them. It may serve several listeners.
type Server struct {
	cfg    ServerConfig
	shared shared
	gate   *inbound.Gate

	mu        sync.Mutex // guards the fields below
	conns     map[*Conn]struct{}
	hosts     map[netip.Addr]*host
	strangers int       // connections of strangers
	full      time.Time // when we last complained about too many connections
	looked    time.Time // when an idle connection was looked for
	refused   []Refused
}

// undecidedConns is how many connections beyond MaxConns are accepted, so that enter can choose
// between refusing one and replacing an idle one.
const undecidedConns = 1024

// NewGate returns the gate of a port for RPC clients, whose connections pass the turnstile.
func NewGate(name string, conns int, log *slog.Logger) *inbound.Gate {
	return inbound.NewGate(inbound.Limits{Name: name, Conns: conns, Clients: true, Screen: func(net.Conn) bool { crowd.pass(); return true }}, log)
}

// NewServer makes a server. cfg.Conn.Handler must be set.
func NewServer(cfg ServerConfig) *Server {
	setDefault(&cfg.MaxConns, DefaultMaxConns)
	setDefault(&cfg.MaxInflightBytes, DefaultMaxInflightBytes)
	setDefault(&cfg.MaxOutputBytes, DefaultMaxOutputBytes)
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	if cfg.Conn.Log == nil {
		cfg.Conn.Log = cfg.Log
	}
	cfg.Conn.setDefaults()
	s := &Server{cfg: cfg, conns: make(map[*Conn]struct{}), hosts: make(map[netip.Addr]*host)}
	s.gate = NewGate("RPC clients", cfg.MaxConns+undecidedConns, cfg.Log)
	// A record must fit, or its connection would wait for ever.
	s.shared.budget = newBudget(max(cfg.MaxInflightBytes, cfg.Conn.MaxRecord), cfg.Conn.MaxRecord)
	s.shared.entitled, s.shared.prepare = cfg.Entitled, cfg.Prepare
	s.shared.maxOutput = int64(cfg.MaxOutputBytes)
	return s
}

// Serve accepts connections from ln until ctx ends, then closes ln and the connections that came
// from it, waits for their goroutines and returns nil. It returns an error if ln failed for good.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	return s.gate.Serve(ctx, ln, s.ServeConn)
}

// admit makes a Conn of an accepted connection, or closes it and returns nil.
func (s *Server) admit(nc net.Conn) *Conn {
	if err := Tune(nc); err != nil {
		_ = nc.Close() // the peer is gone already
		return nil
	}
	c := newConn(nc, s.cfg.Conn, &s.shared)
	c.vanishOnExit()
	limit, replaced, ok := s.enter(c)
	if replaced != nil {
		replaced.Reset()
	}
	if ok {
		return c
	}
	if limit != "" {
		s.mu.Lock()
		complain := s.refuseLocked(limit, c.remote.Addr())
		s.mu.Unlock()
		if complain {
			s.cfg.Log.Warn("too many connections of NFS clients: refusing new ones (`limits.connections` in the node's file)", "limit", s.cfg.MaxConns, "what", string(limit), "peer", c.peer())
		}
	}
	c.Reset()
	return nil
}

// ServeConn serves one connection that was accepted elsewhere until it ends, or ctx does. It counts
// among the server's connections, and like those it is reset where there are too many. nc need not
// be a socket: then its addresses should be TCP's still, and if it has a method SetLinger that
// decides, as a socket's does, whether the peer sees a reset or an orderly end.
func (s *Server) ServeConn(ctx context.Context, nc net.Conn) {
	c := s.admit(nc)
	if c == nil {
		return
	}
	stop := context.AfterFunc(ctx, c.Close)
	defer stop()
	if s.cfg.Opened != nil {
		s.cfg.Opened(c)
	}
	err := c.Run()
	s.mu.Lock()
	s.leaveLocked(c)
	s.mu.Unlock()
	if s.cfg.Closed != nil {
		s.cfg.Closed(c, err)
	}
}

// Conns returns the connections that are open.
func (s *Server) Conns() []*Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make([]*Conn, 0, len(s.conns))
	for c := range s.conns {
		all = append(all, c)
	}
	return all
}

// CloseConns ends all connections that are open now; with reset their peers see a reset. New ones
// are accepted as before.
func (s *Server) CloseConns(reset bool) {
	for _, c := range s.Conns() {
		if reset {
			c.Reset()
		} else {
			c.Close()
		}
	}
}
