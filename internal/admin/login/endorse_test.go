package login

import (
	"crypto"
	"strings"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
)

// addMember makes a node of the fixture a member with a key of its own, which it returns.
func (f *fixture) addMember(t *testing.T, node *Authenticator, number uint64) crypto.Signer {
	t.Helper()
	key, err := identity.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	request, err := identity.NewRequest(key, "node")
	if err != nil {
		t.Fatal(err)
	}
	serial, err := identity.SerialForRequest(request)
	if err != nil {
		t.Fatal(err)
	}

	f.state.Nodes = append(f.state.Nodes, cluster.Node{Number: number, Role: cluster.RoleData, Serial: serial})
	f.state.NextNode = number + 1
	node.Endorser = func() (uint64, crypto.Signer) { return number, key }
	return key
}

// TestFormerNodeSignsNoSession uses the disk of node a, which has the cluster key and a's own key.
func TestFormerNodeSignsNoSession(t *testing.T) {
	remove := func(f *fixture) { f.state.Nodes = f.state.Nodes[1:] }
	for _, tc := range []struct {
		name     string
		change   func(f *fixture, stolen crypto.Signer)
		accepted bool
	}{
		{"a member", func(*fixture, crypto.Signer) {}, true},
		{"a node that is handing over", func(f *fixture, _ crypto.Signer) { f.state.Nodes[0].Leaving = true }, true},
		{"a node that is being replaced", func(f *fixture, _ crypto.Signer) { f.state.Nodes[0].Lost = true }, false},
		{"a removed node", func(f *fixture, _ crypto.Signer) { remove(f) }, false},
		{"a removed node without an endorsement", func(f *fixture, _ crypto.Signer) {
			remove(f)
			f.a.Endorser = nil
		}, false},
		{"a removed node under a member's number", func(f *fixture, stolen crypto.Signer) {
			remove(f)
			f.a.Endorser = func() (uint64, crypto.Signer) { return 2, stolen }
		}, false},
		{"an earlier release before the upgrade is final", func(f *fixture, _ crypto.Signer) {
			f.state.Version = clusterversion.EndorsedSessions - 1
			f.a.Endorser = nil
		}, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			nodes := newFixture(t)
			nodes.state.Version = clusterversion.EndorsedSessions
			stolen := nodes.addMember(t, nodes.a, 1)
			nodes.addMember(t, nodes.b, 2)
			tc.change(nodes, stolen)

			session := newSession(nodes.state, "thief", cluster.UserAdministrator)
			if _, err := nodes.b.Resume(nodes.a.Cookie(&session)); (err == nil) != tc.accepted {
				t.Errorf("its cookie: got %v, want success = %t", err, tc.accepted)
			}
			if _, err := nodes.b.Redeem(nodes.a.Ticket(&session)); (err == nil) != tc.accepted {
				t.Errorf("its ticket: got %v, want success = %t", err, tc.accepted)
			}
			if _, err := nodes.b.Resume(nodes.b.Cookie(&session)); err != nil {
				t.Errorf("the other node's cookie: %v", err)
			}
		})
	}
}

// TestEndorsementCoversSession moves a member's endorsement to another session.
func TestEndorsementCoversSession(t *testing.T) {
	nodes := newFixture(t)
	nodes.state.Version = clusterversion.EndorsedSessions
	nodes.addMember(t, nodes.b, 2)

	const viewer = `{"role":"viewer"}`
	payload := string(nodes.b.endorse("cookie", []byte(viewer)))
	if object, trusted := nodes.b.endorsed("cookie", []byte(payload)); !trusted || string(object) != viewer {
		t.Errorf("the genuine object: got %s, %t; want %s, true", object, trusted, viewer)
	}
	if _, trusted := nodes.b.endorsed("ticket", []byte(payload)); trusted {
		t.Error("an endorsement is accepted for another purpose")
	}

	for _, forged := range []string{
		strings.Replace(payload, "viewer", "owner", 1),
		strings.TrimSuffix(payload, "}") + `,"role":"owner"}`,
	} {
		if object, trusted := nodes.b.endorsed("cookie", []byte(forged)); trusted {
			t.Errorf("%s is accepted as %s", forged, object)
		}
	}
}

func TestSessionOutlastsUpgrade(t *testing.T) {
	nodes := newFixture(t)
	nodes.state.Version = clusterversion.EndorsedSessions - 1
	nodes.addMember(t, nodes.a, 1)
	session := newSession(nodes.state, "root", cluster.UserAdministrator)
	cookie, proof := nodes.a.Cookie(&session)

	for _, version := range []uint32{clusterversion.EndorsedSessions - 1, clusterversion.EndorsedSessions} {
		nodes.state.Version = version
		if _, err := nodes.b.Resume(cookie, proof); err != nil {
			t.Errorf("at version %d: %v", version, err)
		}
	}
}
