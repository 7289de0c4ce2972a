package cluster

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// issue adds certificates to the cluster. Each is given as SERIAL:ISSUER.
func (b *bench) issue(all ...string) {
	b.t.Helper()
	for _, one := range all {
		serial, issuer, _ := strings.Cut(one, ":")
		b.must(Command{
			AddCertificate: &Certificate{
				Serial:   serial,
				Name:     "n" + serial,
				Issuer:   issuer,
				SignedBy: "a",
				Expires:  b.now.Add(time.Hour),
			},
		})
	}
}

// TestRevokeDescendants revokes a certificate in the middle of a tree.
func TestRevokeDescendants(t *testing.T) {
	b := newBench(t)
	b.issue("1:", "2:1", "3:2", "4:3", "5:1", "6:")
	token := func(id, issuer string) Command {
		return Command{
			AddToken: &Token{ID: id, Hash: []byte("h"), Role: RoleData, Issuer: issuer, Expires: b.now.Add(time.Hour)},
		}
	}
	b.must(token("mine", "5"))
	b.must(token("theirs", "4"))
	b.must(token("local", ""))

	result := b.must(Command{Revoke: &Revocation{Serial: "2", Why: "lost"}})
	want := []string{"certificate 3 (n3)", "certificate 4 (n4)", "token theirs"}
	if !slices.Equal(result.AlsoRevoked, want) {
		t.Errorf("also revoked: %q, want %q", result.AlsoRevoked, want)
	}

	s := b.m.State()
	for _, c := range s.Certificates {
		if want := slices.Contains([]string{"2", "3", "4"}, c.Serial); s.IsRevoked(0, c.Serial) != want {
			t.Errorf("certificate %s: revoked is %v, want %v", c.Serial, !want, want)
		}
	}
	if len(s.Tokens) != 2 || s.Token("theirs") != nil {
		t.Errorf("got the tokens %+v, want mine and local", s.Tokens)
	}
	if text := s.Events[len(s.Events)-1].Text; !strings.Contains(text, "lost; also revoked: certificate 3 (n3)") {
		t.Errorf("the event says %q, want the reason and that certificate 3 is also revoked", text)
	}

	// Requests that were in flight when the certificate was revoked.
	b.refused(CodeDenied, Command{
		AddCertificate: &Certificate{Serial: "7", Name: "x", Issuer: "4", Expires: b.now.Add(time.Hour)},
	})
	b.refused(CodeDenied, token("late", "4"))
	b.refused(CodeConflict, Command{
		AddCertificate: &Certificate{Serial: "6", Name: "x", Expires: b.now.Add(time.Hour)},
	})

	// An issuer that predates the list.
	b.issue("8:old")
	result = b.must(Command{Revoke: &Revocation{Serial: "old"}})
	if len(result.AlsoRevoked) != 1 {
		t.Errorf("also revoked: %q, want only certificate 8", result.AlsoRevoked)
	}
}

// TestExpiredCertificatesAreDropped checks that expired certificates are dropped unless they still
// have descendants.
func TestExpiredCertificatesAreDropped(t *testing.T) {
	b := newBench(t)
	b.issue("1:", "2:")
	b.now = b.now.Add(30 * time.Minute)
	b.issue("3:1")
	b.now = b.now.Add(40 * time.Minute)
	b.issue("4:")

	serials := func() (all []string) {
		for _, c := range b.m.State().Certificates {
			all = append(all, c.Serial)
		}
		return all
	}
	if got := serials(); !slices.Equal(got, []string{"1", "3", "4"}) {
		t.Errorf("got the certificates %v, want [1 3 4]", got)
	}
	if with := b.m.State().Descendants("1"); len(with) != 1 {
		t.Errorf("certificate 1 has the descendants %v, want one", with)
	}
}
