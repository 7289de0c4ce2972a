package login

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"fmt"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
)

// The cluster key alone cannot vouch for a session, because the disk of every former data node has
// it. A node therefore also signs its cookies and tickets with its own key, which counts only for
// as long as the node is a member.

// Endorser returns a node's number and its current private key.
type Endorser func() (node uint64, key crypto.Signer)

// endorsement is a node's signature of a cookie or a ticket.
type endorsement struct {
	Node      uint64 `json:"node"`
	Key       []byte `json:"key"` // in PKIX form; the cluster records only its hash
	Signature []byte `json:"signature"`
}

// endorsementKey begins the last member of an endorsed JSON object. Earlier releases ignore that
// member, so a session outlasts an upgrade.
const endorsementKey = `,"endorsement":`

// endorsedDigest returns what an endorsement signs. Its prefix differs from those of all else that
// a node's key signs.
func endorsedDigest(purpose string, object []byte) []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "holdfast login %s %q", purpose, object))
	return sum[:]
}

// endorse returns a JSON object, which must not be empty, with this node's endorsement added. After
// a failure it returns the object as it is, which other nodes then refuse.
func (a *Authenticator) endorse(purpose string, object []byte) []byte {
	if a.Endorser == nil {
		return object
	}

	node, key := a.Endorser()
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		return object
	}
	signature, err := key.Sign(rand.Reader, endorsedDigest(purpose, object), crypto.SHA256)
	if err != nil {
		return object
	}

	value, _ := json.Marshal(endorsement{Node: node, Key: public, Signature: signature}) // It cannot fail.
	return fmt.Appendf(nil, "%s%s%s}", bytes.TrimSuffix(object, []byte("}")), endorsementKey, value)
}

// endorsed is the inverse of endorse. It returns only the part of payload that a member has signed,
// and false if there is none. No signature is needed while nodes of an earlier release make
// sessions.
func (a *Authenticator) endorsed(purpose string, payload []byte) (object []byte, trusted bool) {
	state := a.state()
	if state.Version < clusterversion.EndorsedSessions {
		return payload, true
	}

	// The key cannot occur in a string, whose quotes are escaped.
	members, value, _ := bytes.Cut(payload, []byte(endorsementKey))
	object = fmt.Appendf(nil, "%s}", members)

	var claimed endorsement
	if json.Unmarshal(bytes.TrimSuffix(value, []byte("}")), &claimed) != nil {
		return nil, false
	}
	return object, claimed.verify(state, endorsedDigest(purpose, object))
}

// verify reports whether e is the signature of digest by a current data node.
func (e *endorsement) verify(state *cluster.State, digest []byte) bool {
	// A node that is being replaced stays in the list until its copies have been rebuilt.
	if node := state.Node(e.Node); node == nil || node.Lost || node.Role == cluster.RoleWitness {
		return false
	}
	signer := identity.Peer{
		Kind:       identity.KindNode,
		Node:       e.Node,
		Key:        sha256.Sum256(e.Key),
		Generation: state.Rotation.Generation,
	}
	if state.StandingOf(signer) != cluster.StandingRecorded {
		return false
	}

	parsed, _ := x509.ParsePKIXPublicKey(e.Key) // It is nil after an error.
	public, ok := parsed.(*ecdsa.PublicKey)
	return ok && ecdsa.VerifyASN1(public, digest, e.Signature)
}
