package backend

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/client"
)

const (
	defaultPort = "7423"
	// connectTimeout allows for one lost SYN. lookupTimeout is added when the configured address is
	// dialed, which may need a DNS lookup.
	connectTimeout   = 1500 * time.Millisecond
	lookupTimeout    = 2 * time.Second
	handshakeTimeout = 4 * time.Second
	// A connection ends when the node's machine has acknowledged nothing for deadAfter.
	deadAfter = 4 * time.Second
	// stalledAfter replaces deadAfter in an open tunnel, whose leader may be throttling writes.
	stalledAfter = 30 * time.Second
)

// node is one data node.
type node struct {
	cfg           *Config
	host, address string
	// verifiedAddr is the IP address and port at which the node last proved its identity.
	verifiedAddr atomic.Pointer[string]

	mu    sync.Mutex // guards the fields below
	token string
	roots *x509.CertPool
	api   *client.Client
}

func newNode(cfg *Config, address string) (*node, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		// The address has no port. An IPv6 address may still be in brackets.
		host = strings.Trim(address, "[]")
		port = defaultPort
	}

	_, portErr := strconv.ParseUint(port, 10, 16)
	validHost := host != "" && !strings.ContainsAny(host, "/ ")
	if portErr != nil || !validHost {
		return nil, fmt.Errorf("invalid node %q: write HOST or HOST:PORT", address)
	}
	return &node{cfg: cfg, host: host, address: net.JoinHostPort(host, port)}, nil
}

func (c *Config) token() (string, error) {
	text, err := os.ReadFile(c.TokenFile)
	if err != nil {
		return "", fmt.Errorf("read the token: %w", err)
	}

	if words := strings.Fields(string(text)); len(words) == 1 && strings.HasPrefix(words[0], "holdfast_") {
		return words[0], nil
	}
	return "", fmt.Errorf(
		"%s must hold only the token from `holdfast user add NAME --token --role provisioner --volume %s`",
		c.TokenFile, c.Volume)
}

func (c *Config) roots() (*x509.CertPool, error) {
	text, err := os.ReadFile(c.CAFile)
	if err != nil {
		return nil, fmt.Errorf("read the certificate authority: %w", err)
	}

	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s has no certificate: use identity/ca.crt from a node's data directory", c.CAFile)
	}
	return roots, nil
}

// client returns an API client for the node. It reads the token file at each call, because the
// token may be replaced. If the file is unreadable or invalid, it returns the previous client.
func (n *node) client() (*client.Client, error) {
	token, err := n.cfg.token()

	n.mu.Lock()
	defer n.mu.Unlock()

	if err != nil {
		if n.api != nil {
			return n.api, nil
		}
		return nil, err
	}

	if token != n.token {
		// The connections of the previous client close when they have been idle for a minute.
		n.token = token
		n.api = client.WebVia(n.address, token, n.dial)
	}
	return n.api, nil
}

func (n *node) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.api != nil {
		n.api.Close()
	}
}

// trustedRoots reads the certificate authorities from their file. If that fails, it returns the
// ones that it last read, because a machine that shuts down unmounts the Secret while its claims
// still need the relay.
func (n *node) trustedRoots() (*x509.CertPool, error) {
	roots, err := n.cfg.roots()

	n.mu.Lock()
	defer n.mu.Unlock()
	if err == nil {
		n.roots = roots
	} else if n.roots == nil {
		return nil, err
	}
	return n.roots, nil
}

// dial tries the last known address first, because the failure that calls for a new connection may
// have taken the name server with it.
func (n *node) dial(ctx context.Context) (net.Conn, error) {
	if known := n.verifiedAddr.Load(); known != nil && *known != n.address {
		if conn, err := n.dialAt(ctx, *known, connectTimeout); err == nil {
			return conn, nil
		}
	}
	return n.dialAt(ctx, n.address, lookupTimeout+connectTimeout)
}

// dialAt connects to the node over TLS, and remembers the address at which that has succeeded.
// timeout does not cover the TLS handshake, which has a limit of its own.
func (n *node) dialAt(ctx context.Context, address string, timeout time.Duration) (net.Conn, error) {
	roots, err := n.trustedRoots()
	if err != nil {
		return nil, err
	}

	dialer := net.Dialer{
		Timeout:         timeout,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: deadAfter / 2, Interval: time.Second},
	}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	setUserTimeout(conn, deadAfter)

	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	secured := tls.Client(conn, &tls.Config{
		MinVersion:                  tls.VersionTLS13,
		RootCAs:                     roots,
		ServerName:                  n.host,
		DynamicRecordSizingDisabled: true,
	})
	if err := secured.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, fmt.Errorf("TLS handshake: %w", err)
	}

	n.verifiedAddr.Store(new(conn.RemoteAddr().String()))
	return abruptConn{secured}, nil
}

// setUserTimeout sets TCP_USER_TIMEOUT. That fails only for a socket that is closed.
func setUserTimeout(conn net.Conn, timeout time.Duration) {
	if raw, err := conn.(*net.TCPConn).SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout.Milliseconds()))
		})
	}
}

// abruptConn closes without TLS's notification, which can block for seconds if the node is dead.
type abruptConn struct{ *tls.Conn }

// Close closes the TCP connection directly.
func (c abruptConn) Close() error { return c.NetConn().Close() }
