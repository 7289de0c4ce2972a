package login

import (
	"crypto/rand"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
)

const (
	// adminLifetime and viewerLifetime are how long a session lasts. A viewer's screen may hang on
	// a wall.
	adminLifetime  = 12 * time.Hour
	viewerLifetime = 7 * 24 * time.Hour
	// linkLifetime and ticketLifetime are how long an unused link and an unused ticket are valid.
	linkLifetime   = 10 * time.Minute
	ticketLifetime = 5 * time.Minute
	// maxLinks and maxSpent bound the memory for unused links, and for one user's used tickets and
	// ended sessions.
	maxLinks, maxSpent = 256, 1024
)

// Session is a user's login. The browser keeps it, signed.
type Session struct {
	ID      string           `json:"id"`
	Name    string           `json:"name"`
	Role    cluster.UserRole `json:"role"`
	Expires time.Time        `json:"expires"`
	Epoch   uint64           `json:"epoch,omitempty"` // cluster.State.SessionEpoch at the login
	// Secret identifies the password that started the session. It is empty if a link did, and
	// Issuer is then the certificate with which the link was requested, if any.
	Secret string `json:"secret,omitempty"`
	Issuer string `json:"issuer,omitempty"`
}

func newSession(state *cluster.State, name string, role cluster.UserRole) Session {
	lifetime := adminLifetime
	if role == cluster.UserViewer {
		lifetime = viewerLifetime
	}
	return Session{ID: rand.Text(), Name: name, Role: role, Expires: time.Now().Add(lifetime).Truncate(time.Second), Epoch: state.SessionEpoch}
}

// Caller returns the caller of the session's requests.
func (s *Session) Caller() apiserver.Caller {
	if s.Secret == "" {
		return apiserver.Caller{Name: s.Name + " (link)", Party: s.Role.Party()}
	}
	return apiserver.Caller{Name: "user " + s.Name, Party: s.Role.Party()}
}

var errEnded = denied("the session has ended: log in again")

// check returns an error if the session has ended.
func (a *Authenticator) check(s *Session) error {
	state, now := a.state(), time.Now()
	a.mu.Lock()
	_, ended := a.spent[s.Caller().Name][s.ID]
	a.mu.Unlock()
	// A node whose state is behind must still accept a session of a later epoch.
	if ended || !now.Before(s.Expires) || s.Epoch < state.SessionEpoch ||
		slices.ContainsFunc(state.EndedSessions, func(e cluster.EndedSession) bool { return e.ID == s.ID }) {
		return errEnded
	}
	if s.Secret != "" {
		if u := state.User(s.Name); u == nil || !equal(a.stamp(u), s.Secret) {
			return errEnded
		}
	}
	if c := state.Certificate(s.Issuer); s.Issuer != "" && (c == nil || !now.Before(c.Expires) || state.IsRevoked(0, s.Issuer)) {
		return errEnded
	}
	return nil
}

// sign returns v with a signature for one purpose.
func (a *Authenticator) sign(purpose string, v any) string {
	b, _ := json.Marshal(v) // strings, numbers and current times can always be encoded
	text := encoding.EncodeToString(b)
	return text + "." + a.mac(purpose, text)
}

// open reads the output of sign into v, and reports whether it is genuine.
func (a *Authenticator) open(purpose, signed string, v any) bool {
	text, mac, _ := strings.Cut(signed, ".")
	if !equal(mac, a.mac(purpose, text)) {
		return false
	}
	b, err := encoding.DecodeString(text)
	return err == nil && json.Unmarshal(b, v) == nil
}

// Cookie returns the two halves of a session's credential. Scripts cannot read the cookie, but a
// browser also sends it to other ports of the host. Only scripts from the page's own origin know
// the proof, so it also defeats cross-site request forgery.
func (a *Authenticator) Cookie(s *Session) (cookie, proof string) {
	return a.sign("cookie", s), a.mac("proof", s.ID)
}

// Resume returns the session for the results of Cookie.
func (a *Authenticator) Resume(cookie, proof string) (Session, error) {
	var s Session
	if !a.open("cookie", cookie, &s) || !equal(proof, a.mac("proof", s.ID)) {
		return Session{}, denied("log in first")
	}
	return s, a.check(&s)
}

// End ends a session on this node, and returns the command that ends it on all others.
func (a *Authenticator) End(s *Session) cluster.Command {
	user := s.Caller().Name
	a.spend(user, s.ID, s.Expires)
	return cluster.Command{EndSessions: &cluster.EndSessions{Session: &cluster.EndedSession{ID: s.ID, User: user, Expires: s.Expires}}}
}

// spend records an ID of a user, and reports whether it was new and there was room for it.
func (a *Authenticator) spend(user, id string, expires time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.spent[user] == nil {
		a.spent[user] = map[string]time.Time{}
	}
	spent, now := a.spent[user], time.Now()
	maps.DeleteFunc(spent, func(_ string, until time.Time) bool { return until.Before(now) })
	if _, used := spent[id]; used || len(spent) >= maxSpent {
		return false
	}
	spent[id] = expires
	return true
}

// ticket carries a session to another node.
type ticket struct {
	ID      string    `json:"id"`
	Expires time.Time `json:"expires"`
	Session Session   `json:"session"`
}

// Ticket returns a short-lived secret with which a browser can continue a session on another node.
// The page keeps a fresh one, in case its own node dies.
func (a *Authenticator) Ticket(s *Session) string {
	return a.sign("ticket", ticket{rand.Text(), time.Now().Add(ticketLifetime), *s})
}

// link is a session that has not been claimed yet.
type link struct {
	session Session
	expires time.Time
}

// NewLink returns the secret of a link that starts one session on this node.
func (a *Authenticator) NewLink(caller apiserver.Caller, role cluster.UserRole) (secret string, expires time.Time, err error) {
	now := time.Now()
	l := link{newSession(a.state(), caller.Name, role), now.Add(linkLifetime)}
	l.session.Issuer = caller.Serial
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.links, func(_ string, l link) bool { return l.expires.Before(now) })
	if len(a.links) >= maxLinks {
		return "", time.Time{}, api.Errorf(http.StatusTooManyRequests, "there are %d unused links: use one, or wait until they expire", maxLinks)
	}
	secret = rand.Text()
	a.links[a.mac("link", secret)] = l
	return secret, l.expires, nil
}

// Redeem returns the session of a link or a ticket, once.
func (a *Authenticator) Redeem(secret string) (Session, error) {
	id := a.mac("link", secret)
	a.mu.Lock()
	l := a.links[id]
	delete(a.links, id)
	a.mu.Unlock()
	var t ticket
	if a.open("ticket", secret, &t) && time.Now().Before(t.Expires) && a.spend(t.Session.Caller().Name, t.ID, t.Expires) {
		l = link{t.Session, t.Expires}
	}
	if !time.Now().Before(l.expires) {
		return Session{}, denied("the link was already used, has expired, or belongs to another node: log in, or run `holdfast web` for a new link")
	}
	return l.session, a.check(&l.session)
}
