// Package web serves the web page and the public API over HTTPS, to the users of package login.
//
// The page is in the directory static. It is plain JavaScript that needs no build step, and that
// knows the cluster only through the public API. See README.md for its structure.
package web

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"embed"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/klauspost/compress/gzhttp"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/login"
	"holdfast/internal/admin/manual"
	"holdfast/internal/base/inbound"
	"holdfast/internal/base/limit"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

//go:embed static
var embedded embed.FS

// Config configures a Server.
type Config struct {
	// ClusterID distinguishes the cookies of clusters that share a host.
	ClusterID string
	Login     *login.Authenticator
	// State returns the node's current cluster state.
	State func() *cluster.State
	// Do executes a cluster command.
	Do func(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
	// SetPassword changes the password of the user who is the context's caller.
	SetPassword  func(ctx context.Context, password string) (api.Change, error)
	Certificates *Certificates
	// Port is the port on which the page is served.
	Port string
	Log  *slog.Logger
}

// Server serves the page of one node.
type Server struct {
	cfg       Config
	refusals  *limit.RejectionLog
	redactors redactors
}

// New returns a Server.
func New(cfg Config) *Server {
	return &Server{cfg: cfg, refusals: limit.NewRejectionLog(cfg.Log, nil /* explain */)}
}

// URL returns the address of the page.
func (s *Server) URL() string {
	return "https://" + net.JoinHostPort(s.cfg.Certificates.Host(), s.cfg.Port) + "/"
}

// Link returns a link that logs its first visitor in as the caller.
func (s *Server) Link(caller apiserver.Caller, role cluster.UserRole) (api.Link, error) {
	cert, err := s.cfg.Certificates.For(s.cfg.Certificates.Host(), "" /* ip */)
	if err != nil {
		return api.Link{}, err
	}
	secret, expires, err := s.cfg.Login.NewLink(caller, role)
	if err != nil {
		return api.Link{}, err
	}

	sum := sha256.Sum256(cert.Certificate[0])

	// The secret is in the URL's fragment. Browsers do not send that, so no proxy logs it and no
	// link preview uses it up.
	return api.Link{URL: s.URL() + "#login=" + secret, Expires: expires, Fingerprint: hex.EncodeToString(sum[:])}, nil
}

const (
	// maxConns and maxPerSource limit the connections. A browser opens six.
	maxConns, maxPerSource = 512, 64
	// handshakeRate limits the TLS handshakes of one source per second.
	handshakeRate  = 50
	maxHeaderBytes = 32 << 10
	headerTimeout  = 10 * time.Second
	stallTimeout   = 30 * time.Second
	idleTimeout    = time.Minute
)

// Serve serves the page and the given routes on listener until ctx is done.
func (s *Server) Serve(ctx context.Context, listener net.Listener, routes []apiserver.Route) error {
	handshakes := limit.NewRate(handshakeRate)
	server := inbound.HTTP{
		Limits: inbound.Limits{
			Name:        "the web page",
			Conns:       maxConns,
			PerSource:   maxPerSource,
			EvictOldest: true,
			Essential:   true,
			Screen:      func(c net.Conn) bool { return handshakes.Allow(c.RemoteAddr()) },
		},
		TLS:          &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: s.cfg.Certificates.forHello},
		Handler:      s.Handler(routes),
		HeaderBytes:  maxHeaderBytes,
		ReadTimeout:  headerTimeout,
		StallTimeout: stallTimeout,
		IdleTimeout:  idleTimeout,
	}
	return server.Serve(ctx, listener, s.cfg.Log)
}

// securityHeaders are sent with every response. With Trusted Types required and no policy allowed,
// a browser refuses to parse any string as HTML, so a hostile name cannot become markup.
var securityHeaders = map[string]string{
	"Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; " +
		"connect-src 'self'; " +
		"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; " +
		"trusted-types 'none'",
	"X-Content-Type-Options":       "nosniff",
	"Referrer-Policy":              "no-referrer",
	"Cross-Origin-Opener-Policy":   "same-origin",
	"Cross-Origin-Resource-Policy": "same-origin",
	"Cache-Control":                "no-store",
}

// Handler returns the handler that Serve uses.
func (s *Server) Handler(routes []apiserver.Route) http.Handler {
	mux := http.NewServeMux()

	// Responses that hold secrets are not compressed, because their size could reveal them.
	mux.HandleFunc("POST /v1/session", s.logIn)
	mux.HandleFunc("GET /v1/session", s.withSession(s.describe))
	mux.HandleFunc("DELETE /v1/session", s.withSession(s.logOut))
	mux.HandleFunc(opChangePassword.Pattern, s.withSession(s.changePassword))

	public := s.authenticated(apiserver.Handler(routes))
	mux.Handle(api.OpTunnel.Pattern, public)           // not compressed, because it takes over the connection
	mux.Handle("GET /v1/", gzhttp.GzipHandler(public)) // package apiserver exempts results with secrets
	mux.Handle("/v1/", public)                         // the description of a change may quote secrets
	mux.Handle("GET /manual/{path...}", gzhttp.GzipHandler(http.HandlerFunc(serveManual)))
	mux.Handle("/", gzhttp.GzipHandler(files()))

	sameOrigin := http.NewCrossOriginProtection()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for name, value := range securityHeaders {
			w.Header().Set(name, value)
		}
		if err := sameOrigin.Check(r); err != nil {
			apiserver.Answer(w, nil, api.Errorf(http.StatusForbidden, "%v", err))
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// credentialCheckInterval is how long a request, such as a tunnel, may outlive its token or
// session. They are polled because they also expire by the wall clock, whose steps no timer
// follows.
const credentialCheckInterval = 2 * time.Second

// authenticated passes on the requests that have an API token or a session. It cancels a request
// when that credential becomes invalid, or its user gets other rights.
func (s *Server) authenticated(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		caller, err := s.callerOf(r)
		if err != nil {
			refuse(w, err)
			return
		}
		if caller.Party.SeesNoSecrets() {
			w = s.redactors.hide(w, r, s.cfg.State)
		}

		ctx, stop := wait.While(r.Context(), credentialCheckInterval, func(context.Context) bool {
			current, err := s.callerOf(r)
			return err == nil && current == caller
		})
		defer stop()

		next.ServeHTTP(w, r.WithContext(apiserver.WithCaller(ctx, caller)))
	}
}

func (s *Server) callerOf(r *http.Request) (apiserver.Caller, error) {
	if token, ok := bearer(r); ok {
		return s.cfg.Login.CallerOfToken(token)
	}

	session, err := s.sessionOf(r)
	if err != nil {
		return apiserver.Caller{}, err
	}
	return s.cfg.Login.CallerOf(&session)
}

func bearer(r *http.Request) (token string, ok bool) {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	return token, strings.EqualFold(scheme, "Bearer")
}

// refuse answers a failed authentication, with the challenge that HTTP requires for status 401.
func refuse(w http.ResponseWriter, err error) {
	w.Header().Set("WWW-Authenticate", "Bearer")
	apiserver.Answer(w, nil, err)
}

// etags maps the URL of each file of the page to a hash of its content.
var etags = sync.OnceValue(func() map[string]string {
	all := map[string]string{}
	// Reading embedded files cannot fail.
	_ = fs.WalkDir(embedded, "static", func(path string, _ fs.DirEntry, _ error) error {
		if content, err := embedded.ReadFile(path); err == nil {
			urlPath := strings.TrimSuffix(strings.TrimPrefix(path, "static"), "index.html")
			all[urlPath] = fmt.Sprintf(`"%.12x"`, sha256.Sum256(content))
		}
		return nil
	})
	return all
})

// files serves the page's files, which are the same for every cluster and need no login.
func files() http.HandlerFunc {
	static, _ := fs.Sub(embedded, "static") // the name is valid
	server := http.FileServerFS(static)

	return func(w http.ResponseWriter, r *http.Request) {
		etag, ok := etags()[r.URL.Path]
		reads := r.Method == http.MethodGet || r.Method == http.MethodHead
		if !ok || !reads {
			http.NotFound(w, r)
			return
		}

		w.Header().Set("Cache-Control", "no-cache") // an upgrade changes the files
		w.Header().Set("ETag", etag)
		server.ServeHTTP(w, r)
	}
}

// serveManual serves the manual. It needs no login, which may be what the reader has trouble with.
func serveManual(w http.ResponseWriter, r *http.Request) {
	path := cmp.Or(r.PathValue("path"), "index.html")
	content, err := manual.File(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		http.NotFound(w, r)
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	default:
		http.ServeContent(w, r, path, time.Time{}, bytes.NewReader(content))
	}
}
