package client

import (
	"context"
	"holdfast/client/api"
	"net/http"
	"net/url"
)

// Users lists the users of the web page and its API.
func (c *Client) Users(ctx context.Context) ([]User, error) {
	return api.Call[[]User](ctx, c.conn(), http.MethodGet, "/v1/users", nil)
}

// AddUser adds a user with a password or an API token.
func (c *Client) AddUser(ctx context.Context, q UserRequest) (UserResult, error) {
	return api.Call[UserResult](ctx, c.conn(), http.MethodPost, "/v1/users", q)
}

// SetUser changes the role, password or token of the user that q names.
func (c *Client) SetUser(ctx context.Context, q UserRequest) (UserResult, error) {
	return api.Call[UserResult](ctx, c.conn(), http.MethodPatch, "/v1/users/"+url.PathEscape(q.Name), q)
}

// RemoveUser removes a user.
func (c *Client) RemoveUser(ctx context.Context, name string) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodDelete, "/v1/users/"+url.PathEscape(name), nil)
}

// CreateLink creates a link that logs one browser in to the node's web page.
func (c *Client) CreateLink(ctx context.Context, q LinkRequest) (Link, error) {
	return api.Call[Link](ctx, c.conn(), http.MethodPost, "/v1/links", q)
}

// EndSessions ends all sessions of the web page.
func (c *Client) EndSessions(ctx context.Context) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodDelete, "/v1/sessions", nil)
}
