package node

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
)

// TestWitnessSendsEverything uses a witness's key with every protocol on a data node's port.
// Packages api and replica have tests of the same name for every route and every Raft message.
func TestWitnessSendsEverything(t *testing.T) {
	c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleWitness}})
	a, w := c.nodes[0], c.nodes[2]
	c.awaitStatus(w, func(s *api.Status) bool {
		answers := 0
		for _, n := range s.Nodes {
			if n.Release != "" && (n.ID == s.ID || n.State == api.NodeAnswers) {
				answers++
			}
		}
		return answers == 3
	})
	await(t, testTimeout, func() bool { // wait for its report to the cluster
		s, err := a.api().State(c.context())
		return err == nil && s.NodeNamed(w.name) != nil && s.NodeNamed(w.name).Serial != ""
	}, func() string { return "the witness did not report its certificate" })

	id, err := identity.Load(identity.Dir(w.dir))
	if err != nil {
		t.Fatal(err)
	}
	creds, err := id.Credentials()
	if err != nil {
		t.Fatal(err)
	}
	dialer := &link.Dialer{Creds: creds}
	thief := peerapi.NewRemoteClient("node a", "root", func(ctx context.Context) (net.Conn, error) {
		return dialer.Dial(ctx, a.peer, 0, link.ProtoAPI)
	})
	defer thief.Close()
	for what, try := range map[string]func() error{
		"a token": func() error {
			_, err := thief.CreateToken(c.context(), api.TokenRequest{Role: string(cluster.RoleData), Lifetime: time.Hour})
			return err
		},
		"a certificate": func() error {
			request, err := identity.NewRequest(creds.Key(), "evil")
			if err != nil {
				return err
			}
			_, err = thief.CreateCertificate(c.context(), api.CertificateRequest{Name: "evil", Lifetime: time.Hour, Request: string(request)})
			return err
		},
		"a backup": func() error {
			r, err := thief.SaveVolume(c.context(), "v", api.SaveOptions{})
			if err == nil {
				r.Close()
			}
			return err
		},
	} {
		if err := try(); err == nil || !strings.Contains(err.Error(), "a witness only votes") {
			t.Errorf("with the key of a witness there is %s: %v", what, err)
		}
	}
	// Joining takes a token, not a certificate (TestJoinRefused).
	for proto := range protocolRights {
		if proto == link.ProtoRaft || proto == link.ProtoAPI {
			continue
		}
		conn, err := dialer.Dial(c.context(), a.peer, 0, proto)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if err := conn.SetDeadline(time.Now().Add(testTimeout)); err != nil {
			t.Fatal(err)
		}
		if n, err := conn.Read(make([]byte, 1)); n != 0 || err != io.EOF && !strings.Contains(err.Error(), "reset") {
			t.Errorf("a witness may use %s: %d bytes, %v", proto, n, err)
		}
	}
}

// TestWitnessNeverLeads loses the only data node that has the cluster's newest decision. The
// witness has it too but must not pass it on, so the cluster waits for that data node.
func TestWitnessNeverLeads(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{roles: twoAndWitness})
	a, b, w := c.nodes[0], c.nodes[1], c.nodes[2]
	await(t, testTimeout, func() bool {
		s, err := a.api().Status(c.context(), false)
		return err == nil && len(s.Quorum.Voters) == 3 && !s.Quorum.Changing
	}, func() string { return "not all nodes vote" })
	c.mustStop(b)
	c.mustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: true, Why: "b does not know this"}})
	c.mustStop(a)
	c.start(b)
	knows := func(n *testNode) bool {
		s, err := n.api().State(c.context())
		return err == nil && s.Maintenance != nil
	}
	await(t, testTimeout, func() bool {
		s, err := b.api().Status(c.context(), true)
		return knows(b) || err == nil && s.Quorum.Leaderless > 3*time.Second
	}, func() string { return "node b does not notice that there is no leader" })
	if knows(b) {
		t.Fatal("node b took entries from the witness")
	}
	c.start(a)
	await(t, testTimeout, func() bool { return knows(b) && knows(w) }, func() string { return "the decision is lost" })
	if _, err := b.api().Do(c.context(), cluster.Command{SetMaintenance: &cluster.SetMaintenance{}}); err != nil {
		t.Errorf("nothing can be configured: %v", err)
	}
}
