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
)

const password = "correct horse battery"

var home = netip.MustParsePrefix("10.0.0.1/32")

// fixture holds two nodes of a cluster that has the user alice.
type fixture struct {
	state *cluster.State
	a, b  *Authenticator
}

func newFixture(t testing.TB) *fixture {
	f := &fixture{state: &cluster.State{Certificates: []cluster.Certificate{{Serial: "01", Expires: time.Now().Add(time.Hour)}}}}
	state := func() *cluster.State { return f.state }
	key := bytes.Repeat([]byte{1}, 32)
	f.a, f.b = New(key, state), New(key, state)
	hash, err := f.a.HashPassword(t.Context(), password)
	if err != nil {
		t.Fatal(err)
	}
	f.state.Users = []cluster.User{{Name: "alice", Role: cluster.UserAdministrator, Hash: hash}}
	return f
}

func TestPassword(t *testing.T) {
	f := newFixture(t)
	if want := fmt.Sprintf("$argon2id$v=19$m=%d,t=%d,p=%d$", argonKiB, argonPasses, argonLanes); !strings.HasPrefix(f.state.Users[0].Hash, want) {
		t.Errorf("the hash %s does not start with %s", f.state.Users[0].Hash, want)
	}
	if _, err := f.a.HashPassword(t.Context(), "too short"); apiserver.StatusOf(err) != http.StatusBadRequest {
		t.Errorf("a short password: %v", err)
	}
	token, hash := f.a.NewToken("robot")
	f.state.Users = append(f.state.Users, cluster.User{Name: "robot", Role: cluster.UserViewer, Token: true, Hash: hash})
	for _, wrong := range [][2]string{{"alice", ""}, {"bob", password}, {"robot", token}} {
		if _, err := f.b.Password(t.Context(), home, wrong[0], wrong[1]); apiserver.StatusOf(err) != http.StatusUnauthorized {
			t.Errorf("%q: %v", wrong, err)
		}
	}
	if s, err := f.b.Password(t.Context(), home, "alice", password); err != nil || s.Caller() != (apiserver.Caller{Name: "user alice", Party: cluster.PartyWebAdmin}) {
		t.Errorf("%+v, %v", s, err)
	}
	witness := New(nil, func() *cluster.State { return f.state })
	if _, err := witness.Password(t.Context(), home, "alice", password); err == nil {
		t.Error("a password can be tested without the cluster key")
	}
}

func TestToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		token, hash := f.a.NewToken("my_robot")
		f.state.Users = append(f.state.Users, cluster.User{Name: "my_robot", Role: cluster.UserViewer, Token: true, Hash: hash, Expires: time.Now().Add(time.Hour)})
		if c, err := f.b.Token(token); err != nil || c != (apiserver.Caller{Name: "user my_robot", Party: cluster.PartyViewer}) {
			t.Errorf("%+v, %v", c, err)
		}
		other, _ := f.a.NewToken("my_robot")
		for _, wrong := range []string{"", other, hash, strings.Replace(token, "my_robot", "alice", 1)} {
			if _, err := f.b.Token(wrong); err == nil {
				t.Errorf("%q is accepted", wrong)
			}
		}
		time.Sleep(time.Hour)
		if _, err := f.b.Token(token); err == nil {
			t.Error("an expired token is accepted")
		}
	})
}

// TestSessionsEnd starts each session on one node, and resumes it on another.
func TestSessionsEnd(t *testing.T) {
	for _, tt := range []struct {
		name string
		link bool
		end  func(f *fixture, s *Session)
	}{
		{"time passes", false, func(*fixture, *Session) { time.Sleep(adminLifetime) }},
		{"the user is removed", false, func(f *fixture, _ *Session) { f.state.Users = nil }},
		{"the password changes", false, func(f *fixture, _ *Session) { f.state.Users[0].Hash += "x" }},
		{"the role changes", false, func(f *fixture, _ *Session) { f.state.Users[0].Role = cluster.UserViewer }},
		{"a change is undone", false, func(f *fixture, _ *Session) { f.state.Users[0].Changed = time.Now() }},
		{"logout without a majority", true, func(f *fixture, s *Session) { f.b.End(s) }},
		{"logout on another node", true, func(f *fixture, s *Session) {
			f.state.EndedSessions = []cluster.EndedSession{*f.a.End(s).EndSessions.Session}
		}},
		{"all sessions end", true, func(f *fixture, _ *Session) { f.state.SessionEpoch++ }},
		{"the certificate is revoked", true, func(f *fixture, _ *Session) { f.state.Revoked = []cluster.Revocation{{Serial: "01"}} }},
		{"the certificate expires", true, func(*fixture, *Session) { time.Sleep(time.Hour) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				secret, _, _ := f.a.NewLink(apiserver.Caller{Name: "carol", Serial: "01"}, cluster.UserAdministrator)
				s, err := f.a.Redeem(secret)
				if !tt.link {
					s, err = f.a.Password(t.Context(), home, "alice", password)
				}
				if err != nil {
					t.Fatal(err)
				}
				cookie, proof := f.a.Cookie(&s)
				if _, err := f.b.Resume(cookie, proof); err != nil {
					t.Fatal(err)
				}
				tt.end(f, &s)
				if _, err := f.b.Resume(cookie, proof); err == nil {
					t.Error("the session continues")
				}
				if _, err := f.b.Redeem(f.a.Ticket(&s)); err == nil {
					t.Error("a ticket revives the session")
				}
			})
		})
	}
}

func TestLinksAndTickets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		link := func() string {
			secret, _, err := f.a.NewLink(apiserver.Caller{Name: "root"}, cluster.UserViewer)
			if err != nil {
				t.Fatal(err)
			}
			return secret
		}
		redeem := func(what string, on *Authenticator, secret string, want bool) Session {
			t.Helper()
			s, err := on.Redeem(secret)
			if (err == nil) != want {
				t.Errorf("%s: %v", what, err)
			}
			return s
		}
		flood := Session{ID: "x", Name: "mallory", Expires: time.Now().Add(time.Hour)}
		for range maxSpent {
			redeem("another user's ticket", f.b, f.a.Ticket(&flood), true)
		}
		first, late := link(), link()
		redeem("a link on another node", f.b, first, false)
		s := redeem("a link", f.a, first, true)
		redeem("a used link", f.a, first, false)
		ticket := f.a.Ticket(&s)
		lateTicket := f.a.Ticket(&s)
		if moved := redeem("a ticket", f.b, ticket, true); moved.ID != s.ID || moved.Role != cluster.UserViewer || !moved.Expires.Equal(s.Expires) {
			t.Errorf("%+v became %+v", s, moved)
		}
		redeem("a used ticket", f.b, ticket, false)
		cookie, _ := f.a.Cookie(&s)
		redeem("a cookie", f.b, cookie, false)
		time.Sleep(linkLifetime)
		redeem("an old link", f.a, late, false)
		redeem("an old ticket", f.b, lateTicket, false)
	})
}

func TestThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var th throttle
		// attempts counts the attempts that are admitted during an hour.
		attempts := func(from func(i int) netip.Prefix, name string) (n int) {
			for i := range 3600 {
				if th.charge(from(i), name) == nil {
					n++
				}
				time.Sleep(time.Second)
			}
			return n
		}
		if n := attempts(func(int) netip.Prefix { return home }, "alice"); n < 120 || n > 130 {
			t.Errorf("one network had %d attempts", n)
		}
		office := netip.MustParsePrefix("10.0.0.2/32")
		for same, _ := bucketsOf(home, ""); ; office = netip.PrefixFrom(office.Addr().Next(), 32) {
			if bucket, _ := bucketsOf(office, ""); bucket != same {
				break
			}
		}
		for range 100 {
			if err := th.charge(office, "alice"); err != nil {
				t.Fatalf("one attacker, or successful logins, locked the user out: %v", err)
			}
			th.refund(office, "alice")
		}
		many := func(i int) netip.Prefix {
			return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)}), 32)
		}
		if n := attempts(many, "bob"); n < 300 || n > 390 {
			t.Errorf("many networks had %d attempts", n)
		}
	})
}

// FuzzCredentials checks that no other input than the genuine credentials is accepted.
func FuzzCredentials(f *testing.F) {
	x := newFixture(f)
	s := newSession(x.state, "root", cluster.UserViewer)
	s.ID = "fixed" // fuzzing runs in several processes
	cookie, proof := x.a.Cookie(&s)
	_, mac, _ := strings.Cut(cookie, ".")
	s.Role = cluster.UserAdministrator
	forged, _, _ := strings.Cut(x.a.sign("cookie", s), ".")
	f.Add(cookie, "")
	f.Add(forged+"."+mac, proof)
	f.Add("holdfast_alice_", ".")
	f.Fuzz(func(t *testing.T, text, withProof string) {
		if s, err := x.a.Resume(text, withProof); err == nil && (withProof != proof || s.Role != cluster.UserViewer) {
			t.Errorf("resumed %+v", s)
		}
		if s, err := x.a.Redeem(text); err == nil {
			t.Errorf("redeemed %+v", s)
		}
		if c, err := x.a.Token(text); err == nil {
			t.Errorf("accepted %+v", c)
		}
	})
}
