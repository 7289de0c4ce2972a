package keyring

import (
	"bytes"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/wire/krb5/krb5test"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newRing(v *cluster.Volume) (*Ring, *identity.CA) {
	ca := must(identity.NewCA("test", identity.NewClusterID(), time.Now()))
	state := func() *cluster.State {
		return &cluster.State{CA: string(ca.CertificatePEM()), Volumes: []cluster.Volume{*v}}
	}
	return New(cluster.FixedKey(identity.NewClusterKey()), state, time.Now), ca
}

// serverPEM returns a certificate for a name, and its key.
func serverPEM(ring *Ring, name string) (cert, key string) {
	authority := must(ring.Authorities()).ForClients()
	issued := must(authority.ServerCertificate([]string{name}))
	keyBlock := &pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(issued.PrivateKey))}
	return encodeCertificates([]*x509.Certificate{issued.Leaf}), string(pem.EncodeToMemory(keyBlock))
}

func TestChange(t *testing.T) {
	volume := &cluster.Volume{Spec: config.VolumeSpec{Name: "main", Hostnames: []string{"files"}}}
	ring, ca := newRing(volume)
	cert, key := serverPEM(ring, "other")
	_, wrongKey := serverPEM(ring, "other")

	for want, request := range map[string]api.KeysRequest{
		"not a keytab":                {Keytab: []byte(key)},
		"needs its private key":       {Certificate: cert},
		"does not match":              {Certificate: cert + wrongKey},
		"no certificate in PEM":       {Certificate: key},
		"not a certificate authority": {ClientCA: cert},
		`cannot remove "all"`:         {Remove: []string{"all"}},
	} {
		_, err := ring.Change("main", request)
		if message := fmt.Sprint(err); !strings.Contains(message, want) || strings.Contains(message, key[30:60]) {
			t.Errorf("got %v, want %q and no part of the key", err, want)
		}
	}

	keytab := krb5test.New(t).Keytab()
	set := must(ring.Change("main", api.KeysRequest{
		Keytab:      keytab,
		Certificate: key + cert,
		ClientCA:    string(ca.CertificatePEM()) + key,
	}))
	text := must(json.Marshal(set))
	keytabSecret := keytab[len(keytab)-30:][:16]
	if bytes.Contains(text, []byte("PRIVATE")) || bytes.Contains(set.Keytab.Sealed, keytabSecret) {
		t.Errorf("the command has a key in the clear, want only sealed ones: %s", text)
	}

	volume.Keys = cluster.Keys{Keytab: *set.Keytab, Certificate: *set.Certificate, ClientCA: *set.ClientCA}
	keys := must(ring.Describe("main"))
	if len(keys.Keytab) != 1 || keys.Certificate.Names[0] != "other" || len(keys.ClientCAs) != 1 ||
		!strings.Contains(fmt.Sprint(keys.Warnings), "not valid for files") {
		t.Errorf("got %+v, want one key, the certificate for other, one client CA and a warning about files", keys)
	}

	for want, remove := range map[int][]string{2: nil, 1: {api.KeyKeytab}} {
		request := api.KeysRequest{Keytab: krb5test.NewKey(t, krb5test.Server, 2, 18).Keytab(), Remove: remove}
		next := *volume
		next.Keys.Keytab = *must(ring.Change("main", request)).Keytab
		if got := must(ring.Keytab(&next)).Keys(); len(got) != want {
			t.Errorf("after removing %v: got %+v, want %d keys", remove, got, want)
		}
	}

	elsewhere, _ := newRing(volume)
	renamed := *volume
	renamed.Spec.Name = "other"
	if _, err := elsewhere.Keytab(volume); err == nil {
		t.Error("another cluster key decrypts the keytab")
	}
	if _, err := ring.Keytab(&renamed); err == nil {
		t.Error("another volume can use the keytab")
	}
}

// TestAuthoritiesAreSeparate checks that a witness cannot mount, and that a client is not a node.
func TestAuthoritiesAreSeparate(t *testing.T) {
	v := new(cluster.Volume)
	ring, ca := newRing(v)
	request := must(identity.NewRequest(must(identity.NewKey()), "a"))
	signedClient := must(must(ring.Authorities()).ForClients().SignClient(request, "a", time.Hour, time.Now()))
	client := must(identity.ParseCertificate(signedClient))
	signedNode := must(ca.SignNode(request, identity.NodeInfo{Number: 1, Name: "a"}, time.Now()))
	node := must(identity.ParseCertificate(signedNode))

	otherNode := New(ring.keys, ring.state, time.Now)
	options := x509.VerifyOptions{
		Roots:     must(otherNode.ClientCAs(v)),
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	if _, err := client.Verify(options); err != nil {
		t.Errorf("another node refuses the client: %v", err)
	}
	if _, err := node.Verify(options); err == nil {
		t.Error("a node's certificate admits a client")
	}
	if client.CheckSignatureFrom(ca.Certificate) == nil {
		t.Error("the nodes' CA has signed a client's certificate")
	}
}

func TestReseal(t *testing.T) {
	volume := &cluster.Volume{Spec: config.VolumeSpec{Name: "main"}}
	old, _ := newRing(volume)
	cert, key := serverPEM(old, "files")
	set := must(old.Change("main", api.KeysRequest{Keytab: krb5test.New(t).Keytab(), Certificate: key + cert}))
	volume.Keys = cluster.Keys{Keytab: *set.Keytab, Certificate: *set.Certificate}

	newKey := identity.NewClusterKey()
	volume.Keys = must(Reseal(old.state(), old.keys(old.state()), newKey))["main"]

	rotated := New(cluster.FixedKey(newKey), old.state, time.Now)
	if must(rotated.Keytab(volume)) == nil || must(rotated.Certificate(volume)) == nil {
		t.Error("a secret is gone")
	}
	_, keytabErr := old.Keytab(volume)
	_, certErr := old.Certificate(volume)
	if keytabErr == nil || certErr == nil {
		t.Errorf("with the old key: got %v and %v, want two errors", keytabErr, certErr)
	}
}
