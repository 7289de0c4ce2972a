package cluster

import (
	"crypto/x509"
	"encoding/pem"
	"strings"

	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// Keys holds what a volume needs for Kerberos, and for TLS with the administrator's certificates.
// The secrets are encrypted with the cluster key, which a witness does not have.
type Keys struct {
	Keytab Secret `json:"keytab,omitzero"`
	// Certificate is the server's private key, and its chain in PEM.
	Certificate Secret `json:"certificate,omitzero"`
	// ClientCA holds further authorities for the certificates of clients, in PEM.
	ClientCA string `json:"client_ca,omitempty"`
	// Revision is the State.Revision of the last change.
	Revision uint64 `json:"revision,omitempty"`
}

// ServerNames returns the names for which the keys are valid.
func (k *Keys) ServerNames() config.ServerNames {
	names := config.ServerNames{Principals: strings.Fields(k.Keytab.Public)}

	block, _ := pem.Decode([]byte(k.Certificate.Public))
	if block == nil {
		return names
	}
	leaf, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return names // the status reports a certificate that cannot be read
	}

	names.Certified = leaf.DNSNames
	for _, ip := range leaf.IPAddresses {
		names.Certified = append(names.Certified, ip.String())
	}
	return names
}

// Secret is an encrypted secret with its public part.
type Secret struct {
	Public string `json:"public"`
	Sealed []byte `json:"sealed,omitempty"`
}

// SetKeys changes a volume's keys. A nil field leaves its key unchanged, and a pointer to the zero
// value removes the key.
type SetKeys struct {
	Volume      string  `json:"volume"`
	Keytab      *Secret `json:"keytab,omitempty"`
	Certificate *Secret `json:"certificate,omitempty"`
	ClientCA    *string `json:"client_ca,omitempty"`
	// Generation is that of the cluster key that has sealed the secrets.
	Generation uint64 `json:"generation,omitzero"`
}

func (c *change) setKeys(set *SetKeys) error {
	volume := c.state.Volume(set.Volume)
	if volume == nil {
		return notFound("volume", set.Volume, c.state.volumesHint())
	}
	if err := c.checkGeneration(set.Generation); err != nil {
		return err
	}

	var changes []string
	note := func(what string, removed bool) {
		if removed {
			changes = append(changes, "no "+what)
		} else {
			changes = append(changes, "a new "+what)
		}
	}

	if set.Keytab != nil {
		volume.Keys.Keytab = *set.Keytab
		note("keytab", set.Keytab.Public == "")
	}
	if set.Certificate != nil {
		volume.Keys.Certificate = *set.Certificate
		note("certificate of its own", set.Certificate.Public == "")
	}
	if set.ClientCA != nil {
		volume.Keys.ClientCA = *set.ClientCA
		note("CA of its own for clients", *set.ClientCA == "")
	}
	if changes == nil {
		return refuse(CodeInvalid, "the request changes no key")
	}

	c.state.Revision++
	volume.Keys.Revision = c.state.Revision
	c.event(event.Config, noNode, set.Volume, "has %s", strings.Join(changes, " and "))
	return nil
}
