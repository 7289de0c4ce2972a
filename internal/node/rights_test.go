package node_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/node/gatekeeper"
	"holdfast/test/nodetest"
)

// TestWitnessSendsEverything uses a witness's key with every protocol on a data node's port.
// Packages api and replica have tests of the same name for every route and every Raft message.
func TestWitnessSendsEverything(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		data, witness := c.Nodes[0], c.Nodes[2]
		c.AwaitStatus(witness, func(s *api.Status) bool {
			answers := 0
			for _, n := range s.Nodes {
				reachable := n.ID == s.ID || n.State == api.NodeAnswers
				if n.Release != "" && reachable {
					answers++
				}
			}
			return answers == 3
		})
		nodetest.Await(t, func() bool { // wait for its report to the cluster
			s, err := data.API().State(c.Context())
			return err == nil && s.NodeNamed(witness.Name) != nil && s.NodeNamed(witness.Name).Serial != ""
		}, func() string { return "the witness did not report its certificate" })

		id, err := identity.Load(identity.Dir(witness.Dir))
		if err != nil {
			t.Fatal(err)
		}
		creds, err := id.Credentials()
		if err != nil {
			t.Fatal(err)
		}

		dialer := &link.Dialer{Creds: creds}
		thief := peerapi.NewRemoteClient("node a", "root", func(ctx context.Context) (net.Conn, error) {
			return dialer.Dial(ctx, data.Peer, 0, link.ProtoAPI)
		})
		defer thief.Close()

		for what, try := range map[string]func() error{
			"a token": func() error {
				_, err := thief.CreateToken(c.Context(), api.TokenRequest{
					Role:     string(cluster.RoleData),
					Lifetime: time.Hour,
				})
				return err
			},
			"a certificate": func() error {
				request, err := identity.NewRequest(creds.Key(), "evil")
				if err != nil {
					return err
				}
				_, err = thief.CreateCertificate(c.Context(), api.CertificateRequest{
					Name:     "evil",
					Lifetime: time.Hour,
					Request:  string(request),
				})
				return err
			},
			"a backup": func() error {
				_, err := thief.BackUpCopy(c.Context(), "v", api.CopyBackupRequest{})
				return err
			},
		} {
			err := try()
			nodetest.WantRefusal(t, "requesting "+what+" with the key of a witness", err, "a witness only votes")
		}

		// Joining takes a token, not a certificate (TestJoinRefused).
		for proto := range gatekeeper.ProtocolRights {
			if proto == link.ProtoRaft || proto == link.ProtoAPI {
				continue
			}
			conn, err := dialer.Dial(c.Context(), data.Peer, 0, proto)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if err := conn.SetDeadline(time.Now().Add(nodetest.Timeout)); err != nil {
				t.Fatal(err)
			}

			n, err := conn.Read(make([]byte, 1))
			closed := err == io.EOF || strings.Contains(fmt.Sprint(err), "reset")
			if n != 0 || !closed {
				t.Errorf("a witness that uses %s: got %d bytes, %v, want a closed connection", proto, n, err)
			}
		}
	})
}

// TestWitnessNeverLeads loses the only data node that has the cluster's newest decision. The
// witness has it too but must not pass it on, so the cluster waits for that data node.
func TestWitnessNeverLeads(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		ahead := c.Nodes[0]
		behind := c.Nodes[1]
		witness := c.Nodes[2]
		nodetest.Await(t, func() bool {
			s, err := ahead.API().Status(c.Context(), false)
			return err == nil && len(s.Quorum.Voters) == 3 && !s.Quorum.Changing
		}, func() string { return "not all nodes vote" })

		c.MustStop(behind)
		c.MustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: true, Why: "b does not know this"}})
		c.MustStop(ahead)
		c.Start(behind)

		knows := func(n *nodetest.Node) bool {
			s, err := n.API().State(c.Context())
			return err == nil && s.Maintenance != nil
		}
		nodetest.Await(t, func() bool {
			s, err := behind.API().Status(c.Context(), true)
			leaderless := err == nil && s.Quorum.Leaderless > 3*time.Second
			return knows(behind) || leaderless
		}, func() string { return "node b does not notice that there is no leader" })
		if knows(behind) {
			t.Fatal("node b took entries from the witness")
		}

		c.Start(ahead)
		nodetest.Await(t, func() bool { return knows(behind) && knows(witness) }, func() string {
			return "the decision is lost"
		})
		endMaintenance := cluster.Command{SetMaintenance: &cluster.SetMaintenance{}}
		if _, err := behind.API().Do(c.Context(), endMaintenance); err != nil {
			t.Errorf("nothing can be configured: %v", err)
		}
	})
}
