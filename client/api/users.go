package api

import (
	"time"

	"holdfast/internal/cluster/right"
)

var (
	// OpUsers lists the users of the web page and its API.
	OpUsers = public[None, []User]("GET /v1/users", right.Read)
	// OpAddUser adds a user with a password or an API token.
	OpAddUser = public[UserRequest, UserResult]("POST /v1/users", right.Certify)
	// OpSetUser changes a user's role, password or token.
	OpSetUser = public[UserRequest, UserResult]("PATCH /v1/users/{user}", right.Certify)
	// OpRemoveUser removes a user.
	OpRemoveUser = public[None, Change]("DELETE /v1/users/{user}", right.Certify)
	// OpCreateLink creates a link that logs one browser in to the node's web page.
	OpCreateLink = public[LinkRequest, Link]("POST /v1/links", right.Certify, WithoutMajority)
	// OpEndSessions ends all sessions of the web page.
	OpEndSessions = public[None, Change]("DELETE /v1/sessions", right.Change)
)

// User is a person or a program that may use the web page and the API at its port.
type User struct {
	Name string `json:"name"`
	Role string `json:"role"` // viewer, restorer, administrator, owner or provisioner
	// Volume is the volume to which a provisioner is limited.
	Volume string `json:"volume,omitempty"`
	// Token is set for a program, which presents an API token instead of a password.
	Token   bool      `json:"token,omitempty"`
	Expires time.Time `json:"expires,omitzero"` // when the token expires, or when a rotation ended the password
	Changed time.Time `json:"changed"`
}

// UserRequest adds or changes a user. In a change, anything omitted stays as it is.
type UserRequest struct {
	Name string `json:"name,omitempty"` // only for a new user
	// Role is viewer (the default for a new user), restorer, administrator, owner or provisioner.
	// A restorer can browse and restore files, and an administrator can make changes. An owner can
	// do both, and grant access.
	Role string `json:"role,omitempty"`
	// Volume is the volume to which a provisioner is limited.
	Volume string `json:"volume,omitempty"`
	// Password replaces the user's password or token, and ends the user's sessions.
	Password string `json:"password,omitempty" secret:"text"`
	// Token replaces the user's password or token with a new token.
	Token bool `json:"token,omitempty"`
	// ChosenToken is that token, if it has to be known in advance. It consists of holdfast_, the
	// user's name, an underscore, and at least 26 random letters and digits.
	ChosenToken string `json:"chosen_token,omitempty" secret:"text"`
	// Lifetime is how long that token is valid. Omitted means indefinitely.
	Lifetime time.Duration `json:"lifetime_ns,omitempty"`
}

// UserResult is the outcome of a UserRequest.
type UserResult struct {
	User User `json:"user"`
	// Token is the new API token, if one was requested. It is shown only once.
	Token string `json:"token,omitempty" secret:"text"`
}

// LinkRequest asks for a link that logs its first visitor in to the web page.
type LinkRequest struct {
	Role string `json:"role,omitempty"` // viewer, restorer, administrator (the default) or owner
}

// Link logs its first visitor in to the web page of the responding node.
type Link struct {
	URL     string    `json:"url"`
	Expires time.Time `json:"expires"`
	// Fingerprint is the SHA-256 of the certificate that the browser receives, in hex.
	Fingerprint string `json:"fingerprint"`
}

// The values of User.Role.
const (
	UserViewer        = "viewer"
	UserAdministrator = "administrator"
	UserRestorer      = "restorer"
	UserOwner         = "owner"
	UserProvisioner   = "provisioner"
)
