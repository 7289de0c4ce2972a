package web

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

func TestSessionsOfNewRoles(t *testing.T) {
	page := newSite(t)
	for role, inRelease10 := range map[cluster.UserRole]string{"owner": "administrator", "restorer": "viewer"} {
		header := page.logIn(role)
		var session sessionResponse
		err := json.Unmarshal(page.send("GET /v1/session", "", header).Body.Bytes(), &session)
		if err != nil || session.Role != string(role) || !slices.Equal(session.Rights, role.Party().Rights()) {
			t.Errorf("got the session %+v, %v; want the role %s with its rights", session, err, role)
		}

		_, cookie, _ := strings.Cut(header.Get("Cookie"), "=")
		encoded, _, _ := strings.Cut(cookie, ".")
		payload, _ := base64.RawURLEncoding.DecodeString(encoded)
		if want := `"role":"` + inRelease10 + `"`; !strings.Contains(string(payload), want) {
			t.Errorf("got the cookie %s, want %s for release 1.0", payload, want)
		}
	}
}

func TestLinksEndWithTheirOwner(t *testing.T) {
	page := newSite(t)
	logins := page.server.cfg.Login
	token, hash := logins.NewToken("x")
	expires := time.Now().Add(time.Hour)
	page.state.Users = []cluster.User{{Name: "x", Role: cluster.UserOwner, Token: true, Hash: hash, Expires: expires}}
	caller, err := logins.CallerOfToken(token)
	if err != nil {
		t.Fatal(err)
	}

	// The second link is requested by the session of the first.
	var cookie, proof string
	for range 2 {
		link, _, _ := logins.NewLink(caller, cluster.UserOwner)
		session, err := logins.Redeem(link)
		if err != nil || session.Expires.After(expires) {
			t.Fatalf("got a session until %v, %v; want one until %v", session.Expires, err, expires)
		}
		caller = session.Caller()
		cookie, proof = logins.Cookie(&session)
	}

	page.state.Users[0].Role = cluster.UserViewer
	if _, err := logins.Resume(cookie, proof); err == nil {
		t.Error("the link of a former owner: got a session, want a refusal")
	}
}

func TestSecretsAreNotCompressed(t *testing.T) {
	page := newSite(t)
	long := strings.Repeat("x", 4096)
	node := config.NodeSpec{Name: long, Fence: config.Fence{Agent: "fence_apc", With: []string{"password=SECRET"}}}
	page.handler = page.server.Handler([]apiserver.Route{
		apiserver.Handle(api.OpConfig, func(context.Context, api.None) (api.Config, error) {
			return api.Config{Spec: config.Spec{Nodes: []config.NodeSpec{node}}}, nil
		}),
		apiserver.Handle(api.OpCreateLink, func(context.Context, api.LinkRequest) (api.Link, error) {
			return api.Link{URL: long + "SECRET"}, nil
		}),
	})

	owner := with(page.logIn(cluster.UserOwner), "Accept-Encoding", "gzip")
	for _, pattern := range []string{api.OpConfig.Pattern, api.OpCreateLink.Pattern} {
		if got := page.send(pattern, "", owner); !strings.Contains(got.Body.String(), long) {
			t.Errorf("%s: got %d %v, want an uncompressed result", pattern, got.Code, got.Header())
		}
	}

	restorer := page.logIn(cluster.UserRestorer)
	if got := page.send(api.OpConfig.Pattern, "", restorer).Body.String(); strings.Contains(got, "SECRET") {
		t.Errorf("a restorer's configuration: got %s, want no SECRET", got)
	}
	node.Fence = config.Fence{}
	if got := page.send(api.OpConfig.Pattern, "", owner).Header(); got.Get("Content-Encoding") != "gzip" {
		t.Errorf("a configuration without secrets: got the headers %v, want gzip", got)
	}
}
