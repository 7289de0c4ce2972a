package security

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// opens reports whether the second node's port answers a client that presents creds, and that
// trusts any server, as an attacker would.
func opens(c *nodetest.Cluster, creds *identity.Credentials) bool {
	config := creds.Client(0 /* any node */, link.ProtoAPI)
	config.VerifyConnection = nil
	remote := peerapi.NewRemoteClient("b", "", func(ctx context.Context) (net.Conn, error) {
		return platform.DialTLS(ctx, c.Nodes[1].Peer, config)
	})
	defer remote.Close()
	_, err := remote.Status(c.Context(), true /* local */)
	return err == nil
}

func TestRotationWithoutPause(t *testing.T) {
	layouts := map[string][]cluster.Role{"three": nil, "witness": nodetest.TwoAndWitness, "one": nodetest.OneDataNode}
	for name, roles := range layouts {
		nodetest.Subtest(t, name, func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{Roles: roles})
			waited := c.LongestWait(func() {
				for range 2 {
					c.Rotate(api.RotateRequest{})
					c.Rotate(api.RotateRequest{Finish: true})
				}
			})
			if waited > nodetest.TransferLimit {
				t.Errorf("the longest wait: got %v, want at most %v", waited, nodetest.TransferLimit)
			}

			// A new node applies commands that were sealed with all three keys.
			c.Kill(c.Nodes...)
			c.Start(c.Nodes...)
			c.AwaitAllRespond()
			c.Join(c.NewNode("d"), cluster.RoleData, "")
			c.AwaitAllRespond()
			c.Rotate(api.RotateRequest{})
		})
	}
}

// bearers holds a credential of each kind.
type bearers struct {
	admin *identity.Credentials
	nfs   *tls.Config
	token string
	roots *x509.CertPool
}

func issueBearers(c *nodetest.Cluster, user string) bearers {
	c.T.Helper()
	added, err := c.Nodes[0].API().AddUser(c.Context(), api.UserRequest{Name: user, Token: true})
	c.Must(err)

	issued := bearers{admin: issueAdmin(c, time.Hour), token: added.Token, roots: x509.NewCertPool()}
	issued.nfs, _ = clientTLS(c, time.Hour)
	issued.roots.AppendCertsFromPEM(identityOf(c, c.Nodes[0]).CA)
	return issued
}

// expectAccess checks whether each of the credentials works.
func expectAccess(c *nodetest.Cluster, what string, issued bearers, want bool) {
	c.T.Helper()
	host, _, _ := net.SplitHostPort(c.Nodes[0].Peer)
	web := client.Web(host+":7423", issued.token, issued.roots)
	defer web.Close()
	_, tokenErr := web.Status(c.Context(), true /* local */)
	_, adminErr := dialAs(c, issued.admin).Status(c.Context(), true /* local */)

	ctx, cancel := context.WithTimeout(c.Context(), 2*time.Second)
	defer cancel()
	mounted, nfsErr := c.TryMount(ctx, nfsclient.Config{Export: "/data", Version: "4.1", TLS: issued.nfs})
	if nfsErr == nil {
		c.Must(mounted.Close(c.Context()))
	}

	for kind, err := range map[string]error{"token": tokenErr, "administrator": adminErr, "NFS client": nfsErr} {
		if works := err == nil; works != want {
			c.T.Errorf("%s %s: got error %v, want access: %t", what, kind, err, want)
		}
	}
}

func TestRotationEndsOldAccess(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Exports: exportWith("xprtsec=mtls")})
		stolen := identityOf(c, c.Nodes[2])
		thief, err := stolen.Credentials()
		c.Must(err)
		connected := dialAs(c, thief)
		_, err = connected.Status(c.Context(), true /* local */)
		c.Must(err)
		if !opens(c, thief) {
			t.Fatal("a member's keys do not open the port")
		}
		old := issueBearers(c, "old")
		token, err := c.Nodes[0].API().CreateToken(c.Context(), api.TokenRequest{})
		c.Must(err)

		var kinds []string
		for _, bearer := range c.Rotate(api.RotateRequest{}).Bearers {
			kinds = append(kinds, bearer.Kind)
		}
		if want := []string{"administrator", "NFS client", "API token", "TLS clients"}; !slices.Equal(kinds, want) {
			t.Errorf("the bearers: got %q, want %q", kinds, want)
		}
		c.ExpectAlert(c.Nodes[0], "rotation-unfinished", "holdfast cert rotate --finish")

		if _, err := connected.Status(c.Context(), true /* local */); err == nil || opens(c, thief) {
			t.Error("a node's old keys open the port")
		}
		if _, err := c.Nodes[0].API().DeleteToken(c.Context(), token.ID); err == nil {
			t.Error("an old join token is left")
		}

		current := issueBearers(c, "new")
		c.Kill(c.Nodes...)
		c.Start(c.Nodes...)
		c.AwaitInSync(3)
		expectAccess(c, "before the end, an old", old, true)
		expectAccess(c, "before the end, a new", current, true)
		if _, err := dialAs(c, old.admin).Rotate(c.Context(), api.RotateRequest{Finish: true}); err == nil {
			t.Error("an administrator has ended its own certificate")
		}

		// The server must refuse them, even if the clients trust it.
		c.Rotate(api.RotateRequest{Finish: true})
		old.roots = current.roots
		old.nfs.RootCAs = current.nfs.RootCAs
		expectAccess(c, "an old", old, false)
		expectAccess(c, "a new", current, true)
		if opens(c, old.admin) {
			t.Error("an old certificate opens the port")
		}
	})
}

// TestCrashDuringRotation kills the cluster's leader later and later in a rotation. The command
// runs on that node or on another.
func TestCrashDuringRotation(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		mounted := c.Mount("4.1", "/data")

		// A message takes a millisecond, so that the steps of a rotation are apart in time.
		for _, member := range c.Nodes {
			member.Machine.SetDelay(time.Millisecond)
		}

		const attempts = 20
		prevented := 0
		for attempt := range attempts {
			status := c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool { return s.ClusterLeader != "" })
			leader := c.Nodes[status.NodeNamed(status.ClusterLeader).ID-1]

			var rotating sync.WaitGroup
			asked := leader.API()
			if attempt%2 == 1 {
				asked = c.Other(leader).API()
			}
			rotating.Go(func() { _, _ = asked.Rotate(c.Context(), api.RotateRequest{}) }) // it may fail
			wait.Pause(c.Context(), time.Duration(attempt)*5*time.Millisecond)
			c.Kill(leader)
			c.MustWrite(mounted, "f", []byte("without the leader"))
			c.Start(leader)
			rotating.Wait()

			c.AwaitAllRespond()
			c.AwaitInSync(3)
			again, err := c.Nodes[0].API().Rotate(c.Context(), api.RotateRequest{})
			c.Must(err)
			if again.Changed {
				prevented++
			}
			c.Rotate(api.RotateRequest{Finish: true})
		}

		if prevented == 0 || prevented >= attempts-2 {
			t.Errorf("%d of %d crashes came before the change of keys, want some before and some after",
				prevented, attempts)
		}
	})
}

// readmit gives a running node new keys from the first node.
func readmit(c *nodetest.Cluster, n *nodetest.Node) {
	c.T.Helper()
	token, err := c.Nodes[0].API().Readmit(c.Context(), n.Name, api.ReadmitRequest{})
	c.Must(err)

	request := peerapi.ReturnRequest{Address: token.Address, Token: token.Token}
	_, err = peerapi.OpReturn.Call(c.Context(), n.API().Conn, request)
	c.Must(err)
	if _, err := peerapi.OpReturn.Call(c.Context(), n.API().Conn, request); err == nil {
		c.T.Error("a token works twice")
	}
}

func TestReadmissionWithoutMajority(t *testing.T) {
	for name, roles := range map[string][]cluster.Role{"data node": nil, "witness": nodetest.TwoAndWitness} {
		nodetest.Subtest(t, name, func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{Roles: roles})
			first, off := c.Nodes[0], c.Nodes[2]
			mounted := c.Mount("4.1", "/data")
			without := api.RotateRequest{Without: []string{off.Name}}
			if _, err := first.API().Rotate(c.Context(), without); err == nil {
				t.Fatal("a running node was left out")
			}

			c.MustStop(off)
			_, err := first.API().Rotate(c.Context(), api.RotateRequest{})
			if err == nil || !strings.Contains(err.Error(), "--without c") {
				t.Fatalf("with a node that is down: got %v, want the advice --without c", err)
			}
			c.Rotate(without)
			c.Rotate(api.RotateRequest{Finish: true})
			c.Rotate(without)

			c.MustStop(c.Nodes[1])
			c.Start(off)
			c.ExpectAlert(first, "old-keys", "holdfast node readmit c")
			c.ExpectAlert(off, "old-keys", "holdfast node readmit c")
			readmit(c, off)
			c.MustWrite(mounted, "f", []byte("with the readmitted node"))

			c.Start(c.Nodes[1])
			c.AwaitAllRespond()
			c.ExpectEqualReplicas()
			if result := c.Rotate(api.RotateRequest{Finish: true}); len(result.ShutOut) > 0 {
				t.Errorf("after the readmission: got %q shut out, want none", result.ShutOut)
			}
		})
	}
}

func TestReadmissionAfterRollback(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		restored := c.Nodes[2]
		c.MustStop(restored)
		c.Must(nodetest.CopyDir(restored.Dir, restored.Dir+".image"))
		c.Start(restored)
		c.AwaitAllRespond()
		c.Rotate(api.RotateRequest{})

		c.MustStop(restored)
		c.Must(os.RemoveAll(restored.Dir))
		c.Must(os.Rename(restored.Dir+".image", restored.Dir))
		c.Start(restored)
		c.ExpectAlert(restored, "old-keys")
		readmit(c, restored)
		c.AwaitAllRespond()
		c.ExpectEqualReplicas()
	})
}

func TestAuthorityExpiry(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Roles: nodetest.OneDataNode})
		only := c.Nodes[0]
		only.Machine.SetSkew(identity.CAValidity - 360*24*time.Hour)
		c.ExpectAlert(only, "authority-expiring", "holdfast cert rotate")

		c.Rotate(api.RotateRequest{})
		if alerts := c.Alerts(only, "authority-expiring"); len(alerts) > 0 {
			t.Errorf("after the rotation: got %v, want no such alert", alerts)
		}
	})
}

// An old disk can duplicate a certificate of release 1.0, which must not yield new credentials.
func TestForgeableCertificateOnlyReads(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{})
		c.AwaitAllRespond()
		id := identityOf(c, c.Nodes[0])
		member, err := id.Credentials()
		c.Must(err)

		template := *issueAdmin(c, time.Hour).Certificate()
		template.SerialNumber = new(big.Int).Lsh(big.NewInt(1), 126)
		record := &cluster.Certificate{Serial: template.SerialNumber.Text(16), Name: "ada", Expires: template.NotAfter}
		_, err = dialAs(c, member).Do(c.Context(), cluster.Command{AddCertificate: record})
		c.Must(err)
		unbound, err := identity.NewCredentials(signFromDisk(c, template, id.Key.Public()), id.Key, id.CA)
		c.Must(err)
		remote := dialAs(c, unbound)

		_, err = remote.Rotate(c.Context(), api.RotateRequest{})
		c.Must(err)
		_, err = remote.Certificates(c.Context())
		c.Must(err)
		if _, err := remote.CreateToken(c.Context(), api.TokenRequest{}); api.HTTPStatus(err) != http.StatusForbidden {
			t.Errorf("a request for a join token: got %v, want a refusal", err)
		}
	})
}

func TestMirrorThroughRotation(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		source := nodetest.NewSite(t, nodetest.OneDataNode, nil)
		target := nodetest.NewSite(t, nodetest.OneDataNode, source)
		source.PutSecret("b.pem", target.MirrorCertificate("a"))
		target.SetOffsite(nil, []config.Mirror{{Export: "/data", Accept: "a"}})
		target.MustMirror(api.MirrorDemote)
		source.SetOffsite(nil, []config.Mirror{{
			Export:          "/data",
			To:              []string{target.Nodes[0].Peer},
			CertificateFile: "b.pem",
			Every:           config.Duration(time.Hour),
		}})

		writer := source.Mount("3", "/data")
		expectSent := func(name string) {
			source.MustWrite(writer, name, []byte(name))
			source.MustMirror(api.MirrorSync)
			target.MustRead(target.Mount("3", "/data"), name, []byte(name))
		}
		expectSent("before")

		source.Rotate(api.RotateRequest{})
		source.Rotate(api.RotateRequest{Finish: true})
		if got := target.Rotate(api.RotateRequest{}).Bearers; len(got) != 1 || got[0].Kind != "mirror" {
			t.Errorf("the bearers: got %+v, want the mirror", got)
		}
		expectSent("meanwhile")

		renewed := target.MirrorCertificate("a")
		target.Rotate(api.RotateRequest{Finish: true})
		if _, err := source.Mirror(api.MirrorSync); err == nil {
			t.Error("a mirror's old certificate is accepted")
		}
		source.PutSecret("b.pem", renewed)
		expectSent("after")
	})
}

// The nodes of a pair must not take the change of connections for a failure.
func TestRotationFencesNoPartner(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, fenced := nodetest.NewPair(t, false /* devicesHang */)
		c.AwaitStatus(c.Nodes[0], nodetest.NoRisk)
		c.Rotate(api.RotateRequest{})
		c.Rotate(api.RotateRequest{Finish: true})
		wait.Pause(c.Context(), 10*time.Second)

		c.AwaitStatus(c.Nodes[0], nodetest.NoRisk)
		for node, requests := range fenced {
			if len(requests) > 0 {
				t.Errorf("node %s has fenced its partner", node.Name)
			}
		}
	})
}

// TestImageFromBeforeRotation starts a copy of a running node's data directory at a new address.
func TestImageFromBeforeRotation(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode})
		original := c.Nodes[0]
		image := t.TempDir()
		c.Must(os.CopyFS(identity.Dir(image), os.DirFS(identity.Dir(original.Dir))))
		c.Rotate(api.RotateRequest{})
		c.Rotate(api.RotateRequest{Finish: true})

		id, err := identity.Load(identity.Dir(image))
		c.Must(err)
		creds, err := id.Credentials()
		c.Must(err)
		c.Must(os.MkdirAll(join.Dir(image), 0o700))
		home := []byte(`{"peer": "` + original.Peer + `"}`)
		c.Must(os.WriteFile(filepath.Join(join.Dir(image), "home.json"), home, 0o600))
		id.PeerAddress = c.Network + ".99:7420"

		err = join.CheckOriginal(c.Context(), image, id, creds, true /* alone */)
		if err == nil || !strings.Contains(err.Error(), "is already running") {
			t.Errorf("got %v, want the copy refused", err)
		}
	})
}
