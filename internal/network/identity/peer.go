package identity

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base32"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// Kind is the type of a certificate's owner.
type Kind int

// The kinds of peers. An unauthenticated peer has presented no certificate.
const (
	KindUnauthenticated Kind = iota
	KindNode
	KindAdmin
	KindReader // has read-only access to everything that an administrator sees
	KindMirror // another cluster, which may send changes to the mirrors that name it
	// KindNFSClient has a certificate of the NFSAuthority, which no node's port accepts.
	KindNFSClient
)

// String returns the kind as a single word.
func (k Kind) String() string {
	switch k {
	case KindNode:
		return "node"
	case KindAdmin:
		return "administrator"
	case KindReader:
		return "reader"
	case KindMirror:
		return "mirror"
	case KindNFSClient:
		return "client"
	}
	return "unauthenticated"
}

// Peer identifies the other end of a connection, according to its certificate.
type Peer struct {
	Kind    Kind
	Cluster string // the cluster ID
	Node    uint64 // the node's number; 0 if the peer is not a node
	Name    string
	Serial  string // the certificate's serial number, in hexadecimal
	Key     KeyHash
	Expires time.Time
	// Generation is that of the certificate's CA.
	Generation uint64
}

// String describes the peer for logs and events.
func (p Peer) String() string {
	switch p.Kind {
	case KindNode:
		return fmt.Sprintf("node %d (%s)", p.Node, p.Name)
	case KindAdmin, KindReader, KindMirror, KindNFSClient:
		return p.Kind.String() + " " + p.Name
	}
	return "an unauthenticated peer"
}

// PeerOf returns the peer of a connection that was established with a TLS configuration from
// Credentials.
func PeerOf(state tls.ConnectionState) (Peer, error) {
	if !state.HandshakeComplete {
		return Peer{}, errors.New("the TLS handshake is not complete, so the peer is unknown")
	}
	if len(state.PeerCertificates) == 0 {
		return Peer{}, nil // unauthenticated
	}
	return PeerOfCertificate(state.PeerCertificates[0])
}

// PeerOfCertificate returns the peer that a certificate names. It verifies nothing.
func PeerOfCertificate(cert *x509.Certificate) (Peer, error) {
	peer := bearerOf(cert)
	cluster, kind, owner, err := parseURIs(cert.URIs)
	if err != nil {
		return Peer{}, err
	}
	peer.Cluster = cluster

	switch kind {
	case "node":
		peer.Kind = KindNode
		peer.Node, err = strconv.ParseUint(owner, 10, 64)
		canonical := err == nil && strconv.FormatUint(peer.Node, 10) == owner
		if !canonical || peer.Node == 0 {
			return Peer{}, fmt.Errorf("%w: invalid node number %q", ErrForeign, owner)
		}
	case adminPath, readerPath, mirrorPath:
		peer.Kind = userKinds[kind]
		if owner != peer.Name || checkName(owner) != nil {
			return Peer{}, fmt.Errorf("%w: it names both %q and %q", ErrForeign, owner, peer.Name)
		}
	default:
		return Peer{}, fmt.Errorf("%w: unknown owner type %q", ErrForeign, kind)
	}
	return peer, nil
}

// bearerOf returns the parts of a Peer that certificates of all kinds have.
func bearerOf(cert *x509.Certificate) Peer {
	return Peer{
		Name:       cert.Subject.CommonName,
		Serial:     cert.SerialNumber.Text(16),
		Key:        sha256.Sum256(cert.RawSubjectPublicKeyInfo),
		Expires:    cert.NotAfter,
		Generation: generationOf(cert.Issuer),
	}
}

const uriScheme = "holdfast"

func nodeURI(cluster string, number uint64) *url.URL {
	return &url.URL{Scheme: uriScheme, Host: cluster, Path: "/node/" + strconv.FormatUint(number, 10)}
}

// URI path prefixes for users.
const (
	adminPath  = "admin"
	readerPath = "reader"
	mirrorPath = "mirror"
	clientPath = "nfs-client" // PeerOfCertificate refuses it
)

// userKinds maps the path prefixes that PeerOfCertificate accepts to the kinds of users.
var userKinds = map[string]Kind{adminPath: KindAdmin, readerPath: KindReader, mirrorPath: KindMirror}

func userURI(cluster, path, name string) *url.URL {
	return &url.URL{Scheme: uriScheme, Host: cluster, Path: "/" + path + "/" + name}
}

func caURI(cluster string) *url.URL {
	return &url.URL{Scheme: uriScheme, Host: cluster, Path: "/ca"}
}

// parseURIs splits a certificate's only URI, which has the form holdfast://CLUSTER/KIND/OWNER.
func parseURIs(uris []*url.URL) (cluster, kind, owner string, err error) {
	if len(uris) != 1 || uris[0].Scheme != uriScheme || checkClusterID(uris[0].Host) != nil {
		return "", "", "", fmt.Errorf("%w: it does not name a Holdfast cluster", ErrForeign)
	}

	kind, owner, _ = strings.Cut(strings.TrimPrefix(uris[0].Path, "/"), "/")
	return uris[0].Host, kind, owner, nil
}

// caCluster returns the cluster ID in a CA's certificate.
func caCluster(cert *x509.Certificate) (string, error) {
	cluster, kind, _, err := parseURIs(cert.URIs)
	if err != nil {
		return "", err
	}
	if kind != "ca" || !cert.IsCA {
		return "", errors.New("the certificate is not a cluster's CA certificate")
	}
	return cluster, nil
}

// maxNameBytes is the maximum length of a certificate's common name (RFC 5280, ub-common-name).
const maxNameBytes = 64

// checkName returns an error unless name can be both a certificate's common name and the last
// element of its URI.
func checkName(name string) error {
	forbidden := func(r rune) bool { return !unicode.IsPrint(r) || r == '/' }
	validLength := name != "" && len(name) <= maxNameBytes
	if !validLength || !utf8.ValidString(name) || strings.ContainsFunc(name, forbidden) {
		return fmt.Errorf("invalid name %q: must be 1 to %d bytes of printable text without a slash",
			name, maxNameBytes)
	}
	return nil
}

// truncateName cuts a name to maxNameBytes, without leaving part of a character at its end.
func truncateName(name string) string {
	if len(name) > maxNameBytes {
		name = strings.ToValidUTF8(name[:maxNameBytes], "")
	}
	return name
}

func checkClusterID(id string) error {
	forbidden := func(r rune) bool {
		isLetter := 'a' <= r && r <= 'z'
		isDigit := '0' <= r && r <= '9'
		return !isLetter && !isDigit
	}
	if id == "" || len(id) > maxNameBytes || strings.ContainsFunc(id, forbidden) {
		return fmt.Errorf("invalid cluster ID %q: must be 1 to %d lowercase letters and digits", id, maxNameBytes)
	}
	return nil
}

// text32 is lowercase base 32 without look-alike characters, so it is safe to read aloud, copy, and
// use in file names.
var text32 = base32.NewEncoding("abcdefghjkmnpqrstvwxyz0123456789").WithPadding(base32.NoPadding)

// randomText returns the given number of random bytes, encoded with text32.
func randomText(bytes int) string {
	b := make([]byte, bytes)
	_, _ = rand.Read(b) // never fails
	return text32.EncodeToString(b)
}
