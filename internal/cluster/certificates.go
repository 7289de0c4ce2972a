package cluster

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// maxCertificates bounds the administrators' certificates that can be in use at a time.
const maxCertificates = 1024

// Certificate is that of an administrator.
type Certificate struct {
	Serial string `json:"serial"` // in hex
	Name   string `json:"name"`
	// ReadOnly: its bearer may look and change nothing.
	ReadOnly bool `json:"read_only,omitempty"`
	// By is who asked for it, and Issuer the serial number of the certificate that he showed; it is
	// empty for who sat at a node.
	By     string `json:"by"`
	Issuer string `json:"issuer,omitempty"`
	// On is the node that signed it.
	On      string    `json:"on"`
	Made    time.Time `json:"made"`
	Expires time.Time `json:"expires"`
}

// Certificate returns the administrator's certificate with a serial number, or nil.
func (s *State) Certificate(serial string) *Certificate {
	for i := range s.Certificates {
		if s.Certificates[i].Serial == serial {
			return &s.Certificates[i]
		}
	}
	return nil
}

// Descendants are the certificates that were issued with one, or with one of those, and so on, as
// far as they are not revoked. They are found although that one is older than the list.
func (s *State) Descendants(serial string) []Certificate {
	var all []Certificate
	known := map[string]bool{serial: true}
	for more := true; more; {
		more = false
		for _, c := range s.Certificates {
			if known[c.Issuer] && !known[c.Serial] {
				known[c.Serial], more = true, true
				all = append(all, c)
			}
		}
	}
	return slices.DeleteFunc(all, func(c Certificate) bool { return s.IsRevoked(0, c.Serial) })
}

func (c *change) addCertificate(cert Certificate) error {
	cert.By, cert.Made = c.cmd.By, c.cmd.Time
	c.dropCertificates()
	switch {
	case cert.Serial == "" || cert.Name == "":
		return refuse(CodeInvalid, "a certificate has a serial number and a name")
	case c.Certificate(cert.Serial) != nil:
		return refuse(CodeConflict, "there is a certificate %s already", cert.Serial)
	case c.issuerRevoked(cert.Issuer):
		return refuse(CodeDenied, "the certificate %s, with which this was asked for, is revoked", cert.Issuer)
	case len(c.Certificates) >= maxCertificates:
		return refuse(CodeConflict, "there are %d certificates of administrators that have not expired: revoke those that nobody needs (`holdfast cert list`), and make others with a shorter --lifetime", len(c.Certificates))
	}
	c.Certificates = append(c.Certificates, cert)
	c.event(EventConfig, "", "", "certificate %s for administrator %s, until %s", cert.Serial, cert.Name, cert.Expires.UTC().Format(time.RFC3339))
	return nil
}

func (c *change) issuerRevoked(serial string) bool { return serial != "" && c.IsRevoked(0, serial) }

// dropCertificates forgets those that are of no use any more: they have expired or, where there is
// no room, are revoked. One with which others were issued that are still there stays, as it leads
// to them.
func (c *change) dropCertificates() {
	leads := map[string]bool{}
	for _, cert := range c.Certificates {
		leads[cert.Issuer] = true
	}
	full := len(c.Certificates) >= maxCertificates
	c.Certificates = slices.DeleteFunc(c.Certificates, func(cert Certificate) bool {
		return !leads[cert.Serial] && (!cert.Expires.After(c.cmd.Time) || full && c.IsRevoked(0, cert.Serial))
	})
}

// revokeIssued revokes what was issued with a certificate, and withdraws the tokens that were made
// with any of them. It returns in words what that was.
func (c *change) revokeIssued(r Revocation) string {
	if r.Serial == "" {
		return ""
	}
	serials, with := []string{r.Serial}, []string(nil)
	for _, cert := range c.Descendants(r.Serial) {
		c.addRevoked(Revocation{Serial: cert.Serial, Why: "issued with " + r.Serial + ": " + r.Why, Time: r.Time})
		serials = append(serials, cert.Serial)
		with = append(with, fmt.Sprintf("certificate %s (%s)", cert.Serial, cert.Name))
	}
	c.Tokens = slices.DeleteFunc(c.Tokens, func(t Token) bool {
		made := t.Issuer != "" && slices.Contains(serials, t.Issuer)
		if made {
			with = append(with, "token "+t.ID)
		}
		return made
	})
	c.result.With = with
	if len(with) == 0 {
		return ""
	}
	return "; with it go " + strings.Join(with, ", ")
}
