package web

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/internal/network/identity"
)

// maxCached bounds the cached certificates. There is one for each local address in use.
const maxCached = 256

// Certificates chooses the certificate for each connection. It is safe for concurrent use.
type Certificates struct {
	// Names lists the node's host names and addresses, starting with the one to use in links.
	Names []string
	// Sign issues a certificate from the cluster's authority.
	Sign func(names []string) (*tls.Certificate, error)
	// Signer, if set, returns the generation of the authority that Sign would use.
	Signer func() uint64
	// File and KeyFile, if set, hold the administrator's own certificate and its key.
	File, KeyFile string

	mu          sync.Mutex
	adminCert   *tls.Certificate
	signedCerts map[string]*tls.Certificate // by first name
	signedBy    uint64                      // what Signer returned for them
}

// Reload reads the administrator's certificate, and returns an error if it cannot be used. The page
// then keeps the last good one or else uses the cluster's, so that it stays available.
func (c *Certificates) Reload() error {
	if c.File == "" {
		return nil
	}
	cert, err := tls.LoadX509KeyPair(c.File, c.KeyFile)
	if err != nil {
		return fmt.Errorf("read %s and %s: %w", c.File, c.KeyFile, err)
	}

	c.mu.Lock()
	c.adminCert = &cert
	c.mu.Unlock()

	if end := cert.Leaf.NotAfter; time.Now().After(end) {
		return fmt.Errorf("%s expired on %s", c.File, end.Format(time.DateOnly))
	}
	return nil
}

// Host returns the name by which browsers should reach the node.
func (c *Certificates) Host() string {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.adminCert == nil {
		return c.Names[0]
	}
	leaf := c.adminCert.Leaf

	// A certificate that the nodes share also names the others, so look for this node first.
	for _, name := range c.Names {
		ip, err := netip.ParseAddr(name)
		loopback := err == nil && ip.IsLoopback()
		if loopback || name == "localhost" {
			continue
		}

		if leaf.VerifyHostname(name) == nil {
			return name
		}
		qualifiesName := func(full string) bool { return strings.HasPrefix(full, name+".") }
		if i := slices.IndexFunc(leaf.DNSNames, qualifiesName); i >= 0 {
			return leaf.DNSNames[i]
		}
	}

	// The certificate has none of this node's names, so any name that it is valid for will do.
	noWildcard := func(name string) bool { return !strings.Contains(name, "*") }
	if i := slices.IndexFunc(leaf.DNSNames, noWildcard); i >= 0 {
		return leaf.DNSNames[i]
	}
	return c.Names[0]
}

// For returns the certificate for a browser that asks for host, which may be empty, at the local IP
// address ip. An address that is not among the node's names may float, so it gets a certificate of
// its own, which is the same on every node.
func (c *Certificates) For(host, ip string) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.adminCert != nil {
		return c.adminCert, nil
	}

	if c.Signer != nil {
		if signer := c.Signer(); signer != c.signedBy {
			c.signedBy = signer
			c.signedCerts = nil
		}
	}

	names := c.Names
	asksForNode := slices.Contains(names, host) || slices.Contains(names, ip)
	if !asksForNode {
		names = []string{ip}
	}
	// A certificate is valid for twice identity.WebPeriod, and is replaced when half of that is
	// left.
	if cert := c.signedCerts[names[0]]; cert != nil && time.Until(cert.Leaf.NotAfter) > identity.WebPeriod {
		return cert, nil
	}

	cert, err := c.Sign(names)
	if err != nil {
		return nil, err
	}
	if c.signedCerts == nil || len(c.signedCerts) >= maxCached {
		c.signedCerts = map[string]*tls.Certificate{}
	}
	c.signedCerts[names[0]] = cert
	return cert, nil
}

// forHello implements tls.Config.GetCertificate.
func (c *Certificates) forHello(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	local := hello.Conn.LocalAddr().(*net.TCPAddr).AddrPort()
	ip := local.Addr().Unmap().WithZone("")
	return c.For(strings.ToLower(hello.ServerName), ip.String())
}
