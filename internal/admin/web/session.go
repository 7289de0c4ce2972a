package web

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/login"
	"holdfast/internal/base/limit"
	"holdfast/internal/base/strictjson"
)

const (
	// headerProof holds the second half of a session's credential; see login.Authenticator.Cookie.
	headerProof = "Holdfast-Proof"
	// maxLoginBytes limits the body of a login.
	maxLoginBytes = 4 << 10
	// logOutTimeout is how long a logout waits for the cluster.
	logOutTimeout = 3 * time.Second
)

// loginRequest has either a name and a password, or the secret of a link or ticket.
type loginRequest struct {
	Name     string `json:"name"`
	Password string `json:"password"`
	Secret   string `json:"secret"`
}

// sessionResponse describes a session to the page.
type sessionResponse struct {
	Name   string `json:"name"`
	Role   string `json:"role"`
	Proof  string `json:"proof"`
	Ticket string `json:"ticket"`
}

func (s *Server) cookieName() string {
	return "__Host-holdfast-" + s.cfg.ClusterID[:min(len(s.cfg.ClusterID), 8)]
}

// errWrongPassword is logged without the name, which may be a password in the wrong field.
var errWrongPassword = errors.New("a login to the web page failed")

func (s *Server) logIn(w http.ResponseWriter, r *http.Request) {
	var q loginRequest
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxLoginBytes))
	if err == nil {
		err = strictjson.Unmarshal(body, &q)
	}
	if err != nil {
		apiserver.Answer(w, nil, api.Errorf(http.StatusBadRequest, "read the request: %v", err))
		return
	}
	addr, _ := netip.ParseAddrPort(r.RemoteAddr) // net/http took it from a TCP connection
	from := net.TCPAddrFromAddrPort(addr)
	var session login.Session
	if q.Secret != "" {
		session, err = s.cfg.Login.Redeem(q.Secret)
	} else {
		session, err = s.cfg.Login.Password(r.Context(), limit.Source(from), q.Name, q.Password)
	}
	if err != nil {
		s.refusals.Log(from, errWrongPassword)
		refuse(w, err)
		return
	}
	s.cfg.Log.Info("login to the web page", "user", session.Caller().Name, "role", session.Role, "from", addr.Addr().String())
	cookie, _ := s.cfg.Login.Cookie(&session)
	http.SetCookie(w, &http.Cookie{
		Name: s.cookieName(), Value: cookie, Path: "/", Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode,
		MaxAge: int(time.Until(session.Expires).Seconds()) + 1, // a duration does not depend on the browser's clock
	})
	s.describe(w, r, &session)
}

func (s *Server) withSession(serve func(http.ResponseWriter, *http.Request, *login.Session)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		session, err := s.sessionOf(r)
		if err != nil {
			refuse(w, err)
			return
		}
		serve(w, r, &session)
	}
}

func (s *Server) sessionOf(r *http.Request) (login.Session, error) {
	var value string
	if c, err := r.Cookie(s.cookieName()); err == nil {
		value = c.Value
	}
	return s.cfg.Login.Resume(value, r.Header.Get(headerProof))
}

func (s *Server) describe(w http.ResponseWriter, _ *http.Request, session *login.Session) {
	_, proof := s.cfg.Login.Cookie(session)
	apiserver.Answer(w, sessionResponse{session.Name, string(session.Role), proof, s.cfg.Login.Ticket(session)}, nil)
}

// logOut ends a session. It leaves the useless cookie in place, because without a majority its
// response is slow, and would delete the cookie of the next login.
func (s *Server) logOut(w http.ResponseWriter, r *http.Request, session *login.Session) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), logOutTimeout)
	defer cancel()
	res, err := s.cfg.Do(ctx, session.Caller().Name, s.cfg.Login.End(session))
	err = cmp.Or(err, res.Err())
	if err != nil {
		err = api.Errorf(http.StatusServiceUnavailable, "you are logged out here, but the other nodes could not be told: %v", err)
	}
	apiserver.Answer(w, api.None{}, err)
}
