package identity

import (
	"bytes"
	"crypto/tls"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"slices"
	"strconv"
)

// A cluster replaces its authority and all keys together, and numbers each such set. The first is
// generation 0. A CA states its generation in its name, so every certificate has it in the name of
// its issuer, where only that CA can put it.
//
// The nodes cannot all change over at the same moment, and users take days to. A node can therefore
// hold certificates of three generations, and the handshake selects one:
//
//   - The client lists its generations after the protocol (ALPN), where release 1.0 ignores them.
//   - The server answers with its current certificate if the client has that generation, and
//     otherwise with the next one, or for a user with the former one.
//   - If the server has chosen its next certificate, or the client's, the client follows suit.

// Errors for a peer of another generation, for use with errors.Is. They rest on what a certificate
// claims, so they may lead to advice, but never to trust.
var (
	ErrOldKeys = errors.New("the node has keys that the cluster has replaced")
	ErrNewKeys = errors.New("the cluster has replaced its keys, and no longer accepts this certificate")
	// ErrSuperseded is the ErrNewKeys for a peer that is the same node as this one.
	ErrSuperseded = fmt.Errorf("%w", ErrNewKeys)
)

// offerAsNode tells a server that the client has no use for the former certificate.
const offerAsNode = "holdfast-node"

func offerOf(generation uint64) string { return "holdfast-keys/" + strconv.FormatUint(generation, 10) }

// caName returns the name of a CA.
func caName(commonName string, generation uint64) pkix.Name {
	name := pkix.Name{CommonName: truncateName(commonName)}
	if generation > 0 {
		name.SerialNumber = strconv.FormatUint(generation, 10)
	}
	return name
}

// generationOf returns the generation in the name of a CA.
func generationOf(name pkix.Name) uint64 {
	generation, _ := strconv.ParseUint(name.SerialNumber, 10, 64) // the first CA states none
	return generation
}

// Generation returns the CA's generation.
func (ca *CA) Generation() uint64 { return generationOf(ca.Certificate.Subject) }

// Replace makes c use the certificate, the key and the CAs of current for all future handshakes.
// next is for peers that have changed over to the next generation already, and former is for users
// that have not got the current one yet. Either may be nil. All must have the same owner as c.
func (c *Credentials) Replace(current, next, former *Credentials) error {
	self := c.Self()
	for _, other := range []*Credentials{current, next, former} {
		if other == nil {
			continue
		}
		owner := other.Self()
		sameOwner := owner.Kind == self.Kind && owner.Node == self.Node && owner.Name == self.Name
		if !sameOwner || owner.Cluster != self.Cluster {
			return fmt.Errorf("%w: it belongs to %v, but this is %v", ErrWrongNode, owner, self)
		}
	}

	state := *current.state.Load()
	if next != nil {
		state.next = next.state.Load()
	}
	if former != nil {
		state.former = former.state.Load()
	}
	c.state.Store(&state)
	return nil
}

// offers returns the ALPN list of a client that wants proto.
func (s *credentials) offers(proto string) []string {
	offers := []string{proto, offerOf(s.self.Generation)}
	if s.next != nil {
		offers = append(offers, offerOf(s.next.self.Generation))
	}
	if s.self.Kind == KindNode {
		offers = append(offers, offerAsNode)
	}
	return offers
}

// answerTo returns the generation whose certificate a server presents to a client.
func (s *credentials) answerTo(offers []string) *credentials {
	switch {
	case slices.Contains(offers, offerOf(s.self.Generation)):
		return s
	case s.next != nil && slices.Contains(offers, offerOf(s.next.self.Generation)):
		return s.next
	case s.former != nil && !slices.Contains(offers, offerAsNode):
		return s.former
	default:
		return s
	}
}

// clientCertificate implements tls.Config.GetClientCertificate.
func (s *credentials) clientCertificate(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
	issuedNext := func(name []byte) bool { return bytes.Equal(name, s.next.cert.Leaf.RawIssuer) }
	if s.next != nil && slices.ContainsFunc(request.AcceptableCAs, issuedNext) {
		return &s.next.cert, nil
	}
	return &s.cert, nil
}

// judgeOf returns the generation whose CAs verify a peer's certificate. Those of the current
// generation include the former CA for as long as the cluster accepts it, but never for a node.
func (s *credentials) judgeOf(peer Peer) (*credentials, error) {
	switch {
	case peer.Cluster != s.self.Cluster:
		return s, nil // it fails the verification
	case s.next != nil && peer.Generation == s.next.self.Generation:
		return s.next, nil
	case peer.Generation > s.self.Generation && s.self.Kind == KindNode:
		why := ErrNewKeys
		if peer.Kind == KindNode && peer.Node == s.self.Node {
			why = ErrSuperseded
		}
		return nil, fmt.Errorf("%w: run `holdfast node readmit %s` on another node", why, s.self.Name)
	case peer.Generation > s.self.Generation:
		return nil, fmt.Errorf("%w: get a new one with `holdfast cert add` on a node", ErrNewKeys)
	case peer.Generation < s.self.Generation && peer.Kind == KindNode:
		return nil, fmt.Errorf("%w: it claims to be node %d", ErrOldKeys, peer.Node)
	default:
		return s, nil
	}
}
