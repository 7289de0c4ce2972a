// Package keyring checks, encrypts and decrypts the keys with which volumes authenticate to NFS
// clients: keytabs and TLS certificates. They are stored in the cluster state, where only data
// nodes can read them.
package keyring

import (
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
	clusterKey []byte
	state      func() *cluster.State
	now        func() time.Time
	authority  func() (*identity.NFSAuthority, error)
}

// New returns the keyring of a node. ca is the certificate of the cluster's CA, in PEM, and state
// returns the node's cluster state with its secrets.
func New(clusterKey, ca []byte, state func() *cluster.State, now func() time.Time) *Ring {
	authority := func() (*identity.NFSAuthority, error) { return identity.NewNFSAuthority(clusterKey, ca) }
	return &Ring{clusterKey, state, now, sync.OnceValues(authority)}
}

func (r *Ring) volume(name string) (*cluster.Volume, error) {
	if v := r.state().Volume(name); v != nil {
		return v, nil
	}
	return nil, api.ErrorFrom(cause.Missing("volume", name,
		"volume %q not found: see `holdfast volume list`", name))
}

// Authority returns the cluster's authority for NFS.
func (r *Ring) Authority() (*identity.NFSAuthority, error) { return r.authority() }

func keytabOf(v *cluster.Volume) string     { return "keytab of volume " + v.Spec.Name }
func privateKeyOf(v *cluster.Volume) string { return "TLS key of volume " + v.Spec.Name }

// Keytab returns a volume's keytab, or nil if it has none.
func (r *Ring) Keytab(v *cluster.Volume) (*krb5.Keytab, error) {
	if v.Keys.Keytab.Public == "" {
		return nil, nil
	}
	file, err := identity.OpenSecret(r.clusterKey, keytabOf(v), v.Keys.Keytab.Sealed)
	if err != nil {
		return nil, err
	}
	return krb5.ParseKeytab(file)
}

// Certificate returns the administrator's certificate for a volume, or nil if it has none.
func (r *Ring) Certificate(v *cluster.Volume) (*tls.Certificate, error) {
	if v.Keys.Certificate.Public == "" {
		return nil, nil
	}
	key, err := identity.OpenSecret(r.clusterKey, privateKeyOf(v), v.Keys.Certificate.Sealed)
	if err != nil {
		return nil, err
	}
	cert, err := tls.X509KeyPair([]byte(v.Keys.Certificate.Public), key)
	if err != nil {
		return nil, fmt.Errorf("read the certificate of volume %s: %w", v.Spec.Name, err)
	}
	return &cert, nil
}

// ClientCAs returns the authorities whose clients a volume accepts.
func (r *Ring) ClientCAs(v *cluster.Volume) (*x509.CertPool, error) {
	own, err := r.authority()
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	pool.AddCert(own.Certificate())
	pool.AppendCertsFromPEM([]byte(v.Keys.ClientCA))
	return pool, nil
}

// Change implements workflow.Keyring.
func (r *Ring) Change(volume string, q api.KeysRequest) (*cluster.SetKeys, error) {
	v, err := r.volume(volume)
	if err != nil {
		return nil, err
	}
	set, err := r.change(v, q)
	if err != nil {
		return nil, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	return set, nil
}

func (r *Ring) change(v *cluster.Volume, q api.KeysRequest) (set *cluster.SetKeys, err error) {
	set = &cluster.SetKeys{Volume: v.Spec.Name}
	for _, what := range q.Remove {
		switch what {
		case api.KeyKeytab:
			set.Keytab = new(cluster.Secret)
		case api.KeyCertificate:
			set.Certificate = new(cluster.Secret)
		case api.KeyClientCA:
			set.ClientCA = new("")
		default:
			return nil, fmt.Errorf("cannot remove %q: the choices are %s, %s and %s", what, api.KeyKeytab, api.KeyCertificate, api.KeyClientCA)
		}
	}
	if len(q.Keytab) > 0 {
		if set.Keytab, err = r.sealKeytab(v, q.Keytab, set.Keytab == nil); err != nil {
			return nil, err
		}
	}
	if q.Certificate != "" {
		if set.Certificate, err = r.sealCertificate(v, q.Certificate); err != nil {
			return nil, err
		}
	}
	if q.ClientCA != "" {
		all, err := parseCertificates(q.ClientCA)
		if err != nil {
			return nil, fmt.Errorf("the CA for clients: %w", err)
		}
		if i := slices.IndexFunc(all, func(c *x509.Certificate) bool { return !c.IsCA }); i >= 0 {
			return nil, fmt.Errorf("the CA for clients: %s is not a certificate authority; give the certificate of %s", all[i].Subject, all[i].Issuer)
		}
		set.ClientCA = new(encodeCertificates(all))
	}
	return set, nil
}

// sealKeytab encrypts a keytab. If keepPrevious is set, it adds the volume's previous keys.
func (r *Ring) sealKeytab(v *cluster.Volume, file []byte, keepPrevious bool) (*cluster.Secret, error) {
	keytab, err := krb5.ParseKeytab(file)
	if err != nil {
		return nil, err
	}
	if old, _ := r.Keytab(v); old != nil && keepPrevious { // an unreadable one can only be replaced
		keytab = keytab.Succeeding(old)
	}
	if file, err = keytab.Marshal(); err == nil {
		_, err = krb5.ParseKeytab(file) // it has grown
	}
	if err != nil {
		return nil, err
	}
	var principals []string
	for _, key := range keytab.Keys() {
		principals = append(principals, key.Principal())
	}
	sealed, err := identity.SealSecret(r.clusterKey, keytabOf(v), file)
	return &cluster.Secret{Public: strings.Join(slices.Compact(principals), " "), Sealed: sealed}, err
}

func (r *Ring) sealCertificate(v *cluster.Volume, text string) (*cluster.Secret, error) {
	chain, err := parseCertificates(text)
	if err != nil {
		return nil, fmt.Errorf("the volume's certificate: %w", err)
	}
	pair, err := tls.X509KeyPair([]byte(text), []byte(text))
	leaf, now := chain[0], r.now()
	switch {
	case err != nil:
		return nil, fmt.Errorf("the volume's certificate needs its private key, in PEM and without a password: %w", err)
	case now.Before(leaf.NotBefore) || now.After(leaf.NotAfter):
		return nil, fmt.Errorf("the volume's certificate is valid only from %s to %s", leaf.NotBefore.Format(time.RFC3339), leaf.NotAfter.Format(time.RFC3339))
	case len(leaf.ExtKeyUsage) > 0 && !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageServerAuth) && !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageAny):
		return nil, fmt.Errorf("the certificate of %s is not for a server: it needs the extended key usage serverAuth", leaf.Subject)
	}
	der, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		return nil, fmt.Errorf("encode the volume's private key: %w", err)
	}
	sealed, err := identity.SealSecret(r.clusterKey, privateKeyOf(v), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	return &cluster.Secret{Public: encodeCertificates(chain), Sealed: sealed}, err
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
	for _, at := range spec.MountAddrs() {
		if name := at.Addr().String(); !at.Addr().IsUnspecified() && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// Describe implements workflow.Keyring.
func (r *Ring) Describe(volume string) (api.Keys, error) {
	v, err := r.volume(volume)
	if err != nil {
		return api.Keys{}, err
	}
	own, authorityErr := r.authority()
	keytab, keytabErr := r.Keytab(v)
	cert, certErr := r.Certificate(v)
	if err := errors.Join(authorityErr, keytabErr, certErr); err != nil {
		return api.Keys{}, err
	}
	keys := api.Keys{Keytab: []api.KerberosKey{}, ClientCAs: []api.CertificateSummary{}, Authority: string(own.CertificatePEM())}
	if keytab != nil {
		for _, key := range keytab.Keys() {
			keys.Keytab = append(keys.Keytab, api.KerberosKey{Principal: key.Principal(), Version: key.Version, Type: key.Type})
		}
	} else if path := v.Spec.KerberosExport(); path != "" {
		keys.Warnings = append(keys.Warnings, "export "+path+" allows Kerberos, which needs a keytab")
	}
	if cert != nil {
		keys.Certificate = new(summarize(cert.Leaf))
		if names := Names(&v.Spec); !slices.ContainsFunc(names, func(name string) bool { return cert.Leaf.VerifyHostname(name) == nil }) {
			keys.Warnings = append(keys.Warnings, "the certificate is not valid for "+strings.Join(names, " or ")+": clients must mount a name in the certificate")
		}
	}
	authorities, _ := parseCertificates(v.Keys.ClientCA) // Change has checked them, if there are any
	for _, ca := range authorities {
		keys.ClientCAs = append(keys.ClientCAs, summarize(ca))
	}
	return keys, nil
}

func summarize(c *x509.Certificate) api.CertificateSummary {
	s := api.CertificateSummary{Subject: c.Subject.String(), Issuer: c.Issuer.String(), Names: slices.Clone(c.DNSNames), Expires: c.NotAfter}
	for _, ip := range c.IPAddresses {
		s.Names = append(s.Names, ip.String())
	}
	return s
}
