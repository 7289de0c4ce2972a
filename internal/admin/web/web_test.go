package web

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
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
	page := &site{t: t, state: &cluster.State{}}
	serve := func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, apiserver.CallerOf(r.Context()).Name) }
	for _, op := range api.Operations() {
		page.routes = append(page.routes, apiserver.Route{Operation: op, Serve: serve})
	}

	page.server = New(Config{
		Login: login.New(cluster.FixedKey(identity.NewClusterKey()),
			func() *cluster.State { return page.state }),
		Certificates: newIssuer(t).node("10.0.0.1"),
		Port:         "7423",
		State:        func() *cluster.State { return page.state },
		Do: func(context.Context, string, cluster.Command) (cluster.Result, error) {
			return cluster.Result{}, nil
		},
		Log: slog.New(slog.DiscardHandler),
	})
	page.handler = page.server.Handler(page.routes)
	return page
}

// send makes a request for a route's pattern, with the name of each wildcard as its value. It
// checks that every response has a content security policy.
func (s *site) send(pattern, body string, header http.Header) *httptest.ResponseRecorder {
	method, path, _ := strings.Cut(strings.NewReplacer("{", "", "}", "").Replace(pattern), " ")
	r := httptest.NewRequest(method, "https://10.0.0.1:7423"+path, strings.NewReader(body))
	for name := range header {
		r.Header.Set(name, header.Get(name))
	}

	response := httptest.NewRecorder()
	s.handler.ServeHTTP(response, r)
	if !strings.Contains(response.Header().Get("Content-Security-Policy"), "default-src 'none'") {
		s.t.Errorf("%s: got the headers %v, want a policy with default-src 'none'", pattern, response.Header())
	}
	return response
}

// logIn returns the headers of a browser that has followed a link.
func (s *site) logIn(role cluster.UserRole) http.Header {
	link, err := s.server.Link(apiserver.Caller{Name: "root"}, role)
	secret, ok := strings.CutPrefix(link.URL, "https://10.0.0.1:7423/#login=")
	if !ok {
		s.t.Fatalf("Link: got %+v, %v; want a login URL at 10.0.0.1:7423", link, err)
	}

	response := s.send("POST /v1/session", fmt.Sprintf(`{"secret":%q}`, secret), nil)
	var session sessionResponse
	if err := json.Unmarshal(response.Body.Bytes(), &session); err != nil || response.Code != http.StatusOK {
		s.t.Fatalf("login: got %d %s, %v; want 200 and a session", response.Code, response.Body, err)
	}

	cookie := response.Result().Cookies()[0]
	if !cookie.Secure || !cookie.HttpOnly || cookie.SameSite != http.SameSiteStrictMode {
		s.t.Errorf("got the cookie %s, want Secure, HttpOnly and SameSite=Strict", cookie)
	}
	return http.Header{
		"Cookie":         {cookie.Name + "=" + cookie.Value},
		headerProof:      {session.Proof},
		"Sec-Fetch-Site": {"same-origin"},
	}
}

// token adds a user that is named after the role, and returns the headers that carry its token.
func (s *site) token(role cluster.UserRole) http.Header {
	token, hash := s.server.cfg.Login.NewToken(string(role))
	s.state.Users = append(s.state.Users, cluster.User{Name: string(role), Role: role, Token: true, Hash: hash})
	return http.Header{"Authorization": {"Bearer " + token}}
}

// with returns a copy of the headers in which one is replaced.
func with(h http.Header, name, value string) http.Header {
	h = h.Clone()
	h.Set(name, value)
	return h
}

// TestEveryRoute tries each route of the public API as each kind of caller.
func TestEveryRoute(t *testing.T) {
	page := newSite(t)
	admin := page.logIn(cluster.UserAdministrator)
	left := page.logIn(cluster.UserAdministrator)
	page.send("DELETE /v1/session", "", left)

	gets := func(route apiserver.Route) bool {
		return strings.HasPrefix(route.Pattern, "GET ") && route.Right != right.Data && route.Right != right.Files
	}
	reads := func(route apiserver.Route) bool { return gets(route) && route.Right != right.Change }
	manages := func(route apiserver.Route) bool {
		return route.Right != right.Data && route.Right != right.Certify && route.Right != right.Files
	}
	views := func(route apiserver.Route) bool { return reads(route) && route.Right != right.Names }
	restores := func(route apiserver.Route) bool { return reads(route) || route.Right == right.Files }
	owns := func(apiserver.Route) bool { return true }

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
		"a viewer":                 {page.logIn(cluster.UserViewer), views, "root (link)"},
		"a viewer's token":         {page.token(cluster.UserViewer), reads, "user viewer"},
		"an administrator":         {with(admin, "Holdfast-By", "another"), manages, "root (link)"},
		"an administrator's token": {page.token(cluster.UserAdministrator), manages, "user administrator"},
		"a restorer":               {page.logIn(cluster.UserRestorer), restores, "root (link)"},
		"an owner":                 {page.logIn(cluster.UserOwner), owns, "root (link)"},
		"another site":             {with(admin, "Sec-Fetch-Site", "same-site"), gets, "root (link)"},
	} {
		for _, route := range page.routes {
			var want int
			switch {
			case tt.may == nil:
				want = http.StatusUnauthorized
			case tt.may(route):
				want = http.StatusOK
			default:
				want = http.StatusForbidden
			}

			response := page.send(route.Pattern, "", tt.header)
			wrongCaller := want == http.StatusOK && response.Body.String() != tt.as
			if response.Code != want || wrongCaller {
				t.Errorf("%s: %s: got %d %s, want %d as %q",
					name, route.Pattern, response.Code, response.Body, want, tt.as)
			}
		}
	}
}

func TestViewersSeeNoPasswords(t *testing.T) {
	page := newSite(t)
	page.state.Nodes = []cluster.Node{
		{
			Name: "a",
			Fence: config.Fence{
				Agent: "fence_ipmilan",
				With:  []string{"ip=10.0.9.1", "password=name", `community=<"SECRET">`},
			},
		},
	}
	page.state.Events = []event.Event{
		{Kind: event.Config, Text: "monitors: command mysqladmin -pSECRET ping -> command /bin/ping-db"},
		{Kind: event.Member, Text: "failed on node a: exec /opt/mnt -p SECRET: exit status 1"},
		{Kind: event.Member, Text: `failed on node a: monitor "command mysqladmin -pSECRET ping": exit status 1`},
	}

	getGroups := api.Declare[api.None, api.None]("GET /v1/groups", right.Read)
	getConfig := api.Declare[api.None, *config.Spec]("GET /v1/config", right.Read)
	page.handler = page.server.Handler([]apiserver.Route{
		apiserver.Handle(getGroups, func(ctx context.Context, none api.None) (api.None, error) {
			apiserver.Progress(ctx, page.state.Events[1].Text)
			return none, api.Errorf(http.StatusConflict, "the group %s", page.state.Events[1].Text)
		}),
		apiserver.Handle(api.OpEvents, func(context.Context, api.EventOptions) ([]event.Event, error) {
			return page.state.Events, nil
		}),
		apiserver.Handle(getConfig, func(context.Context, api.None) (*config.Spec, error) {
			return page.state.Spec(), nil
		}),
	})

	viewer := page.send("GET /v1/config", "", page.token(cluster.UserViewer))
	admin := page.send("GET /v1/config", "", page.token(cluster.UserAdministrator))
	want := `{"name":"a","fence":{"agent":"fence_ipmilan",` +
		`"with":["ip=10.0.9.1","password=[hidden]","community=[hidden]"]}}`
	if !strings.Contains(viewer.Body.String(), want) {
		t.Errorf("a viewer's configuration: got %s, want it to contain %s", viewer.Body, want)
	}

	page.state.Users = nil
	events := page.send("GET /v1/events", "", page.token(cluster.UserViewer)).Body.String()
	if strings.Contains(events, "SECRET") || !strings.Contains(events, "monitors") {
		t.Errorf("a viewer's events: got %s, want the change of monitors without SECRET", events)
	}

	page.state.Users = nil
	response := page.send("GET /v1/groups", "", with(page.token(cluster.UserViewer), api.HeaderProgress, "true"))
	if response.Code != http.StatusConflict || strings.Contains(response.Body.String(), "SECRET") {
		t.Errorf("a viewer's progress and error: got %d %s, want 409 without SECRET", response.Code, response.Body)
	}

	// An administrator sends the configuration back, so it must be complete.
	if !strings.Contains(admin.Body.String(), "SECRET") {
		t.Errorf("an administrator's configuration: got %s, want it with SECRET", admin.Body)
	}
}

func TestFailedLoginsAreLimited(t *testing.T) {
	synctest.Test(t, testFailedLogins) // stops the clock
}

func testFailedLogins(t *testing.T) {
	page := newSite(t)
	var codes []int
	for range 11 {
		response := page.send("POST /v1/session", `{"name":"alice","password":"a guess"}`, nil)
		codes = append(codes, response.Code)
	}

	want := append(slices.Repeat([]int{http.StatusUnauthorized}, 10), http.StatusTooManyRequests)
	if !slices.Equal(codes, want) {
		t.Errorf("11 wrong passwords: got the statuses %v, want %v", codes, want)
	}

	large := `{"name":"` + strings.Repeat("a", maxLoginBytes) + `"}`
	if response := page.send("POST /v1/session", large, nil); response.Code != http.StatusBadRequest {
		t.Errorf("a large login: got status %d, want 400", response.Code)
	}
}

func TestFiles(t *testing.T) {
	s := newSite(t)
	index := s.send("GET /", "", nil)
	again := s.send("GET /", "", http.Header{"If-None-Match": index.Header()["Etag"]})
	if index.Code != http.StatusOK || again.Code != http.StatusNotModified {
		t.Errorf("GET /, and again with its ETag: got %d and %d, want 200 and 304", index.Code, again.Code)
	}

	for _, pattern := range []string{"GET /lib/", "GET /peer/v1/state", "POST /app.js"} {
		if response := s.send(pattern, "", nil); response.Code != http.StatusNotFound {
			t.Errorf("%s: got status %d, want 404", pattern, response.Code)
		}
	}

	for name := range scripts(t) {
		if !strings.Contains(index.Body.String(), `"`+name+`"`) {
			t.Errorf("index.html does not preload %s", name)
		}
		if kind := s.send("GET /"+name, "", nil).Header().Get("Content-Type"); !strings.Contains(kind, "javascript") {
			t.Errorf("%s is served as %s, want JavaScript", name, kind)
		}
	}
}

// TestManual reads the manual without logging in.
func TestManual(t *testing.T) {
	s := newSite(t)
	for path, want := range map[string]string{
		"/manual/":                 "text/html",
		"/manual/guide/mount.html": "text/html",
		"/manual/manual.css":       "text/css",
		"/manual/images/write.svg": "image/svg",
	} {
		response := s.send("GET "+path, "", nil)
		kind := response.Header().Get("Content-Type")
		if response.Code != http.StatusOK || !strings.Contains(kind, want) {
			t.Errorf("GET %s: got status %d and %s, want 200 and %s", path, response.Code, kind, want)
		}
	}

	for _, pattern := range []string{"GET /manual/guide/", "GET /manual/guide/mount.md", "POST /manual/index.html"} {
		if response := s.send(pattern, "", nil); response.Code != http.StatusNotFound {
			t.Errorf("%s: got status %d, want 404", pattern, response.Code)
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
	return issuer{CA: ca, key: identity.NewClusterKey()}
}

// node returns the web certificates of a node with the given names and addresses.
func (i issuer) node(names ...string) *Certificates {
	return &Certificates{
		Names: names,
		Sign:  func(names []string) (*tls.Certificate, error) { return i.WebCertificate(i.key, names, time.Now()) },
	}
}

func TestClusterCertificates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		authority := newIssuer(t)
		roots := x509.NewCertPool()
		roots.AddCert(authority.Certificate)

		get := func(certificates *Certificates, host, ip, validFor string) []byte {
			t.Helper()
			cert, err := certificates.For(host, ip)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := cert.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: validFor}); err != nil {
				t.Fatal(err)
			}

			if p, err := identity.PeerOfCertificate(cert.Leaf); err == nil {
				t.Errorf("the web certificate identifies the peer %v, want none", p)
			}
			return cert.Leaf.Raw
		}

		a := authority.node("10.0.0.1", "a")
		b := authority.node("10.0.0.2", "b")
		own := get(a, "", "10.0.0.1", "10.0.0.1")
		floating := get(a, "", "10.0.0.50", "10.0.0.50")

		time.Sleep(24 * time.Hour)
		if !bytes.Equal(own, get(authority.node("10.0.0.1", "a"), "a", "192.168.0.1", "a")) {
			t.Error("a restart changes the certificate")
		}
		if !bytes.Equal(floating, get(b, "nfs.example.com", "10.0.0.50", "10.0.0.50")) {
			t.Error("a failover changes the certificate of a floating address")
		}

		// Much later, the node still has a valid certificate.
		time.Sleep(3 * identity.WebPeriod)
		get(a, "", "10.0.0.1", "10.0.0.1")
	})
}

func TestOwnCertificate(t *testing.T) {
	certificates := newIssuer(t).node("10.0.0.2", "b", "localhost")
	other := newIssuer(t)
	certificates.File = filepath.Join(t.TempDir(), "web.pem")
	certificates.KeyFile = certificates.File

	if err := certificates.Reload(); err == nil || certificates.Host() != "10.0.0.2" {
		t.Errorf("Reload without the file: got %v and the host %s, want an error and 10.0.0.2",
			err, certificates.Host())
	}

	for host, names := range map[string][]string{
		"b.example.com":   {"a.example.com", "b.example.com"},
		"nfs.example.com": {"*.example.com", "nfs.example.com"},
	} {
		cert, err := other.WebCertificate(other.key, names, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		key, _ := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
		text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Leaf.Raw})
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)

		// A renewal that is half written changes nothing.
		for _, text := range [][]byte{text, text[:100]} {
			if err := os.WriteFile(certificates.File, text, 0o600); err != nil {
				t.Fatal(err)
			}

			err := certificates.Reload()
			if complete := len(text) > 100; (err == nil) != complete {
				t.Errorf("Reload of %d bytes: got the error %v, want success: %v", len(text), err, complete)
			}
			got, _ := certificates.For("", "10.0.0.2")
			if !got.Leaf.Equal(cert.Leaf) || certificates.Host() != host {
				t.Errorf("got the host %s and a certificate for %v, want %s and the file's for %v",
					certificates.Host(), got.Leaf.DNSNames, host, names)
			}
		}
	}
}
