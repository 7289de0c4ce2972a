package workflow

import (
	"cmp"
	"context"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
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

func describeUser(u cluster.User) api.User {
	return api.User{Name: u.Name, Role: string(u.Role), Volume: u.Volume, Token: u.Token, Expires: u.Expires, Changed: u.Changed}
}

// List returns the users.
func (u Users) List(ctx context.Context, _ api.None) ([]api.User, error) {
	s, err := u.Cluster.State(ctx)
	if err != nil {
		return nil, err
	}
	all := []api.User{}
	for _, user := range s.Users {
		all = append(all, describeUser(user))
	}
	return all, nil
}

// Add adds a user.
func (u Users) Add(ctx context.Context, q api.UserRequest) (api.UserResult, error) {
	q.Role = cmp.Or(q.Role, string(cluster.UserViewer))
	return u.set(ctx, q, true)
}

// Set changes a user's role, password or token.
func (u Users) Set(ctx context.Context, name string, q api.UserRequest) (api.UserResult, error) {
	if q.Name != "" && q.Name != name {
		return api.UserResult{}, invalid("a user cannot be renamed: add the new user and remove the old one")
	}
	q.Name = name
	if q == (api.UserRequest{Name: name}) {
		return api.UserResult{}, invalid("specify a new role, password or token")
	}
	return u.set(ctx, q, false)
}

func (u Users) set(ctx context.Context, q api.UserRequest, add bool) (res api.UserResult, err error) {
	user := cluster.User{Name: q.Name, Role: cluster.UserRole(q.Role), Volume: q.Volume, Token: q.Token}
	switch {
	case q.Token && q.Password != "":
		return res, invalid("a user has either a password or a token")
	case q.Lifetime < 0 || (q.Lifetime > 0 && !q.Token):
		return res, invalid("a lifetime must be positive, and applies only to a new token")
	case q.ChosenToken != "" && !q.Token:
		return res, invalid("chosen_token requires token")
	case q.ChosenToken != "":
		if user.Hash, err = u.Secrets.HashToken(q.Name, q.ChosenToken); err != nil {
			return res, err
		}
	case q.Token:
		res.Token, user.Hash = u.Secrets.NewToken(q.Name)
	case q.Password != "":
		if user.Hash, err = u.Secrets.HashPassword(ctx, q.Password); err != nil {
			return res, err
		}
	}
	if q.Lifetime > 0 {
		user.Expires = time.Now().Add(q.Lifetime).UTC()
	}
	if _, err := u.do(ctx, cluster.Command{SetUser: &cluster.SetUser{New: add, User: user, Issuer: apiserver.CallerOf(ctx).Serial}}); err != nil {
		return api.UserResult{}, err
	}
	s, err := u.Cluster.State(ctx)
	if err != nil {
		return api.UserResult{}, err
	}
	if now := s.User(q.Name); now != nil {
		user = *now
	}
	res.User = describeUser(user)
	return res, nil
}

// Remove removes a user.
func (u Users) Remove(ctx context.Context, name string, _ api.None) (api.Change, error) {
	return u.do(ctx, cluster.Command{RemoveUser: &cluster.RemoveUser{Name: name}})
}

// Link returns a one-time link to this node's page. It needs no majority.
func (u Users) Link(ctx context.Context, q api.LinkRequest) (api.Link, error) {
	role := cmp.Or(cluster.UserRole(q.Role), cluster.UserAdministrator)
	if err := (&cluster.User{Name: "link", Role: role}).Check(); err != nil {
		return api.Link{}, err
	}
	return u.Page.Link(apiserver.CallerOf(ctx), role)
}

// EndSessions ends all sessions of the web page.
func (u Users) EndSessions(ctx context.Context, _ api.None) (api.Change, error) {
	return u.do(ctx, cluster.Command{EndSessions: &cluster.EndSessions{}})
}
