package cluster

import (
	"crypto/ed25519"
	"fmt"
	"slices"
	"time"

	"holdfast/internal/cluster/event"
	"holdfast/internal/network/identity"
)

// A rotation replaces the authority, the cluster key and every node's own key by a new generation
// (see package identity). No new key is ever encrypted with an old one. It has four steps:
//
//  1. BeginRotation reserves a generation, and thereby voids any earlier attempt.
//  2. The proposer hands each node its keys. The node stores them beside the current ones, and from
//     then on can talk to nodes of either generation.
//  3. Rotate changes over. A node that crashes before applying it can still reach the others to
//     learn of it. A node that has missed step 2 is shut out until an administrator readmits it.
//  4. FinishRotation ends the certificates, passwords and tokens of the former generation, once
//     their bearers have new ones.

// Rotation is the state of the cluster's keys.
type Rotation struct {
	// Generation is that of State.CA and of the cluster key. Time is when it took effect.
	Generation uint64    `json:"generation,omitzero"`
	Time       time.Time `json:"time,omitzero"`
	// Reserved is the generation of the last BeginRotation.
	Reserved uint64 `json:"reserved,omitzero"`
	// Exposed is set once a data node with the keys of a rotation has left the cluster.
	Exposed bool `json:"exposed,omitzero"`
	// Former is present from Rotate until FinishRotation.
	Former *FormerKeys `json:"former,omitzero"`
}

// FormerKeys holds what the nodes need to serve the users of the previous generation.
type FormerKeys struct {
	Generation uint64 `json:"generation,omitzero"`
	// CA and SealedKey are the former values of those fields of the State.
	CA        string `json:"ca,omitzero"`
	SealedKey []byte `json:"sealed_key,omitzero"`
	// ClusterKey is the former cluster key, sealed with the current one for FormerKeyPurpose.
	ClusterKey []byte `json:"cluster_key,omitzero"`
}

// FormerKeyPurpose is the purpose (see identity.SealSecret) of FormerKeys.ClusterKey.
const FormerKeyPurpose = "former cluster key"

// BeginRotation reserves a generation, which it returns in Result.Number.
type BeginRotation struct{}

// Rotate makes the cluster use the keys that the nodes have been handed.
type Rotate struct {
	Generation uint64 `json:"generation,omitzero"`
	// Base is the Revision from which Nodes, Volumes and Secrets were derived.
	Base uint64 `json:"base,omitzero"`
	// CA, SealedKey and SealedBy replace those fields of the State.
	CA        string `json:"ca,omitzero"`
	SealedKey []byte `json:"sealed_key,omitzero"`
	SealedBy  []byte `json:"sealed_by,omitzero"`
	// FormerKey becomes FormerKeys.ClusterKey.
	FormerKey []byte `json:"former_key,omitzero"`
	// Nodes lists the nodes that have stored their new keys.
	Nodes []RotatedNode `json:"nodes,omitzero"`
	// Volumes has the keys of each volume by its name, sealed with the new cluster key.
	Volumes map[string]Keys `json:"volumes,omitzero"`
	// Secrets replaces State.Secrets, and is sealed with the new cluster key.
	Secrets StoredSecrets `json:"secrets,omitzero"`
}

// RotatedNode describes a node's new certificate.
type RotatedNode struct {
	Number  uint64    `json:"number,omitzero"`
	Serial  string    `json:"serial,omitzero"`
	Expires time.Time `json:"expires,omitzero"`
}

// FinishRotation ends everything that was issued before the last Rotate.
type FinishRotation struct{}

// isRotation reports whether the command is a step of a rotation.
func (c *Command) isRotation() bool {
	return c.BeginRotation != nil || c.Rotate != nil || c.FinishRotation != nil
}

func (c *change) beginRotation() error {
	rotation := &c.state.Rotation
	if rotation.Former != nil {
		return refuse(CodeConflict, "the keys were replaced at %s, and the old certificates are still accepted: "+
			"end them with `holdfast cert rotate --finish` first", rotation.Time.UTC().Format(time.RFC3339))
	}

	rotation.Reserved++
	c.result.Number = rotation.Reserved
	return nil
}

func (c *change) rotate(request *Rotate) error {
	state := c.state
	switch {
	case request.Generation != state.Rotation.Reserved || request.Generation == state.Rotation.Generation:
		return refuse(CodeConflict, "another command has begun to replace the keys in the meantime")
	case request.Base != state.Revision:
		return refuse(CodeConflict, "the configuration has changed in the meantime: try again")
	case len(request.SealedBy) != ed25519.PublicKeySize:
		return refuse(CodeInvalid, "the seal's public key must have %d bytes", ed25519.PublicKeySize)
	}

	state.Rotation.Former = &FormerKeys{
		Generation: state.Rotation.Generation,
		CA:         state.CA,
		SealedKey:  state.SealedKey,
		ClusterKey: request.FormerKey,
	}
	state.Rotation.Generation = request.Generation
	state.Rotation.Time = c.cmd.Time
	state.Rotation.Exposed = false
	state.CA = request.CA
	state.SealedKey = request.SealedKey
	state.SealedBy = request.SealedBy
	state.Secrets = request.Secrets

	for _, rotated := range request.Nodes {
		if node := state.Node(rotated.Number); node != nil {
			node.Generation = request.Generation
			node.Serial = rotated.Serial
			node.Expires = rotated.Expires
		}
	}
	for i := range state.Volumes {
		if keys, ok := request.Volumes[state.Volumes[i].Spec.Name]; ok {
			state.Volumes[i].Keys = keys
		}
	}

	// Join tokens name the former authority, and sessions are signed with the former key.
	state.Tokens = nil
	state.EndedSessions = nil

	state.Revision++
	c.event(event.Config, noNode, noVolume,
		"the cluster's authority and keys were replaced; all join tokens and sessions of the web page have ended")
	return nil
}

func (c *change) finishRotation() error {
	state := c.state
	if state.Rotation.Former == nil {
		return nil
	}
	state.Rotation.Former = nil

	// A revocation leaves the record, and with it the trail to what was issued through it.
	for _, cert := range state.Certificates {
		if state.Rotation.IsOld(cert.Generation) && !state.IsRevoked(0 /* node */, cert.Serial) {
			c.addRevoked(Revocation{Serial: cert.Serial, Why: "its authority was replaced", Time: c.cmd.Time})
		}
	}
	// The users stay, so that they only need a new password or token.
	for i := range state.Users {
		if user := &state.Users[i]; state.Rotation.IsOld(user.Generation) {
			user.Hash = ""
			user.Expires = c.cmd.Time
		}
	}

	state.Revision++
	c.event(event.Config, noNode, noVolume,
		"the certificates, passwords and API tokens from before the replacement of the keys have ended")
	return nil
}

// recordExposure sets Rotation.Exposed if the command has removed a node that has the current keys.
// before is the state without the command.
func (c *change) recordExposure(before *State) {
	if before.Rotation.Generation == 0 {
		return // no node can have missed a rotation
	}
	for i := range before.Nodes {
		node := &before.Nodes[i]
		hasKeys := node.Role == RoleData && !before.Rotation.IsOld(node.Generation)
		if hasKeys && c.state.Node(node.Number) == nil {
			c.state.Rotation.Exposed = true
		}
	}
}

// checkGeneration refuses something that was signed, hashed or sealed just before a rotation.
func (c *change) checkGeneration(generation uint64) error {
	if generation != c.state.Rotation.Generation {
		return refuse(CodeConflict, "the cluster has just replaced its keys, so nothing was changed: try again")
	}
	return nil
}

// IsOld reports whether a generation of keys has been replaced.
func (r *Rotation) IsOld(generation uint64) bool { return generation < r.Generation }

// TrustedCAs returns the certificates of the authorities that users may rely on, in PEM, starting
// with the current one.
func (s *State) TrustedCAs() string {
	if former := s.Rotation.Former; former != nil {
		return s.CA + former.CA
	}
	return s.CA
}

// KeySource returns a node's cluster key for the generation of a state, or nil on a witness.
type KeySource func(*State) []byte

// FixedKey returns the KeySource of a cluster whose key does not change.
func FixedKey(clusterKey []byte) KeySource { return func(*State) []byte { return clusterKey } }

// Authority is the secret part of one generation, as data nodes have it.
type Authority struct {
	Generation uint64
	ClusterKey []byte
	CA         []byte // the certificate, in PEM
	sealedKey  []byte
}

// Open returns the CA with its key.
func (a Authority) Open() (*identity.CA, error) {
	ca, err := identity.OpenCA(a.CA, a.sealedKey, a.ClusterKey)
	if err != nil {
		return nil, fmt.Errorf("open the cluster's certificate authority: %w", err)
	}
	return ca, nil
}

// Current returns the generation with which everything new is signed, hashed and sealed.
func (keyOf KeySource) Current(s *State) Authority {
	return Authority{Generation: s.Rotation.Generation, ClusterKey: keyOf(s), CA: []byte(s.CA), sealedKey: s.SealedKey}
}

// Accepted returns the generations whose users are accepted: the current one, and then the former
// one until the rotation is finished.
func (keyOf KeySource) Accepted(s *State) []Authority {
	current := keyOf.Current(s)
	former := s.Rotation.Former
	if former == nil {
		return []Authority{current}
	}

	key, err := identity.OpenSecret(current.ClusterKey, FormerKeyPurpose, former.ClusterKey)
	if err != nil {
		return []Authority{current} // this node is a witness, or has missed the rotation
	}
	old := Authority{Generation: former.Generation, ClusterKey: key, CA: []byte(former.CA), sealedKey: former.SealedKey}
	return []Authority{current, old}
}

// Presented returns the generation that signs the certificates of the web page and of the volumes.
// Their clients cannot say which one they trust, so it is the former one until all have been given
// both and the rotation is finished.
func (keyOf KeySource) Presented(s *State) Authority {
	accepted := keyOf.Accepted(s)
	return accepted[len(accepted)-1]
}

// Of returns the cluster key of a generation, and false if that generation is not accepted.
func (keyOf KeySource) Of(s *State, generation uint64) ([]byte, bool) {
	accepted := keyOf.Accepted(s)
	i := slices.IndexFunc(accepted, func(a Authority) bool { return a.Generation == generation })
	if i < 0 {
		return nil, false
	}
	return accepted[i].ClusterKey, true
}
