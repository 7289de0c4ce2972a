package api

import (
	"time"

	"holdfast/internal/cluster/right"
)

var (
	// OpKeys describes a volume's keytab and TLS certificates.
	OpKeys = public[None, Keys]("GET /v1/volumes/{volume}/keys", right.Read)
	// OpSetKeys replaces or removes a volume's keytab and TLS certificates.
	OpSetKeys = public[KeysRequest, Keys]("PATCH /v1/volumes/{volume}/keys", right.Certify)
)

// Keys describes what a volume has for Kerberos and TLS. It holds no secret.
type Keys struct {
	Keytab []KerberosKey `json:"keytab"`
	// Certificate is the administrator's certificate for the volume. Without one, Authority issues
	// a certificate for the volume's addresses and host names.
	Certificate *CertificateSummary `json:"certificate,omitempty"`
	// ClientCAs lists the authorities for clients' certificates besides Authority.
	ClientCAs []CertificateSummary `json:"client_cas"`
	// Authority is the certificate of the cluster's authority for NFS, in PEM. The former one
	// follows it until a rotation is finished.
	Authority string   `json:"authority"`
	Warnings  []string `json:"warnings,omitempty"`
}

// KerberosKey describes an entry of a keytab.
type KerberosKey struct {
	Principal string `json:"principal"`
	Version   uint32 `json:"version"`
	Type      string `json:"type"`
}

// CertificateSummary describes an X.509 certificate.
type CertificateSummary struct {
	Subject string    `json:"subject"`
	Issuer  string    `json:"issuer"`
	Names   []string  `json:"names,omitempty"` // the DNS names and IP addresses
	Expires time.Time `json:"expires"`
}

// KeysRequest changes a volume's keys. Empty fields change nothing.
type KeysRequest struct {
	// Keytab is a keytab file with keys for nfs/HOST.
	Keytab []byte `json:"keytab,omitempty" secret:"text"`
	// Certificate holds the server's certificate, its chain and its private key, in PEM.
	Certificate string `json:"certificate,omitempty" secret:"text"`
	// ClientCA holds the certificates of authorities for clients, in PEM.
	ClientCA string `json:"client_ca,omitempty"`
	// Remove lists what to remove first: keytab, certificate or client-ca.
	Remove []string `json:"remove,omitempty"`
}

// The elements of KeysRequest.Remove.
const (
	KeyKeytab      = "keytab"
	KeyCertificate = "certificate"
	KeyClientCA    = "client-ca"
)
