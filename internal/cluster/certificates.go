package cluster

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/lists"
	"holdfast/internal/cluster/event"
)

// maxCertificates limits the number of administrator certificates in use at one time.
const maxCertificates = 1024

// Certificate is the cluster's record of a certificate that it has issued to a bearer other than a
// node. The bearer is an administrator, unless ReadOnly, Mirror or NFS is set.
type Certificate struct {
	Serial string `json:"serial"` // in hex
	Name   string `json:"name"`
	// ReadOnly means that the bearer may view the cluster but not change it.
	ReadOnly bool `json:"read_only,omitempty"`
	// Mirror means that the bearer may only send changes to the mirrors that name it.
	Mirror bool `json:"mirror,omitempty"`
	// NFS means that the bearer is an NFS client, and has no rights in the API.
	NFS bool `json:"nfs,omitempty"`
	// By is the requester. Issuer names the requester's credentials; see issuers.go.
	By     string `json:"by"`
	Issuer string `json:"issuer,omitempty"`
	// SignedBy is the node that signed the certificate.
	SignedBy string    `json:"on"`
	Issued   time.Time `json:"made"`
	Expires  time.Time `json:"expires"`
	// Generation is that of the authority that signed it.
	Generation uint64 `json:"generation,omitzero"`
}

// Certificate returns the administrator certificate with the given serial number, or nil.
func (s *State) Certificate(serial string) *Certificate {
	return lists.Find(s.Certificates, func(c *Certificate) bool { return c.Serial == serial })
}

// Descendants returns the unrevoked certificates that were issued, directly or indirectly, using
// the given certificate. This works even if that certificate is too old to be listed in
// s.Certificates.
func (s *State) Descendants(serial string) []Certificate {
	var descendants []Certificate
	known := map[string]bool{serial: true}
	isKnown := func(credential string) bool { return known[credential] }
	// Each pass adds the certificates whose issuer is known by now, until a pass finds none.
	for grew := true; grew; {
		grew = false
		for _, cert := range s.Certificates {
			if !known[cert.Serial] && slices.ContainsFunc(credentialsOf(cert.Issuer), isKnown) {
				known[cert.Serial] = true
				grew = true
				descendants = append(descendants, cert)
			}
		}
	}

	return slices.DeleteFunc(descendants, func(c Certificate) bool { return s.IsRevoked(0 /* node */, c.Serial) })
}

func (c *change) addCertificate(cert Certificate) error {
	if err := c.checkGeneration(cert.Generation); err != nil {
		return err
	}

	cert.By = c.cmd.By
	cert.Issued = c.cmd.Time
	c.dropCertificates()

	switch {
	case cert.Serial == "" || cert.Name == "":
		return refuse(CodeInvalid, "a certificate requires a serial number and a name")
	case c.state.Certificate(cert.Serial) != nil:
		return refuse(CodeConflict, "certificate %s already exists", cert.Serial)
	case c.issuerRevoked(cert.Issuer):
		return errIssuerRevoked(cert.Issuer)
	case len(c.state.Certificates) >= maxCertificates:
		return refuse(CodeConflict, "there are already %d unexpired certificates; "+
			"revoke the unused ones (`holdfast cert list`), and issue new ones with a shorter --lifetime",
			len(c.state.Certificates))
	}

	c.state.Certificates = append(c.state.Certificates, cert)

	bearer := "administrator"
	detailed := c.state.Version >= clusterversion.DetailedEvents
	switch {
	case cert.NFS:
		bearer = "NFS client"
	case detailed && cert.Mirror:
		bearer = "mirror"
	case detailed && cert.ReadOnly:
		bearer = "reader"
	}
	c.event(event.Config, noNode, noVolume, "certificate %s was issued to %s %s, valid until %s",
		cert.Serial, bearer, cert.Name, cert.Expires.UTC().Format(time.RFC3339))
	return nil
}

// dropCertificates removes expired certificates and, if the list is full, revoked ones. It keeps
// any certificate that is the issuer of another listed certificate, because Descendants needs it to
// follow the chain.
func (c *change) dropCertificates() {
	isIssuer := map[string]bool{}
	keep := func(issuer string) {
		for _, credential := range credentialsOf(issuer) {
			isIssuer[credential] = true
		}
	}
	for _, cert := range c.state.Certificates {
		keep(cert.Issuer)
	}

	if c.state.Version >= clusterversion.DurableRecords {
		// A revocation follows the chain to tokens and users too.
		for _, token := range c.state.Tokens {
			keep(token.Issuer)
		}
		for i := range c.state.Users {
			for _, serial := range c.state.Users[i].Issuers {
				isIssuer[serial] = true
			}
		}
	}

	full := len(c.state.Certificates) >= maxCertificates
	c.state.Certificates = slices.DeleteFunc(c.state.Certificates, func(cert Certificate) bool {
		if isIssuer[cert.Serial] {
			return false
		}
		expired := !cert.Expires.After(c.cmd.Time)
		evicted := full && c.state.IsRevoked(0 /* node */, cert.Serial)
		return expired || evicted
	})
}

// CountExpiredCertificates counts the recorded certificates that have expired at the given time.
func (s *State) CountExpiredCertificates(now time.Time) int {
	count := 0
	for i := range s.Certificates {
		if !s.Certificates[i].Expires.After(now) {
			count++
		}
	}
	return count
}

// dispensableRevocation returns the index of the oldest entry in s.Revoked that is not needed to
// keep a certificate in s.Certificates revoked. A full list has such an entry, because maxRevoked
// exceeds maxCertificates.
func (s *State) dispensableRevocation() int {
	needed := make(map[string]bool)
	for i := range s.Certificates {
		needed[s.Certificates[i].Serial] = true
	}

	for i, revocation := range s.Revoked {
		if !needed[revocation.Serial] {
			return i
		}
		delete(needed, revocation.Serial) // a second revocation of it is dispensable
	}
	return 0
}

// revokeIssued revokes the descendants of a certificate and removes the tokens and users that were
// created with any of these certificates. It lists them in the command's Result, and returns the
// same list as a clause to append to an event, or "" if there are none.
func (c *change) revokeIssued(revocation Revocation) string {
	if revocation.Serial == "" {
		return ""
	}

	serials := []string{revocation.Serial}
	var alsoRevoked []string
	for _, cert := range c.state.Descendants(revocation.Serial) {
		c.addRevoked(Revocation{
			Serial: cert.Serial,
			Why:    "issued with " + revocation.Serial + ": " + revocation.Why,
			Time:   revocation.Time,
		})
		serials = append(serials, cert.Serial)
		alsoRevoked = append(alsoRevoked, fmt.Sprintf("certificate %s (%s)", cert.Serial, cert.Name))
	}

	listed := func(credential string) bool { return slices.Contains(serials, credential) }
	c.state.Tokens = slices.DeleteFunc(c.state.Tokens, func(t Token) bool {
		revoked := slices.ContainsFunc(credentialsOf(t.Issuer), listed)
		if revoked {
			alsoRevoked = append(alsoRevoked, "token "+t.ID)
		}
		return revoked
	})

	for _, name := range c.state.UsersOf(serials) {
		c.state.Users = slices.DeleteFunc(c.state.Users, func(u User) bool { return u.Name == name })
		alsoRevoked = append(alsoRevoked, "user "+name)
	}

	c.result.AlsoRevoked = alsoRevoked
	if len(alsoRevoked) == 0 {
		return ""
	}
	return "; also revoked: " + strings.Join(alsoRevoked, ", ")
}
