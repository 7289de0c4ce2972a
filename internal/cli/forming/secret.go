package forming

import (
	"bytes"
	"crypto/ed25519"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"unicode"

	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
)

// Key is the TLS key that all holders of a secret derive from it. A handshake proves possession of
// the key without revealing it.
type Key struct {
	public ed25519.PublicKey
	cert   tls.Certificate
}

// Any peer can obtain the public key and test guesses against it. The secret must therefore be
// random, and the derivation is slow.
const (
	minSecretBytes   = 32
	minDistinctBytes = 8
	maxRepeatedBytes = 7
	iterations       = 100_000
)

// NewKey derives the key for a cluster from a secret. It refuses a secret that is evidently not
// random.
func NewKey(cluster, secret string) (*Key, error) {
	secret = strings.TrimSpace(secret)
	if why := weakness(secret); why != "" {
		return nil, fmt.Errorf(
			"the secret is too weak, because %s: generate one with `head -c 32 /dev/urandom | base64`", why)
	}

	seed, err := pbkdf2.Key(sha256.New, secret, []byte("holdfast node form "+cluster), iterations, ed25519.SeedSize)
	if err != nil {
		return nil, fmt.Errorf("derive a key from the secret: %w", err)
	}
	private := ed25519.NewKeyFromSeed(seed)

	// TLS needs a certificate, but verify looks only at its key, so it has no names or dates.
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	if err != nil {
		return nil, fmt.Errorf("create a certificate from the secret: %w", err)
	}
	return &Key{
		public: private.Public().(ed25519.PublicKey),
		cert:   tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private},
	}, nil
}

// weakness returns the reason why a secret cannot be random, or "".
func weakness(secret string) string {
	distinct := []byte(secret)
	slices.Sort(distinct)
	distinct = slices.Compact(distinct)

	// A step is a character that is next to the previous one in the character set, as in "abc".
	steps := 0
	for i := 1; i < len(secret); i++ {
		if secret[i] == secret[i-1]+1 || secret[i] == secret[i-1]-1 {
			steps++
		}
	}

	mostlySteps := 4*steps > 3*len(secret)
	switch {
	case len(secret) < minSecretBytes:
		return fmt.Sprintf("it has fewer than %d characters", minSecretBytes)
	case strings.ContainsFunc(secret, unicode.IsSpace):
		return "it consists of several words or lines"
	case len(distinct) < minDistinctBytes:
		return "it has too few different characters"
	case mostlySteps:
		return "it is a sequence"
	}

	// No piece that is longer than maxRepeatedBytes may occur twice.
	for rest := []byte(secret); len(rest) > maxRepeatedBytes; rest = rest[1:] {
		piece := rest[:maxRepeatedBytes+1]
		if bytes.Contains(rest[1:], piece) {
			return "it repeats itself"
		}
	}
	return ""
}

var errOtherSecret = errors.New("it has another secret or cluster name")

// nodeError means that a node runs at an address. Nothing proves that, so it is used only in
// messages.
type nodeError struct{ name string }

func (e *nodeError) Error() string { return fmt.Sprintf("it is running node %q", e.name) }

// verify accepts only a peer with the same key.
func (k *Key) verify(s tls.ConnectionState) error {
	if len(s.PeerCertificates) == 0 {
		return errOtherSecret
	}
	if k.public.Equal(s.PeerCertificates[0].PublicKey) {
		return nil
	}
	if peer, err := identity.PeerOfCertificate(s.PeerCertificates[0]); err == nil {
		return &nodeError{name: peer.Name}
	}
	return errOtherSecret
}

// serverTLS returns the TLS configuration with which a blank machine answers.
func (k *Key) serverTLS() *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		Certificates:           []tls.Certificate{k.cert},
		ClientAuth:             tls.RequireAnyClientCert,
		VerifyConnection:       k.verify,
	}
}

// clientTLS returns the TLS configuration for calling a blank machine.
func (k *Key) clientTLS() *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		Certificates:           []tls.Certificate{k.cert},
		// The certificate is self-signed, so verify replaces the usual check of the chain.
		InsecureSkipVerify: true,
		VerifyConnection:   k.verify,
		// A blank machine ignores this. A node responds with its certificate, which tells the
		// administrator why the machine is not blank.
		NextProtos: []string{link.ProtoJoin},
	}
}
