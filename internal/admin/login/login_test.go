package login

import (
	"bytes"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
)

const password = "correct horse battery"

var home = netip.MustParsePrefix("10.0.0.1/32")

// fixture holds two nodes of a cluster that has the user alice.
type fixture struct {
	state *cluster.State
	a, b  *Authenticator
}

func newFixture(t testing.TB) *fixture {
	nodes := &fixture{
		state: &cluster.State{Certificates: []cluster.Certificate{{Serial: "01", Expires: time.Now().Add(time.Hour)}}},
	}
	state := func() *cluster.State { return nodes.state }
	key := bytes.Repeat([]byte{1}, 32)
	nodes.a = New(cluster.FixedKey(key), state)
	nodes.b = New(cluster.FixedKey(key), state)

	hash, err := nodes.a.HashPassword(t.Context(), password)
	if err != nil {
		t.Fatal(err)
	}
	nodes.state.Users = []cluster.User{{Name: "alice", Role: cluster.UserAdministrator, Hash: hash}}
	return nodes
}

func TestPassword(t *testing.T) {
	nodes := newFixture(t)
	want := fmt.Sprintf("$argon2id$v=19$m=%d,t=%d,p=%d$", argonKiB, argonPasses, argonLanes)
	if !strings.HasPrefix(nodes.state.Users[0].Hash, want) {
		t.Errorf("the hash %s does not start with %s", nodes.state.Users[0].Hash, want)
	}

	if _, err := nodes.a.HashPassword(t.Context(), "too short"); apiserver.StatusOf(err) != http.StatusBadRequest {
		t.Errorf("a short password: got %v, want status 400", err)
	}

	token, hash := nodes.a.NewToken("robot")
	nodes.state.Users = append(nodes.state.Users, cluster.User{
		Name:  "robot",
		Role:  cluster.UserViewer,
		Token: true,
		Hash:  hash,
	})
	for _, wrong := range [][2]string{{"alice", ""}, {"bob", password}, {"robot", token}} {
		_, err := nodes.b.LogIn(t.Context(), home, wrong[0], wrong[1])
		if apiserver.StatusOf(err) != http.StatusUnauthorized {
			t.Errorf("a login with %q: got %v, want status 401", wrong, err)
		}
	}

	alice := apiserver.Caller{Name: "user alice", Party: cluster.PartyWebAdmin}
	session, err := nodes.b.LogIn(t.Context(), home, "alice", password)
	alice.Login = apiserver.Login{User: "alice", Fingerprint: session.Secret, Expires: session.Expires.Unix()}
	if err != nil || session.Caller() != alice {
		t.Errorf("the right password: got %+v, %v; want a session of %+v", session, err, alice)
	}

	witness := New(cluster.FixedKey(nil), func() *cluster.State { return nodes.state })
	if _, err := witness.LogIn(t.Context(), home, "alice", password); err == nil {
		t.Error("a password can be tested without the cluster key")
	}
}

func TestToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		token, hash := f.a.NewToken("my_robot")
		f.state.Users = append(f.state.Users, cluster.User{
			Name:    "my_robot",
			Role:    cluster.UserViewer,
			Token:   true,
			Hash:    hash,
			Expires: time.Now().Add(time.Hour),
		})

		want := apiserver.Caller{Name: "user my_robot", Party: cluster.PartyViewerToken}
		want.Credential = f.b.state().User("my_robot").Credential()
		if caller, err := f.b.CallerOfToken(token); err != nil || caller != want {
			t.Errorf("the right token: got %+v, %v; want %+v", caller, err, want)
		}

		other, _ := f.a.NewToken("my_robot")
		for _, wrong := range []string{"", other, hash, strings.Replace(token, "my_robot", "alice", 1)} {
			if _, err := f.b.CallerOfToken(wrong); err == nil {
				t.Errorf("the wrong token %q is accepted", wrong)
			}
		}

		time.Sleep(time.Hour)
		if _, err := f.b.CallerOfToken(token); err == nil {
			t.Error("an expired token is accepted")
		}
	})
}

// TestSessionsEnd starts each session on one node, and resumes it on another.
func TestSessionsEnd(t *testing.T) {
	for _, tt := range []struct {
		name string
		link bool
		end  func(f *fixture, session *Session)
	}{
		{"time passes", false, func(*fixture, *Session) { time.Sleep(adminLifetime) }},
		{"the user is removed", false, func(f *fixture, _ *Session) { f.state.Users = nil }},
		{"the password changes", false, func(f *fixture, _ *Session) { f.state.Users[0].Hash += "x" }},
		{"the role changes", false, func(f *fixture, _ *Session) { f.state.Users[0].Role = cluster.UserViewer }},
		{"a change is undone", false, func(f *fixture, _ *Session) { f.state.Users[0].Changed = time.Now() }},
		{"logout without a majority", true, func(f *fixture, session *Session) { f.b.End(session) }},
		{"logout on another node", true, func(f *fixture, session *Session) {
			f.state.EndedSessions = []cluster.EndedSession{*f.a.End(session).EndSessions.Session}
		}},
		{"all sessions end", true, func(f *fixture, _ *Session) { f.state.SessionEpoch++ }},
		{"the certificate is revoked", true, func(f *fixture, _ *Session) {
			f.state.Revoked = []cluster.Revocation{{Serial: "01"}}
		}},
		{"the certificate expires", true, func(*fixture, *Session) { time.Sleep(time.Hour) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				secret, _, _ := f.a.NewLink(apiserver.Caller{Name: "carol", Serial: "01"}, cluster.UserAdministrator)
				session, err := f.a.Redeem(secret)
				if !tt.link {
					session, err = f.a.LogIn(t.Context(), home, "alice", password)
				}
				if err != nil {
					t.Fatal(err)
				}

				cookie, proof := f.a.Cookie(&session)
				if _, err := f.b.Resume(cookie, proof); err != nil {
					t.Fatal(err)
				}

				tt.end(f, &session)
				if _, err := f.b.Resume(cookie, proof); err == nil {
					t.Error("the session can be resumed, want it ended")
				}
				if _, err := f.b.Redeem(f.a.Ticket(&session)); err == nil {
					t.Error("a ticket revives the ended session")
				}
			})
		})
	}
}

func TestLinksAndTickets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newFixture(t)
		link := func() string {
			secret, _, err := nodes.a.NewLink(apiserver.Caller{Name: "root"}, cluster.UserViewer)
			if err != nil {
				t.Fatal(err)
			}
			return secret
		}
		redeem := func(what string, on *Authenticator, secret string, want bool) Session {
			t.Helper()
			session, err := on.Redeem(secret)
			if (err == nil) != want {
				t.Errorf("redeeming %s: got the error %v, want success: %v", what, err, want)
			}
			return session
		}

		// One user's flood of tickets must not lock out the others.
		flood := Session{ID: "x", Name: "mallory", Expires: time.Now().Add(time.Hour)}
		for range maxSpent {
			redeem("another user's ticket", nodes.b, nodes.a.Ticket(&flood), true)
		}

		first := link()
		late := link()
		redeem("a link on another node", nodes.b, first, false)
		session := redeem("a link", nodes.a, first, true)
		redeem("a used link", nodes.a, first, false)

		ticket := nodes.a.Ticket(&session)
		lateTicket := nodes.a.Ticket(&session)
		moved := redeem("a ticket", nodes.b, ticket, true)
		if moved.ID != session.ID || moved.Role() != cluster.UserViewer || !moved.Expires.Equal(session.Expires) {
			t.Errorf("a ticket gave the session %+v, want a viewer's with the ID and expiry of %+v", moved, session)
		}
		redeem("a used ticket", nodes.b, ticket, false)

		cookie, _ := nodes.a.Cookie(&session)
		redeem("a cookie", nodes.b, cookie, false)

		time.Sleep(linkLifetime)
		redeem("an old link", nodes.a, late, false)
		redeem("an old ticket", nodes.b, lateTicket, false)
	})
}

func TestThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var limiter throttle
		// attempts counts the attempts that are admitted during an hour.
		attempts := func(from func(i int) netip.Prefix, name string) (n int) {
			for i := range 3600 {
				if limiter.charge(from(i), name) == nil {
					n++
				}
				time.Sleep(time.Second)
			}
			return n
		}

		if n := attempts(func(int) netip.Prefix { return home }, "alice"); n < 120 || n > 130 {
			t.Errorf("one network had %d attempts in an hour, want 120 to 130", n)
		}

		// The user logs in from a network that does not share the attacker's bucket.
		office := netip.MustParsePrefix("10.0.0.2/32")
		homeBucket, _ := bucketsOf(home, "")
		for {
			if bucket, _ := bucketsOf(office, ""); bucket != homeBucket {
				break
			}
			office = netip.PrefixFrom(office.Addr().Next(), 32)
		}
		for range 100 {
			if err := limiter.charge(office, "alice"); err != nil {
				t.Fatalf("one attacker, or successful logins, locked the user out: %v", err)
			}
			limiter.refund(office, "alice")
		}

		many := func(i int) netip.Prefix {
			return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)}), 32)
		}
		if n := attempts(many, "bob"); n < 300 || n > 390 {
			t.Errorf("many networks had %d attempts in an hour, want 300 to 390", n)
		}
	})
}

// FuzzCredentials checks that no other input than the genuine credentials is accepted.
func FuzzCredentials(f *testing.F) {
	nodes := newFixture(f)
	session := newSession(nodes.state, "root", cluster.UserViewer)
	session.ID = "fixed" // fuzzing runs in several processes
	cookie, proof := nodes.a.Cookie(&session)

	// The forgery is an administrator's session with the signature of the viewer's.
	_, mac, _ := strings.Cut(cookie, ".")
	session.BaseRole = cluster.UserAdministrator
	forged, _, _ := strings.Cut(nodes.a.sign("cookie", session), ".")

	f.Add(cookie, "")
	f.Add(forged+"."+mac, proof)
	f.Add("holdfast_alice_", ".")

	f.Fuzz(func(t *testing.T, text, withProof string) {
		resumed, err := nodes.a.Resume(text, withProof)
		genuine := withProof == proof && resumed.Role() == cluster.UserViewer
		if err == nil && !genuine {
			t.Errorf("Resume with forged credentials: got %+v, want an error", resumed)
		}
		if session, err := nodes.a.Redeem(text); err == nil {
			t.Errorf("Redeem: got %+v, want an error", session)
		}
		if caller, err := nodes.a.CallerOfToken(text); err == nil {
			t.Errorf("CallerOfToken: got %+v, want an error", caller)
		}
	})
}

// A rotation ends sessions at once, and passwords only when it is finished.
func TestRotation(t *testing.T) {
	nodes := newFixture(t)
	stolen := nodes.a
	session, err := stolen.LogIn(t.Context(), home, "alice", password)
	if err != nil {
		t.Fatal(err)
	}
	session.Secret = "" // as if a link had started it

	key := identity.NewClusterKey()
	former, err := identity.SealSecret(key, cluster.FormerKeyPurpose, stolen.keys(nodes.state))
	if err != nil {
		t.Fatal(err)
	}
	nodes.state.Rotation = cluster.Rotation{Generation: 1, Former: &cluster.FormerKeys{ClusterKey: former}}
	rotated := New(cluster.FixedKey(key), stolen.state)

	if _, err := rotated.Resume(stolen.Cookie(&session)); err == nil {
		t.Error("a session that the old key has signed is accepted")
	}
	if _, err := rotated.LogIn(t.Context(), home, "alice", password); err != nil {
		t.Errorf("an old password before the end: %v", err)
	}
	nodes.state.Rotation.Former = nil
	if _, err := rotated.LogIn(t.Context(), home, "alice", password); err == nil {
		t.Error("an old password is accepted after the end")
	}
}

func TestLogoutWithFullList(t *testing.T) {
	auth := &Authenticator{state: func() *cluster.State { return new(cluster.State) }}
	auth.spent = map[string]map[string]time.Time{}
	for i := range maxSpent + 1 {
		session := &Session{ID: fmt.Sprint(i), Expires: time.Now().Add(time.Hour)}
		auth.End(session)
		if got, want := auth.Ended(session), i < maxSpent; got != want {
			t.Fatalf("session %d has ended: got %t, want %t", i, got, want)
		}
	}
}
