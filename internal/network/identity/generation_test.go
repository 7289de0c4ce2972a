package identity

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func successor(t *testing.T, ca *CA) *CA {
	t.Helper()
	next, err := NewCAOfGeneration("test", ca.ClusterID(), ca.Generation()+1, birth)
	if err != nil {
		t.Fatal(err)
	}
	return next
}

// TestHandshakesDuringRotation connects nodes at all stages of a rotation.
func TestHandshakesDuringRotation(t *testing.T) {
	old := testCA(t)
	next := successor(t, old)
	const before, prepared, after = "before", "prepared", "after"
	nodeAt := func(stage string, number uint64) *Credentials {
		creds := nodeCredentials(t, old, number, now)
		rotated := nodeCredentials(t, next, number, now)
		var err error
		switch stage {
		case prepared:
			err = creds.Replace(creds, rotated, nil /* former */)
		case after:
			err = creds.Replace(rotated, nil /* next */, creds)
		}
		if err != nil {
			t.Fatal(err)
		}
		return creds
	}

	refusals := map[[2]string]error{{before, after}: ErrNewKeys, {after, before}: ErrOldKeys}
	for _, client := range []string{before, prepared, after} {
		for _, server := range []string{before, prepared, after} {
			_, _, err, _ := handshake(t, nodeAt(client, 2).Client(1, "p"), nodeAt(server, 1).Server(allow(Nodes)))
			if want := refusals[[2]string{client, server}]; !errors.Is(err, want) {
				t.Errorf("client %s, server %s: got %v, want %v", client, server, err, want)
			}
		}
	}
}

func TestGenerationsAreFrozen(t *testing.T) {
	ca := successor(t, testCA(t))
	if got, want := ca.Certificate.Subject.String(), "SERIALNUMBER=1,CN=Holdfast CA of test"; got != want {
		t.Errorf("the name of the CA: got %q, want %q", got, want)
	}

	got := nodeCredentials(t, ca, 1, now).Client(2, "p").NextProtos
	if want := []string{"p", "holdfast-keys/1", "holdfast-node"}; !slices.Equal(got, want) {
		t.Errorf("the offers: got %q, want %q", got, want)
	}
}

// TestInterruptedInstall makes each file of an identity fail to be written in turn.
func TestInterruptedInstall(t *testing.T) {
	ca := testCA(t)
	keys, err := testIdentity(t, successor(t, ca), 1).Keys()
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{keyFile, caFile, certFile, clusterKeyFile} {
		dir := t.TempDir()
		obstacle := filepath.Join(dir, name+".new")
		saveErr := testIdentity(t, ca, 1).Save(dir)
		if err := errors.Join(saveErr, os.Mkdir(obstacle, 0o700)); err != nil {
			t.Fatal(err)
		}

		for _, interrupted := range []bool{true, false} {
			installErr := Install(dir, keys)
			id, err := Load(dir)
			if err != nil || !slices.Equal(id.ClusterKey, keys.ClusterKey) || InstallInterrupted(dir) != interrupted {
				t.Errorf("%s, after Install returned %v: got error %v or old keys, want the new keys",
					name, installErr, err)
			}
			if err := os.RemoveAll(obstacle); err != nil {
				t.Fatal(err)
			}
		}
	}
}
