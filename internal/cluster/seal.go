package cluster

import (
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha256"
)

// Commands are sealed: data nodes sign them with a key derived from the cluster key, which the
// witness does not have. Every node can verify a seal, because the public key is in the state. Each
// command has a higher count than the previous one, which prevents replay. A witness cannot append
// to the log in the first place (package raft/core); seals are a second line of defense.

// sealMark is the first byte of a sealed entry; the signature and the command follow. Unsealed
// entries start with '{'.
const sealMark = 1

// Sealer seals commands.
type Sealer struct{ key ed25519.PrivateKey }

// NewSealer returns a Sealer whose key is derived from the cluster key.
func NewSealer(clusterKey []byte) *Sealer {
	mac := hmac.New(sha256.New, clusterKey)
	mac.Write([]byte("holdfast commands"))
	return &Sealer{key: ed25519.NewKeyFromSeed(mac.Sum(nil))}
}

// Public returns the public key that verifies the seals (State.SealedBy).
func (s *Sealer) Public() []byte { return s.key.Public().(ed25519.PublicKey) }

// Seal returns the sealed log entry for an encoded command.
func (s *Sealer) Seal(command []byte) []byte {
	entry := make([]byte, 0, 1+ed25519.SignatureSize+len(command))
	entry = append(entry, sealMark)
	entry = append(entry, ed25519.Sign(s.key, command)...)
	return append(entry, command...)
}

// Unseal returns the encoded command in an entry, and its seal if it has one. It verifies nothing.
func Unseal(entry []byte) (command, seal []byte) {
	if len(entry) <= ed25519.SignatureSize || entry[0] != sealMark {
		return entry, nil
	}
	afterMark := entry[1:]
	return afterMark[ed25519.SignatureSize:], afterMark[:ed25519.SignatureSize]
}

// applyEntry executes the command in a log entry, with the same results as apply. If the cluster
// uses seals, it refuses a command that no data node has sealed, or whose count shows a replay.
func (s *State) applyEntry(entry []byte) (*State, Result, error) {
	denied := Result{
		Error:    "the command was not signed by a data node, or was replayed",
		Code:     CodeDenied,
		Revision: s.Revision,
	}

	// The seal is verified before the command is decoded, because an undecodable entry would stop
	// the node.
	text, seal := Unseal(entry)
	needsSeal := len(s.SealedBy) > 0
	if needsSeal && !ed25519.Verify(s.SealedBy, text, seal) {
		return s, denied, nil
	}

	cmd, err := DecodeCommand(text)
	switch {
	case err != nil:
		return s, Result{}, err
	case !needsSeal:
		return s.apply(cmd) // the cluster is being created, or uses no seals
	case cmd.Count <= s.Count:
		return s, denied, nil
	}

	next, result, err := s.apply(cmd)
	if err != nil {
		return s, result, err
	}

	// A rejected command leaves the state as it is, but its count must still be recorded so that it
	// cannot be replayed.
	if next == s {
		next = s.clone()
	}
	next.Count = cmd.Count
	return next, result, nil
}
