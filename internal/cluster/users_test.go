package cluster

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

func TestUsers(t *testing.T) {
	b := newBench(t)
	set := func(add bool, u User) Command { return Command{SetUser: &SetUser{New: add, User: u}} }

	b.refused(CodeInvalid, set(true, User{Name: "alice", Role: UserViewer}))
	b.refused(CodeInvalid, set(true, User{Name: "alice", Role: "root", Hash: "h"}))
	b.refused(CodeInvalid, set(true, User{Name: "root (link)", Role: UserViewer, Hash: "h"}))
	b.refused(CodeNotFound, set(false, User{Name: "alice", Role: UserViewer}))
	b.must(set(true, User{Name: "alice", Role: UserViewer, Hash: "first"}))
	b.refused(CodeConflict, set(true, User{Name: "alice", Role: UserViewer, Hash: "h"}))
	before := b.m.State()

	b.must(set(false, User{Name: "alice", Role: UserAdministrator}))
	if u := b.m.State().User("alice"); u.Hash != "first" || u.Role != UserAdministrator {
		t.Errorf("after a new role: got %+v, want an administrator with the first hash", u)
	}

	b.must(set(false, User{Name: "alice", Hash: "second", Token: true}))
	if u := b.m.State().User("alice"); u.Hash != "second" || !u.Token || u.Role != UserAdministrator {
		t.Errorf("after a new token: got %+v, want an administrator with a token and the second hash", u)
	}
	if u := b.m.State().WithoutSecrets().User("alice"); u.Hash != "" || b.m.State().User("alice").Hash == "" {
		t.Errorf("the public state has %+v, want the hash removed there and only there", u)
	}

	b.must(Command{RemoveUser: &RemoveUser{Name: "alice"}})
	b.refused(CodeNotFound, Command{RemoveUser: &RemoveUser{Name: "alice"}})
	if u := before.User("alice"); u == nil || u.Role != UserViewer {
		t.Errorf("an earlier state has %+v, want still a viewer", u)
	}
}

// TestRevokeRemovesUsers checks that the thief of a certificate keeps no access through a user.
func TestRevokeRemovesUsers(t *testing.T) {
	b := newBench(t)
	b.must(Command{
		AddCertificate: &Certificate{Serial: "child", Name: "x", Issuer: "stolen", Expires: b.now.Add(time.Hour)},
	})
	for _, set := range []SetUser{
		{New: true, Issuer: "child", User: User{Name: "added", Role: UserViewer, Hash: "h"}},
		{New: true, User: User{Name: "promoted", Role: UserViewer, Hash: "h"}},
		{Issuer: "stolen", User: User{Name: "promoted", Role: UserAdministrator}},
		{New: true, Issuer: "stolen", User: User{Name: "laundered", Role: UserViewer, Hash: "h"}},
		{Issuer: "honest", User: User{Name: "laundered", Role: UserAdministrator}},
		{New: true, Issuer: "honest", User: User{Name: "kept", Role: UserViewer, Hash: "h"}},
	} {
		b.must(Command{SetUser: &set})
	}

	r := b.must(Command{Revoke: &Revocation{Serial: "stolen"}})
	users := b.m.State().Users
	if len(users) != 1 || users[0].Name != "kept" || !slices.Contains(r.AlsoRevoked, "user added") {
		t.Errorf(`left %+v and reported %q, want only "kept" left and "user added" reported`, users, r.AlsoRevoked)
	}

	b.refused(CodeDenied, Command{
		SetUser: &SetUser{New: true, Issuer: "child", User: User{Name: "late", Role: UserViewer, Hash: "h"}},
	})
}

func TestEndedSessionsAreBounded(t *testing.T) {
	b := newBench(t)
	end := func(id, user string) {
		b.must(Command{
			EndSessions: &EndSessions{Session: &EndedSession{ID: id, User: user, Expires: b.now.Add(time.Hour)}},
		})
	}

	end("first", "alice")
	for i := range 2 * maxEndedSessionsPerUser {
		end(fmt.Sprint(i), "mallory")
	}
	ended := b.m.State().EndedSessions
	if len(ended) != 1+maxEndedSessionsPerUser || ended[0].ID != "first" ||
		ended[1].ID != fmt.Sprint(maxEndedSessionsPerUser) {
		t.Errorf("got %d sessions, from %v; want alice's and the newest %d of mallory",
			len(ended), ended[:2], maxEndedSessionsPerUser)
	}

	b.now = b.now.Add(time.Hour)
	end("last", "bob")
	if len(b.m.State().EndedSessions) != 1 {
		t.Error("expired sessions are kept")
	}
}
