package web

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/login"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/cluster/right"
	"holdfast/internal/network/identity"
)

// site serves the public routes, each of which only responds with its caller's name.
type site struct {
	t       *testing.T
	routes  []apiserver.Route
	server  *Server
	handler http.Handler
	state   *cluster.State
}

func newSite(t *testing.T) *site {
	s := &site{t: t, state: &cluster.State{}}
	for _, op := range api.Operations() {
		s.routes = append(s.routes, apiserver.Route{Operation: op, Serve: func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, apiserver.CallerOf(r.Context()).Name) }})
	}
	s.server = New(Config{
		Login: login.New(identity.NewClusterKey(), func() *cluster.State { return s.state }), Certificates: newIssuer(t).node("10.0.0.1"), Port: "7423",
		State: func() *cluster.State { return s.state },
		Do:    func(context.Context, string, cluster.Command) (cluster.Result, error) { return cluster.Result{}, nil }, Log: slog.New(slog.DiscardHandler),
	})
	s.handler = s.server.Handler(s.routes)
	return s
}

func (s *site) send(pattern, body string, header http.Header) *httptest.ResponseRecorder {
	method, path, _ := strings.Cut(strings.NewReplacer("{", "", "}", "").Replace(pattern), " ")
	r := httptest.NewRequest(method, "https://10.0.0.1:7423"+path, strings.NewReader(body))
	for name := range header {
		r.Header.Set(name, header.Get(name))
	}
	w := httptest.NewRecorder()
	s.handler.ServeHTTP(w, r)
	if !strings.Contains(w.Header().Get("Content-Security-Policy"), "default-src 'none'") {
		s.t.Errorf("%s: the headers are %v", pattern, w.Header())
	}
	return w
}

// logIn returns the headers of a browser that has followed a link.
func (s *site) logIn(role cluster.UserRole) http.Header {
	link, err := s.server.Link(apiserver.Caller{Name: "root"}, role)
	secret, ok := strings.CutPrefix(link.URL, "https://10.0.0.1:7423/#login=")
	if !ok {
		s.t.Fatalf("%+v, %v", link, err)
	}
	w := s.send("POST /v1/session", fmt.Sprintf(`{"secret":%q}`, secret), nil)
	var session sessionResponse
	if err := json.Unmarshal(w.Body.Bytes(), &session); err != nil || w.Code != http.StatusOK {
		s.t.Fatalf("%s, %v", w.Body, err)
	}
	c := w.Result().Cookies()[0]
	if !c.Secure || !c.HttpOnly || c.SameSite != http.SameSiteStrictMode {
		s.t.Errorf("the cookie is %s", c)
	}
	return http.Header{"Cookie": {c.Name + "=" + c.Value}, headerProof: {session.Proof}, "Sec-Fetch-Site": {"same-origin"}}
}

func (s *site) token(role cluster.UserRole) http.Header {
	token, hash := s.server.cfg.Login.NewToken(string(role))
	s.state.Users = append(s.state.Users, cluster.User{Name: string(role), Role: role, Token: true, Hash: hash})
	return http.Header{"Authorization": {"Bearer " + token}}
}

func with(h http.Header, name, value string) http.Header {
	h = h.Clone()
	h.Set(name, value)
	return h
}

// TestEveryRoute tries each route of the public API as each kind of caller.
func TestEveryRoute(t *testing.T) {
	s := newSite(t)
	admin := s.logIn(cluster.UserAdministrator)
	left := s.logIn(cluster.UserAdministrator)
	s.send("DELETE /v1/session", "", left)
	reads := func(rt apiserver.Route) bool {
		return strings.HasPrefix(rt.Pattern, "GET ") && rt.Right != right.Data
	}
	manages := func(rt apiserver.Route) bool {
		return rt.Right != right.Data && rt.Right != right.Certify
	}
	for name, tt := range map[string]struct {
		header http.Header
		may    func(apiserver.Route) bool // nil if the caller is not logged in
		as     string
	}{
		"no login":                 {header: http.Header{"Holdfast-By": {"root"}}},
		"a cookie without proof":   {header: with(admin, headerProof, "")},
		"another session's proof":  {header: with(admin, headerProof, left.Get(headerProof))},
		"a proof without a cookie": {header: with(admin, "Cookie", "")},
		"after logout":             {header: left},
		"a wrong token":            {header: with(admin, "Authorization", "Bearer holdfast_viewer_x")},
		"a viewer":                 {s.logIn(cluster.UserViewer), reads, "root (link)"},
		"a viewer's token":         {s.token(cluster.UserViewer), reads, "user viewer"},
		"an administrator":         {with(admin, "Holdfast-By", "another"), manages, "root (link)"},
		"an administrator's token": {s.token(cluster.UserAdministrator), manages, "user administrator"},
		"another site":             {with(admin, "Sec-Fetch-Site", "same-site"), reads, "root (link)"},
	} {
		for _, rt := range s.routes {
			want := http.StatusUnauthorized
			if tt.may != nil {
				want = map[bool]int{true: http.StatusOK, false: http.StatusForbidden}[tt.may(rt)]
			}
			if w := s.send(rt.Pattern, "", tt.header); w.Code != want || (want == http.StatusOK && w.Body.String() != tt.as) {
				t.Errorf("%s: %s: %d %s, want %d", name, rt.Pattern, w.Code, w.Body, want)
			}
		}
	}
}

func TestViewersSeeNoPasswords(t *testing.T) {
	s := newSite(t)
	s.state.Nodes = []cluster.Node{{Name: "a", Fence: config.Fence{Agent: "fence_ipmilan", With: []string{"ip=10.0.9.1", "password=name", `community=<"SECRET">`}}}}
	s.state.Events = []event.Event{
		{Kind: event.Config, Text: "monitors: command mysqladmin -pSECRET ping -> command /bin/ping-db"},
		{Kind: event.Member, Text: "failed on node a: exec /opt/mnt -p SECRET: exit status 1"},
		{Kind: event.Member, Text: `failed on node a: monitor "command mysqladmin -pSECRET ping": exit status 1`},
	}
	s.handler = s.server.Handler([]apiserver.Route{
		apiserver.Handle(api.Declare[api.None, api.None]("GET /v1/groups", right.Read), func(ctx context.Context, none api.None) (api.None, error) {
			apiserver.Progress(ctx, s.state.Events[1].Text)
			return none, api.Errorf(http.StatusConflict, "the group %s", s.state.Events[1].Text)
		}),
		apiserver.Handle(api.OpEvents, func(context.Context, api.EventOptions) ([]event.Event, error) { return s.state.Events, nil }),
		apiserver.Handle(api.Declare[api.None, *config.Spec]("GET /v1/config", right.Read), func(context.Context, api.None) (*config.Spec, error) { return s.state.Spec(), nil }),
	})
	viewer := s.send("GET /v1/config", "", s.token(cluster.UserViewer))
	admin := s.send("GET /v1/config", "", s.token(cluster.UserAdministrator))
	if want := `{"name":"a","fence":{"agent":"fence_ipmilan","with":["ip=10.0.9.1","password=[hidden]","community=[hidden]"]}}`; !strings.Contains(viewer.Body.String(), want) {
		t.Errorf("a viewer gets %s", viewer.Body)
	}
	s.state.Users = nil
	if events := s.send("GET /v1/events", "", s.token(cluster.UserViewer)).Body.String(); strings.Contains(events, "SECRET") || !strings.Contains(events, "monitors") {
		t.Errorf("a viewer gets %s", events)
	}
	s.state.Users = nil
	if w := s.send("GET /v1/groups", "", with(s.token(cluster.UserViewer), api.HeaderProgress, "true")); w.Code != http.StatusConflict || strings.Contains(w.Body.String(), "SECRET") {
		t.Errorf("a viewer gets %d %s", w.Code, w.Body)
	}
	if !strings.Contains(admin.Body.String(), "SECRET") { // an administrator sends the configuration back
		t.Errorf("an administrator gets %s", admin.Body)
	}
}

func TestFailedLoginsAreLimited(t *testing.T) {
	synctest.Test(t, testFailedLogins) // stops the clock
}

func testFailedLogins(t *testing.T) {
	s := newSite(t)
	var codes []int
	for range 11 {
		codes = append(codes, s.send("POST /v1/session", `{"name":"alice","password":"a guess"}`, nil).Code)
	}
	if want := append(slices.Repeat([]int{http.StatusUnauthorized}, 10), http.StatusTooManyRequests); !slices.Equal(codes, want) {
		t.Errorf("got %v", codes)
	}
	if w := s.send("POST /v1/session", `{"name":"`+strings.Repeat("a", maxLoginBytes)+`"}`, nil); w.Code != http.StatusBadRequest {
		t.Errorf("a large login: %d", w.Code)
	}
}

func TestFiles(t *testing.T) {
	s := newSite(t)
	index := s.send("GET /", "", nil)
	if again := s.send("GET /", "", http.Header{"If-None-Match": index.Header()["Etag"]}); index.Code != http.StatusOK || again.Code != http.StatusNotModified {
		t.Errorf("%d, and then %d", index.Code, again.Code)
	}
	for _, pattern := range []string{"GET /lib/", "GET /peer/v1/state", "POST /app.js"} {
		if w := s.send(pattern, "", nil); w.Code != http.StatusNotFound {
			t.Errorf("%s: %d", pattern, w.Code)
		}
	}
	scripts, _ := fs.Glob(embedded, "static/*.js")
	for _, file := range scripts {
		name := path.Base(file)
		if !strings.Contains(index.Body.String(), `"`+name+`"`) {
			t.Errorf("index.html does not preload %s", name)
		}
		if kind := s.send("GET /"+name, "", nil).Header().Get("Content-Type"); !strings.Contains(kind, "javascript") {
			t.Errorf("%s is served as %s", name, kind)
		}
	}
}

// issuer is a cluster's certificate authority.
type issuer struct {
	*identity.CA
	key []byte
}

func newIssuer(t *testing.T) issuer {
	ca, err := identity.NewCA("test", identity.NewClusterID(), time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return issuer{ca, identity.NewClusterKey()}
}

func (i issuer) node(names ...string) *Certificates {
	return &Certificates{Names: names, Sign: func(names []string) (*tls.Certificate, error) { return i.WebCertificate(i.key, names, time.Now()) }}
}

func TestClusterCertificates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newIssuer(t)
		roots := x509.NewCertPool()
		roots.AddCert(ca.Certificate)
		get := func(c *Certificates, host, ip, validFor string) []byte {
			t.Helper()
			cert, err := c.For(host, ip)
			if err == nil {
				_, err = cert.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: validFor})
			}
			if err != nil {
				t.Fatal(err)
			}
			if p, err := identity.PeerOfCertificate(cert.Leaf); err == nil {
				t.Errorf("the certificate identifies %v", p)
			}
			return cert.Leaf.Raw
		}
		a := ca.node("10.0.0.1", "a")
		b := ca.node("10.0.0.2", "b")
		own := get(a, "", "10.0.0.1", "10.0.0.1")
		floating := get(a, "", "10.0.0.50", "10.0.0.50")
		time.Sleep(24 * time.Hour)
		if !bytes.Equal(own, get(ca.node("10.0.0.1", "a"), "a", "192.168.0.1", "a")) {
			t.Error("a restart changes the certificate")
		}
		if !bytes.Equal(floating, get(b, "nfs.example.com", "10.0.0.50", "10.0.0.50")) {
			t.Error("a failover changes the certificate of a floating address")
		}
		time.Sleep(3 * identity.WebPeriod)
		get(a, "", "10.0.0.1", "10.0.0.1")
	})
}

func TestOwnCertificate(t *testing.T) {
	c := newIssuer(t).node("10.0.0.2", "b", "localhost")
	other := newIssuer(t)
	c.File = filepath.Join(t.TempDir(), "web.pem")
	c.KeyFile = c.File
	if err := c.Reload(); err == nil || c.Host() != "10.0.0.2" {
		t.Errorf("without the file: %v, at %s", err, c.Host())
	}
	for host, names := range map[string][]string{"b.example.com": {"a.example.com", "b.example.com"}, "nfs.example.com": {"*.example.com", "nfs.example.com"}} {
		cert, err := other.WebCertificate(other.key, names, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		key, _ := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
		text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Leaf.Raw}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
		for _, text := range [][]byte{text, text[:100]} { // a renewal that is half written changes nothing
			if err := os.WriteFile(c.File, text, 0o600); err != nil {
				t.Fatal(err)
			}
			err := c.Reload()
			if got, _ := c.For("", "10.0.0.2"); (err == nil) != (len(text) > 100) || !got.Leaf.Equal(cert.Leaf) || c.Host() != host {
				t.Errorf("%v, at %s with %v", err, c.Host(), got.Leaf.DNSNames)
			}
		}
	}
}
