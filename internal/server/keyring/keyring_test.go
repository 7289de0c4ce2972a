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
	state := func() *cluster.State { return &cluster.State{Volumes: []cluster.Volume{*v}} }
	return New(identity.NewClusterKey(), ca.CertificatePEM(), state, time.Now), ca
}

// serverPEM returns a certificate for a name, and its key.
func serverPEM(r *Ring, name string) (cert, key string) {
	c := must(must(r.Authority()).ServerCertificate([]string{name}))
	return encodeCertificates([]*x509.Certificate{c.Leaf}), string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(c.PrivateKey))}))
}

func TestChange(t *testing.T) {
	v := &cluster.Volume{Spec: config.VolumeSpec{Name: "main", Hostnames: []string{"files"}}}
	r, ca := newRing(v)
	cert, key := serverPEM(r, "other")
	_, wrongKey := serverPEM(r, "other")
	for want, q := range map[string]api.KeysRequest{
		"not a keytab":                {Keytab: []byte(key)},
		"needs its private key":       {Certificate: cert},
		"does not match":              {Certificate: cert + wrongKey},
		"no certificate in PEM":       {Certificate: key},
		"not a certificate authority": {ClientCA: cert},
		`cannot remove "all"`:         {Remove: []string{"all"}},
	} {
		if _, err := r.Change("main", q); !strings.Contains(fmt.Sprint(err), want) || strings.Contains(fmt.Sprint(err), key[30:60]) {
			t.Errorf("%v, want %q", err, want)
		}
	}

	keytab := krb5test.New(t).Keytab()
	set := must(r.Change("main", api.KeysRequest{Keytab: keytab, Certificate: key + cert, ClientCA: string(ca.CertificatePEM()) + key}))
	if text := must(json.Marshal(set)); bytes.Contains(text, []byte("PRIVATE")) || bytes.Contains(set.Keytab.Sealed, keytab[len(keytab)-30:][:16]) {
		t.Errorf("the command has a key: %s", text)
	}
	v.Keys = cluster.Keys{Keytab: *set.Keytab, Certificate: *set.Certificate, ClientCA: *set.ClientCA}
	keys := must(r.Describe("main"))
	if len(keys.Keytab) != 1 || keys.Certificate.Names[0] != "other" || len(keys.ClientCAs) != 1 || !strings.Contains(fmt.Sprint(keys.Warnings), "not valid for files") {
		t.Errorf("%+v", keys)
	}
	for want, remove := range map[int][]string{2: nil, 1: {api.KeyKeytab}} {
		next := *v
		next.Keys.Keytab = *must(r.Change("main", api.KeysRequest{Keytab: krb5test.NewKey(t, krb5test.Server, 2, 18).Keytab(), Remove: remove})).Keytab
		if got := must(r.Keytab(&next)).Keys(); len(got) != want {
			t.Errorf("after removing %v: %+v", remove, got)
		}
	}

	elsewhere, _ := newRing(v)
	renamed := *v
	renamed.Spec.Name = "other"
	if _, err := elsewhere.Keytab(v); err == nil {
		t.Error("another cluster key decrypts the keytab")
	}
	if _, err := r.Keytab(&renamed); err == nil {
		t.Error("another volume can use the keytab")
	}
}

// TestAuthoritiesAreSeparate checks that a witness cannot mount, and that a client is not a node.
func TestAuthoritiesAreSeparate(t *testing.T) {
	v := new(cluster.Volume)
	r, ca := newRing(v)
	request := must(identity.NewRequest(must(identity.NewKey()), "a"))
	client := must(identity.ParseCertificate(must(must(r.Authority()).SignClient(request, "a", time.Hour, time.Now()))))
	node := must(identity.ParseCertificate(must(ca.SignNode(request, identity.NodeInfo{Number: 1, Name: "a"}, time.Now()))))
	otherNode := New(r.clusterKey, ca.CertificatePEM(), nil, time.Now)
	options := x509.VerifyOptions{Roots: must(otherNode.ClientCAs(v)), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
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
