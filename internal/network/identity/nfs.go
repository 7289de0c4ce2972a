package identity

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/url"
	"time"
)

// NFSAuthority is a cluster's certificate authority for NFS over TLS. It is separate from the CA of
// the nodes, so that a client's certificate means nothing to a node, and a witness's certificate
// means nothing to a client or an export.
type NFSAuthority struct{ ca *CA }

// NewNFSAuthority derives the authority from the cluster key and the certificate of the cluster's
// CA, in PEM. It is the same on every data node, and needs no storage.
func NewNFSAuthority(clusterKey, caPEM []byte) (*NFSAuthority, error) {
	root, err := ParseCertificate(caPEM)
	if err != nil {
		return nil, fmt.Errorf("the CA's certificate: %w", err)
	}
	cluster, err := caCluster(root)
	if err != nil {
		return nil, err
	}

	if len(clusterKey) != ClusterKeyBytes {
		return nil, fmt.Errorf("the cluster key has %d bytes instead of %d", len(clusterKey), ClusterKeyBytes)
	}
	key, serial, err := deriveKey(clusterKey, "holdfast NFS authority")
	if err != nil {
		return nil, fmt.Errorf("derive the key of the NFS authority: %w", err)
	}

	template := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               caName("Holdfast NFS CA "+cluster, generationOf(root.Subject)),
		URIs:                  []*url.URL{caURI(cluster)},
		NotBefore:             root.NotBefore,
		NotAfter:              root.NotAfter,
		KeyUsage:              x509.KeyUsageCertSign,
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
	}

	// The signature uses no randomness, so that every node derives the same certificate.
	der, err := x509.CreateCertificate(nil /* rand */, template, template, key.Public(), deterministic{Signer: key})
	if err != nil {
		return nil, fmt.Errorf("create the certificate of the NFS authority: %w", err)
	}

	ca, err := newCA(der, key)
	return &NFSAuthority{ca: ca}, err
}

// Certificate returns the authority's self-signed certificate.
func (a *NFSAuthority) Certificate() *x509.Certificate { return a.ca.Certificate }

// CertificatePEM returns the authority's self-signed certificate in PEM.
func (a *NFSAuthority) CertificatePEM() []byte { return a.ca.CertificatePEM() }

// ServerCertificate returns a certificate with a new key for host names and IP addresses. The key
// is meant to stay in the memory of a process that has the authority's key anyway, so the
// certificate lasts as long as the authority and never needs to be renewed.
func (a *NFSAuthority) ServerCertificate(names []string) (*tls.Certificate, error) {
	key, err := NewKey()
	if err != nil {
		return nil, err
	}
	return a.ca.serverCertificate(key, newSerial(), names, a.ca.Certificate.NotBefore, a.ca.Certificate.NotAfter)
}

// SignClient issues the certificate of an NFS client, in PEM.
func (a *NFSAuthority) SignClient(
	requestPEM []byte, name string, validity time.Duration, now time.Time,
) ([]byte, error) {
	return a.ca.signUser(requestPEM, clientPath, name, validity, now)
}

// ClientOf returns the bearer of a certificate, and whether this authority has signed it.
func (a *NFSAuthority) ClientOf(cert *x509.Certificate) (client Peer, signed bool) {
	client = bearerOf(cert)
	client.Kind = KindNFSClient
	return client, cert.CheckSignatureFrom(a.ca.Certificate) == nil
}
