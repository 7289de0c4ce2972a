package identity

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"net/url"
	"strings"
	"testing"
	"time"
)

var birth = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

func testCA(t testing.TB) *CA {
	t.Helper()
	authority, err := NewCA("test", NewClusterID(), birth)
	if err != nil {
		t.Fatal(err)
	}
	return authority
}

func testKey(t testing.TB) crypto.Signer {
	t.Helper()
	key, err := NewKey()
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func testRequest(t testing.TB, key crypto.Signer) []byte {
	t.Helper()
	request, err := NewRequest(key, "any-name")
	if err != nil {
		t.Fatal(err)
	}
	return request
}

func parse(t testing.TB, certPEM []byte, err error) *x509.Certificate {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}

	cert, err := ParseCertificate(certPEM)
	if err != nil {
		t.Fatal(err)
	}
	return cert
}

func TestCertificatesIdentifyOwner(t *testing.T) {
	authority := testCA(t)
	key := testKey(t)
	request := testRequest(t, key)
	now := birth.Add(time.Hour)

	der, err := authority.SignNode(request, NodeInfo{Number: 1<<32 + 7, Name: "kiln"}, now)
	cert := parse(t, der, err)
	peer, err := PeerOfCertificate(cert)
	if err != nil {
		t.Fatal(err)
	}

	if peer.Kind != KindNode || peer.Node != 1<<32+7 || peer.Name != "kiln" || peer.Cluster != authority.ClusterID() ||
		len(peer.Serial) != 32 {
		t.Errorf("got %+v, want node 1<<32+7, kiln, of cluster %s, with a serial of 32 digits",
			peer, authority.ClusterID())
	}
	if !cert.NotBefore.Equal(now.Add(-time.Hour)) || !cert.NotAfter.Equal(now.Add(NodeValidity)) {
		t.Errorf("valid from %v to %v, want from %v to %v",
			cert.NotBefore, cert.NotAfter, now.Add(-time.Hour), now.Add(NodeValidity))
	}
	if left := cert.NotAfter.Sub(RenewAt(cert)); left < 29*24*time.Hour || left > 31*24*time.Hour {
		t.Errorf("renewed %v before the end, want 29 to 31 days", left)
	}

	for _, name := range []string{"ada", "Ada Lovelace", "ада", "50%?#&"} {
		der, err := authority.SignAdmin(request, name, time.Hour, now)
		peer, err := PeerOfCertificate(parse(t, der, err))
		if err != nil || peer.Kind != KindAdmin || peer.Name != name || peer.Node != 0 {
			t.Errorf("got %+v, %v; want administrator %q", peer, err, name)
		}

		der, err = authority.SignReader(request, name, time.Hour, now)
		peer, err = PeerOfCertificate(parse(t, der, err))
		if err != nil || peer.Kind != KindReader || peer.Name != name {
			t.Errorf("got %+v, %v; want reader %q", peer, err, name)
		}
	}

	// No certificate outlives the CA.
	der, err = authority.SignNode(request, NodeInfo{Number: 1, Name: "n"}, birth.Add(CAValidity-time.Hour))
	if cert := parse(t, der, err); cert.NotAfter.After(authority.Certificate.NotAfter) {
		t.Errorf("valid until %v, want at most the CA's %v", cert.NotAfter, authority.Certificate.NotAfter)
	}
}

// A signer with a wrong clock either issues certificates that other nodes accept or refuses to
// sign.
func TestSignersClock(t *testing.T) {
	authority := testCA(t)
	key := testKey(t)
	request := testRequest(t, key)
	caPEM := authority.CertificatePEM()

	for name, test := range map[string]struct {
		now  time.Time
		ok   bool
		left time.Duration // validity of the signed certificate, from the creation of the cluster
	}{
		"right":             {birth.Add(time.Hour), true, NodeValidity + time.Hour},
		"dead":              {time.Unix(0, 0), true, NodeValidity},
		"a minute behind":   {birth.Add(-time.Minute), true, NodeValidity},
		"years ahead":       {birth.AddDate(10, 0, 0), true, birth.AddDate(10, 0, 0).Sub(birth) + NodeValidity},
		"after the CA":      {birth.Add(CAValidity), false, 0},
		"long after the CA": {birth.AddDate(100, 0, 0), false, 0},
	} {
		t.Run(name, func(t *testing.T) {
			signed, err := authority.SignNode(request, NodeInfo{Number: 1, Name: "n"}, test.now)
			if !test.ok {
				if err == nil || !strings.Contains(err.Error(), "clock") {
					t.Fatalf("got %v, want an error that mentions the clock", err)
				}
				return
			}

			cert := parse(t, signed, err)
			if _, err := NewCredentials(signed, key, caPEM); err != nil {
				t.Errorf("the owner cannot use it: %v", err)
			}
			if left := cert.NotAfter.Sub(birth); left != test.left {
				t.Errorf("valid for %v after the cluster was made, want %v", left, test.left)
			}
		})
	}
}

func TestRejectedRequests(t *testing.T) {
	authority := testCA(t)
	good := testRequest(t, testKey(t))
	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}

	der, _, err := decodePEM(good, pemRequest)
	if err != nil {
		t.Fatal(err)
	}
	forged := bytes.Clone(der)
	forged[len(forged)-1] ^= 1

	tests := map[string]struct {
		request []byte
		info    NodeInfo
	}{
		"no number":        {good, NodeInfo{Name: "n"}},
		"no name":          {good, NodeInfo{Number: 1}},
		"long name":        {good, NodeInfo{Number: 1, Name: strings.Repeat("n", 65)}},
		"name with slash":  {good, NodeInfo{Number: 1, Name: "a/b"}},
		"name with return": {good, NodeInfo{Number: 1, Name: "a\nb"}},
		"empty":            {nil, NodeInfo{Number: 1, Name: "n"}},
		"no PEM":           {[]byte("hello"), NodeInfo{Number: 1, Name: "n"}},
		"a certificate":    {authority.CertificatePEM(), NodeInfo{Number: 1, Name: "n"}},
		"forged signature": {encodePEM(pemRequest, forged), NodeInfo{Number: 1, Name: "n"}},
		"RSA":              {testRequest(t, rsaKey), NodeInfo{Number: 1, Name: "n"}},
	}
	for name, test := range tests {
		if _, err := authority.SignNode(test.request, test.info, birth); err == nil {
			t.Errorf("%s: the request was signed, want an error", name)
		}
	}

	if _, err := authority.SignAdmin(good, "ada", 0, birth); err == nil {
		t.Error("a certificate with a validity of 0 was signed, want an error")
	}
	for _, id := range []string{"", "a/b", "A", strings.Repeat("a", 65)} {
		if _, err := NewCA("test", id, birth); err == nil {
			t.Errorf("a CA for the cluster ID %q was created, want an error", id)
		}
	}
}

func TestSealing(t *testing.T) {
	authority, other := testCA(t), testCA(t)
	key := NewClusterKey()
	sealed, err := authority.Seal(key)
	if err != nil {
		t.Fatal(err)
	}

	opened, err := OpenCA(authority.CertificatePEM(), sealed, key)
	if err != nil {
		t.Fatal(err)
	}
	der, err := opened.SignNode(testRequest(t, testKey(t)), NodeInfo{Number: 1, Name: "n"}, birth)
	if err := parse(t, der, err).CheckSignatureFrom(authority.Certificate); err != nil {
		t.Error(err)
	}

	if again, err := authority.Seal(key); err != nil || bytes.Equal(again, sealed) {
		t.Errorf("sealing again: got %x, %v; want other bytes than the first time", again, err)
	}

	damaged := bytes.Clone(sealed)
	damaged[len(damaged)/2] ^= 1
	for name, test := range map[string]struct{ cert, sealed, key []byte }{
		"another key":         {authority.CertificatePEM(), sealed, NewClusterKey()},
		"short key":           {authority.CertificatePEM(), sealed, key[1:]},
		"another certificate": {other.CertificatePEM(), sealed, key},
		"damaged":             {authority.CertificatePEM(), damaged, key},
		"cut off":             {authority.CertificatePEM(), sealed[:10], key},
		"empty":               {authority.CertificatePEM(), nil, key},
		"unknown version":     {authority.CertificatePEM(), append([]byte{9}, sealed[1:]...), key},
	} {
		if _, err := OpenCA(test.cert, test.sealed, test.key); err == nil {
			t.Errorf("%s: the CA was opened, want an error", name)
		}
	}
}

func TestNotCA(t *testing.T) {
	authority, other := testCA(t), testCA(t)
	if _, err := newCA(other.Certificate.Raw, authority.key); err == nil {
		t.Error("another CA's key was accepted")
	}

	leafPEM, err := authority.SignNode(testRequest(t, authority.key), NodeInfo{Number: 1, Name: "n"}, birth)
	leaf := parse(t, leafPEM, err)
	if _, err := newCA(leaf.Raw, authority.key); err == nil {
		t.Error("a node's certificate is taken for a CA's")
	}
}

func TestBundle(t *testing.T) {
	authority, other := testCA(t), testCA(t)
	both, err := ParseCertificates(append(authority.CertificatePEM(), other.CertificatePEM()...))
	if err != nil || len(both) != 2 {
		t.Errorf("got %d certificates, %v; want 2", len(both), err)
	}

	if _, err := ParseCertificates(append(authority.CertificatePEM(), "rubbish"...)); err == nil {
		t.Error("a bundle that ends in rubbish was accepted")
	}
}

// Any name in a certificate must either be a name that the CA could issue or cause an error.
func FuzzPeerOfCertificate(f *testing.F) {
	f.Add("holdfast://abc/node/1", "n")
	f.Add("holdfast://abc/admin/ada", "ada")
	f.Add("holdfast://abc/reader/ada", "ada")
	f.Add("holdfast://abc/node/01", "n")
	f.Add("holdfast://abc/admin", "")
	f.Add("https://example.com", "n")

	f.Fuzz(func(t *testing.T, uri, name string) {
		parsed, err := url.Parse(uri)
		if err != nil {
			return
		}

		cert := &x509.Certificate{
			URIs:         []*url.URL{parsed},
			Subject:      pkix.Name{CommonName: name},
			SerialNumber: newSerial(),
		}
		peer, err := PeerOfCertificate(cert)
		if err != nil {
			return
		}

		want := nodeURI(peer.Cluster, peer.Node)
		switch peer.Kind {
		case KindAdmin:
			want = userURI(peer.Cluster, adminPath, peer.Name)
		case KindReader:
			want = userURI(peer.Cluster, readerPath, peer.Name)
		}
		if peer.Kind == KindUnauthenticated || want.Path != parsed.Path || want.Host != parsed.Host {
			t.Errorf("%s is taken for %+v, whose URI is %s; want an error", uri, peer, want)
		}
	})
}
