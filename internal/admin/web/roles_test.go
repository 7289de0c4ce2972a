package web

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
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

// respond returns a route that always has the same result.
func respond[In, Out any](op api.Op[In, Out], result Out) apiserver.Route {
	return apiserver.Handle(op, func(context.Context, In) (Out, error) { return result, nil })
}

func TestViewersSeeNoFiles(t *testing.T) {
	const file = `/data/a"PRIVATE`
	lost := []api.LostFile{{Path: file, Inode: 7}}
	status := api.Status{Volumes: []api.VolumeStatus{{Name: "v", Serving: true, Leader: "a", LostFiles: lost}}}
	alert.Fill(&status)
	status.Volumes = nil // only the alerts remain to name the file

	routes := []apiserver.Route{
		respond(api.OpStatus, status),
		respond(api.OpHealth, api.Health{LostFiles: lost}),
		respond(api.OpTop, api.Top{Files: []api.TopRow{{Name: file}}}),
		respond(api.OpLocks, []api.LockStatus{{Path: file}}),
		respond(api.OpAudit, api.Audit{Records: []api.AuditRecord{{Path: file}}}),
		respond(api.OpPredecessor, api.PredecessorStatus{Claims: []api.FormerClaim{{Path: file}}}),
		apiserver.Handle(api.OpBackups, func(context.Context, api.BackupListOptions) ([]api.Backup, error) {
			return nil, fmt.Errorf("%q is damaged", file)
		}),
	}
	page := newSite(t)
	page.handler = page.server.Handler(routes)

	viewer := page.logIn(cluster.UserViewer)
	others := []http.Header{page.token(cluster.UserViewer), page.logIn(cluster.UserRestorer)}
	for _, route := range routes {
		if got := page.send(route.Pattern, "", viewer).Body.String(); strings.Contains(got, "PRIVATE") {
			t.Errorf("%s for a viewer's session: got %s, want no file", route.Pattern, got)
		}
		for _, other := range others {
			if got := page.send(route.Pattern, "", other).Body.String(); !strings.Contains(got, "PRIVATE") {
				t.Errorf("%s for a token or a restorer: got %s, want the file", route.Pattern, got)
			}
		}
	}
}

// TestPathsAreClassified makes the author of a new result decide whether it names clients' files.
func TestPathsAreClassified(t *testing.T) {
	// The paths in these types are those of exports and disks.
	harmless := []string{
		"Export", "Referral", "Dataset", "Snapshot", "QuotaUse", "ExportTrouble", "Reclaim", "Fields", "DiskStatus",
		"FastStatus", "OuterExport",
	}

	seen := map[reflect.Type]bool{}
	var visit func(reflect.Type)
	visit = func(result reflect.Type) {
		for slices.Contains([]reflect.Kind{reflect.Pointer, reflect.Slice, reflect.Map}, result.Kind()) {
			result = result.Elem()
		}
		if result.Kind() != reflect.Struct || seen[result] {
			return
		}

		seen[result] = true
		for field := range result.Fields() {
			isPath := field.Name == "Path" || field.Name == "Paths"
			if isPath && field.Tag.Get("names") == "" && !slices.Contains(harmless, result.Name()) {
				t.Errorf("viewers see %v.%s: give it the tag names, or list its type here", result, field.Name)
			}
			visit(field.Type)
		}
	}

	for _, op := range api.Operations() {
		if cluster.PartyViewer.Has(op.Right) {
			visit(op.Result)
		}
	}
}

func TestPasswordGuessesAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		page := newSite(t)
		page.server.cfg.SetPassword = func(context.Context, string) (api.Change, error) {
			t.Error("the password was changed")
			return api.Change{}, nil
		}
		const change = "POST /v1/session/password"
		const rightOld = `{"old_password":"the right one","password":"something new"}`
		if got := page.send(change, rightOld, page.logIn(cluster.UserOwner)); got.Code != http.StatusForbidden {
			t.Errorf("in the session of a link: got %d %s, want 403", got.Code, got.Body)
		}

		logins := page.server.cfg.Login
		hash, _ := logins.HashPassword(t.Context(), "the right one")
		page.state.Users = []cluster.User{{Name: "x", Role: cluster.UserViewer, Hash: hash}}
		session, err := logins.LogIn(t.Context(), netip.Prefix{}, "x", "the right one")
		if err != nil {
			t.Fatal(err)
		}
		cookie, proof := logins.Cookie(&session)
		header := http.Header{"Cookie": {page.server.cookieName() + "=" + cookie}, headerProof: {proof}}

		for range 10 {
			page.send(change, `{"old_password":"a guess","password":"something new"}`, header)
		}
		if got := page.send(change, rightOld, header); got.Code != http.StatusTooManyRequests {
			t.Errorf("after ten wrong guesses: got %d %s, want 429", got.Code, got.Body)
		}
	})
}
