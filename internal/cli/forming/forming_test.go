package forming

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/test/seed"
)

func TestParsePlan(t *testing.T) {
	const two = `[{"a" "10.0.0.1:7420" "" "data"} {"b" "[fd00::2]:9" "west" "data"} ` +
		`{"0" "w.example.com:7420" "" "witness"}]`
	for list, want := range map[string]string{
		"a=10.0.0.1 b=[fd00::2]:9,zone=west 0=w.example.com,witness": two,
		"0=w.example.com,witness b=[fd00::2]:9,zone=west a=10.0.0.1": two,
		"10.0.0.1":                        "NAME=HOST",
		"a=":                              "not a host name",
		"a=h:port":                        "not a host name",
		"a/b=h":                           "invalid name",
		"a=h,zone=":                       "invalid name",
		"a=h,arbiter":                     "unknown option",
		"a=h a=i":                         "its own name and address",
		"a=h b=h:7420":                    "its own name and address",
		"a=h w=i,witness":                 "two data nodes",
		"a=h b=i v=j,witness w=k,witness": "only one witness",
		"a=a b=b c=c d=d e=e f=f g=g h=h i=i j=j": "1 to 9",
	} {
		p, err := ParsePlan("office", strings.Fields(list))
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("%q", p.Machines)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", list, got, want)
		}
	}
}

func TestLocal(t *testing.T) {
	p, err := ParsePlan("office", []string{"x1=192.0.2.1", "x2=127.0.0.1", "x3=h.example.com"})
	if err != nil {
		t.Fatal(err)
	}

	if m, err := p.Local(t.Context()); err != nil || m.Name != "x2" {
		t.Errorf("Local: got %v and error %v, want x2", m, err)
	}

	p.Machines[0].Peer = "127.0.0.1:1"
	if m, err := p.Local(t.Context()); err == nil {
		t.Errorf("Local with two local machines: got %v, want an error", m)
	}
}

func TestWeakness(t *testing.T) {
	for secret, want := range map[string]string{
		"":                                       "fewer",
		"Pa$$word_of_your_choice":                "fewer",
		"correct horse battery staple and so on": "words",
		strings.Repeat("ab1", 20):                "different",
		"0123456789abcdefghijklmnopqrstuvwxyz":   "sequence",
		strings.Repeat("Changeme1", 4):           "repeats",
	} {
		if got := weakness(secret); !strings.Contains(got, want) {
			t.Errorf("%q: %q, want %q", secret, got, want)
		}
	}

	for i := range 200 {
		b := sha256.Sum256([]byte{byte(i)})
		for _, secret := range []string{hex.EncodeToString(b[:16]), base64.StdEncoding.EncodeToString(b[:])} {
			if why := weakness(secret); why != "" {
				t.Errorf("the random secret %s is refused because %s, want it accepted", secret, why)
			}
		}
	}
}

func newKey(t *testing.T, cluster, secret string) *Key {
	t.Helper()
	k, err := NewKey(cluster, secret)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func newSecret(t *testing.T) string { return hex.EncodeToString(seed.Bytes(t, 32)) }

// onMachine returns the context of a simulated machine.
func onMachine(t *testing.T) context.Context {
	return platformtest.NewNetwork(t).NewMachine().Context(t.Context())
}

// pose serves handler under the name b.
func pose(ctx context.Context, t *testing.T, config *tls.Config, handler http.HandlerFunc) Machine {
	ln, err := platform.Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	srv := &httptest.Server{
		Listener: tls.NewListener(ln, config),
		Config:   &http.Server{Handler: handler, ErrorLog: log.New(io.Discard, "", 0)},
	}
	srv.Start()
	t.Cleanup(srv.Close)
	return Machine{Name: "b", Peer: srv.Listener.Addr().String(), Role: cluster.RoleData}
}

// TestImpostors checks that a peer without the secret neither receives nor delivers an invitation,
// even if it accepts any peer and has copied the genuine certificate.
func TestImpostors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := onMachine(t)
		secret := newSecret(t)
		genuine := newKey(t, "office", secret)
		copied := newKey(t, "office", newSecret(t))
		copied.cert.Certificate = genuine.cert.Certificate

		self := Machine{Name: "a", Peer: "127.0.0.1:7420", Role: cluster.RoleData}
		waiting := newBlank(greeting{Machine: self}, []Machine{
			self,
			{Name: "c", Peer: "address", Role: cluster.RoleData},
			{Name: "w", Peer: "witness", Role: cluster.RoleWitness},
		})
		stop, err := genuine.listen(ctx, waiting)
		if err != nil {
			t.Fatal(err)
		}
		defer stop()

		impostors := map[string]*Key{
			"another secret":       newKey(t, "office", newSecret(t)),
			"another cluster":      newKey(t, "lab", secret),
			"a copied certificate": copied,
		}
		for name, impostor := range impostors {
			impostor.public = genuine.public
			m := pose(ctx, t, impostor.serverTLS(), func(http.ResponseWriter, *http.Request) {
				t.Errorf("an impostor with %s received a request, want none", name)
			})
			if err := genuine.invite(ctx, m, "address", "token"); err == nil {
				t.Errorf("an impostor with %s was invited, want an error", name)
			}
			if err := impostor.invite(ctx, self, "address", "false"); err == nil {
				t.Errorf("an impostor with %s could invite, want an error", name)
			}
		}

		// An attacker on the network can redirect a connection to another holder of the secret.
		redirected := Machine{Name: "b", Peer: self.Peer, Role: cluster.RoleData}
		if _, err := genuine.greet(ctx, redirected); err == nil {
			t.Error("machine a answered for b, want an error")
		}
		if err := genuine.invite(ctx, redirected, "address", "b's"); err == nil {
			t.Error("machine a accepted the invitation for b, want an error")
		}

		// The witness has the secret, but is trusted with less than a data node.
		for _, from := range []string{"witness", "unlisted"} {
			if err := genuine.invite(ctx, self, from, "rogue"); err == nil || waiting.refusedInviter.Load() == nil {
				t.Errorf("invitation from %q: got error %v and recorded refusal %v, want both",
					from, err, waiting.refusedInviter.Load())
			}
		}

		if err := genuine.invite(ctx, self, "address", "token"); err != nil {
			t.Fatal(err)
		}
		if in := <-waiting.acceptedInvitation; in.Token != "token" {
			t.Errorf(`got the invitation %+v, want the one with "token"`, in)
		}

		if _, err := genuine.greet(ctx, self); err == nil {
			t.Error("a machine that is joining claims to be blank, want an error")
		}
		if err := genuine.invite(ctx, self, "address", "second"); err == nil {
			t.Error("a second invitation was accepted, want an error")
		}
	})
}

// TestFounder checks which answers of the other machine let the founder create a cluster.
func TestFounder(t *testing.T) {
	key := newKey(t, "office", newSecret(t))
	for _, tt := range []struct {
		name   string
		change func(g *greeting, asked int64)
		want   Action
	}{
		{"blank", func(*greeting, int64) {}, ActionCreated},
		{"another list", func(g *greeting, _ int64) { g.Plan = "other" }, ""},
		{"another role", func(g *greeting, _ int64) { g.Role = cluster.RoleWitness }, ""},
		// It may have been a node between two of its runs.
		{"a new run each time", func(g *greeting, asked int64) { g.Run = fmt.Sprint(asked) }, ""},
		{"blank only once", func(g *greeting, asked int64) {
			if asked > 1 {
				g.Name = ""
			}
		}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				enough := errors.New("asked often enough")
				ctx, cancel := context.WithCancelCause(onMachine(t))
				defer cancel(nil)

				var plan atomic.Pointer[Plan]
				var asked atomic.Int64
				b := pose(ctx, t, key.serverTLS(), func(w http.ResponseWriter, _ *http.Request) {
					p := plan.Load()
					g := greeting{Machine: p.Machines[1], Plan: p.digest(), Run: "first"}
					tt.change(&g, asked.Add(1))
					if asked.Load() > 8 {
						cancel(enough)
					}
					_ = json.NewEncoder(w).Encode(g)
				})

				a := Machine{Name: "a", Peer: "127.0.0.1:7420", Role: cluster.RoleData}
				plan.Store(&Plan{Cluster: "office", Machines: []Machine{a, b}})
				r := Run{Plan: plan.Load(), Self: a, Key: key, Poll: time.Millisecond, Progress: func(string) {}}

				_, got, err := r.Enter(ctx, join.Options{Data: t.TempDir()})
				failed := err != nil && !errors.Is(err, enough)
				if got != tt.want || failed {
					t.Errorf("Enter: got the action %q and error %v, want %q", got, err, tt.want)
				}
			})
		})
	}
}

// FuzzInvitation checks that only an invitation for this machine is accepted.
func FuzzInvitation(f *testing.F) {
	f.Add(`{"name":"a","address":"h:1","token":"hf1-"}`)
	f.Add(`{"name":"b"}`)
	f.Add(`[`)
	f.Fuzz(func(t *testing.T, body string) {
		waiting := newBlank(greeting{Machine: Machine{Name: "a"}}, []Machine{
			{Name: "b", Peer: "h:1", Role: cluster.RoleData},
		})
		w := httptest.NewRecorder()
		waiting.handler().ServeHTTP(w, httptest.NewRequest(http.MethodPost, formURLPath, strings.NewReader(body)))

		confirmed := w.Code == http.StatusNoContent
		if confirmed != (len(waiting.acceptedInvitation) == 1) {
			t.Errorf("got status %d and %d accepted invitations, want 204 exactly if there is one",
				w.Code, len(waiting.acceptedInvitation))
			return
		}
		if !confirmed {
			return
		}
		if accepted := <-waiting.acceptedInvitation; accepted.Name != "a" {
			t.Errorf("accepted an invitation for %q, want only those for a", accepted.Name)
		}
	})
}
