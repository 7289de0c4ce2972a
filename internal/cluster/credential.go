package cluster

import (
	"crypto/sha256"
	"fmt"
	"slices"
)

// Credential names what a caller has presented to the node that has authenticated it. It holds no
// secret. That node may be behind, so the credential travels with the request, and the node or the
// state machine that executes the request checks it again.
//
// The zero value stands for a program on a node's own machine.
type Credential struct {
	// Serial is that of the caller's certificate, or of the one with which its link was requested.
	Serial string `json:"serial,omitzero"`
	// User is the user that has logged in or has requested the link. Stamp changes with that
	// user's secret and rights.
	User  string `json:"user,omitzero"`
	Stamp string `json:"stamp,omitzero"`
	// Session is the ID of a session of the web page, and Epoch its State.SessionEpoch.
	Session string `json:"session,omitzero"`
	Epoch   uint64 `json:"epoch,omitzero"`
	// Nodes lists the nodes that have made or forwarded the request, in that order. Zeros fill the
	// rest. A node that was removed can claim anything, but the next one adds its number.
	Nodes [maxForwards]uint64 `json:"nodes,omitzero"`
}

// maxForwards is twice the longest way of a request: to a volume's leader, and on to the cluster's.
const maxForwards = 4

// Via returns the credential of a request that a node has sent. It returns false if the request has
// been forwarded too often.
func (c Credential) Via(node uint64) (Credential, bool) {
	if slices.Contains(c.Nodes[:], node) {
		return c, true
	}

	free := slices.Index(c.Nodes[:], 0)
	if free < 0 {
		return c, false
	}
	c.Nodes[free] = node
	return c, true
}

// Remote reports whether the credential is that of a caller outside the nodes.
func (c Credential) Remote() bool { return c.Serial != "" || c.User != "" || c.Session != "" }

// Credential returns the credential of a user, whose Hash must not have been omitted.
func (u *User) Credential() Credential {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", u.Hash, u.Role, u.Volume))
	return Credential{User: u.Name, Stamp: fmt.Sprintf("%.12x", sum)}
}

// Check returns an error with code CodeDenied if the credential has been withdrawn in s, which must
// still have its secrets. It does not look at the time.
func (c Credential) Check(s *State) error {
	for _, node := range c.Nodes {
		if s.IsRevoked(node, "" /* serial */) {
			return refuse(CodeDenied,
				"node %s, which sent this request, was removed from the cluster", formatNumber(node))
		}
	}
	if s.IsRevoked(0 /* node */, c.Serial) {
		return refuse(CodeDenied, "certificate %s, which was used for this request, is revoked", c.Serial)
	}

	if c.User != "" {
		user := s.User(c.User)
		if user == nil || user.Credential().Stamp != c.Stamp {
			return refuse(CodeDenied, "user %s, who made this request, was removed or has been changed", c.User)
		}
	}

	ended := slices.ContainsFunc(s.EndedSessions, func(e EndedSession) bool { return e.ID == c.Session })
	if c.Session != "" && (ended || c.Epoch < s.SessionEpoch) {
		return refuse(CodeDenied, "the session has ended: log in again")
	}
	return nil
}
