package volumeserver

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/server/keyring"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

const (
	// expiryWarning is the longest time before its expiry at which a certificate raises an alert.
	expiryWarning = 30 * 24 * time.Hour
	// maxIssued limits the certificates that are kept for the addresses at which clients connect.
	maxIssued = 64
)

// transportSecurity provides TLS for the connections of clients (RFC 9289). A session ends at the
// leader, even if another node or a balancer has forwarded the connection.
type transportSecurity struct {
	environment
	access  *access
	keyring *keyring.Ring
	server  *rpc.Server

	mu                sync.Mutex // guards the fields below
	settings          *cluster.Settings
	keys              cluster.Keys
	names             []string
	lastRevokedSerial string           // the certificate that was revoked last, as of the last check of the connections
	trustedCAs        string           // cluster.State.TrustedCAs, from which the authorities for NFS derive
	issuer            string           // see issuerLocked
	adminCert         *tls.Certificate // the administrator's, or nil
	clientCAs         *x509.CertPool   // nil until it is needed
	issuedCerts       map[netip.Addr]*tls.Certificate
}

// configure applies a volume's certificates to new connections, and closes the connections of
// clients that are no longer trusted.
func (t *transportSecurity) configure(settings *cluster.Settings) {
	vol := &cluster.Volume{Spec: settings.Spec, Keys: settings.Keys}
	names := keyring.Names(&vol.Spec)
	state := t.host.State()
	trustedCAs := state.TrustedCAs()

	// The last revoked serial number stands for the whole list: it changes with each revocation.
	var revoked string
	for _, revocation := range state.Revoked {
		if revocation.Serial != "" {
			revoked = revocation.Serial
		}
	}
	if carried := settings.Revoked; len(carried) > 0 {
		revoked += " " + carried[len(carried)-1].Serial
	}

	t.mu.Lock()
	rotated := t.trustedCAs != "" && t.trustedCAs != trustedCAs
	t.trustedCAs = trustedCAs
	if rotated || !slices.Equal(names, t.names) {
		t.names = names
		t.issuedCerts = nil // those certificates have the old names or the old authority
	}
	// The key cannot be opened while this node waits to be readmitted.
	unreadable := t.adminCert == nil && vol.Keys.Certificate.Public != ""
	if unreadable || !slices.Equal(t.keys.Certificate.Sealed, vol.Keys.Certificate.Sealed) {
		var err error
		t.adminCert, err = t.keyring.Certificate(vol)
		t.problems.SetResult(api.FaultNotInEffect, "the TLS certificate", err)
	}

	var issuer string
	if vol.Spec.MentionsTLS() {
		issuer = t.issuerLocked()
	}
	reissued := t.issuer != "" && issuer != "" && t.issuer != issuer
	t.issuer = issuer

	recheck := rotated || t.keys.ClientCA != vol.Keys.ClientCA || revoked != t.lastRevokedSerial
	t.keys = vol.Keys
	t.settings = settings
	t.lastRevokedSerial = revoked
	if recheck {
		t.clientCAs = nil // verify loads the authorities again
	}
	t.mu.Unlock()

	if reissued {
		for _, conn := range t.server.Conns() {
			if conn.TLS() != nil {
				t.access.credentials.withdraw(conn.RemoteAddr().Addr(), remedyTrust)
			}
		}
	}
	if recheck {
		t.work.Go(func() {
			t.closeUntrusted()
			// A handshake may have been under way.
			wait.Pause(t.ctx, rpc.DefaultReadTimeout)
			t.closeUntrusted()
		})
	}
}

// issuerLocked identifies what clients must trust to accept the volume's certificate: the issuer of
// the last one in its chain. It returns the previous result if that is unknown.
func (t *transportSecurity) issuerLocked() string {
	if t.adminCert != nil {
		chain := t.adminCert.Certificate
		if last, err := x509.ParseCertificate(chain[len(chain)-1]); err == nil {
			return string(last.RawIssuer)
		}
	}
	if authorities, err := t.keyring.Authorities(); err == nil {
		return keyring.Authorities{authorities.ForServers()}.PEM()
	}
	return t.issuer
}

// revision returns the Keys.Revision in effect. Server.useSettings applies the keytab first.
func (t *transportSecurity) revision() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.keys.Revision
}

// clientChain returns the certificates that a connection's client has presented, if any.
func clientChain(conn *rpc.Conn) []*x509.Certificate {
	if session := conn.TLS(); session != nil {
		return session.PeerCertificates
	}
	return nil
}

// closeUntrusted closes the connections whose client certificates are no longer accepted.
func (t *transportSecurity) closeUntrusted() {
	for _, conn := range t.server.Conns() {
		chain := clientChain(conn)
		if len(chain) == 0 || conn.Err() != nil {
			continue
		}

		// A certificate that has merely expired keeps its connection, as with other servers.
		if err := t.verify(chain, connOf(conn).openedAt); err != nil {
			client := conn.RemoteAddr().Addr()
			t.access.credentials.withdraw(client, remedyCertificate)
			t.access.credentials.noteRefusal(client, "its TLS certificate is no longer accepted: "+
				"give it a new one (`holdfast cert add NAME --nfs`)", true /* routine */)
			conn.Fail(fmt.Errorf("the client's certificate is no longer accepted: %w", err))
		}
	}
}

// config implements rpc.ConnConfig.TLS. It returns nil, which refuses TLS, for a client that no
// export can admit.
func (t *transportSecurity) config(conn *rpc.Conn) *tls.Config {
	client := conn.RemoteAddr()
	if !t.access.mayAdmit(client.Addr()) {
		t.access.credentials.noteRefusal(client.Addr(), unlistedReason, false /* routine */)
		t.access.refusals.logUnlisted(t.log, client)
		probe := volume.Request{Client: client, Denial: volume.Denial{Kind: volume.DeniedEntry}}
		t.access.noteDenial(&probe)
		return nil // a handshake costs far more than the client's AUTH_TLS probe
	}

	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: []string{rpc.ALPN},
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return t.certificate(conn.LocalAddr().Addr())
		},
		// ClientCAs would tell clients to hide a wrong certificate, and the log would not show it.
		ClientAuth: tls.RequestClientCert,
		VerifyPeerCertificate: func(raw [][]byte, _ [][]*x509.Certificate) error {
			// A client need not have a certificate. The rules of each export say whether it must.
			chain, err := x509.ParseCertificates(slices.Concat(raw...))
			if err != nil || len(chain) == 0 {
				return err
			}
			if err := t.verify(chain, time.Now()); err != nil {
				return err
			}
			return t.checkRecorded(chain[0])
		},
		// A resumed session would skip the verification of the certificate.
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true,
	}
}

// certificate returns the server's certificate for a client that has connected to an address. That
// may be the address of a node or a balancer. An administrator's certificate takes precedence.
// Otherwise one is issued for each local address and cached. The cache is emptied when it reaches
// maxIssued.
func (t *transportSecurity) certificate(local netip.Addr) (*tls.Certificate, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.adminCert != nil {
		return t.adminCert, nil
	}
	if cert := t.issuedCerts[local]; cert != nil {
		return cert, nil
	}

	authorities, err := t.keyring.Authorities()
	if err != nil {
		return nil, err
	}
	names := t.names
	if !slices.Contains(names, local.String()) {
		names = append(slices.Clip(names), local.String())
	}
	cert, err := authorities.ForServers().ServerCertificate(names)

	if t.issuedCerts == nil || len(t.issuedCerts) >= maxIssued {
		t.issuedCerts = map[netip.Addr]*tls.Certificate{}
	}
	t.issuedCerts[local] = cert
	return cert, err
}

// verify checks a client's chain as of the given time.
func (t *transportSecurity) verify(chain []*x509.Certificate, at time.Time) (err error) {
	t.mu.Lock()
	if t.clientCAs == nil {
		t.clientCAs, err = t.keyring.ClientCAs(&cluster.Volume{Keys: t.keys})
	}
	options := x509.VerifyOptions{
		Roots:         t.clientCAs,
		Intermediates: x509.NewCertPool(),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		CurrentTime:   at,
	}
	settings := t.settings
	t.mu.Unlock()
	if err != nil {
		return err
	}

	for _, cert := range chain[1:] {
		options.Intermediates.AddCert(cert)
	}

	leaf := chain[0]
	_, err = leaf.Verify(options)
	serial := leaf.SerialNumber.Text(16)
	revoked := settings.Revokes(serial) || t.host.State().IsRevoked(0 /* node */, serial)
	if err == nil && revoked {
		err = errors.New("it is revoked")
	}
	if err != nil {
		return fmt.Errorf("the certificate of %.100s, from %.100s: %w", leaf.Subject, leaf.Issuer, err)
	}
	return nil
}

// checkRecorded refuses a certificate that bears the signature of the cluster's own authority, but
// that the cluster has no record of having issued.
func (t *transportSecurity) checkRecorded(cert *x509.Certificate) error {
	authorities, err := t.keyring.Authorities()
	if err != nil {
		return err
	}

	for _, authority := range authorities {
		client, own := authority.ClientOf(cert)
		// This node's cluster state may be too old to have the record.
		recorded := t.host.State().StandingOf(client) == cluster.StandingRecorded ||
			t.inForce.Load().StandingOf(client) == cluster.StandingRecorded
		if own && !recorded {
			return fmt.Errorf("the cluster has no record of the certificate of %.100s; "+
				"issue one with `holdfast cert add --nfs`", cert.Subject)
		}
	}
	return nil
}

// closed logs why a handshake has failed.
func (t *transportSecurity) closed(conn *rpc.Conn, err error) {
	if !errors.Is(err, rpc.ErrHandshake) || t.ctx.Err() != nil {
		return
	}

	showKeys := "`holdfast volume keys show " + t.name + "`"
	t.access.credentials.noteRefusal(conn.RemoteAddr().Addr(), "its TLS handshake fails: check its certificate, "+
		"and that it trusts the volume's ("+showKeys+")", true /* routine */)
	if t.access.refusals.claimLogLine(refusal{addr: conn.RemoteAddr().Addr(), reason: "TLS"}, time.Now()) {
		t.log.Info("a TLS handshake failed: check the client's certificate, and that it trusts the volume's for the "+
			"name that it mounts ("+showKeys+")",
			"client", conn.RemoteAddr(), "err", err)
	}
}

// faults reports the volume's certificate if it is about to expire. It does the same for the one
// that expires first among those of the connected clients.
func (t *transportSecurity) faults() []api.Fault {
	var all []api.Fault
	check := func(cert *x509.Certificate, whose string) {
		// A short-lived certificate would always be within expiryWarning, so it is reported only in
		// the last quarter of its lifetime.
		left := time.Until(cert.NotAfter)
		lifetime := cert.NotAfter.Sub(cert.NotBefore)
		if left > min(expiryWarning, lifetime/4) {
			return
		}

		verb := " expires on "
		if left < 0 {
			verb = " expired on "
		}
		all = append(all, t.fault(api.FaultTLSExpiry, whose+verb+cert.NotAfter.UTC().Format("2006-01-02 15:04 MST")))
	}

	t.mu.Lock()
	own := t.adminCert
	t.mu.Unlock()
	if own != nil {
		check(own.Leaf, "its TLS certificate")
	}

	var first *x509.Certificate
	var client netip.Addr
	for _, conn := range t.server.Conns() {
		chain := clientChain(conn)
		if len(chain) == 0 {
			continue
		}
		if first == nil || chain[0].NotAfter.Before(first.NotAfter) {
			first = chain[0]
			client = conn.RemoteAddr().Addr()
		}
	}
	if first != nil {
		check(first, "the TLS certificate of its client "+client.String())
	}
	return all
}

// Transport tells the gateway how the connection is protected.
func (c *clientConn) Transport() exportfs.Transport {
	session := c.TLS()
	switch {
	case c.tunneled:
		return exportfs.TransportMutualTLS // a token stands in for the certificate
	case session == nil:
		return exportfs.TransportPlain
	case len(session.PeerCertificates) == 0:
		return exportfs.TransportTLS
	}
	return exportfs.TransportMutualTLS
}
