// Package login authenticates the users of the web page and of the API at its port.
//
// Logging in must work when the cluster has lost its majority, because that is when the page is
// needed most. It therefore changes no replicated state. A session is a signed statement that any
// data node can verify, and that is checked against the node's current cluster state for each
// request. One-time links and failed attempts are known only to the node that handled them.
//
// All hashes and signatures are keyed with the cluster key. A witness stores the cluster state but
// does not have that key, so its disk is of no use for guessing passwords. Sessions end when that
// key is replaced. Passwords and tokens last until the rotation is finished.
package login

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"golang.org/x/crypto/argon2"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
)

// Authenticator verifies passwords, tokens, links and sessions. It is safe for concurrent use.
type Authenticator struct {
	// Endorser must be set before a cookie or a ticket is made.
	Endorser Endorser

	keys  cluster.KeySource
	state func() *cluster.State
	// hashing admits one password hash at a time, so that logins take at most one processor from
	// NFS clients.
	hashing  chan struct{}
	failures throttle

	mu    sync.Mutex
	links map[string]link // by the hash of the secret
	// spent holds the tickets that were used here, and the sessions that were ended here, until
	// they expire. They are listed by user, so that one user cannot fill the list for all.
	spent map[string]map[string]time.Time
}

// New returns an Authenticator. state returns the node's current cluster state.
func New(keys cluster.KeySource, state func() *cluster.State) *Authenticator {
	return &Authenticator{
		keys:    keys,
		state:   state,
		hashing: make(chan struct{}, 1),
		links:   map[string]link{},
		spent:   map[string]map[string]time.Time{},
	}
}

var encoding = base64.RawURLEncoding.Strict()

// mac returns the HMAC of text under the current cluster key.
func (a *Authenticator) mac(purpose string, text ...string) string {
	return macWith(a.keys(a.state()), purpose, text...)
}

// macWith returns the HMAC of text under a cluster key. It covers the purpose too, so that a value
// that was made for one purpose is useless for another.
func macWith(key []byte, purpose string, text ...string) string {
	h := hmac.New(sha256.New, key)
	fmt.Fprintf(h, "holdfast login %s %q", purpose, text)
	return encoding.EncodeToString(h.Sum(nil))
}

// secretOf returns a user's stored hash, and the cluster key that is in it. The hash is empty, and
// so matches nothing, if that key is no longer accepted.
func (a *Authenticator) secretOf(state *cluster.State, user *cluster.User) (hash string, key []byte) {
	key, accepted := a.keys.Of(state, user.Generation)
	if !accepted {
		return "", nil
	}
	return user.Hash, key
}

// equal compares two secrets in constant time.
func equal(a, b string) bool { return hmac.Equal([]byte(a), []byte(b)) }

func denied(text string) error { return api.Errorf(http.StatusUnauthorized, "%s", text) }

// The bounds of a password, in characters.
const (
	MinPassword = 10
	maxPassword = 256
)

// The parameters of Argon2id (RFC 9106) follow OWASP's recommendation. A stored hash starts with
// them, so that a later release can raise them.
const (
	argonPasses = 2
	argonKiB    = 19 << 10
	argonLanes  = 1
	argonBytes  = 32

	argonPrefix = "$argon2id$v=19$m=19456,t=2,p=1$"
)

// HashPassword returns the hash to store for a password.
func (a *Authenticator) HashPassword(ctx context.Context, password string) (string, error) {
	if n := utf8.RuneCountInString(password); n < MinPassword || n > maxPassword {
		refusal := api.Errorf(http.StatusBadRequest, "a password must have %d to %d characters",
			MinPassword, maxPassword)
		return "", api.Blame(refusal, refusal.Message, "password")
	}
	salt := rand.Text()
	return a.hash(ctx, a.keys(a.state()), password, salt)
}

// hash returns the stored form of a password with the given salt. Only one hash is computed at a
// time. Canceling ctx ends the wait for the others, but not the computation.
func (a *Authenticator) hash(ctx context.Context, key []byte, password, salt string) (string, error) {
	select {
	case a.hashing <- struct{}{}:
		defer func() { <-a.hashing }()
	case <-ctx.Done():
		return "", fmt.Errorf("wait for other logins: %w", ctx.Err())
	}

	// Mixing in the cluster key means that the stored hash alone is of no use for guessing.
	keyed := macWith(key, "password", password)
	sum := argon2.IDKey([]byte(keyed), []byte(salt), argonPasses, argonKiB, argonLanes, argonBytes)
	return argonPrefix + salt + "$" + encoding.EncodeToString(sum), nil
}

// LogIn starts a session for a user who knows the password. from is the network of the browser.
func (a *Authenticator) LogIn(ctx context.Context, from netip.Prefix, name, password string) (Session, error) {
	// The attempt counts as a failure until it succeeds, so that concurrent ones cannot evade the
	// limit.
	if err := a.failures.charge(from, name); err != nil {
		return Session{}, err
	}

	state := a.state()
	user := state.User(name)
	var stored string
	var key []byte
	if user != nil && !user.Token {
		stored, key = a.secretOf(state, user)
	}

	// The hash is computed even for an unknown user, so that the delay does not reveal which names
	// exist.
	salt, _, _ := strings.Cut(strings.TrimPrefix(stored, argonPrefix), "$")
	hash, err := a.hash(ctx, key, password, salt)
	if err != nil {
		return Session{}, err
	}
	if !equal(hash, stored) {
		return Session{}, denied("the name or the password is wrong")
	}

	a.failures.refund(from, name)
	session := newSession(state, name, user.Role)
	session.Secret = a.fingerprint(user)
	return session, nil
}

// fingerprint returns a fingerprint of a user's password and role, which ends the user's sessions
// when it changes. It includes the time of the last change, so undoing a change does not revive
// them.
func (a *Authenticator) fingerprint(user *cluster.User) string {
	return a.mac("stamp", user.Hash, string(user.Role), strconv.FormatInt(user.Changed.UnixNano(), 10))
}

// tokenPrefix lets scanners recognize a token that was leaked.
const tokenPrefix = "holdfast_"

// NewToken returns a new API token for a user, and the hash to store for it.
func (a *Authenticator) NewToken(user string) (token, hash string) {
	token = tokenPrefix + user + "_" + rand.Text()
	return token, a.mac("token", token)
}

// tokenForm matches a token, and captures its user. The random part is as long as rand.Text's.
var tokenForm = regexp.MustCompile(`^` + tokenPrefix + `(.+)_[A-Za-z0-9]{26,256}$`)

// UserOfToken returns the user that a token names, or an error if the token is malformed.
func UserOfToken(token string) (string, error) {
	if match := tokenForm.FindStringSubmatch(token); match != nil {
		return match[1], nil
	}
	return "", api.Errorf(http.StatusBadRequest,
		"a token must have the form %sUSER_SECRET, where SECRET is 26 to 256 random letters and digits", tokenPrefix)
}

// HashToken returns the hash to store for a token that an administrator has chosen.
func (a *Authenticator) HashToken(user, token string) (string, error) {
	named, err := UserOfToken(token)
	if err != nil {
		return "", err
	}
	if named != user {
		return "", api.Errorf(http.StatusBadRequest, "the token must start with %s%s_", tokenPrefix, user)
	}
	return a.mac("token", token), nil
}

// CallerOfToken identifies the bearer of an API token. Tokens are too long to guess, so attempts
// are not limited.
func (a *Authenticator) CallerOfToken(token string) (apiserver.Caller, error) {
	name, _ := UserOfToken(token) // no user has the empty name
	state := a.state()
	user := state.User(name)
	var stored string
	var key []byte
	if user != nil && user.Token {
		stored, key = a.secretOf(state, user)
	}
	if user == nil || !equal(macWith(key, "token", token), stored) {
		return apiserver.Caller{}, denied(
			"the token is unknown, or was replaced: create one with `holdfast user add NAME --token`")
	}

	unexpired := user.Expires.IsZero() || time.Now().Before(user.Expires)
	if !unexpired {
		return apiserver.Caller{}, denied(
			"the token has expired: replace it with `holdfast user set " + user.Name + " --token`")
	}

	caller := apiserver.Caller{
		Name:       "user " + user.Name,
		Credential: user.Credential(),
		Party:      user.Role.Party(),
		Volume:     user.Volume,
	}
	if user.Role == cluster.UserViewer {
		caller.Party = cluster.PartyViewerToken
	}
	// Only an owner can request links. Others' tunnels need not end with each change to the user.
	if user.Role == cluster.UserOwner {
		caller.Login = apiserver.Login{User: user.Name, Fingerprint: a.fingerprint(user)}
		if !user.Expires.IsZero() {
			caller.Login.Expires = user.Expires.Unix()
		}
	}
	return caller, nil
}
