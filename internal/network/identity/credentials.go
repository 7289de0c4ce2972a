package identity

import (
	"crypto"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

// Reasons for refusing a certificate, for use with errors.Is.
var (
	ErrForeign   = errors.New("the certificate does not belong to this cluster")
	ErrExpired   = errors.New("the certificate has expired")
	ErrWrongNode = errors.New("the certificate belongs to another node")
	ErrNotNode   = errors.New("the certificate does not belong to a node")
	ErrRevoked   = errors.New("the certificate is revoked")
	ErrProtocol  = errors.New("unsupported protocol")
)

// Access specifies which peers may use a protocol.
type Access int

// Access levels. With Anyone, the peer is not asked for a certificate.
const (
	Nobody Access = iota
	Nodes
	Members // nodes and administrators
	Anyone
)

// Credentials holds the certificate and key that prove our identity, and the CAs that verify peers.
// They can be replaced while connections are being made.
type Credentials struct {
	// Revoked, if not nil, is called for the peer in every handshake. Set it before the first
	// connection.
	Revoked func(Peer) bool
	// Now returns the time against which certificates are checked. If nil, time.Now is used. Set it
	// before the first connection.
	Now func() time.Time

	state atomic.Pointer[credentials]
}

type credentials struct {
	self Peer
	cert tls.Certificate
	// chain is cert followed by the CA certificates. It is sent to joining nodes, which know only
	// the hash of the CA.
	chain tls.Certificate
	roots *x509.CertPool

	// next and former belong to other generations, and may be nil; see Credentials.Replace.
	next, former *credentials
}

// NewCredentials returns the credentials for a certificate and its key. caPEM is a bundle of the
// CAs trusted to issue peer certificates.
func NewCredentials(certPEM []byte, key crypto.Signer, caPEM []byte) (*Credentials, error) {
	state, err := newState(certPEM, key, caPEM)
	if err != nil {
		return nil, err
	}

	c := &Credentials{}
	c.state.Store(state)
	return c, nil
}

// newState parses a certificate and a CA bundle, and checks that they and the key belong together.
func newState(certPEM []byte, key crypto.Signer, caPEM []byte) (*credentials, error) {
	leaf, err := ParseCertificate(certPEM)
	if err != nil {
		return nil, fmt.Errorf("the certificate: %w", err)
	}
	if !samePublicKey(leaf.PublicKey, key.Public()) {
		return nil, errors.New("the key does not match the certificate")
	}

	self, err := PeerOfCertificate(leaf)
	if err != nil {
		return nil, err
	}
	authorities, err := ParseCertificates(caPEM)
	if err != nil {
		return nil, fmt.Errorf("the CA's certificate: %w", err)
	}

	state := &credentials{self: self, roots: x509.NewCertPool()}
	state.cert = tls.Certificate{Certificate: [][]byte{leaf.Raw}, PrivateKey: key, Leaf: leaf}

	// Joining nodes know only the hash of the CA, so the chain sent to them includes the CAs.
	state.chain = state.cert
	state.chain.Certificate = slices.Clone(state.cert.Certificate)

	for _, ca := range authorities {
		cluster, err := caCluster(ca)
		if err != nil {
			return nil, fmt.Errorf("the CA's certificate: %w", err)
		}
		if cluster != self.Cluster {
			return nil, fmt.Errorf("%w: the CA belongs to cluster %s, but the certificate to cluster %s",
				ErrForeign, cluster, self.Cluster)
		}
		state.roots.AddCert(ca)
		if generationOf(ca.Subject) == self.Generation {
			state.chain.Certificate = append(state.chain.Certificate, ca.Raw)
		}
	}

	if err := verifyChain(leaf, state.roots, x509.ExtKeyUsageAny); err != nil {
		return nil, err
	}
	return state, nil
}

// Self returns the identity that the credentials prove.
func (c *Credentials) Self() Peer { return c.state.Load().self }

// Certificate returns our certificate.
func (c *Credentials) Certificate() *x509.Certificate { return c.state.Load().cert.Leaf }

// Key returns our private key, for requesting a new certificate.
func (c *Credentials) Key() crypto.Signer { return c.state.Load().cert.PrivateKey.(crypto.Signer) }

func (c *Credentials) now() time.Time {
	if c.Now != nil {
		return c.Now()
	}
	return time.Now()
}

// Server returns the TLS configuration for the accepting side. allowed returns the access level for
// a protocol (ALPN) and is called in every handshake.
func (c *Credentials) Server(allowed func(proto string) Access) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			if len(hello.SupportedProtos) == 0 {
				return nil, fmt.Errorf("%w: the client offered no protocol", ErrProtocol)
			}

			for _, proto := range hello.SupportedProtos {
				if access := allowed(proto); access != Nobody {
					return c.server(proto, access, hello.SupportedProtos), nil
				}
			}

			// Select a protocol that the client did not offer, so that the handshake fails with the
			// TLS alert for an unsupported protocol.
			return c.server("holdfast", Nobody, hello.SupportedProtos), nil
		},
	}
}

// server returns the configuration for one handshake, once the protocol has been selected. offers
// is the client's ALPN list.
func (c *Credentials) server(proto string, access Access, offers []string) *tls.Config {
	state := c.state.Load()
	answer := state.answerTo(offers)
	cfg := &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: []string{proto},
		Time:       c.now,
		// A resumed session would skip certificate verification.
		SessionTicketsDisabled: true,
		// Connections either carry bulk data or wait for small messages. Neither benefits from
		// starting with small records.
		DynamicRecordSizingDisabled: true,
		Certificates:                []tls.Certificate{answer.cert},
		ClientAuth:                  tls.RequireAnyClientCert, // verified below
		VerifyConnection: func(handshake tls.ConnectionState) error {
			peer, err := c.verify(state, handshake, x509.ExtKeyUsageClientAuth)
			if err != nil {
				return err
			}

			allowed := peer.Kind == KindNode || access == Members
			if !allowed {
				return fmt.Errorf("%w: it belongs to %v", ErrNotNode, peer)
			}
			return nil
		},
	}

	// This only tells a node that has two certificates which one to present.
	if slices.Contains(offers, offerAsNode) {
		cfg.ClientCAs = answer.roots
	}

	if access == Anyone {
		// A joining node has no certificate to present. It needs the CA's certificate, whose hash
		// it compares with the pin in its token.
		cfg.Certificates = []tls.Certificate{state.chain}
		cfg.ClientAuth = tls.NoClientCert
		cfg.VerifyConnection = nil
	}
	return cfg
}

// Client returns the TLS configuration for connecting to a node with a protocol. Node 0 means any
// node of the cluster.
func (c *Credentials) Client(node uint64, proto string) *tls.Config {
	state := c.state.Load()
	return &tls.Config{
		MinVersion:                  tls.VersionTLS13,
		NextProtos:                  state.offers(proto),
		Time:                        c.now,
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true,
		GetClientCertificate:        state.clientCertificate,
		InsecureSkipVerify:          true, // there are no host names; verified below
		VerifyConnection: func(handshake tls.ConnectionState) error {
			peer, err := c.verify(state, handshake, x509.ExtKeyUsageServerAuth)
			revoked := errors.Is(err, ErrRevoked)
			if err != nil && !revoked {
				return err
			}

			// The wrong peer is reported as such even if its certificate is also revoked.
			switch {
			case peer.Kind != KindNode:
				return fmt.Errorf("%w: it belongs to %v", ErrNotNode, peer)
			case node != 0 && peer.Node != node:
				return fmt.Errorf("%w: reached %v, expected node %d", ErrWrongNode, peer, node)
			case revoked:
				return err
			case handshake.NegotiatedProtocol != proto:
				return fmt.Errorf("%w: %q", ErrProtocol, proto)
			}
			return nil
		},
	}
}

// witnessBit is set in a witness's node number. It equals durable.WitnessBit.
const witnessBit = 1 << 32

// JoinClient returns the TLS configuration for a node that has no certificate yet. It accepts any
// data node whose CA certificate hashes to pin (see Token.Pin). If now is nil, time.Now is used.
func JoinClient(pin [sha256.Size]byte, proto string, now func() time.Time) *tls.Config {
	// These empty credentials only supply the default for now.
	clock := &Credentials{Now: now}
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             []string{proto},
		Time:                   clock.now,
		SessionTicketsDisabled: true,
		InsecureSkipVerify:     true, // verified below
		VerifyConnection: func(handshake tls.ConnectionState) error {
			// The first certificate is the peer's own, so the CA's must come later.
			isPinned := func(cert *x509.Certificate) bool { return Pin(cert) == pin }
			caIndex := slices.IndexFunc(handshake.PeerCertificates, isPinned)
			if caIndex <= 0 {
				return fmt.Errorf("%w: the peer is not in the cluster that issued the token, "+
					"or that cluster has replaced its keys since", ErrForeign)
			}

			roots := x509.NewCertPool()
			roots.AddCert(handshake.PeerCertificates[caIndex])
			peer, err := verify(handshake.PeerCertificates[0], roots, clock.now(), x509.ExtKeyUsageServerAuth)
			if err != nil {
				return err
			}

			if peer.Kind != KindNode {
				return fmt.Errorf("%w: it belongs to %v", ErrNotNode, peer)
			}
			// A witness could redeem the token itself.
			if peer.Node&witnessBit != 0 {
				return fmt.Errorf("%v is a witness, which must not see a token: specify a data node", peer)
			}
			return nil
		},
	}
}

// verify identifies the peer of a handshake, and returns an error unless its certificate is valid
// for usage, belongs to this cluster and is not revoked. The peer is also returned with an error,
// provided that its certificate names one.
func (c *Credentials) verify(
	state *credentials, handshake tls.ConnectionState, usage x509.ExtKeyUsage,
) (Peer, error) {
	if len(handshake.PeerCertificates) == 0 {
		return Peer{}, fmt.Errorf("%w: no certificate was presented", ErrForeign)
	}

	claimed, err := PeerOfCertificate(handshake.PeerCertificates[0])
	if err != nil {
		return claimed, err
	}
	judge, err := state.judgeOf(claimed)
	if err != nil {
		return claimed, err
	}
	peer, err := verify(handshake.PeerCertificates[0], judge.roots, c.now(), usage)
	if err != nil {
		return peer, err
	}

	if self := c.Self(); peer.Cluster != self.Cluster {
		return peer, fmt.Errorf("%w: it belongs to cluster %s", ErrForeign, peer.Cluster)
	}
	if c.Revoked != nil && c.Revoked(peer) {
		return peer, fmt.Errorf(
			"%w: %v was removed from the cluster, or its certificate was withdrawn or never recorded", ErrRevoked, peer)
	}
	return peer, nil
}

// verify returns the peer that a certificate names, and an error unless one of roots has signed the
// certificate for this usage and it has not expired.
func verify(cert *x509.Certificate, roots *x509.CertPool, now time.Time, usage x509.ExtKeyUsage) (Peer, error) {
	peer, err := PeerOfCertificate(cert)
	if err != nil {
		return peer, err
	}
	if err := verifyChain(cert, roots, usage); err != nil {
		return peer, err
	}

	// Accept a certificate that is not valid yet. The CA has already signed it, so either our clock
	// is behind or the signer's clock was ahead. If we refused it, a machine that boots with a dead
	// clock could not reach its cluster, and a machine that renewed its certificate while its clock
	// was ahead would be locked out once the clock is corrected.
	if now.After(cert.NotAfter) {
		return peer, fmt.Errorf(
			"%w: the certificate of %v was valid until %s, and the local time is %s; compare the clocks",
			ErrExpired, peer, cert.NotAfter.Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}
	return peer, nil
}

// verifyChain verifies everything about a certificate except the dates, which verify checks with a
// more helpful error.
func verifyChain(cert *x509.Certificate, roots *x509.CertPool, usage x509.ExtKeyUsage) error {
	// Verifying as of the certificate's own start date takes the clock out of the check.
	options := x509.VerifyOptions{Roots: roots, CurrentTime: cert.NotBefore, KeyUsages: []x509.ExtKeyUsage{usage}}
	_, err := cert.Verify(options)
	var unknown x509.UnknownAuthorityError
	switch {
	case errors.As(err, &unknown):
		return fmt.Errorf("%w: it was signed by another CA", ErrForeign)
	case err != nil:
		return fmt.Errorf("%w: %w", ErrForeign, err)
	}
	return nil
}
