// Package keyring checks, encrypts and decrypts the keys with which volumes authenticate to NFS
// clients: keytabs and TLS certificates. They are stored in the cluster state, where only data
// nodes can read them.
package keyring

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/wire/krb5"
)

// maxPEMBytes limits a chain or a list of authorities, which every node keeps in its cluster state.
const maxPEMBytes = 64 << 10

// Ring is a node's access to the keys of all volumes. It is safe for concurrent use.
type Ring struct {
	keys  cluster.KeySource
	state func() *cluster.State
	now   func() time.Time

	mu sync.Mutex
	// authorities caches the result of Authorities for the accepted generations in derivedFrom.
	authorities Authorities
	derivedFrom []cluster.Authority
}

// New returns the keyring of a node. state returns the node's cluster state with its secrets.
func New(keys cluster.KeySource, state func() *cluster.State, now func() time.Time) *Ring {
	return &Ring{keys: keys, state: state, now: now}
}

func (r *Ring) volume(name string) (*cluster.Volume, error) {
	if volume := r.state().Volume(name); volume != nil {
		return volume, nil
	}
	return nil, api.ErrorFrom(cause.Missing("volume", name,
		"volume %q not found: see `holdfast volume list`", name))
}

// Authorities lists the cluster's authorities for NFS: the current one, and then the former one
// until its rotation is finished.
type Authorities []*identity.NFSAuthority

// DeriveAuthorities returns the authorities for NFS of the accepted generations.
func DeriveAuthorities(accepted []cluster.Authority) (Authorities, error) {
	var all Authorities
	for _, generation := range accepted {
		authority, err := identity.NewNFSAuthority(generation.ClusterKey, generation.CA)
		if err != nil {
			return nil, err
		}
		all = append(all, authority)
	}
	return all, nil
}

// ForClients returns the authority that signs new certificates of clients.
func (a Authorities) ForClients() *identity.NFSAuthority { return a[0] }

// ForServers returns the authority that signs the certificates of volumes; see
// cluster.KeySource.Presented.
func (a Authorities) ForServers() *identity.NFSAuthority { return a[len(a)-1] }

// PEM returns the certificates that clients must trust.
func (a Authorities) PEM() string {
	var text strings.Builder
	for _, authority := range a {
		text.Write(authority.CertificatePEM())
	}
	return text.String()
}

// Authorities returns the cluster's authorities for NFS.
func (r *Ring) Authorities() (Authorities, error) {
	accepted := r.keys.Accepted(r.state())
	same := func(a, b cluster.Authority) bool {
		return a.Generation == b.Generation && bytes.Equal(a.ClusterKey, b.ClusterKey)
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if !slices.EqualFunc(accepted, r.derivedFrom, same) {
		authorities, err := DeriveAuthorities(accepted)
		if err != nil {
			return nil, err
		}
		r.authorities = authorities
		r.derivedFrom = accepted
	}
	return r.authorities, nil
}

// open decrypts a secret. The caller may have taken it from the state just before a rotation.
func (r *Ring) open(purpose string, sealed []byte) (secret []byte, err error) {
	for _, generation := range r.keys.Accepted(r.state()) {
		secret, err = identity.OpenSecret(generation.ClusterKey, purpose, sealed)
		if err == nil {
			break
		}
	}
	return secret, err
}

// Reseal returns the keys of the volumes that have secrets, by name, sealed with a new cluster key.
func Reseal(state *cluster.State, oldKey, newKey []byte) (map[string]cluster.Keys, error) {
	reseal := func(secret *cluster.Secret, purpose string) error {
		if secret.Public == "" {
			return nil
		}
		plain, err := identity.OpenSecret(oldKey, purpose, secret.Sealed)
		if err != nil {
			return fmt.Errorf("%w: replace or remove it with `holdfast volume keys set`", err)
		}
		secret.Sealed, err = identity.SealSecret(newKey, purpose, plain)
		return err
	}

	resealed := map[string]cluster.Keys{}
	for i := range state.Volumes {
		volume := &state.Volumes[i]
		keys := volume.Keys
		if keys.Keytab.Public == "" && keys.Certificate.Public == "" {
			continue
		}

		if err := reseal(&keys.Keytab, keytabPurpose(volume)); err != nil {
			return nil, err
		}
		if err := reseal(&keys.Certificate, privateKeyPurpose(volume)); err != nil {
			return nil, err
		}
		resealed[volume.Spec.Name] = keys
	}
	return resealed, nil
}

// keytabPurpose and privateKeyPurpose return the purposes under which a volume's secrets are
// sealed. A secret opens only with the same text, so the wording must not change.
func keytabPurpose(volume *cluster.Volume) string     { return "keytab of volume " + volume.Spec.Name }
func privateKeyPurpose(volume *cluster.Volume) string { return "TLS key of volume " + volume.Spec.Name }

// Keytab returns a volume's keytab, or nil if it has none.
func (r *Ring) Keytab(volume *cluster.Volume) (*krb5.Keytab, error) {
	if volume.Keys.Keytab.Public == "" {
		return nil, nil
	}

	file, err := r.open(keytabPurpose(volume), volume.Keys.Keytab.Sealed)
	if err != nil {
		return nil, err
	}
	return krb5.ParseKeytab(file)
}

// Certificate returns the administrator's certificate for a volume, or nil if it has none.
func (r *Ring) Certificate(volume *cluster.Volume) (*tls.Certificate, error) {
	if volume.Keys.Certificate.Public == "" {
		return nil, nil
	}

	key, err := r.open(privateKeyPurpose(volume), volume.Keys.Certificate.Sealed)
	if err != nil {
		return nil, err
	}
	cert, err := tls.X509KeyPair([]byte(volume.Keys.Certificate.Public), key)
	if err != nil {
		return nil, fmt.Errorf("read the certificate of volume %s: %w", volume.Spec.Name, err)
	}
	return &cert, nil
}

// ClientCAs returns the authorities whose clients a volume accepts.
func (r *Ring) ClientCAs(volume *cluster.Volume) (*x509.CertPool, error) {
	own, err := r.Authorities()
	if err != nil {
		return nil, err
	}

	pool := x509.NewCertPool()
	for _, authority := range own {
		pool.AddCert(authority.Certificate())
	}
	pool.AppendCertsFromPEM([]byte(volume.Keys.ClientCA))
	return pool, nil
}

// Change checks a request to change the keys of the named volume, and returns the cluster command
// that carries it out. It implements workflow.Keyring.
func (r *Ring) Change(name string, request api.KeysRequest) (*cluster.SetKeys, error) {
	volume, err := r.volume(name)
	if err != nil {
		return nil, err
	}

	set, err := r.change(volume, request)
	if err != nil {
		return nil, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	return set, nil
}

// change checks a request and returns the command for it. In the command, a nil field leaves a key
// as it is, and an empty value removes it.
func (r *Ring) change(volume *cluster.Volume, request api.KeysRequest) (set *cluster.SetKeys, err error) {
	// If the cluster key changes after this point, the cluster refuses the command.
	set = &cluster.SetKeys{Volume: volume.Spec.Name, Generation: r.state().Rotation.Generation}
	for _, what := range request.Remove {
		switch what {
		case api.KeyKeytab:
			set.Keytab = new(cluster.Secret)
		case api.KeyCertificate:
			set.Certificate = new(cluster.Secret)
		case api.KeyClientCA:
			set.ClientCA = new("")
		default:
			return nil, fmt.Errorf("cannot remove %q: the choices are %s, %s and %s",
				what, api.KeyKeytab, api.KeyCertificate, api.KeyClientCA)
		}
	}

	if len(request.Keytab) > 0 {
		keepPrevious := set.Keytab == nil // the request does not also remove the keytab
		set.Keytab, err = r.sealKeytab(volume, request.Keytab, keepPrevious)
		if err != nil {
			return nil, err
		}
	}

	if request.Certificate != "" {
		set.Certificate, err = r.sealCertificate(volume, request.Certificate)
		if err != nil {
			return nil, err
		}
	}

	if request.ClientCA != "" {
		authorities, err := parseCertificates(request.ClientCA)
		if err != nil {
			return nil, fmt.Errorf("the CA for clients: %w", err)
		}
		for _, cert := range authorities {
			if !cert.IsCA {
				return nil, fmt.Errorf(
					"the CA for clients: %s is not a certificate authority; give the certificate of %s",
					cert.Subject, cert.Issuer)
			}
		}
		set.ClientCA = new(encodeCertificates(authorities))
	}
	return set, nil
}

// sealKeytab encrypts a keytab. If keepPrevious is set, it adds the volume's previous keys, for
// which clients may still hold tickets.
func (r *Ring) sealKeytab(volume *cluster.Volume, file []byte, keepPrevious bool) (*cluster.Secret, error) {
	keytab, err := krb5.ParseKeytab(file)
	if err != nil {
		return nil, err
	}

	// The error is ignored, because an unreadable keytab can only be replaced.
	if old, _ := r.Keytab(volume); old != nil && keepPrevious {
		keytab = keytab.WithPreviousKeys(old)
	}
	file, err = keytab.Marshal()
	if err != nil {
		return nil, err
	}

	// The keytab may have grown beyond what the parser accepts.
	if _, err := krb5.ParseKeytab(file); err != nil {
		return nil, err
	}

	var principals []string
	for _, key := range keytab.Keys() {
		principals = append(principals, key.Principal())
	}
	sealed, err := identity.SealSecret(r.keys(r.state()), keytabPurpose(volume), file)
	return &cluster.Secret{Public: strings.Join(slices.Compact(principals), " "), Sealed: sealed}, err
}

// sealCertificate checks PEM text with a server's chain and private key, and encrypts the key.
func (r *Ring) sealCertificate(volume *cluster.Volume, text string) (*cluster.Secret, error) {
	chain, err := parseCertificates(text)
	if err != nil {
		return nil, fmt.Errorf("the volume's certificate: %w", err)
	}

	// The text serves as both arguments, because X509KeyPair skips the blocks of the other kind.
	pair, err := tls.X509KeyPair([]byte(text), []byte(text))
	if err != nil {
		return nil, fmt.Errorf("the volume's certificate needs its private key, in PEM and without a password: %w", err)
	}

	leaf := chain[0]
	if now := r.now(); now.Before(leaf.NotBefore) || now.After(leaf.NotAfter) {
		return nil, fmt.Errorf("the volume's certificate is valid only from %s to %s",
			leaf.NotBefore.Format(time.RFC3339), leaf.NotAfter.Format(time.RFC3339))
	}
	if !allowsServerAuth(leaf) {
		return nil, fmt.Errorf("the certificate of %s is not for a server: it needs the extended key usage serverAuth",
			leaf.Subject)
	}

	der, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		return nil, fmt.Errorf("encode the volume's private key: %w", err)
	}
	key := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	sealed, err := identity.SealSecret(r.keys(r.state()), privateKeyPurpose(volume), key)
	return &cluster.Secret{Public: encodeCertificates(chain), Sealed: sealed}, err
}

// allowsServerAuth reports whether a server may use a certificate. One that lists no extended key
// usage allows all.
func allowsServerAuth(cert *x509.Certificate) bool {
	return len(cert.ExtKeyUsage) == 0 ||
		slices.Contains(cert.ExtKeyUsage, x509.ExtKeyUsageServerAuth) ||
		slices.Contains(cert.ExtKeyUsage, x509.ExtKeyUsageAny)
}

const pemCertificate = "CERTIFICATE"

// parseCertificates returns the certificates in PEM text, of which there must be one at least.
func parseCertificates(text string) (all []*x509.Certificate, err error) {
	if len(text) > maxPEMBytes {
		return nil, fmt.Errorf("it has %d bytes, and at most %d are allowed", len(text), maxPEMBytes)
	}

	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != pemCertificate {
			continue
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("read a certificate: %w", err)
		}
		all = append(all, cert)
	}

	if all == nil {
		return nil, errors.New("it has no certificate in PEM, which begins with -----BEGIN CERTIFICATE-----")
	}
	return all, nil
}

// encodeCertificates returns PEM text without whatever else the administrator's file had, such as
// a key.
func encodeCertificates(all []*x509.Certificate) string {
	var b strings.Builder
	for _, cert := range all {
		b.Write(pem.EncodeToMemory(&pem.Block{Type: pemCertificate, Bytes: cert.Raw}))
	}
	return b.String()
}

// Names returns the host names and the addresses by which clients mount a volume.
func Names(spec *config.VolumeSpec) []string {
	names := slices.Clone(spec.Hostnames)
	for _, mount := range spec.MountAddrs() {
		name := mount.Addr().String()
		if !mount.Addr().IsUnspecified() && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// Describe returns the public facts about the keys of the named volume, with warnings about those
// that clients could not use. It implements workflow.Keyring.
func (r *Ring) Describe(name string) (api.Keys, error) {
	volume, err := r.volume(name)
	if err != nil {
		return api.Keys{}, err
	}

	own, authorityErr := r.Authorities()
	keytab, keytabErr := r.Keytab(volume)
	cert, certErr := r.Certificate(volume)
	if err := errors.Join(authorityErr, keytabErr, certErr); err != nil {
		return api.Keys{}, err
	}

	// The lists are empty instead of nil, so that JSON shows [] instead of null.
	keys := api.Keys{
		Keytab:    []api.KerberosKey{},
		ClientCAs: []api.CertificateSummary{},
		Authority: own.PEM(),
	}
	if keytab != nil {
		for _, key := range keytab.Keys() {
			keys.Keytab = append(keys.Keytab, api.KerberosKey{
				Principal: key.Principal(),
				Version:   key.Version,
				Type:      key.Type,
			})
		}
	} else if path := volume.Spec.KerberosExport(); path != "" {
		keys.Warnings = append(keys.Warnings, "export "+path+" allows Kerberos, which needs a keytab")
	}

	if cert != nil {
		keys.Certificate = new(summarize(cert.Leaf))
		names := Names(&volume.Spec)
		covered := func(host string) bool { return cert.Leaf.VerifyHostname(host) == nil }
		if !slices.ContainsFunc(names, covered) {
			keys.Warnings = append(keys.Warnings,
				"the certificate is not valid for "+strings.Join(names, " or ")+
					": clients must mount a name in the certificate")
		}
	}

	authorities, _ := parseCertificates(volume.Keys.ClientCA) // Change has checked them, if there are any
	for _, ca := range authorities {
		keys.ClientCAs = append(keys.ClientCAs, summarize(ca))
	}
	return keys, nil
}

func summarize(cert *x509.Certificate) api.CertificateSummary {
	summary := api.CertificateSummary{
		Subject: cert.Subject.String(),
		Issuer:  cert.Issuer.String(),
		Names:   slices.Clone(cert.DNSNames),
		Expires: cert.NotAfter,
	}
	for _, ip := range cert.IPAddresses {
		summary.Names = append(summary.Names, ip.String())
	}
	return summary
}
