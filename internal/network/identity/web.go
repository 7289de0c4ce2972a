package identity

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"math/big"
	"net/netip"
	"time"
)

// WebPeriod is how long a certificate of the web page is used. It is valid for twice as long, which
// is below the 825 days that Apple's browsers allow.
const WebPeriod = 365 * 24 * time.Hour

// WebCertificate returns a server certificate for the given host names and IP addresses. It has no
// URI, so it identifies no node or administrator.
//
// The certificate depends only on the cluster, the names and the current WebPeriod. A browser that
// was told to accept it therefore still does so after a restart, and when a floating address leads
// to another node.
func (ca *CA) WebCertificate(clusterKey []byte, names []string, now time.Time) (*tls.Certificate, error) {
	// Periods are counted from the start of the CA's validity.
	caAge := max(now.Sub(ca.Certificate.NotBefore), 0)
	periodStart := ca.Certificate.NotBefore.Add(caAge.Truncate(WebPeriod))

	label := fmt.Sprintf("holdfast web certificate %d %q", periodStart.Unix(), names)
	key, serial, err := deriveKey(clusterKey, label)
	if err != nil {
		return nil, fmt.Errorf("derive the key of the web page: %w", err)
	}

	// A browser whose clock is behind must accept the certificate at the start of the period too.
	notBefore := periodStart.Add(-24 * time.Hour)
	notAfter := periodStart.Add(2 * WebPeriod)
	return ca.serverCertificate(key, serial, names, notBefore, notAfter)
}

// deriveKey returns a key and a serial number that depend only on the cluster key and a label.
func deriveKey(clusterKey []byte, label string) (*ecdsa.PrivateKey, *big.Int, error) {
	const (
		keyBytes    = 31
		serialBytes = 16
	)
	secret, err := hkdf.Key(sha256.New, clusterKey, nil /* salt */, label, keyBytes+serialBytes)
	if err != nil {
		return nil, nil, err
	}

	// The key's first byte is zero, so it is below the order of the curve.
	rawKey := append([]byte{0}, secret[:keyBytes]...)
	key, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), rawKey)
	serial := new(big.Int).SetBytes(secret[keyBytes:])
	return key, serial, err
}

// serverCertificate signs a certificate for host names and IP addresses. The certificate is for
// key, and is valid between from and to. names must not be empty, because its first element becomes
// the common name.
func (ca *CA) serverCertificate(
	key crypto.Signer, serial *big.Int, names []string, from, to time.Time,
) (*tls.Certificate, error) {
	template := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{CommonName: truncateName(names[0])},
		NotBefore:             from,
		NotAfter:              to,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true,
	}
	for _, name := range names {
		if ip, err := netip.ParseAddr(name); err == nil {
			template.IPAddresses = append(template.IPAddresses, ip.AsSlice())
		} else {
			template.DNSNames = append(template.DNSNames, name)
		}
	}

	// The signature uses no randomness, so the same arguments yield the same certificate.
	signer := deterministic{Signer: ca.key}
	der, err := x509.CreateCertificate(nil /* rand */, template, ca.Certificate, key.Public(), signer)
	if err != nil {
		return nil, fmt.Errorf("sign the certificate for %s: %w", names[0], err)
	}

	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("read the certificate for %s: %w", names[0], err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, nil
}

// deterministic makes an ECDSA key sign as in RFC 6979.
type deterministic struct{ crypto.Signer }

// Sign withholds the source of randomness, which selects the deterministic method.
func (d deterministic) Sign(_ io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	return d.Signer.Sign(nil /* rand */, digest, opts)
}
