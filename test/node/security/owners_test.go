package security

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

func webRoots(c *nodetest.Cluster) *x509.CertPool {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(identityOf(c, c.Nodes[0]).CA)
	return roots
}

// postAsOwner follows an owner's link that requester asks for, and makes one request.
func postAsOwner(c *nodetest.Cluster, requester *peerapi.Client, path, body string, result any) {
	c.T.Helper()
	link, err := requester.CreateLink(c.Context(), api.LinkRequest{Role: api.UserOwner})
	c.Must(err)
	site, secret, _ := strings.Cut(link.URL, "/#login=")
	c.Must(postInSession(c, site, `{"secret":"`+secret+`"}`, path, body, result))
}

// postInSession logs in with some credentials, and makes one request.
func postInSession(c *nodetest.Cluster, site, credentials, path, body string, result any) error {
	jar, err := cookiejar.New(nil)
	c.Must(err)
	browser := http.Client{Jar: jar, Transport: &http.Transport{
		DialContext:       platform.Dial,
		TLSClientConfig:   &tls.Config{RootCAs: webRoots(c)},
		DisableKeepAlives: true,
	}}

	var session struct{ Proof string }
	post := func(path, body string, result any) error {
		request, err := http.NewRequestWithContext(c.Context(), http.MethodPost, site+path, strings.NewReader(body))
		c.Must(err)
		request.Header.Set("Holdfast-Proof", session.Proof)
		response, err := browser.Do(request)
		c.Must(err)
		defer response.Body.Close()
		if response.StatusCode != http.StatusOK {
			text, _ := io.ReadAll(response.Body)
			return fmt.Errorf("POST %s: %s: %s", path, response.Status, text)
		}
		return json.NewDecoder(response.Body).Decode(result)
	}
	c.Must(post("/v1/session", credentials, &session))
	return post(path, body, result)
}

func ownerWith(c *nodetest.Cluster, token string) *client.Client {
	host, _, _ := net.SplitHostPort(c.Nodes[0].Peer)
	owner := client.Web(host+":7423", token, webRoots(c))
	c.T.Cleanup(owner.Close)
	return owner
}

// TestOwnersAreRemote follows an owner that a certificate's link has added through a rotation, a
// lock and the certificate's revocation.
func TestOwnersAreRemote(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewSite(t, nodetest.TwoAndWitness, nil)
		ctx := c.Context()
		root := c.Nodes[0].API()
		certificate := issueAdmin(c, time.Hour)
		var user api.UserResult
		postAsOwner(c, dialAs(c, certificate), "/v1/users", `{"name":"x","role":"owner","token":true}`, &user)

		// Another node has added the user.
		owner := ownerWith(c, user.Token)
		var err error
		nodetest.Await(t, func() bool {
			_, err = owner.Users(ctx)
			return err == nil
		}, func() string { return err.Error() })

		_, err = owner.Rotate(ctx, api.RotateRequest{})
		c.Must(err)
		_, err = owner.Rotate(ctx, api.RotateRequest{Finish: true})
		nodetest.WantRefusal(t, "finishing with an old token", err, "your own password or token")
		user, err = owner.SetUser(ctx, "x", api.UserRequest{Token: true})
		c.Must(err)
		c.Rotate(api.RotateRequest{Finish: true})

		owner = ownerWith(c, user.Token)
		ofOwner, err := owner.CreateToken(ctx, api.TokenRequest{})
		c.Must(err)
		var ofLink api.TokenResult
		postAsOwner(c, root, "/v1/tokens", "{}", &ofLink)

		_, err = owner.CreateSnapshot(ctx, "v", api.SnapshotRequest{LockedUntil: time.Now().Add(time.Hour)})
		c.Must(err)
		_, err = owner.CreateToken(ctx, api.TokenRequest{})
		nodetest.WantRefusal(t, "a join token during a lock", err, "has locks")
		state, err := peerapi.OpState.Call(ctx, root.Conn, api.None{})
		c.Must(err)
		for _, id := range []string{ofOwner.ID, ofLink.ID} {
			nodetest.WantRefusal(t, "an earlier join token", state.CheckTokenUse(id, time.Now()), "made remotely")
		}

		revoked, err := root.Revoke(ctx, certificate.Self().Serial, api.RevokeOptions{})
		if want := "token " + ofOwner.ID + ", user x"; err != nil || strings.Join(revoked.Also, ", ") != want {
			t.Errorf("the revocation: got %q, %v; want %s", revoked.Also, err, want)
		}
	})
}

// TestOwnersGrants checks the two moments at which an owner's grants could outlast the owner's own
// access unnoticed.
func TestOwnersGrants(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewSite(t, nodetest.TwoAndWitness, nil)
		root := c.Nodes[0].API()
		_, err := root.AddUser(c.Context(), api.UserRequest{Name: "x", Role: api.UserOwner, Password: "easy to guess"})
		c.Must(err)

		host, _, _ := net.SplitHostPort(c.Nodes[0].Peer)
		addUser := func(name string) error {
			return postInSession(c, "https://"+host+":7423", `{"name":"x","password":"easy to guess"}`,
				"/v1/users", `{"name":"`+name+`","token":true}`, new(api.UserResult))
		}
		c.Must(addUser("y"))
		c.Rotate(api.RotateRequest{})
		nodetest.WantRefusal(t, "a password from before the rotation", addUser("z"), "older than the cluster's keys")

		removed, err := root.RemoveUser(c.Context(), "x")
		if err != nil || !strings.Contains(fmt.Sprint(removed.Warnings), "remains: user y.") {
			t.Errorf("removing the owner: got %q, %v; want a warning about user y", removed.Warnings, err)
		}
	})
}

// TestOwnerCannotRemoveKeyOfLockedBackups removes the job first, as ransomware would.
func TestOwnerCannotRemoveKeyOfLockedBackups(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewSite(t, nodetest.TwoAndWitness, nil)
		ctx := c.Context()
		root := c.Nodes[0].API()
		user, err := root.AddUser(ctx, api.UserRequest{Name: "x", Role: api.UserOwner, Token: true})
		c.Must(err)
		owner := ownerWith(c, user.Token)
		key := api.SecretRequest{Kind: string(config.BackupKey), Value: strings.Repeat("k", 32), Replace: true}
		_, err = owner.SetSecret(ctx, "key", key)
		c.Must(err)

		// The job never runs, because its credentials are missing.
		const lock = config.Duration(720 * time.Hour)
		where := config.Repository{Location: "s3://backups/v", CredentialsFile: "missing", KeyFile: "secret:key"}
		for _, jobs := range [][]config.Backup{{{Name: "job", Repository: where, Lock: lock}}, nil} {
			spec := c.Spec()
			spec.Backups = jobs
			_, err = owner.UpdateVolume(ctx, "v", api.VolumeRequest{Spec: spec, Force: true, Confirm: true})
			c.Must(err)
		}

		_, err = owner.SetSecret(ctx, "key", key)
		nodetest.WantRefusal(t, "replacing the key", err, "may be locked until")
		_, err = owner.RemoveSecret(ctx, "key")
		nodetest.WantRefusal(t, "removing the key", err, "may be locked until")

		c.Rotate(api.RotateRequest{})
		_, err = owner.RemoveSecret(ctx, "key")
		nodetest.WantRefusal(t, "removing the key after a rotation", err, "may be locked until")
		_, err = root.RemoveSecret(ctx, "key")
		c.Must(err)
	})
}

// TestOwnPassword lets a viewer change its password, which must not help it to keep its access.
func TestOwnPassword(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewSite(t, nodetest.TwoAndWitness, nil)
		ctx := c.Context()
		root := c.Nodes[0].API()
		certificate := issueAdmin(c, time.Hour)
		_, err := dialAs(c, certificate).AddUser(ctx, api.UserRequest{Name: "x", Password: "first password"})
		c.Must(err)
		_, err = root.AddUser(ctx, api.UserRequest{Name: "y", Password: "first password"})
		c.Must(err)

		host, _, _ := net.SplitHostPort(c.Nodes[0].Peer)
		change := func(name, login, old, next string) error {
			return postInSession(c, "https://"+host+":7423", fmt.Sprintf(`{"name":%q,"password":%q}`, name, login),
				"/v1/session/password", fmt.Sprintf(`{"old_password":%q,"password":%q}`, old, next), new(api.Change))
		}
		err = change("x", "first password", "a wrong guess", "second password")
		nodetest.WantRefusal(t, "a wrong old password", err, `403 Forbidden`)
		err = change("x", "first password", "first password", "short")
		nodetest.WantRefusal(t, "a short password", err, `"key":["password"]`)
		c.Must(change("x", "first password", "first password", "second password"))
		c.Must(change("x", "second password", "second password", "third password"))
		for range 3 {
			c.Must(change("x", "third password", "third password", "third password"))
		}
		err = change("x", "third password", "third password", "fourth password")
		nodetest.WantRefusal(t, "a viewer's sixth change", err, "within a day")

		users, err := root.Users(ctx)
		if err != nil || users[0].Role != api.UserViewer {
			t.Errorf("got the users %v, %v; want x to remain a viewer", users, err)
		}
		revoked, err := root.Revoke(ctx, certificate.Self().Serial, api.RevokeOptions{})
		if err != nil || strings.Join(revoked.Also, ", ") != "user x" {
			t.Errorf("revoking the certificate that has added the user: got %q, %v; want user x", revoked.Also, err)
		}

		c.Rotate(api.RotateRequest{})
		err = change("y", "first password", "first password", "second password")
		nodetest.WantRefusal(t, "a password from before a rotation", err, "older than the cluster's keys")
	})
}
