package identity

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func testIdentity(t *testing.T, authority *CA, number uint64) *Identity {
	t.Helper()
	id := &Identity{
		ClusterID:   authority.ClusterID(),
		ClusterName: "test",
		Node:        number,
		Name:        "kiln",
		Role:        RoleData,
		PeerAddress: "kiln.example.com:7420",
		Key:         testKey(t),
		CA:          authority.CertificatePEM(),
		ClusterKey:  NewClusterKey(),
	}

	var err error
	id.Certificate, err = authority.SignNode(testRequest(t, id.Key), NodeInfo{Number: number, Name: "kiln"}, birth)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

func TestSaveAndLoad(t *testing.T) {
	authority := testCA(t)
	dir := Dir(t.TempDir())
	if _, err := Load(dir); !errors.Is(err, ErrNone) {
		t.Errorf("a missing identity: got %v, want ErrNone", err)
	}

	id := testIdentity(t, authority, 3)
	if err := id.Save(dir); err != nil {
		t.Fatal(err)
	}
	same := func(want *Identity) {
		t.Helper()
		got, err := Load(dir)
		if err != nil {
			t.Fatal(err)
		}

		sameCluster := got.ClusterID == want.ClusterID && got.ClusterName == want.ClusterName
		sameNode := got.Node == want.Node && got.Name == want.Name &&
			got.Role == want.Role && got.PeerAddress == want.PeerAddress
		sameCertificates := bytes.Equal(got.Certificate, want.Certificate) && bytes.Equal(got.CA, want.CA)
		sameKeys := bytes.Equal(got.ClusterKey, want.ClusterKey) && samePublicKey(got.Key.Public(), want.Key.Public())
		if !sameCluster || !sameNode || !sameCertificates || !sameKeys {
			t.Errorf("read back as %+v, want %+v", got, want)
		}
	}
	same(id)

	if info, err := os.Stat(dir); err != nil {
		t.Error(err)
	} else if info.Mode().Perm() != 0o700 {
		t.Errorf("the directory has the mode %#o, want 0700", info.Mode().Perm())
	}
	files, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		if info, err := f.Info(); err != nil {
			t.Error(err)
		} else if info.Mode().Perm() != 0o600 || strings.HasSuffix(f.Name(), ".new") {
			t.Errorf("%s has the mode %#o, want 0600 and no temporary file", f.Name(), info.Mode().Perm())
		}
	}
	if len(files) != 5 {
		t.Errorf("got %d files, want 5", len(files))
	}

	creds, err := id.Credentials()
	if err != nil {
		t.Error(err)
	} else if creds.Self().Node != 3 {
		t.Errorf("got the credentials of %v, want those of node 3", creds.Self())
	}

	// A renewal, at a new address.
	later := birth.Add(60 * 24 * time.Hour)
	id.Certificate, err = authority.SignNode(testRequest(t, id.Key), NodeInfo{Number: 3, Name: "kiln"}, later)
	if err != nil {
		t.Fatal(err)
	}
	id.PeerAddress = "[2001:db8::1]:7420"
	if err := id.Save(dir); err != nil {
		t.Fatal(err)
	}
	same(id)

	// Other identities are refused.
	for name, other := range map[string]*Identity{
		"another node":    testIdentity(t, authority, 4),
		"another key":     testIdentity(t, authority, 3),
		"another cluster": testIdentity(t, testCA(t), 3),
	} {
		if err := other.Save(dir); err == nil {
			t.Errorf("an identity with %s was saved over the existing one, want an error", name)
		}
	}
	same(id)
}

func TestWitnessHasNoClusterKey(t *testing.T) {
	dir := Dir(t.TempDir())
	id := testIdentity(t, testCA(t), 1<<32+1)
	id.Role = RoleWitness
	id.ClusterKey = nil
	if err := id.Save(dir); err != nil {
		t.Fatal(err)
	}

	if _, err := os.Stat(filepath.Join(dir, clusterKeyFile)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a witness's cluster key file: got %v, want os.ErrNotExist", err)
	}
	if got, err := Load(dir); err != nil || got.Role != RoleWitness {
		t.Errorf("read back as %+v, %v; want a witness", got, err)
	}
}

func TestDamagedIdentities(t *testing.T) {
	authority := testCA(t)
	other := testIdentity(t, authority, 4)
	otherKey, err := MarshalKey(other.Key)
	if err != nil {
		t.Fatal(err)
	}

	for name, test := range map[string]struct {
		file string
		data []byte // nil: removed
	}{
		"no key":               {keyFile, nil},
		"no certificate":       {certFile, nil},
		"no CA":                {caFile, nil},
		"no cluster key":       {clusterKeyFile, nil},
		"empty certificate":    {certFile, []byte{}},
		"another node's":       {certFile, other.Certificate},
		"another key":          {keyFile, otherKey},
		"foreign CA":           {caFile, testCA(t).CertificatePEM()},
		"node's cert as CA":    {caFile, other.Certificate},
		"short cluster key":    {clusterKeyFile, []byte("abcd")},
		"cluster key not text": {clusterKeyFile, []byte("zz")},
		"rubbish":              {nodeFile, []byte("{")},
		"unknown role":         {nodeFile, []byte(`{"role":"king"}`)},
	} {
		t.Run(name, func(t *testing.T) {
			dir := Dir(t.TempDir())
			id := testIdentity(t, authority, 3)
			if err := id.Save(dir); err != nil {
				t.Fatal(err)
			}

			path := filepath.Join(dir, test.file)
			if test.data == nil {
				err = os.Remove(path)
			} else {
				err = os.WriteFile(path, test.data, 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}

			if _, err := Load(dir); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), dir) {
				t.Errorf("loading: got %v, want ErrDamaged with the path %s", err, dir)
			}
			if err := id.Save(dir); !errors.Is(err, ErrDamaged) {
				t.Errorf("saving over it: got %v, want ErrDamaged", err)
			}
		})
	}
}

// If a save was interrupted before node.json was written, the identity counts as absent and can be
// saved again.
func TestPartialIdentityIsAbsent(t *testing.T) {
	dir := Dir(t.TempDir())
	id := testIdentity(t, testCA(t), 3)
	if err := id.Save(dir); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(dir, nodeFile)); err != nil {
		t.Fatal(err)
	}

	if _, err := Load(dir); !errors.Is(err, ErrNone) {
		t.Errorf("loading: got %v, want ErrNone", err)
	}
	if err := testIdentity(t, testCA(t), 9).Save(dir); err != nil {
		t.Errorf("saving: %v", err)
	}
}

// TestPeerWithoutPort checks a hand-edited address that has no port.
func TestPeerWithoutPort(t *testing.T) {
	dir := Dir(t.TempDir())
	id := testIdentity(t, testCA(t), 3)
	id.PeerAddress = "10.0.0.12"
	if err := id.Save(dir); err != nil {
		t.Fatal(err)
	}

	if _, err := Load(dir); err == nil || errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "HOST:PORT") {
		t.Errorf("got %v, want an error that asks for HOST:PORT and is not ErrDamaged", err)
	}
}
