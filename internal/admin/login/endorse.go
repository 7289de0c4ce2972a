package login

import (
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

// endorsedDigest returns what an endorsement signs. Its prefix differs from those of all else that
// a node's key signs.
func endorsedDigest(purpose, text string) []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "holdfast login %s %q", purpose, text))
	return sum[:]
}

// endorse returns this node's endorsement of text. It returns "" while nodes of an earlier release
// may have to read the result, and after a failure, which makes the session invalid.
func (a *Authenticator) endorse(purpose, text string) string {
	if a.Endorser == nil || a.state().Version < clusterversion.EndorsedSessions {
		return ""
	}

	node, key := a.Endorser()
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		return ""
	}
	signature, err := key.Sign(rand.Reader, endorsedDigest(purpose, text), crypto.SHA256)
	if err != nil {
		return ""
	}

	encoded, _ := json.Marshal(endorsement{Node: node, Key: public, Signature: signature}) // It cannot fail.
	return encoding.EncodeToString(encoded)
}

// isEndorsed reports whether encoded is a member's endorsement of text, or none is needed yet.
func (a *Authenticator) isEndorsed(purpose, text, encoded string) bool {
	state := a.state()
	if encoded == "" {
		return state.Version < clusterversion.EndorsedSessions
	}

	var claimed endorsement
	decoded, err := encoding.DecodeString(encoded)
	if err != nil || json.Unmarshal(decoded, &claimed) != nil {
		return false
	}

	// A node that is being replaced stays in the list until its copies have been rebuilt.
	if node := state.Node(claimed.Node); node == nil || node.Lost || node.Role == cluster.RoleWitness {
		return false
	}
	signer := identity.Peer{
		Kind:       identity.KindNode,
		Node:       claimed.Node,
		Key:        sha256.Sum256(claimed.Key),
		Generation: state.Rotation.Generation,
	}
	if state.StandingOf(signer) != cluster.StandingRecorded {
		return false
	}

	parsed, _ := x509.ParsePKIXPublicKey(claimed.Key) // It is nil after an error.
	public, ok := parsed.(*ecdsa.PublicKey)
	return ok && ecdsa.VerifyASN1(public, endorsedDigest(purpose, text), claimed.Signature)
}
