package identity

import (
	"crypto"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net/url"
	"time"
)

// Certificate validity periods.
const (
	NodeValidity = 90 * 24 * time.Hour
	CAValidity   = 20 * 365 * 24 * time.Hour

	// clockSlack is how far a certificate is backdated, to allow for clocks that are behind. This
	// package ignores the start date (see verify), but other programs may check it.
	clockSlack = time.Hour
)

// ClusterKeyBytes is the length of the cluster key, which encrypts the CA's private key.
const ClusterKeyBytes = 32

// CA is a cluster's certificate authority.
type CA struct {
	// Certificate is the CA's self-signed certificate.
	Certificate *x509.Certificate

	key     crypto.Signer
	cluster string
}

// NewClusterID generates a random cluster ID of 26 letters and digits.
func NewClusterID() string { return randomText(16 /* bytes */) }

// NewClusterKey generates a random key for Seal.
func NewClusterKey() []byte {
	key := make([]byte, ClusterKeyBytes)
	_, _ = rand.Read(key) // never fails
	return key
}

// NewCA creates the first certificate authority of a cluster, with a new key.
func NewCA(clusterName, clusterID string, now time.Time) (*CA, error) {
	return NewCAOfGeneration(clusterName, clusterID, 0, now)
}

// NewCAOfGeneration is like NewCA, for an authority that is to replace an earlier one.
func NewCAOfGeneration(clusterName, clusterID string, generation uint64, now time.Time) (*CA, error) {
	if err := checkClusterID(clusterID); err != nil {
		return nil, err
	}

	key, err := NewKey()
	if err != nil {
		return nil, err
	}

	template := &x509.Certificate{
		SerialNumber:          newSerial(),
		Subject:               caName("Holdfast CA of "+clusterName, generation),
		URIs:                  []*url.URL{caURI(clusterID)},
		NotBefore:             now.Add(-clockSlack),
		NotAfter:              now.Add(CAValidity),
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("create the CA's certificate: %w", err)
	}
	return newCA(der, key)
}

// newCA returns the CA with the given certificate, in DER, after checking that key belongs to it.
func newCA(der []byte, key crypto.Signer) (*CA, error) {
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("read the CA's certificate: %w", err)
	}

	cluster, err := caCluster(cert)
	if err != nil {
		return nil, err
	}
	if !samePublicKey(cert.PublicKey, key.Public()) {
		return nil, errors.New("the CA's key does not match its certificate")
	}
	return &CA{Certificate: cert, key: key, cluster: cluster}, nil
}

// ClusterID returns the ID of the cluster that the CA belongs to.
func (ca *CA) ClusterID() string { return ca.cluster }

// CertificatePEM returns the CA's certificate.
func (ca *CA) CertificatePEM() []byte { return encodePEM(pemCertificate, ca.Certificate.Raw) }

// Seal encrypts the CA's key with the cluster key, which must be ClusterKeyBytes long.
func (ca *CA) Seal(clusterKey []byte) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(ca.key)
	if err != nil {
		return nil, fmt.Errorf("encode the CA's key: %w", err)
	}
	return SealSecret(clusterKey, keyPurpose(ca.Certificate), der)
}

// OpenCA reconstructs a CA from its certificate and the output of Seal.
func OpenCA(certPEM, sealed, clusterKey []byte) (*CA, error) {
	cert, err := ParseCertificate(certPEM)
	if err != nil {
		return nil, fmt.Errorf("the CA's certificate: %w", err)
	}

	der, err := OpenSecret(clusterKey, keyPurpose(cert), sealed)
	if err != nil {
		return nil, err
	}
	key, err := parsePKCS8(der)
	if err != nil {
		return nil, fmt.Errorf("the CA's key: %w", err)
	}
	return newCA(cert.Raw, key)
}

// A sealed secret consists of a version byte, a 12-byte nonce, the ciphertext and a 16-byte tag.
// The purpose is the additional authenticated data.
const sealVersion = 1

// sealer returns the cipher for secrets. It generates the nonce itself and puts it before the
// ciphertext.
func sealer(clusterKey []byte) (cipher.AEAD, error) {
	if len(clusterKey) != ClusterKeyBytes {
		return nil, fmt.Errorf("the cluster key has %d bytes instead of %d", len(clusterKey), ClusterKeyBytes)
	}

	block, err := aes.NewCipher(clusterKey)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// SealSecret encrypts a secret with the cluster key. Only OpenSecret with the same purpose can
// decrypt it.
func SealSecret(clusterKey []byte, purpose string, secret []byte) ([]byte, error) {
	aead, err := sealer(clusterKey)
	if err != nil {
		return nil, err
	}
	return aead.Seal([]byte{sealVersion}, nil /* nonce */, secret, []byte("holdfast secret "+purpose)), nil
}

// OpenSecret is the inverse of SealSecret.
func OpenSecret(clusterKey []byte, purpose string, sealed []byte) ([]byte, error) {
	aead, err := sealer(clusterKey)
	if err != nil {
		return nil, err
	}

	if len(sealed) > 0 && sealed[0] == sealVersion {
		secret, err := aead.Open(nil, nil /* nonce */, sealed[1:], []byte("holdfast secret "+purpose))
		if err == nil {
			return secret, nil
		}
	}
	return nil, fmt.Errorf("cannot decrypt the %s with this node's cluster key (cluster.key)", purpose)
}

// keyPurpose returns the purpose (see SealSecret) under which a CA's key is sealed. The purpose
// contains the hash of the CA's certificate, so the key cannot be opened with another certificate.
func keyPurpose(cert *x509.Certificate) string {
	return fmt.Sprintf("key of the CA %x", sha256.Sum256(cert.Raw))
}

// NodeInfo is the identity stated in a node's certificate.
type NodeInfo struct {
	Number uint64
	Name   string
}

// SignNode issues a node certificate in PEM. Only the key is taken from the request (see
// NewRequest). The node's identity comes from node.
func (ca *CA) SignNode(requestPEM []byte, node NodeInfo, now time.Time) ([]byte, error) {
	if node.Number == 0 {
		return nil, errors.New("a node's certificate needs the node's number")
	}

	usage := []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	return ca.sign(requestPEM, node.Name, nodeURI(ca.cluster, node.Number), usage, now, NodeValidity)
}

// SignAdmin issues an administrator certificate in PEM.
func (ca *CA) SignAdmin(requestPEM []byte, name string, validity time.Duration, now time.Time) ([]byte, error) {
	return ca.signUser(requestPEM, adminPath, name, validity, now)
}

// SignReader issues a certificate for a read-only user, in PEM.
func (ca *CA) SignReader(requestPEM []byte, name string, validity time.Duration, now time.Time) ([]byte, error) {
	return ca.signUser(requestPEM, readerPath, name, validity, now)
}

// SignMirror issues a certificate for another cluster's mirrors, in PEM.
func (ca *CA) SignMirror(requestPEM []byte, name string, validity time.Duration, now time.Time) ([]byte, error) {
	return ca.signUser(requestPEM, mirrorPath, name, validity, now)
}

// signUser issues a client certificate in PEM. path is the kind of user, such as adminPath.
func (ca *CA) signUser(requestPEM []byte, path, name string, validity time.Duration, now time.Time) ([]byte, error) {
	if validity <= 0 {
		return nil, fmt.Errorf("invalid certificate validity %v", validity)
	}

	usage := []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	return ca.sign(requestPEM, name, userURI(ca.cluster, path, name), usage, now, validity)
}

// sign issues a certificate in PEM for the key of a request. name becomes its common name, and uri
// is the identity that peers read from it. The certificate expires after validity, but no later
// than the CA.
func (ca *CA) sign(
	requestPEM []byte, name string, uri *url.URL, usage []x509.ExtKeyUsage, now time.Time, validity time.Duration,
) ([]byte, error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	request, err := parseRequest(requestPEM)
	if err != nil {
		return nil, err
	}

	// NewCA backdated the CA's certificate by clockSlack.
	caCreated := ca.Certificate.NotBefore.Add(clockSlack)
	caExpires := ca.Certificate.NotAfter
	switch {
	case now.Before(caCreated):
		// The CA cannot have been created in the future, so the clock must be behind.
		now = caCreated
	case !now.Before(caExpires):
		return nil, fmt.Errorf("the cluster's certificate authority expired on %s and cannot sign certificates; "+
			"the local time is %s: if that is wrong, set this machine's clock",
			caExpires.Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}

	notAfter := now.Add(validity)
	if notAfter.After(caExpires) {
		notAfter = caExpires
	}

	serial, err := newBoundSerial(request.PublicKey)
	if err != nil {
		return nil, err
	}

	template := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{CommonName: name},
		URIs:                  []*url.URL{uri},
		NotBefore:             now.Add(-clockSlack),
		NotAfter:              notAfter,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           usage,
		BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.Certificate, request.PublicKey, ca.key)
	if err != nil {
		return nil, fmt.Errorf("sign the certificate of %s: %w", name, err)
	}
	return encodePEM(pemCertificate, der), nil
}

// RenewAt returns when a certificate should be renewed: when a third of its validity is left.
func RenewAt(cert *x509.Certificate) time.Time {
	validity := cert.NotAfter.Sub(cert.NotBefore)
	return cert.NotAfter.Add(-validity / 3)
}

// newSerial generates a random 127-bit serial number. Serial numbers must be positive and at most
// 20 bytes long.
func newSerial() *big.Int {
	serial := make([]byte, 16)
	_, _ = rand.Read(serial) // never fails

	// The leading bits 01 fix the length, and show that the number is not bound to a key (see
	// BindsKey).
	serial[0] = serial[0]&0x7f | 0x40
	return new(big.Int).SetBytes(serial)
}
