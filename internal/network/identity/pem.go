package identity

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
)

// PEM block types.
const (
	pemCertificate = "CERTIFICATE"
	pemKey         = "PRIVATE KEY"
	pemRequest     = "CERTIFICATE REQUEST"
)

// NewKey generates a private key (ECDSA, P-256).
func NewKey() (crypto.Signer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate a key: %w", err)
	}
	return key, nil
}

// NewRequest creates a certificate request for a key, in PEM. The name in the request is
// informational; the CA assigns names itself.
func NewRequest(key crypto.Signer, name string) ([]byte, error) {
	template := &x509.CertificateRequest{Subject: pkix.Name{CommonName: truncateName(name)}}
	der, err := x509.CreateCertificateRequest(rand.Reader, template, key)
	if err != nil {
		return nil, fmt.Errorf("create a certificate request: %w", err)
	}
	return encodePEM(pemRequest, der), nil
}

// parseRequest parses a certificate request in PEM, and checks its signature and the strength of
// its key.
func parseRequest(data []byte) (*x509.CertificateRequest, error) {
	der, _, err := decodePEM(data, pemRequest)
	if err != nil {
		return nil, fmt.Errorf("the certificate request: %w", err)
	}
	request, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return nil, fmt.Errorf("the certificate request: %w", err)
	}
	if err := request.CheckSignature(); err != nil {
		return nil, fmt.Errorf("the certificate request is not signed with its own key: %w", err)
	}

	switch key := request.PublicKey.(type) {
	case ed25519.PublicKey:
		// All keys of this type are equally strong.
	case *ecdsa.PublicKey:
		if key.Curve.Params().BitSize < 256 {
			return nil, fmt.Errorf("the certificate request has a key on the weak curve %s", key.Curve.Params().Name)
		}
	default:
		return nil, fmt.Errorf("the certificate request has a key of unsupported type %T; use ECDSA or Ed25519", key)
	}
	return request, nil
}

// MarshalKey returns a private key in PEM (PKCS #8).
func MarshalKey(key crypto.Signer) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode a key: %w", err)
	}
	return encodePEM(pemKey, der), nil
}

// ParseKey parses the output of MarshalKey.
func ParseKey(data []byte) (crypto.Signer, error) {
	der, _, err := decodePEM(data, pemKey)
	if err != nil {
		return nil, err
	}
	return parsePKCS8(der)
}

func parsePKCS8(der []byte) (crypto.Signer, error) {
	key, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, err
	}

	signer, ok := key.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("a key of type %T cannot sign", key)
	}
	return signer, nil
}

// ParseCertificate reads one certificate in PEM.
func ParseCertificate(data []byte) (*x509.Certificate, error) {
	all, err := ParseCertificates(data)
	if err != nil {
		return nil, err
	}
	if len(all) != 1 {
		return nil, fmt.Errorf("found %d certificates, expected one", len(all))
	}
	return all[0], nil
}

// ParseCertificates reads a bundle of at least one certificate in PEM.
func ParseCertificates(data []byte) ([]*x509.Certificate, error) {
	var certs []*x509.Certificate
	for {
		der, rest, err := decodePEM(data, pemCertificate)
		if err != nil {
			return nil, err
		}
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, err
		}
		certs = append(certs, cert)

		if len(bytes.TrimSpace(rest)) == 0 {
			return certs, nil
		}
		data = rest
	}
}

// Pin returns the hash of a CA's certificate, by which a joining node recognizes the cluster
// (Token.Pin).
func Pin(ca *x509.Certificate) [sha256.Size]byte { return sha256.Sum256(ca.Raw) }

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

// decodePEM decodes the first block in data, which must be of the given kind.
func decodePEM(data []byte, kind string) (der, rest []byte, err error) {
	block, rest := pem.Decode(data)
	switch {
	case block == nil && len(bytes.TrimSpace(data)) == 0:
		return nil, nil, errors.New("it is empty")
	case block == nil:
		return nil, nil, errors.New("it is not in PEM format")
	case block.Type != kind:
		return nil, nil, fmt.Errorf("it contains a %q instead of a %q", block.Type, kind)
	}
	return block.Bytes, rest, nil
}

func samePublicKey(a, b crypto.PublicKey) bool {
	key, ok := a.(interface{ Equal(crypto.PublicKey) bool })
	return ok && key.Equal(b)
}

// ParseBundle parses a certificate, its key and the cluster's CA certificates. They may be in any
// order, except that the certificate must precede the CA certificates.
func ParseBundle(text []byte) (*Credentials, error) {
	var certPEM, caPEM []byte
	var key crypto.Signer
	for {
		var block *pem.Block
		block, text = pem.Decode(text)
		if block == nil {
			break
		}

		blockPEM := pem.EncodeToMemory(block)
		switch {
		case block.Type == pemKey:
			parsed, err := ParseKey(blockPEM)
			if err != nil {
				return nil, fmt.Errorf("parse the private key: %w", err)
			}
			key = parsed
		case block.Type == pemCertificate && certPEM == nil:
			certPEM = blockPEM
		case block.Type == pemCertificate:
			caPEM = append(caPEM, blockPEM...)
		}
	}

	if certPEM == nil || caPEM == nil || key == nil {
		return nil, errors.New("the file must contain a certificate, its private key, and the cluster's certificate " +
			"authority in PEM format, as `holdfast cert add` prints them")
	}
	return NewCredentials(certPEM, key, caPEM)
}
