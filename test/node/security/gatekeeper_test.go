package security

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// issueAdmin returns the credentials of a new administrator.
func issueAdmin(c *nodetest.Cluster, lifetime time.Duration) *identity.Credentials {
	c.T.Helper()
	key, err := identity.NewKey()
	c.Must(err)
	request, err := identity.NewRequest(key, "ada")
	c.Must(err)

	options := api.CertificateRequest{Name: "ada", Lifetime: lifetime, Request: string(request)}
	issued, err := c.Nodes[0].API().CreateCertificate(c.Context(), options)
	c.Must(err)

	creds, err := identity.NewCredentials([]byte(issued.Certificate), key, []byte(issued.CA))
	c.Must(err)
	return creds
}

// dialAs returns a client of the second node's port.
func dialAs(c *nodetest.Cluster, creds *identity.Credentials) *peerapi.Client {
	dialer := &link.Dialer{Creds: creds}
	remote := peerapi.NewRemoteClient("b", "", func(ctx context.Context) (net.Conn, error) {
		return dialer.Dial(ctx, c.Nodes[1].Peer, 0, link.ProtoAPI)
	})
	c.T.Cleanup(remote.Close)
	return remote
}

func identityOf(c *nodetest.Cluster, n *nodetest.Node) *identity.Identity {
	c.T.Helper()
	id, err := identity.Load(identity.Dir(n.Dir))
	c.Must(err)
	return id
}

// signFromDisk signs any certificate with what the first node's disk holds.
func signFromDisk(c *nodetest.Cluster, template x509.Certificate, publicKey any) []byte {
	c.T.Helper()
	id := identityOf(c, c.Nodes[0])
	first, err := join.PendingInit(c.Nodes[0].Dir)
	c.Must(err)
	authority, err := identity.ParseCertificate(id.CA)
	c.Must(err)

	purpose := fmt.Sprintf("key of the CA %x", sha256.Sum256(authority.Raw))
	opened, err := identity.OpenSecret(id.ClusterKey, purpose, first.SealedKey)
	c.Must(err)
	key, err := x509.ParsePKCS8PrivateKey(opened)
	c.Must(err)

	der, err := x509.CreateCertificate(rand.Reader, &template, authority, publicKey, key)
	c.Must(err)
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

func TestForgedCertificates(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		id := identityOf(c, c.Nodes[0])
		member, err := id.Credentials()
		c.Must(err)
		admin := issueAdmin(c, time.Hour)
		for _, genuine := range []*identity.Credentials{member, admin} {
			_, err := dialAs(c, genuine).Status(c.Context(), true)
			c.Must(err)
		}

		absent := c.NewNode("d")
		c.Admit(absent, cluster.RoleData, "")
		neverRan, err := identityOf(c, absent).Credentials()
		c.Must(err)

		newSerial := *admin.Certificate()
		newSerial.SerialNumber = big.NewInt(7)
		newNumber := *member.Certificate()
		newNumber.URIs = []*url.URL{{Scheme: "holdfast", Host: id.ClusterID, Path: "/node/99"}}

		key, err := identity.NewKey()
		c.Must(err)
		for name, template := range map[string]x509.Certificate{
			"a recorded name":          newSerial,
			"a recorded serial number": *admin.Certificate(),
			"an unknown node":          newNumber,
			"a live node":              *member.Certificate(),
			"a node that never ran":    *neverRan.Certificate(),
		} {
			forged, err := identity.NewCredentials(signFromDisk(c, template, key.Public()), key, id.CA)
			c.Must(err)
			if _, err := dialAs(c, forged).Status(c.Context(), true); err == nil {
				t.Errorf("a forged certificate for %s is accepted", name)
			}
		}
	})
}

func TestForgedClientCertificate(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Exports: exportWith("xprtsec=mtls")})
		id := identityOf(c, c.Nodes[0])
		authority, err := identity.NewNFSAuthority(id.ClusterKey, id.CA)
		c.Must(err)
		request, err := identity.NewRequest(id.Key, "client")
		c.Must(err)
		signed, err := authority.SignClient(request, "client", time.Hour, time.Now())
		c.Must(err)
		forged, err := identity.ParseCertificate(signed)
		c.Must(err)

		config, _ := clientTLS(c, time.Hour)
		config.Certificates = []tls.Certificate{{Certificate: [][]byte{forged.Raw}, PrivateKey: id.Key}}
		ctx, cancel := context.WithTimeout(c.Context(), 3*time.Second)
		defer cancel()
		_, err = c.TryMount(ctx, nfsclient.Config{Export: "/data", Version: "4.1", TLS: config})
		if err == nil {
			t.Fatal("a forged certificate mounts the export")
		}
		c.AwaitLogged(c.Leader(), "has no record of the certificate")
	})
}

// A node with a certificate of release 1.0 is accepted, and exchanges it for one that binds its
// key.
func TestUnboundCertificateIsRenewed(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		witness := c.Nodes[2]
		c.MustStop(witness)

		id := identityOf(c, witness)
		template, err := identity.ParseCertificate(id.Certificate)
		c.Must(err)
		template.SerialNumber = new(big.Int).Lsh(big.NewInt(1), 126)
		id.Certificate = signFromDisk(c, *template, id.Key.Public())
		c.Must(id.Save(identity.Dir(witness.Dir)))

		c.Start(witness)
		c.AwaitLogged(witness, "this node has a new certificate")
		renewed, err := identityOf(c, witness).Credentials()
		c.Must(err)
		c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool {
			recorded := s.Nodes[2].Serial
			return recorded == renewed.Self().Serial && identity.BindsKey(recorded)
		})
	})
}

func TestConnectionEndsWithCertificate(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		remote := dialAs(c, issueAdmin(c, 5*time.Second))
		_, err := remote.Status(c.Context(), true)
		c.Must(err)

		time.Sleep(6 * time.Second)
		if _, err := remote.Status(c.Context(), true); err == nil {
			t.Error("an expired certificate works on its open connection")
		}
	})
}

func TestTokenFromBeforeLock(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		c.Mount("3", "/data")
		remote := dialAs(c, issueAdmin(c, time.Hour))
		token, err := remote.CreateToken(c.Context(), api.TokenRequest{})
		c.Must(err)

		request := api.SnapshotRequest{Name: "kept", LockedUntil: time.Now().Add(time.Hour)}
		taken, err := c.Nodes[1].API().CreateSnapshot(c.Context(), "v", request)
		c.Must(err)
		if !strings.Contains(taken[0].Warning, token.ID) {
			t.Errorf("the lock warns %q, want it to list the token %s", taken[0].Warning, token.ID)
		}

		d := c.NewNode("d")
		options := join.Options{Data: d.Dir, Name: d.Name, Peer: d.Peer}
		_, err = join.Join(d.Context(), token.Address, token.Token, options)
		if err == nil || !strings.Contains(err.Error(), "has locks until") {
			t.Fatalf("joining with the remote token: got %v, want \"has locks until\"", err)
		}
		c.Admit(d, cluster.RoleData, "") // with a local one
	})
}

func TestWrongClockDropsNoRecord(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		admin := issueAdmin(c, time.Hour)
		request, err := identity.NewRequest(admin.Key(), "bob")
		c.Must(err)
		options := api.CertificateRequest{Name: "bob", Lifetime: time.Hour, Request: string(request)}

		for _, n := range c.Nodes { // one of them leads
			n.Machine.SetSkew(24 * time.Hour)
			_, _ = c.Other(n).API().CreateCertificate(c.Context(), options) // the leader refuses
			n.Machine.SetSkew(0)
		}

		_, err = dialAs(c, admin).Status(c.Context(), true)
		c.Must(err)
	})
}

func TestRejectionNamesClock(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		odd := c.Nodes[2]
		c.MustStop(odd)
		odd.Machine.SetSkew(400 * 24 * time.Hour)
		c.Start(odd)

		s := c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool {
			return s.Nodes[2].State == api.NodeRefuses && s.Nodes[1].State == api.NodeAnswers
		})
		text := s.Verdict.Text + "\n" + strings.Join(s.Warnings(), "\n")
		if strings.Contains(text, "been removed") || !strings.Contains(text, "Set the clock of node c") {
			t.Errorf("node a says %q, want the advice to set the clock of node c, and no word of a removal", text)
		}
	})
}

func TestWitnessAheadRenewsOnce(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const renewal = "this node has a new certificate"
		c := nodetest.New(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		witness := c.Nodes[2]
		witness.Machine.SetSkew(65 * 24 * time.Hour)
		c.AwaitLogged(witness, renewal)

		time.Sleep(30 * time.Second)
		log, err := os.ReadFile(witness.Log)
		c.Must(err)
		if count := strings.Count(string(log), renewal); count != 1 {
			t.Errorf("got %d renewals, want 1", count)
		}
	})
}
