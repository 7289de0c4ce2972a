package login

import (
	"cmp"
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
	ID   string `json:"id"`
	Name string `json:"name"`
	// BaseRole is the role at a node of release 1.0, which a session reaches when its own node is
	// restarted during an upgrade. NewerRole replaces it at other nodes, unless it is empty.
	BaseRole  cluster.UserRole `json:"role"`
	NewerRole cluster.UserRole `json:"newer_role,omitzero"`
	Expires   time.Time        `json:"expires"`
	Epoch     uint64           `json:"epoch,omitempty"` // cluster.State.SessionEpoch at the login
	// Secret is the fingerprint of the user's password and role at the login; see
	// Authenticator.fingerprint. It is empty if a link started the session. Issuer is then the
	// serial number of the certificate with which the link was requested, if any.
	Secret string `json:"secret,omitempty"`
	Issuer string `json:"issuer,omitempty"`
	// Owner is the user that requested the link, if any, and OwnerSecret is like Secret for that
	// user.
	Owner       string `json:"owner,omitzero"`
	OwnerSecret string `json:"owner_secret,omitzero"`
}

// Role returns the session's role.
func (s *Session) Role() cluster.UserRole { return cmp.Or(s.NewerRole, s.BaseRole) }

// HasPassword reports whether a password has started the session, and not a link.
func (s *Session) HasPassword() bool { return s.Secret != "" }

func newSession(state *cluster.State, name string, role cluster.UserRole) Session {
	lifetime := adminLifetime
	if role == cluster.UserViewer {
		lifetime = viewerLifetime
	}

	session := Session{
		ID:       rand.Text(),
		Name:     name,
		BaseRole: role.InRelease10(),
		Expires:  time.Now().Add(lifetime).Truncate(time.Second),
		Epoch:    state.SessionEpoch,
	}
	if role != session.BaseRole {
		session.NewerRole = role
	}
	return session
}

// linkSuffix follows the name of a caller that has used a link.
const linkSuffix = " (link)"

// Caller returns the caller of the session's requests.
func (s *Session) Caller() apiserver.Caller {
	caller := apiserver.Caller{Party: s.Role().Party(), Serial: s.Issuer}

	if !s.HasPassword() {
		caller.Name = s.Name + linkSuffix
		caller.Login = apiserver.Login{User: s.Owner, Fingerprint: s.OwnerSecret}
	} else {
		caller.Name = "user " + s.Name
		caller.Login = apiserver.Login{User: s.Name, Fingerprint: s.Secret}
	}
	caller.Login.Expires = s.Expires.Unix()
	return caller
}

// CallerOf returns the caller of a session's requests, with its credential. It fails if the session
// has ended.
func (a *Authenticator) CallerOf(session *Session) (apiserver.Caller, error) {
	// The user is read before the check. If it changes in between, the check fails.
	caller := session.Caller()
	if user := a.state().User(caller.Login.User); user != nil {
		caller.Credential = user.Credential()
	}
	caller.Credential.Serial = session.Issuer
	caller.Credential.Session = session.ID
	caller.Credential.Epoch = session.Epoch

	return caller, a.check(session)
}

var errEnded = denied("the session has ended: log in again")

// check returns an error if the session has ended.
func (a *Authenticator) check(session *Session) error {
	state := a.state()
	now := time.Now()

	a.mu.Lock()
	_, endedHere := a.spent[session.Caller().Name][session.ID]
	a.mu.Unlock()
	endedInCluster := slices.ContainsFunc(state.EndedSessions, func(e cluster.EndedSession) bool {
		return e.ID == session.ID
	})
	if endedHere || endedInCluster {
		return errEnded
	}

	expired := !now.Before(session.Expires)
	// The cluster raises SessionEpoch to end all sessions. A session with a higher value is
	// accepted, because this node's state may be behind.
	ofEarlierEpoch := session.Epoch < state.SessionEpoch
	if expired || ofEarlierEpoch {
		return errEnded
	}

	// A session lasts no longer than the password, token or certificate that started it.
	if origin := session.Caller().Login; origin.User != "" {
		user := state.User(origin.User)
		unchanged := user != nil && equal(a.fingerprint(user), origin.Fingerprint)
		if !unchanged {
			return errEnded
		}
	}
	if startedByCertificate := session.Issuer != ""; startedByCertificate {
		certificate := state.Certificate(session.Issuer)
		current := certificate != nil && now.Before(certificate.Expires)
		if !current || state.IsRevoked(0 /* node */, session.Issuer) {
			return errEnded
		}
	}
	return nil
}

// sign returns v with a signature for one purpose.
func (a *Authenticator) sign(purpose string, v any) string {
	payload, _ := json.Marshal(v) // strings, numbers and current times can always be encoded
	text := encoding.EncodeToString(a.endorse(purpose, payload))
	return text + "." + a.mac(purpose, text)
}

// decodeSigned reads the output of sign into v, and reports whether it is genuine.
func (a *Authenticator) decodeSigned(purpose, signed string, v any) bool {
	text, mac, _ := strings.Cut(signed, ".")
	if !equal(mac, a.mac(purpose, text)) {
		return false
	}

	payload, err := encoding.DecodeString(text)
	if err != nil {
		return false
	}

	payload, trusted := a.endorsed(purpose, payload)
	return trusted && json.Unmarshal(payload, v) == nil
}

// Cookie returns the two halves of a session's credential. Scripts cannot read the cookie, but a
// browser also sends it to other ports of the host. Only scripts from the page's own origin know
// the proof, so it also defeats cross-site request forgery.
func (a *Authenticator) Cookie(session *Session) (cookie, proof string) {
	return a.sign("cookie", session), a.mac("proof", session.ID)
}

// Resume verifies a cookie and a proof that Cookie has returned, and returns their session. It
// fails if either is forged or the session has ended.
func (a *Authenticator) Resume(cookie, proof string) (Session, error) {
	var session Session
	genuine := a.decodeSigned("cookie", cookie, &session)
	if !genuine || !equal(proof, a.mac("proof", session.ID)) {
		return Session{}, denied("log in first")
	}
	return session, a.check(&session)
}

// End ends a session on this node, and returns the command that ends it on all others. If this
// node's list is full, the session lasts until the command is applied here too; see Ended.
func (a *Authenticator) End(session *Session) cluster.Command {
	user := session.Caller().Name
	_ = a.spend(user, session.ID, session.Expires)

	ended := &cluster.EndedSession{ID: session.ID, User: user, Expires: session.Expires}
	return cluster.Command{EndSessions: &cluster.EndSessions{Session: ended}}
}

// Ended reports whether this node refuses a session.
func (a *Authenticator) Ended(session *Session) bool { return a.check(session) != nil }

// spend marks a user's ticket or session as unusable on this node until it expires. It returns
// false if the ID was marked already, or if the user's list is full.
func (a *Authenticator) spend(user, id string, expires time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.spent[user] == nil {
		a.spent[user] = map[string]time.Time{}
	}
	spent := a.spent[user]
	now := time.Now()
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
func (a *Authenticator) Ticket(session *Session) string {
	return a.sign("ticket", ticket{ID: rand.Text(), Expires: time.Now().Add(ticketLifetime), Session: *session})
}

// link is a session that has not been claimed yet.
type link struct {
	session Session
	expires time.Time
}

// NewLink returns the secret of a link that starts one session on this node.
func (a *Authenticator) NewLink(
	caller apiserver.Caller, role cluster.UserRole,
) (secret string, expires time.Time, err error) {
	now := time.Now()
	session := newSession(a.state(), strings.TrimSuffix(caller.Name, linkSuffix), role)

	// The session ends with the caller's access, which a chain of links could otherwise prolong.
	session.Issuer = caller.Serial
	session.Owner = caller.Login.User
	session.OwnerSecret = caller.Login.Fingerprint
	if end := caller.Login.Expires; end != 0 && end < session.Expires.Unix() {
		session.Expires = time.Unix(end, 0)
	}
	issued := link{session: session, expires: now.Add(linkLifetime)}

	a.mu.Lock()
	defer a.mu.Unlock()

	maps.DeleteFunc(a.links, func(_ string, l link) bool { return l.expires.Before(now) })
	if len(a.links) >= maxLinks {
		return "", time.Time{}, api.Errorf(http.StatusTooManyRequests,
			"there are %d unused links: use one, or wait until they expire", maxLinks)
	}

	secret = rand.Text()
	a.links[a.mac("link", secret)] = issued
	return secret, issued.expires, nil
}

// Redeem returns the session for a secret from NewLink or Ticket. This node accepts each secret
// only once.
func (a *Authenticator) Redeem(secret string) (Session, error) {
	claimed := a.takeLink(secret)
	if fromTicket, ok := a.takeTicket(secret); ok {
		claimed = fromTicket
	}

	// An unknown secret leaves the zero link, which has expired.
	if !time.Now().Before(claimed.expires) {
		return Session{}, denied("the link was already used, has expired, or belongs to another node: " +
			"log in, or run `holdfast web` for a new link")
	}
	return claimed.session, a.check(&claimed.session)
}

// takeLink removes and returns the link with the given secret, or the zero link if there is none.
func (a *Authenticator) takeLink(secret string) link {
	id := a.mac("link", secret)

	a.mu.Lock()
	defer a.mu.Unlock()
	taken := a.links[id]
	delete(a.links, id)
	return taken
}

// takeTicket spends a ticket and returns its session as a link. It returns false unless the secret
// is a valid, unused ticket.
func (a *Authenticator) takeTicket(secret string) (link, bool) {
	var presented ticket
	isTicket := a.decodeSigned("ticket", secret, &presented)
	valid := isTicket && time.Now().Before(presented.Expires)
	if !valid {
		return link{}, false
	}

	firstUse := a.spend(presented.Session.Caller().Name, presented.ID, presented.Expires)
	return link{session: presented.Session, expires: presented.Expires}, firstUse
}
