package web

import (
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
	"holdfast/internal/base/cause"
	"holdfast/internal/base/limit"
	"holdfast/internal/base/strictjson"
	"holdfast/internal/cluster/right"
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
	Password string `json:"password" secret:"text"`
	Secret   string `json:"secret" secret:"text"`
}

// sessionResponse describes a session to the page.
type sessionResponse struct {
	Name   string `json:"name"`
	Role   string `json:"role"`
	Proof  string `json:"proof" secret:"text"`
	Ticket string `json:"ticket" secret:"text"`
	// Rights lists what the session may do, in the words of x-right in openapi.json.
	Rights []right.Right `json:"rights,omitzero"`
	// HasPassword is false if a link has started the session.
	HasPassword bool `json:"has_password,omitzero"`
}

// passwordRequest changes the password of the session's user.
type passwordRequest struct {
	OldPassword string `json:"old_password" secret:"text"`
	Password    string `json:"password" secret:"text"`
}

var opChangePassword = api.Declare[passwordRequest, api.Change]("POST /v1/session/password", right.Read)

// cookieName returns the name of the session's cookie. The ID keeps apart clusters that share a
// host. Because of the prefix "__Host-", browsers accept the cookie only from this host over HTTPS.
func (s *Server) cookieName() string {
	const maxIDLength = 8
	id := s.cfg.ClusterID
	return "__Host-holdfast-" + id[:min(len(id), maxIDLength)]
}

// errLoginFailed is logged without the name, which may be a password in the wrong field.
var errLoginFailed = errors.New("a login to the web page failed")

// logIn answers a loginRequest with the session's cookie and its description.
func (s *Server) logIn(w http.ResponseWriter, r *http.Request) {
	var request loginRequest
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxLoginBytes))
	if err == nil {
		err = strictjson.Unmarshal(body, &request)
	}
	if err != nil {
		apiserver.Answer(w, nil, api.Errorf(http.StatusBadRequest, "read the request: %v", err))
		return
	}

	from := browserOf(r)
	var session login.Session
	if request.Secret != "" {
		session, err = s.cfg.Login.Redeem(request.Secret)
	} else {
		session, err = s.cfg.Login.LogIn(r.Context(), limit.Source(from), request.Name, request.Password)
	}
	if err != nil {
		s.refusals.Log(from, errLoginFailed)
		refuse(w, err)
		return
	}
	s.cfg.Log.Info("login to the web page", "user", session.Caller().Name, "role", session.Role(),
		"from", from.AddrPort().Addr().String())

	s.describe(w, r, &session)
}

// browserOf returns the address from which a request has come.
func browserOf(r *http.Request) *net.TCPAddr {
	addr, _ := netip.ParseAddrPort(r.RemoteAddr) // net/http took it from a TCP connection
	return net.TCPAddrFromAddrPort(addr)
}

// changePassword answers a passwordRequest. The change ends all of the user's sessions, including
// this one, so that a thief of the old password is locked out. The page then logs in again.
func (s *Server) changePassword(w http.ResponseWriter, r *http.Request, session *login.Session) {
	caller, err := s.cfg.Login.CallerOf(session)
	if err != nil {
		refuse(w, err)
		return
	}

	change := func(ctx context.Context, request passwordRequest) (api.Change, error) {
		if err := s.checkPassword(ctx, browserOf(r), session, request.OldPassword); err != nil {
			return api.Change{}, err
		}
		return s.cfg.SetPassword(ctx, request.Password)
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxLoginBytes)
	handler := apiserver.Handler([]apiserver.Route{apiserver.Handle(opChangePassword, change)})
	handler.ServeHTTP(w, r.WithContext(apiserver.WithCaller(r.Context(), caller)))
}

// checkPassword returns an error unless password is that of the session's user. It counts as a
// login, so that an unattended browser allows no more guesses than the login form.
func (s *Server) checkPassword(ctx context.Context, from net.Addr, session *login.Session, password string) error {
	if !session.HasPassword() {
		return api.Errorf(http.StatusForbidden, "a link has started this session, so it has no password to change")
	}

	_, err := s.cfg.Login.LogIn(ctx, limit.Source(from), session.Name, password)
	if !errors.Is(err, cause.Unauthenticated) {
		return err
	}

	// The status 401 would tell the page that the session has ended.
	s.refusals.Log(from, errLoginFailed)
	const wrong = "this is not your present password"
	return api.Blame(api.Errorf(http.StatusForbidden, wrong), wrong, "old_password")
}

// withSession returns a handler that refuses requests without a valid session.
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

// sessionOf returns a request's session. A missing cookie is refused like a forged one.
func (s *Server) sessionOf(r *http.Request) (login.Session, error) {
	var value string
	if cookie, err := r.Cookie(s.cookieName()); err == nil {
		value = cookie.Value
	}
	return s.cfg.Login.Resume(value, r.Header.Get(headerProof))
}

// describe responds with a session's user, its proof and a fresh ticket. It also sets the cookie
// anew, because the one that the browser has may be from a node that is about to leave, or from an
// earlier release.
func (s *Server) describe(w http.ResponseWriter, _ *http.Request, session *login.Session) {
	cookie, proof := s.cfg.Login.Cookie(session)
	http.SetCookie(w, &http.Cookie{
		Name:     s.cookieName(),
		Value:    cookie,
		Path:     "/",
		Secure:   true,
		HttpOnly: true,
		SameSite: http.SameSiteStrictMode,
		// Unlike Expires, a duration does not depend on the browser's clock. It is rounded up.
		MaxAge: int(time.Until(session.Expires).Seconds()) + 1,
	})

	response := sessionResponse{
		Name:        session.Name,
		Role:        string(session.Role()),
		Rights:      session.Caller().Party.Rights(),
		Proof:       proof,
		Ticket:      s.cfg.Login.Ticket(session),
		HasPassword: session.HasPassword(),
	}
	apiserver.Answer(w, response, nil)
}

// logOut ends a session. It does not tell the browser to delete the cookie, which is useless now.
// Without a majority the response is slow, so it could arrive after the next login and delete the
// new cookie.
func (s *Server) logOut(w http.ResponseWriter, r *http.Request, session *login.Session) {
	// The other nodes must be told even if the browser does not wait.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), logOutTimeout)
	defer cancel()

	endEverywhere := s.cfg.Login.End(session)
	result, err := s.cfg.Do(ctx, session.Caller().Name, endEverywhere)
	if err == nil {
		err = result.Err()
	}
	if err != nil {
		outcome := "you are logged out here, but the other nodes could not be told"
		if !s.cfg.Login.Ended(session) {
			outcome = "you are still logged in, because the logout could not be recorded"
		}
		err = api.Errorf(http.StatusServiceUnavailable, "%s: %v", outcome, err)
	}
	apiserver.Answer(w, api.None{}, err)
}
