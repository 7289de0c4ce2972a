package workflow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/cluster/right"
)

// Secrets creates the hashes that the cluster stores for its users.
type Secrets interface {
	// HashPassword refuses a password that is too weak.
	HashPassword(ctx context.Context, password string) (hash string, err error)
	NewToken(user string) (token, hash string)
	// HashToken refuses a token that NewToken could not have made for the user.
	HashToken(user, token string) (hash string, err error)
}

// Page is the web page of this node.
type Page interface {
	// Link returns a link that logs its first visitor in as the caller, with the given role.
	Link(caller apiserver.Caller, role cluster.UserRole) (api.Link, error)
}

// Users implements the operations on the users of the web page.
type Users struct {
	Env
	Secrets Secrets
	Page    Page
}

// Routes returns the routes of the operations.
func (u Users) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(api.OpUsers, u.List),
		apiserver.Handle(api.OpAddUser, u.Add),
		apiserver.HandleNamed(api.OpSetUser, u.Set),
		apiserver.HandleNamed(api.OpRemoveUser, u.Remove),
		apiserver.Handle(api.OpCreateLink, u.Link),
		apiserver.Handle(api.OpEndSessions, u.EndSessions),
	}
}

func describeUser(user cluster.User) api.User {
	return api.User{
		Name:    user.Name,
		Role:    string(user.Role),
		Volume:  user.Volume,
		Token:   user.Token,
		Expires: user.Expires,
		Changed: user.Changed,
	}
}

// List returns the users.
func (u Users) List(ctx context.Context, _ api.None) ([]api.User, error) {
	state, err := u.Cluster.State(ctx)
	if err != nil {
		return nil, err
	}

	all := []api.User{} // not nil, so that its JSON is always a list
	for _, user := range state.Users {
		all = append(all, describeUser(user))
	}
	return all, nil
}

// Add adds a user.
func (u Users) Add(ctx context.Context, request api.UserRequest) (api.UserResult, error) {
	request.Role = cmp.Or(request.Role, string(cluster.UserViewer))
	if err := cluster.CheckName("user", request.Name); err != nil {
		return api.UserResult{}, api.Blame(err, err.Error(), "name")
	}

	result, err := u.set(ctx, request, true /* add */)
	if errors.Is(err, cause.Conflict) {
		if state, stateErr := u.Cluster.State(ctx); stateErr == nil && state.User(request.Name) != nil {
			err = api.Blame(err, "a user with this name exists already", "name")
		}
	}
	return result, err
}

// Set changes a user's role, password or token.
func (u Users) Set(ctx context.Context, name string, request api.UserRequest) (api.UserResult, error) {
	if request.Name != "" && request.Name != name {
		return api.UserResult{}, invalid("a user cannot be renamed: add the new user and remove the old one")
	}

	request.Name = name
	if request == (api.UserRequest{Name: name}) {
		return api.UserResult{}, invalid("specify a new role, password or token")
	}
	return u.set(ctx, request, false /* add */)
}

// set adds or changes a user. If it generates a token, the result has it.
func (u Users) set(ctx context.Context, request api.UserRequest, add bool) (api.UserResult, error) {
	if err := checkCredentials(request); err != nil {
		return api.UserResult{}, err
	}

	// If the cluster key changes after this point, the cluster refuses the hash.
	before, err := u.Cluster.State(ctx)
	if err != nil {
		return api.UserResult{}, err
	}

	var result api.UserResult
	user := cluster.User{
		Name:       request.Name,
		Role:       cluster.UserRole(request.Role),
		Volume:     request.Volume,
		Token:      request.Token,
		Generation: before.Rotation.Generation,
	}

	switch {
	case request.ChosenToken != "":
		user.Hash, err = u.Secrets.HashToken(request.Name, request.ChosenToken)
	case request.Token:
		result.Token, user.Hash = u.Secrets.NewToken(request.Name)
	case request.Password != "":
		user.Hash, err = u.Secrets.HashPassword(ctx, request.Password)
	}
	if err != nil {
		return api.UserResult{}, err
	}
	if request.Lifetime > 0 {
		user.Expires = time.Now().Add(request.Lifetime).UTC()
	}

	issuer, err := u.issuer(ctx)
	if err != nil {
		return api.UserResult{}, err
	}
	set := &cluster.SetUser{New: add, User: user, Issuer: issuer}
	if _, err := u.do(ctx, cluster.Command{SetUser: set}); err != nil {
		return api.UserResult{}, err
	}

	// The stored user also has the fields that the request has left unchanged.
	state, err := u.Cluster.State(ctx)
	if err != nil {
		return api.UserResult{}, err
	}
	if stored := state.User(request.Name); stored != nil {
		user = *stored
	}
	result.User = describeUser(user)
	return result, nil
}

// SetOwnPassword changes the password of the caller, which must have proven that it knows the old
// one.
func (u Users) SetOwnPassword(ctx context.Context, password string) (api.Change, error) {
	state, err := u.Cluster.State(ctx)
	if err != nil {
		return api.Change{}, err
	}

	user := state.User(apiserver.CallerOf(ctx).Login.User)
	switch {
	case user == nil:
		return api.Change{}, api.Errorf(http.StatusForbidden, "your user was removed")
	case state.Version < clusterversion.CommandCredentials:
		// Until then, a node that is behind would accept a password that an owner has replaced.
		return api.Change{}, conflict("until the upgrade is final, only an owner can change passwords")
	case state.Rotation.IsOld(user.Generation):
		// The thief of a disk can guess the old password, and a new one would outlast the rotation.
		return api.Change{}, api.Errorf(http.StatusForbidden,
			"your password is older than the cluster's keys, so an owner has to set the new one")
	case !apiserver.CallerOf(ctx).Party.Has(right.Change) && changesToday(state, callerName(ctx)) >= maxOwnChanges:
		return api.Change{}, api.Errorf(http.StatusTooManyRequests,
			"you have changed your password %d times within a day: try again tomorrow, or ask an owner", maxOwnChanges)
	}

	hash, err := u.Secrets.HashPassword(ctx, password)
	if err != nil {
		return api.Change{}, err
	}
	next := cluster.User{Name: user.Name, Hash: hash, Generation: state.Rotation.Generation}
	return u.do(ctx, cluster.Command{SetUser: &cluster.SetUser{User: next, Issuer: user.SameIssuers()}})
}

// maxOwnChanges is how often in a day a user who can change nothing else may change the password.
// Each time is an event, and many would displace the record of the administrators' changes.
const maxOwnChanges = 5

// changesToday counts the changes to the configuration that a caller has made in the last 24 hours.
func changesToday(state *cluster.State, by string) (count int) {
	for i := range state.Events {
		past := &state.Events[i]
		if past.Kind == event.Config && past.By == by && time.Since(past.Time) < 24*time.Hour {
			count++
		}
	}
	return count
}

// checkCredentials returns an error if a request's password, token and lifetime do not fit
// together.
func checkCredentials(request api.UserRequest) error {
	lifetimeWithoutToken := request.Lifetime > 0 && !request.Token
	switch {
	case request.Token && request.Password != "":
		return invalid("a user has either a password or a token")
	case request.Lifetime < 0 || lifetimeWithoutToken:
		return invalid("a lifetime must be positive, and applies only to a new token")
	case request.ChosenToken != "" && !request.Token:
		return invalid("chosen_token requires token")
	}
	return nil
}

// Remove removes a user.
func (u Users) Remove(ctx context.Context, name string, _ api.None) (api.Change, error) {
	state, err := u.Cluster.State(ctx)
	if err != nil {
		return api.Change{}, err
	}
	change, err := u.do(ctx, cluster.Command{RemoveUser: &cluster.RemoveUser{Name: name}})
	if err != nil {
		return change, err
	}

	if granted := cluster.GrantedBy(state, name, time.Now()); len(granted) > 0 {
		change.Warnings = append(change.Warnings, fmt.Sprintf("user %s has granted access that remains: %s. "+
			"Remove what that person could still use", name, strings.Join(granted, ", ")))
	}
	return change, nil
}

// Link returns a one-time link to this node's page. It needs no majority.
func (u Users) Link(ctx context.Context, request api.LinkRequest) (api.Link, error) {
	role := cmp.Or(cluster.UserRole(request.Role), cluster.UserAdministrator)

	// The role must be one that a user could have.
	visitor := cluster.User{Name: "link", Role: role}
	if err := visitor.Check(); err != nil {
		return api.Link{}, err
	}
	return u.Page.Link(apiserver.CallerOf(ctx), role)
}

// EndSessions ends all sessions of the web page.
func (u Users) EndSessions(ctx context.Context, _ api.None) (api.Change, error) {
	return u.do(ctx, cluster.Command{EndSessions: &cluster.EndSessions{}})
}
