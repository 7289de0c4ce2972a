package cluster

import (
	"slices"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/lists"
	"holdfast/internal/cluster/event"
)

const (
	// maxUsers limits the number of users, including programs.
	maxUsers = 1024
	// maxEndedSessions limits State.EndedSessions. Beyond it, the oldest entry is dropped.
	maxEndedSessions = 1024
	// maxEndedSessionsPerUser keeps one user from pushing out the entries of the others.
	maxEndedSessionsPerUser = 32
)

// UserRole determines a user's rights.
type UserRole string

// The roles of users.
const (
	UserViewer        UserRole = "viewer"
	UserAdministrator UserRole = "administrator"
	// UserRestorer is a viewer that may also browse and restore files.
	UserRestorer UserRole = "restorer"
	// UserOwner may do all that an administrator's certificate may.
	UserOwner UserRole = "owner"
	// UserProvisioner is for a program that manages and mounts the exports of one volume.
	UserProvisioner UserRole = "provisioner"
)

// Party returns the party of a user with this role, or "" for an unknown role.
func (r UserRole) Party() Party {
	switch r {
	case UserViewer:
		return PartyViewer
	case UserAdministrator:
		return PartyWebAdmin
	case UserRestorer:
		return PartyRestorer
	case UserOwner:
		return PartyOwner
	case UserProvisioner:
		return PartyProvisioner
	}
	return ""
}

// InRelease10 returns the greatest role of release 1.0 that has no more rights than r.
func (r UserRole) InRelease10() UserRole {
	switch r {
	case UserOwner:
		return UserAdministrator
	case UserRestorer:
		return UserViewer
	default:
		return r
	}
}

// Check checks a user's name and role.
func (u *User) Check() error {
	provisions := u.Role == UserProvisioner
	hasTokenAndVolume := u.Token && u.Volume != ""
	switch {
	case u.Role.Party() == "":
		return refuse(CodeInvalid, "unknown role %.40q: the role must be %s, %s, %s, %s or %s",
			u.Role, UserViewer, UserRestorer, UserAdministrator, UserOwner, UserProvisioner)
	case provisions && !hasTokenAndVolume:
		return refuse(CodeInvalid, "a provisioner needs a token and a volume: "+
			"use `holdfast user add NAME --token --role provisioner --volume VOLUME`")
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
	// Hash verifies the password or token; see package login. WithoutSecrets omits it.
	Hash    string    `json:"hash,omitempty"`
	Expires time.Time `json:"expires,omitzero"` // zero means never
	// Issuers lists the credentials that were used to set the user's current secret and role; see
	// issuers.go. Revoking a certificate among them removes the user.
	Issuers []string  `json:"issuers,omitempty"`
	Changed time.Time `json:"changed"`
	// Generation is that of the cluster key in Hash.
	Generation uint64 `json:"generation,omitzero"`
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
	Issuer string `json:"issuer,omitempty"` // the requester's credentials; see issuers.go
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

// setUser adds a user if set.New is true, and otherwise changes one. In a change, an empty Hash or
// Role keeps its old value, and so does an empty Volume unless the role changes.
func (c *change) setUser(set *SetUser) error {
	next := set.User
	old := c.state.User(next.Name)
	switch {
	case c.issuerRevoked(set.Issuer):
		return errIssuerRevoked(set.Issuer)
	case set.New && old != nil:
		return refuse(CodeConflict, "user %s already exists; change it with `holdfast user set`", next.Name)
	case set.New && next.Hash == "":
		return refuse(CodeInvalid, "a new user requires a password or a token")
	case set.New && len(c.state.Users) >= maxUsers:
		return refuse(CodeConflict, "there are already %d users; remove some with `holdfast user remove`",
			len(c.state.Users))
	case !set.New && old == nil:
		return errNoUser(next.Name)
	case next.Volume != "" && c.state.Volume(next.Volume) == nil:
		return notFound("volume", next.Volume, c.state.volumesHint())
	}
	if err := c.checkGeneration(next.Generation); err != nil {
		return err
	}

	// Issuers lists the certificates whose revocation removes the user. A new password or token
	// starts that list anew. Any other change keeps both the old secret and the old list.
	var what string
	next.Issuers = nil
	next.Changed = c.cmd.Time
	switch {
	case set.New:
		what = "was added"
	case next.Hash == "":
		what = "was changed"
		next.Hash = old.Hash
		next.Generation = old.Generation
		next.Token = old.Token
		next.Expires = old.Expires
		next.Issuers = old.Issuers
	case next.sameAccess(old):
		return nil // the same token was set again, so nothing changes
	case next.Token:
		what = "has a new token"
	default:
		what = "has a new password"
	}

	if old != nil && next.Role == "" {
		next.Role = old.Role
	}
	keepsRole := old != nil && next.Role == old.Role
	if keepsRole && next.Volume == "" {
		next.Volume = old.Volume
	}
	if err := next.Check(); err != nil {
		return err
	}
	// A node of release 1.0 may have proposed the command, and refuses the role as unknown.
	if err := checkRoleKnown(c.state, next.Role); err != nil {
		return err
	}

	for _, credential := range credentialsOf(set.Issuer) {
		if !slices.Contains(next.Issuers, credential) {
			next.Issuers = append(slices.Clone(next.Issuers), credential)
		}
	}
	if old != nil {
		*old = next
	} else {
		c.state.Users = append(c.state.Users, next)
	}
	c.event(event.Config, noNode, noVolume, "user %s %s; its role is %s", next.Name, what, next.Role)
	return nil
}

// checkRoleKnown refuses a role that the cluster version does not allow for a user.
func checkRoleKnown(s *State, role UserRole) error {
	if role == role.InRelease10() || s.Version >= clusterversion.Owners {
		return nil
	}
	return refuse(CodeInvalid, "a user can have the role %s once the upgrade is final: "+
		"upgrade all nodes, and run `holdfast node finalize-upgrade`", role)
}

// sameAccess reports whether two users have the same secret, rights and expiration time.
func (u *User) sameAccess(other *User) bool {
	sameRights := u.Role == other.Role && u.Volume == other.Volume
	return u.Hash == other.Hash && sameRights && u.Expires.Equal(other.Expires)
}

func errNoUser(name string) error {
	return notFound("user", name, "; `holdfast user list` shows the users")
}

func (c *change) removeUser(r *RemoveUser) error {
	if c.state.User(r.Name) == nil {
		return errNoUser(r.Name)
	}
	c.state.Users = slices.DeleteFunc(c.state.Users, func(u User) bool { return u.Name == r.Name })
	c.event(event.Config, noNode, noVolume, "user %s was removed", r.Name)
	return nil
}

// UsersOf returns the names of the users that were added or changed with one of the given
// certificates.
func (s *State) UsersOf(serials []string) (names []string) {
	listed := func(serial string) bool { return slices.Contains(serials, serial) }
	for i := range s.Users {
		if user := &s.Users[i]; slices.ContainsFunc(user.Issuers, listed) {
			names = append(names, user.Name)
		}
	}
	return names
}

func (c *change) endSessions(request *EndSessions) error {
	// Raising SessionEpoch ends every session, so the list of individually ended sessions is no
	// longer needed.
	endsAll := request.Session == nil
	if endsAll {
		c.state.SessionEpoch++
		c.state.EndedSessions = nil
		c.event(event.Config, noNode, noVolume, "all sessions of the web page were ended")
		return nil
	}

	// The list is rebuilt from the newest entry to the oldest, so that a user with more than
	// maxEndedSessionsPerUser loses the oldest entries.
	ended := []EndedSession{*request.Session}
	userEntries := 1
	for _, session := range slices.Backward(c.state.EndedSessions) {
		sameUser := session.User == request.Session.User
		if sameUser {
			userEntries++
		}
		overLimit := sameUser && userEntries > maxEndedSessionsPerUser
		duplicate := session.ID == request.Session.ID
		expired := !session.Expires.After(c.cmd.Time)
		if overLimit || duplicate || expired {
			continue
		}
		ended = append(ended, session)
	}

	slices.Reverse(ended)
	excess := max(0, len(ended)-maxEndedSessions)
	c.state.EndedSessions = ended[excess:]
	return nil
}
