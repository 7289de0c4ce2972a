package cluster

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Certificates, join tokens and users record their issuer, so that a revocation reaches everything
// that a certificate has led to, and a lock can suspend the tokens of remote callers. An issuer is
// empty for a request that was made on a node. Otherwise it lists credentials, separated by commas,
// and starts with the one that the requester presented:
//
//	SERIAL             a certificate, or a link that was requested with it
//	link               a link that was requested on a node
//	user:NAME,SERIAL   an owner or an owner's link, and the certificates that the owner depends on
//
// A link can grant access before an upgrade is final, so the forms share one string. Release 1.0
// takes the second for a certificate that is never revoked, and never sees the third.
const (
	// LinkIssuer is the issuer for a link that was requested on a node.
	LinkIssuer = "link"
	userIssuer = "user:"
)

// Issuer returns the issuer of what the user issues.
func (u *User) Issuer() string {
	serials := slices.DeleteFunc(slices.Clone(u.Issuers), func(credential string) bool {
		return credential == LinkIssuer || strings.HasPrefix(credential, userIssuer)
	})
	return strings.Join(slices.Insert(serials, 0, userIssuer+u.Name), ",")
}

// SameIssuers returns the issuer with which a user that changes its own password keeps its Issuers.
// Otherwise the change would put the user beyond the reach of a revocation.
func (u *User) SameIssuers() string {
	if len(u.Issuers) == 0 {
		return ""
	}

	// The first credential must still be valid, which the owner that has added the user need not
	// be. A link is never withdrawn.
	return LinkIssuer + "," + strings.Join(u.Issuers, ",")
}

// credentialsOf lists the credentials in an issuer.
func credentialsOf(issuer string) []string {
	if issuer == "" {
		return nil
	}
	return strings.Split(issuer, ",")
}

// issuingUser returns the user that an issuer starts with, if any.
func issuingUser(issuer string) (name string, ok bool) {
	presented, _, _ := strings.Cut(issuer, ",")
	return strings.CutPrefix(presented, userIssuer)
}

// issuerRevoked reports whether the credential that a requester presented has been withdrawn. The
// node that accepted it may not have known yet.
func (c *change) issuerRevoked(issuer string) bool {
	// An owner's certificates do not count here. Revoking one removes the owner, whereas the end of
	// a rotation revokes them and leaves the owner.
	if name, ok := issuingUser(issuer); ok {
		user := c.state.User(name)
		return user == nil || user.Role != UserOwner || user.Hash == ""
	}
	return issuer != "" && c.state.IsRevoked(0 /* node */, issuer)
}

func errIssuerRevoked(issuer string) error {
	if name, ok := issuingUser(issuer); ok {
		return refuse(CodeDenied, "user %s, who made this request, is no longer an owner", name)
	}
	return refuse(CodeDenied, "certificate %s, which was used for this request, is revoked", issuer)
}

// GrantedBy describes the valid certificates, join tokens and other users that an owner has issued.
func GrantedBy(s *State, owner string, now time.Time) (granted []string) {
	isOwner := func(issuer string) bool {
		name, ok := issuingUser(issuer)
		return ok && name == owner
	}

	for _, cert := range s.Certificates {
		if isOwner(cert.Issuer) && now.Before(cert.Expires) && !s.IsRevoked(0 /* node */, cert.Serial) {
			granted = append(granted, fmt.Sprintf("certificate %s (%s)", cert.Serial, cert.Name))
		}
	}
	for _, token := range s.Tokens {
		if isOwner(token.Issuer) && now.Before(token.Expires) {
			granted = append(granted, "join token "+token.ID)
		}
	}
	for _, user := range s.Users {
		if user.Name != owner && slices.ContainsFunc(user.Issuers, isOwner) {
			granted = append(granted, "user "+user.Name)
		}
	}
	return granted
}
