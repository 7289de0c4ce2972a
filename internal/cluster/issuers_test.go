package cluster

import (
	"slices"
	"testing"
	"time"

	"holdfast/internal/base/clusterversion"
)

func TestRevocationFollowsOwners(t *testing.T) {
	// One certificate has set the password, and the other the role.
	for _, revoked := range []string{"0a", "0b"} {
		b := newBench(t)
		later := b.now.Add(time.Hour)
		b.must(Command{SetUser: &SetUser{New: true, User: User{Name: "x", Role: UserViewer, Hash: "h"}, Issuer: "0a"}})
		b.must(Command{SetUser: &SetUser{User: User{Name: "x", Role: UserOwner}, Issuer: "0b"}})

		// Neither a second owner nor the removal of the first breaks the trail.
		first := b.m.State().User("x").Issuer()
		b.must(Command{SetUser: &SetUser{New: true, User: User{Name: "y", Role: UserOwner, Hash: "h"}, Issuer: first}})
		b.must(Command{RemoveUser: &RemoveUser{Name: "x"}})
		second := b.m.State().User("y").Issuer()
		b.must(Command{SetUser: &SetUser{User: User{Name: "y", Hash: "new"}, Issuer: second}})
		b.must(Command{AddCertificate: &Certificate{Serial: "0c", Name: "z", Expires: later, Issuer: second}})
		token := Command{AddToken: &Token{ID: "t", Hash: []byte("h"), Role: RoleData, Expires: later, Issuer: second}}
		b.must(token)

		got := b.must(Command{Revoke: &Revocation{Serial: revoked}}).AlsoRevoked
		if want := []string{"certificate 0c (z)", "token t", "user y"}; !slices.Equal(got, want) {
			t.Errorf("revoked with %s: got %q, want %q", revoked, got, want)
		}
		b.refused(CodeDenied, token)
	}
}

func TestNewRolesNeedFinalUpgrade(t *testing.T) {
	old := &State{ID: "1", Version: clusterversion.Oldest}
	for _, role := range []UserRole{UserOwner, UserRestorer} {
		add := &Command{SetUser: &SetUser{New: true, User: User{Name: "x", Role: role, Hash: "h"}}}
		if old.CheckSettings(add) == nil {
			t.Errorf("proposing the role %s: got no error, want a refusal", role)
		}
		if _, result, _ := old.apply(add); result.Code != CodeInvalid {
			t.Errorf("applying the role %s: got %+v, want the refusal of release 1.0", role, result)
		}
	}
}
