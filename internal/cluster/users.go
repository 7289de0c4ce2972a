package cluster

import (
	"slices"
	"time"

	"holdfast/internal/base/lists"
	"holdfast/internal/cluster/event"
)

const (
	// maxUsers limits the number of users, including programs.
	maxUsers = 1024
	// maxEndedSessions limits State.EndedSessions. Beyond it, the oldest entry is dropped.
	// maxEndedOfUser keeps one user from pushing out the entries of the others.
	maxEndedSessions, maxEndedOfUser = 1024, 32
)

// UserRole determines a user's rights.
type UserRole string

// The roles of users.
const (
	UserViewer        UserRole = "viewer"
	UserAdministrator UserRole = "administrator"
	// UserProvisioner is for a program that manages and mounts the exports of one volume.
	UserProvisioner UserRole = "provisioner"
)

// Party returns the party of a user with this role, or "" for an unknown role.
func (r UserRole) Party() Party {
	return map[UserRole]Party{UserViewer: PartyViewer, UserAdministrator: PartyWebAdmin, UserProvisioner: PartyProvisioner}[r]
}

// Check checks a user's name and role.
func (u *User) Check() error {
	switch provisions := u.Role == UserProvisioner; {
	case u.Role.Party() == "":
		return refuse(CodeInvalid, "unknown role %.40q: the role must be %s, %s or %s", u.Role, UserViewer, UserAdministrator, UserProvisioner)
	case provisions && (!u.Token || u.Volume == ""):
		return refuse(CodeInvalid, "a provisioner needs a token and a volume: use `holdfast user add NAME --token --role provisioner --volume VOLUME`")
	case !provisions && u.Volume != "":
		return refuse(CodeInvalid, "only a provisioner can be limited to a volume: add --role provisioner")
	}
	return CheckName("user", u.Name)
}

// User is a person or a program that may use the web page and the API at its port.
type User struct {
	Name string   `json:"name"`
	Role UserRole `json:"role"`
	// Volume is the volume to which a provisioner is limited.
	Volume string `json:"volume,omitempty"`
	// Token is set for a program, which presents an API token instead of a password.
	Token bool `json:"token,omitempty"`
	// Hash verifies the password or token; see package login. Public omits it.
	Hash    string    `json:"hash,omitempty"`
	Expires time.Time `json:"expires,omitzero"` // zero means never
	// Issuers lists the serial numbers of the certificates that were used to set the user's current
	// secret and role. Revoking one of them removes the user.
	Issuers []string  `json:"issuers,omitempty"`
	Changed time.Time `json:"changed"`
}

// EndedSession is a session of the web page whose user has logged out.
type EndedSession struct {
	ID      string    `json:"id"`
	User    string    `json:"user"`
	Expires time.Time `json:"expires"` // when the session would have ended anyway
}

// SetUser adds or changes a user. In a change, an empty Role, Volume or Hash stays as it is.
type SetUser struct {
	New    bool   `json:"new,omitempty"`
	User   User   `json:"user"`
	Issuer string `json:"issuer,omitempty"` // the certificate that the requester presented
}

// RemoveUser removes a user, which ends the user's sessions.
type RemoveUser struct {
	Name string `json:"name"`
}

// EndSessions ends one session of the web page, or all of them if Session is nil.
type EndSessions struct {
	Session *EndedSession `json:"session,omitempty"`
}

// User returns the user with the given name, or nil.
func (s *State) User(name string) *User {
	return lists.Find(s.Users, func(u *User) bool { return u.Name == name })
}

func (c *change) setUser(set *SetUser) error {
	next, old := set.User, c.state.User(set.User.Name)
	switch {
	case c.issuerRevoked(set.Issuer):
		return refuse(CodeDenied, "certificate %s, which was used for this request, is revoked", set.Issuer)
	case set.New && old != nil:
		return refuse(CodeConflict, "user %s already exists; change it with `holdfast user set`", next.Name)
	case set.New && next.Hash == "":
		return refuse(CodeInvalid, "a new user requires a password or a token")
	case set.New && len(c.state.Users) >= maxUsers:
		return refuse(CodeConflict, "there are already %d users; remove some with `holdfast user remove`", len(c.state.Users))
	case !set.New && old == nil:
		return errNoUser(next.Name)
	case next.Volume != "" && c.state.Volume(next.Volume) == nil:
		return notFound("volume", next.Volume, c.state.volumeList())
	}
	what := "was added"
	next.Issuers = nil
	next.Changed = c.cmd.Time
	switch {
	case set.New:
	case next.Hash == "":
		what = "was changed"
		next.Hash = old.Hash
		next.Token = old.Token
		next.Expires = old.Expires
		next.Issuers = old.Issuers
	case next.Hash == old.Hash && next.Role == old.Role && next.Volume == old.Volume && next.Expires.Equal(old.Expires):
		return nil // a chosen token was set again
	case next.Token:
		what = "has a new token"
	default:
		what = "has a new password"
	}
	if old != nil && next.Role == "" {
		next.Role = old.Role
	}
	if old != nil && next.Volume == "" && next.Role == old.Role {
		next.Volume = old.Volume
	}
	if err := next.Check(); err != nil {
		return err
	}
	if set.Issuer != "" && !slices.Contains(next.Issuers, set.Issuer) {
		next.Issuers = append(slices.Clone(next.Issuers), set.Issuer)
	}
	if old != nil {
		*old = next
	} else {
		c.state.Users = append(c.state.Users, next)
	}
	c.event(event.Config, "", "", "user %s %s; its role is %s", next.Name, what, next.Role)
	return nil
}

func errNoUser(name string) error {
	return notFound("user", name, "; `holdfast user list` shows the users")
}

func (c *change) removeUser(r *RemoveUser) error {
	if c.state.User(r.Name) == nil {
		return errNoUser(r.Name)
	}
	c.state.Users = slices.DeleteFunc(c.state.Users, func(u User) bool { return u.Name == r.Name })
	c.event(event.Config, "", "", "user %s was removed", r.Name)
	return nil
}

// UsersOf returns the names of the users that were added or changed with one of the given
// certificates.
func (s *State) UsersOf(serials []string) (names []string) {
	for i := range s.Users {
		if u := &s.Users[i]; slices.ContainsFunc(u.Issuers, func(serial string) bool { return slices.Contains(serials, serial) }) {
			names = append(names, u.Name)
		}
	}
	return names
}

func (c *change) endSessions(e *EndSessions) error {
	if e.Session == nil {
		c.state.SessionEpoch++
		c.state.EndedSessions = nil
		c.event(event.Config, "", "", "all sessions of the web page were ended")
		return nil
	}
	ended, own := []EndedSession{*e.Session}, 1
	for _, s := range slices.Backward(c.state.EndedSessions) {
		if s.User == e.Session.User {
			own++
		}
		if s.ID != e.Session.ID && s.Expires.After(c.cmd.Time) && (s.User != e.Session.User || own <= maxEndedOfUser) {
			ended = append(ended, s)
		}
	}
	slices.Reverse(ended)
	c.state.EndedSessions = ended[max(0, len(ended)-maxEndedSessions):]
	return nil
}
