package membership

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// TestTwoAndWitness kills each of two data nodes and a witness in turn, with catch-up in between.
// The other nodes must continue.
func TestTwoAndWitness(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		workload := c.Workload()
		c.AwaitOps(workload, 200)

		for _, i := range []int{0, 1, 2, 1, 0} {
			lost := c.Nodes[i]
			c.AwaitInSync(3)
			c.Kill(lost)
			c.AwaitOps(workload, 100)
			if lost.Name != "c" {
				nodetest.Await(t, func() bool {
					leader := c.Leader()
					_, v, err := c.View(leader)
					if err != nil || !v.OneCopy || v.Safety != api.SafetyNone {
						return false
					}
					return slices.ContainsFunc(c.Alerts(leader, "node-silent"), func(a api.Alert) bool {
						return strings.Contains(a.Text, "on only one disk")
					})
				}, func() string { return "status does not say that the newest data has one copy" })
			}

			c.Start(lost)
			nodetest.Await(t, func() bool {
				_, v, err := c.View(c.Leader())
				return err == nil && !v.OneCopy && v.Safety == api.SafetyFull
			}, func() string { return "status does not say that all is well again" })
		}

		c.Verify(workload)
		c.ExpectEqualReplicas()
	})
}

// TestGrow takes a volume from one node to two with a witness, to three, and back to two, while a
// client writes.
func TestGrow(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		workload := c.Workload()
		awaitMembers := func(want ...string) {
			t.Helper()
			nodetest.Await(t, func() bool {
				_, v, err := c.View(c.Leader())
				if err != nil || len(v.Replicas) != len(want) {
					return false
				}
				for _, r := range v.Replicas {
					if !slices.Contains(want, r.Node) || !r.InSync || r.Learner {
						return false
					}
				}
				return true
			}, func() string {
				_, v, err := c.View(c.Leader())
				return fmt.Sprintf("the replicas are %+v, %v, want %q in sync", v.Replicas, err, want)
			})
			c.AwaitOps(workload, 100)
		}

		awaitMembers("a")
		c.Join(c.NewNode("b"), cluster.RoleData, "")
		awaitMembers("a", "b")
		c.Join(c.NewNode("c"), cluster.RoleWitness, "")
		awaitMembers("a", "b", "c")
		c.Join(c.NewNode("d"), cluster.RoleData, "")
		awaitMembers("a", "b", "d")

		// Remove the leader's node. It transfers leadership first.
		leader := c.Leader()
		c.MustDo(cluster.Command{RemoveNode: &cluster.RemoveNode{Name: leader.Name}})
		rest := slices.DeleteFunc([]string{"a", "b", "c", "d"}, func(n string) bool { return n == leader.Name })
		nodetest.Await(t, func() bool {
			_, _, err := c.View(leader) // the node no longer has the volume
			return err != nil || c.Leader() != leader
		}, func() string { return "the removed node still leads" })

		c.MustStop(leader)
		c.Forget(leader)
		awaitMembers(rest...)

		c.Verify(workload)
		state, err := c.Nodes[0].API().State(c.Context())
		if err != nil || state.NodeNamed(leader.Name) != nil {
			t.Errorf("the removed node %s is still a member (error: %v)", leader.Name, err)
		}
	})
}

// TestRebuildCopy checks a replica in which one byte of a file is corrupted, and rebuilds it and
// the leader's replica.
func TestRebuildCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("4.1", "/data")
		content := bytes.Repeat([]byte("a string that a client wrote. "), 8<<10)
		c.MustWrite(client, "f", content)

		damaged := c.Other(c.Leader())
		c.MustStop(damaged)
		if n := corruptFiles(t, filepath.Join(damaged.Dir, datadir.Volumes), content[:64]); n != 1 {
			t.Fatalf("%d files hold the client's data, want 1", n)
		}
		c.Start(damaged)
		c.AwaitInSync(3)

		result, err := c.Leader().API().Check(c.Context(), "v")
		c.Must(err)
		repaired := slices.ContainsFunc(result.Replicas, func(d api.ReplicaDigest) bool {
			return d.Node == damaged.Name && d.RepairedBytes == 4096
		})
		if !result.Equal || !repaired {
			t.Fatalf("Check: got %+v, want equal copies and 4096 bytes repaired on node %s", result, damaged.Name)
		}

		workload := c.Workload()
		c.AwaitOps(workload, 100)
		for _, n := range []*nodetest.Node{damaged, c.Leader()} {
			c.MustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: n.Name}})
			c.AwaitLogged(n, "this node no longer holds the volume")
			c.AwaitInSync(3)
			c.AwaitOps(workload, 100)
		}

		c.Verify(workload)
		c.ExpectEqualReplicas()
		c.MustRead(client, "f", content)
	})
}

// TestRebuildEach rebuilds each node's replica repeatedly, so that none of the volume's original
// members remains. A node that rejoins has forgotten its promises and reads log entries from its
// earlier membership.
func TestRebuildEach(t *testing.T) {
	for _, roles := range [][]cluster.Role{{cluster.RoleData, cluster.RoleData}, nodetest.TwoAndWitness} {
		nodetest.Subtest(t, fmt.Sprint(len(roles)), func(t *testing.T) {
			rebuildEach(t, roles)
		})
	}
}

func rebuildEach(t *testing.T, roles []cluster.Role) {
	c := nodetest.NewWithVolume(t, nodetest.Options{Roles: roles})
	workload := c.Workload()
	c.AwaitOps(workload, 50)

	for range 2 {
		for i, n := range c.Nodes {
			if roles[i] == cluster.RoleWitness {
				continue
			}
			c.MustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: n.Name}})
			rebuilt(c, len(roles))
			c.AwaitInSync(len(roles))

			c.MustStop(n)
			c.Start(n)
			c.AwaitInSync(len(roles))
			c.AwaitOps(workload, 50)
		}
	}

	c.Verify(workload)
	c.ExpectEqualReplicas()
	if state, err := c.Nodes[0].API().State(c.Context()); err != nil || state.Volume("v").Changes < 4 {
		t.Errorf("the volume is %+v, %v, want at least 4 changes", state.Volume("v"), err)
	}
}

// corruptFiles changes one byte in each file under dir that starts with the given content, and
// returns the number of files changed.
func corruptFiles(t *testing.T, dir string, prefix []byte) (changed int) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}

		file, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		defer file.Close()

		head := make([]byte, len(prefix))
		if _, err := file.ReadAt(head, 0); err != nil || !bytes.Equal(head, prefix) {
			return nil
		}

		changed++
		_, err = file.WriteAt([]byte{prefix[7] ^ 1}, 7)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return changed
}

// TestMoveReverted starts moving a volume to a lost node, which can never finish, and then reverts
// the move while a client works. The lost node can then be removed without being contacted.
func TestMoveReverted(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		workload := c.Workload()
		c.AwaitOps(workload, 50)

		lost := c.NewNode("d")
		c.Join(lost, cluster.RoleData, "")
		c.MustStop(lost)

		place := func(nodes ...string) *cluster.Volume {
			t.Helper()
			spec := c.Spec()
			spec.Nodes = nodes
			c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})

			var v *cluster.Volume
			nodetest.Await(t, func() bool {
				state, err := c.Nodes[0].API().State(c.Context())
				if err != nil {
					return false
				}
				v = state.Volume("v")
				var names []string
				for _, m := range v.Members {
					names = append(names, state.NodeName(m))
				}
				return slices.Equal(names, nodes)
			}, func() string { return fmt.Sprintf("the volume is %+v, want it on %q", v, nodes) })
			return v
		}

		if v := place("a", "b", "d"); len(v.Former) != 1 {
			t.Fatalf("the volume is %+v, want one former member", v)
		}
		c.AwaitOps(workload, 50)

		place("a", "b", "c")
		rebuilt(c, 3)
		c.AwaitInSync(3)
		c.AwaitOps(workload, 50)

		place("a", "b", "d")
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: c.Spec()}})
		c.MustDo(cluster.Command{RemoveNode: &cluster.RemoveNode{Name: "d"}})
		gone(c, "d")
		rebuilt(c, 3)
		c.AwaitInSync(3)

		c.Verify(workload)
		c.ExpectEqualReplicas()
	})
}

// TestStandby puts the leader's node into standby. The node transfers leadership and does not
// regain it. A preferred node regains it only if failback is automatic.
func TestStandby(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const preferB = "    prefer: [b]\n    failback: {policy: auto, after: 1s}\n"
		c := nodetest.NewWithVolume(t, nodetest.Options{Extra: preferB})
		awaitLeader := func(name string) {
			t.Helper()
			nodetest.Await(t, func() bool {
				return c.Leader().Name == name
			}, func() string { return "node " + c.Leader().Name + " leads, want node " + name })
		}
		awaitLeader("b") // b is preferred
		workload := c.Workload()
		c.AwaitOps(workload, 100)

		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: "b", Standby: new(true)}})
		nodetest.Await(t, func() bool {
			return c.Leader().Name != "b"
		}, func() string { return "node b still leads in standby" })
		c.AwaitOps(workload, 100)

		var events []event.Event
		nodetest.Await(t, func() bool {
			var err error
			events, err = c.Nodes[0].API().Events(c.Context(), 0, false)
			return err == nil && slices.ContainsFunc(events, func(e event.Event) bool {
				return e.Kind == event.Move && strings.Contains(e.Text, "standby")
			})
		}, func() string { return fmt.Sprintf("the events are %+v, want a move because of standby", events) })
		c.AwaitFailover(c.Nodes[0], func(f api.Failover) bool {
			return f.Planned && f.Cause == "node b is in standby" && f.By != ""
		})

		c.MustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: true}})
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: "b", Standby: new(false)}})
		c.AwaitOps(workload, 500)
		if c.Leader().Name == "b" {
			t.Error("the volume failed back to node b during maintenance, want it to stay")
		}

		c.MustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{}})
		awaitLeader("b")
		c.Verify(workload)
	})
}

// TestSpread creates volumes, each of which starts on a different node.
func TestSpread(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		for i := range 5 {
			spec := c.SpecAt(fmt.Sprintf("v%d", i), fmt.Sprintf("%s.%d:2049", c.Network, 110+i))
			c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}})
		}

		led := map[string]int{}
		nodetest.Await(t, func() bool {
			status, err := c.Nodes[0].API().Status(c.Context(), false)
			if err != nil {
				return false
			}
			clear(led)
			for _, v := range status.Volumes {
				if v.Serving {
					led[v.Leader]++
				}
			}
			return led["a"]+led["b"]+led["c"] == 6
		}, func() string { return fmt.Sprintf("not all volumes are served: %v", led) })

		if led["a"] != 2 || led["b"] != 2 {
			t.Errorf("six volumes are led by %v, want two for each node", led)
		}
	})
}

// TestRenewal starts a node whose certificate is in the last third of its lifetime. The node must
// renew it automatically.
func TestRenewal(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		n := c.NewNode("old")
		const day = 24 * time.Hour
		options := join.Options{Data: n.Dir, Name: n.Name, Peer: n.Peer, Now: time.Now().Add(-70 * day)}
		if _, err := join.Init(n.Context(), options); err != nil {
			t.Fatal(err)
		}

		c.Start(n)
		nodetest.Await(t, func() bool {
			status, err := n.API().Status(c.Context(), true)
			return err == nil && len(status.Nodes) == 1 && time.Until(status.Nodes[0].Expires) > 80*day
		}, func() string { return "the certificate is not renewed" })

		id, err := identity.Load(identity.Dir(n.Dir))
		if err != nil {
			t.Fatal(err)
		}
		cert, err := identity.ParseCertificate(id.Certificate)
		if err != nil || time.Until(cert.NotAfter) < 80*day {
			t.Errorf("the saved certificate expires within 80 days (error: %v), want the renewed one", err)
		}
	})
}

// TestConfigure changes a volume while it is mounted.
func TestConfigure(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("4.1", "/data")
		c.MustWrite(client, "f", []byte("x"))

		spec := c.Spec()
		spec.Exports[0].Clients[0].Options = []string{"ro"}
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		nodetest.Await(t, func() bool { return c.Write(client, "f", []byte("y")) != nil }, func() string {
			return "the export is still writable"
		})

		spec = c.Spec()
		spec.Size = 1 << 20
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		nodetest.Await(t, func() bool { return c.Write(client, "f", []byte("y")) == nil }, func() string {
			return "the export is not writable"
		})
		nodetest.Await(t, func() bool { return c.Write(client, "big", make([]byte, 2<<20)) != nil }, func() string {
			return "there is no limit"
		})

		spec.Size = 0
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		nodetest.Await(t, func() bool {
			return c.Write(client, "big", make([]byte, 2<<20)) == nil
		}, func() string { return "the size limit is still in effect" })

		// Change the address.
		old := c.Addr
		c.Addr = c.Network + ".101:2049"
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: c.Spec()}})
		c.MustRead(c.Mount("4.1", "/data"), "f", []byte("y"))
		if conn, err := c.Clients.Start().Dial(c.Context(), "tcp", old, net.Dialer{Timeout: time.Second}); err == nil {
			conn.Close()
			t.Error("there is still a listener at the old address")
		}

		// Remove the volume.
		c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "v"}})
		for _, n := range c.Nodes {
			nodetest.Await(t, func() bool {
				status, err := n.API().Status(c.Context(), true)
				return err == nil && len(status.Volumes) == 0
			}, func() string { return "the volume is still there" })
		}

		invalid := cluster.Command{AddVolume: &cluster.AddVolume{Spec: config.VolumeSpec{Name: "x y"}}}
		if reason := c.MustRefuse(invalid); !strings.Contains(reason, "name") {
			t.Errorf("adding the volume \"x y\": got %q, want a refusal of its name", reason)
		}
	})
}

// TestWrongAddress gives a volume an address that no machine can have, and then the right address.
// No trace of the first address may remain.
func TestWrongAddress(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		problem := func() string {
			status, err := c.Nodes[0].API().Status(c.Context(), true)
			if err != nil || len(status.Volumes) != 1 {
				t.Fatalf("Status: got %d volumes, %v, want 1", len(status.Volumes), err)
			}
			return status.Volumes[0].Addresses[0].Problem
		}

		right := c.Spec()
		bad := right
		bad.Listen = "198.51.100.7:2049"
		bad.Address = config.Address{
			Kind: config.AddressIP,
			IP:   config.Prefix(netip.MustParsePrefix("198.51.100.7/24")),
		}
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: bad}})
		nodetest.Await(t, func() bool { return strings.Contains(problem(), "198.51.100.7") }, func() string {
			return "the wrong address is not reported"
		})

		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: right}})
		c.MustWrite(c.Mount("4.1", "/data"), "f", []byte("x"))

		// The wrong address must not be retried.
		end := time.Now().Add(1250 * time.Millisecond)
		for time.Now().Before(end) {
			if got := problem(); got != "" {
				t.Fatalf("problem with the right address: got %q, want none", got)
			}
			time.Sleep(10 * time.Millisecond)
		}
	})
}

// TestNodePort mounts at the nodes' own addresses. Each node forwards to the leader.
func TestNodePort(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Extra: "    node_port: 2050\n"})
		for i, n := range c.Nodes {
			addr := strings.Replace(n.Peer, ":7420", ":2050", 1)
			client, err := c.TryMount(c.Context(), nfsclient.Config{Address: addr, Export: "/data"})
			if err != nil {
				t.Fatalf("mount at node %s: %v", n.Name, err)
			}

			for round := range 2 {
				content := []byte(fmt.Sprintf("%d of %s", round, n.Name))
				c.MustWrite(client, "f", content)
				c.MustRead(c.Mount("4.1", "/data"), "f", content)
				c.Transfer(c.Nodes[(i+round)%3])
			}

			ctx, cancel := context.WithTimeout(c.Context(), nodetest.Timeout)
			if err := client.Close(ctx); err != nil {
				t.Error(err)
			}
			cancel()
		}
	})
}

// TestCertificates uses the API remotely with an administrator's certificate until the certificate
// is revoked.
func TestCertificates(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		key, err := identity.NewKey()
		if err != nil {
			t.Fatal(err)
		}
		request, err := identity.NewRequest(key, "me")
		if err != nil {
			t.Fatal(err)
		}

		var own api.CertificateResult
		nodetest.Await(t, func() bool {
			own, err = c.Nodes[1].API().CreateCertificate(c.Context(), api.CertificateRequest{
				Name:     "me",
				Lifetime: time.Hour,
				Request:  string(request),
			})
			return err == nil
		}, func() string { return fmt.Sprint(err) })

		creds, err := identity.NewCredentials([]byte(own.Certificate), key, []byte(own.CA))
		if err != nil {
			t.Fatal(err)
		}
		dialer := link.Dialer{Creds: creds}
		remote := peerapi.NewRemoteClient("a", "", func(ctx context.Context) (net.Conn, error) {
			return dialer.Dial(ctx, c.Nodes[0].Peer, 0, link.ProtoAPI)
		})
		defer remote.Close()

		if _, err := remote.StartMaintenance(c.Context(), api.MaintenanceRequest{Why: "test"}); err != nil {
			t.Fatal(err)
		}
		events, err := remote.Events(c.Context(), 0, false)
		byMe := func(e event.Event) bool { return strings.Contains(e.By, "me") }
		if err != nil || !slices.ContainsFunc(events, byMe) {
			t.Errorf("Events: got %+v, %v, want one by \"me\"", events, err)
		}

		// The administrator issues another certificate, which is revoked along with the first.
		issued, err := remote.CreateCertificate(c.Context(), api.CertificateRequest{
			Name:     "you",
			Lifetime: time.Hour,
			Request:  string(request),
		})
		if err != nil {
			t.Fatal(err)
		}
		all, err := remote.Certificates(c.Context())
		if err != nil || len(all) != 2 || all[1].Issuer != own.Serial {
			t.Errorf("Certificates: got %+v, %v, want two, the second issued by %v", all, err, own.Serial)
		}

		// The revocation closes the connection that requested it, possibly before the response
		// arrives.
		_, err = remote.Revoke(c.Context(), own.Serial, api.RevokeOptions{Why: "test"})
		disconnected := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
		if err != nil && !disconnected {
			t.Fatalf("Revoke: got %v, want success or a closed connection", err)
		}
		nodetest.Await(t, func() bool {
			_, err := remote.Status(c.Context(), true)
			return err != nil
		}, func() string { return "a revoked certificate is accepted" })
		if state, err := c.Nodes[0].API().State(c.Context()); err != nil || !state.IsRevoked(0, issued.Serial) {
			t.Errorf("a certificate was not revoked along with its issuer (error: %v)", err)
		}

		// A data node renews a node's certificate with the same key.
		witness, err := identity.Load(identity.Dir(c.Nodes[2].Dir))
		if err != nil {
			t.Fatal(err)
		}
		request, err = identity.NewRequest(witness.Key, witness.Name)
		if err != nil {
			t.Fatal(err)
		}

		nodeCreds, err := witness.Credentials()
		if err != nil {
			t.Fatal(err)
		}
		nodeDialer := link.Dialer{Creds: nodeCreds}
		asNode := peerapi.NewRemoteClient("a", "", func(ctx context.Context) (net.Conn, error) {
			return nodeDialer.Dial(ctx, c.Nodes[0].Peer, 0, link.ProtoAPI)
		})
		defer asNode.Close()

		renewed, err := peerapi.OpRenew.Call(c.Context(), asNode.Conn, string(request))
		if err != nil {
			t.Fatal(err)
		}
		block, _ := pem.Decode([]byte(renewed.Certificate))
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			t.Fatal(err)
		}
		peer, err := identity.PeerOfCertificate(cert)
		if err != nil || peer.Node != witness.Node || peer.Serial == nodeCreds.Self().Serial {
			t.Errorf("renewed for %+v, %v, want node %d with a new serial", peer, err, witness.Node)
		}
	})
}
