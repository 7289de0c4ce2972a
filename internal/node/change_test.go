package node_test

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

var twoAndWitness = []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleWitness}

// TestTwoAndWitness kills each of two data nodes and a witness in turn, with catch-up in between.
// The other nodes must continue.
func TestTwoAndWitness(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: twoAndWitness}).startAll()
		w := c.Workload()
		c.Busy(w, 200)
		for _, i := range []int{0, 1, 2, 1, 0} {
			lost := c.Nodes[i]
			c.InSync(3)
			c.Kill(lost)
			c.Busy(w, 100)
			if lost.Name != "c" {
				nodetest.Await(t, func() bool {
					leader := c.Leader()
					_, v, err := c.View(leader)
					return err == nil && v.OneCopy && v.Safety == api.SafetyNone && slices.ContainsFunc(c.Alerts(leader, "node-silent"), func(a api.Alert) bool { return strings.Contains(a.Text, "on only one disk") })
				}, func() string { return "status does not say that the newest data has one copy" })
			}
			c.Start(lost)
			nodetest.Await(t, func() bool {
				_, v, err := c.View(c.Leader())
				return err == nil && !v.OneCopy && v.Safety == api.SafetyFull
			}, func() string { return "status does not say that all is well again" })
		}
		c.Verify(w)
		c.Equal()
	})
}

// TestGrow takes a volume from one node to two with a witness, to three, and back to two, while a
// client writes.
func TestGrow(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
		w := c.Workload()
		members := func(want ...string) {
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
			}, func() string { _, v, err := c.View(c.Leader()); return fmt.Sprintf("%v: %+v", err, v.Replicas) })
			c.Busy(w, 100)
		}
		members("a")
		c.Join(c.NewNode("b"), cluster.RoleData, "")
		members("a", "b")
		c.Join(c.NewNode("c"), cluster.RoleWitness, "")
		members("a", "b", "c")
		c.Join(c.NewNode("d"), cluster.RoleData, "")
		members("a", "b", "d")
		// Remove the leader's node. It transfers leadership first.
		leader := c.Leader()
		c.MustDo(cluster.Command{RemoveNode: &cluster.RemoveNode{Name: leader.Name}})
		rest := slices.DeleteFunc([]string{"a", "b", "c", "d"}, func(n string) bool { return n == leader.Name })
		nodetest.Await(t, func() bool {
			_, _, err := c.View(leader) // the node no longer has the volume
			return err != nil || c.Leader() != leader
		}, func() string { return "the removed node leads on" })
		c.MustStop(leader)
		c.Forget(leader)
		members(rest...)
		c.Verify(w)
		s, err := c.Nodes[0].API().State(c.Context())
		if err != nil || s.NodeNamed(leader.Name) != nil {
			t.Errorf("the node is still a member: %v", err)
		}
	})
}

// TestRebuildCopy checks a replica in which one byte of a file is corrupted, and rebuilds it and
// the leader's replica.
func TestRebuildCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		cl := c.Mount("4.1", "/data")
		content := bytes.Repeat([]byte("a string that a client wrote. "), 8<<10)
		c.MustWrite(cl, "f", content)
		damaged := c.Other(c.Leader())
		c.MustStop(damaged)
		if n := corruptFiles(t, filepath.Join(damaged.Dir, datadir.Volumes), content[:64]); n != 1 {
			t.Fatalf("%d files hold the client's data", n)
		}
		c.Start(damaged)
		c.InSync(3)
		check := func() api.CheckResult {
			t.Helper()
			r, err := c.Leader().API().Check(c.Context(), "v")
			if err != nil {
				t.Fatal(err)
			}
			return r
		}
		if r := check(); !r.Equal || !slices.ContainsFunc(r.Replicas, func(d api.ReplicaDigest) bool { return d.Node == damaged.Name && d.RepairedBytes == 4096 }) {
			t.Fatalf("check has not repaired the block: %+v", r)
		}
		w := c.Workload()
		c.Busy(w, 100)
		for _, n := range []*nodetest.Node{damaged, c.Leader()} {
			c.MustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: n.Name}})
			c.Logged(n, "this node no longer holds the volume")
			c.InSync(3)
			c.Busy(w, 100)
		}
		c.Verify(w)
		c.Equal()
		c.MustRead(cl, "f", content)
	})
}

// TestRebuildEach rebuilds each node's replica repeatedly, so that none of the volume's original
// members remains. A node that rejoins has forgotten its promises and reads log entries from its
// earlier membership.
func TestRebuildEach(t *testing.T) {
	for _, roles := range [][]cluster.Role{{cluster.RoleData, cluster.RoleData}, twoAndWitness} {
		nodetest.Subtest(t, fmt.Sprint(len(roles)), func(t *testing.T) {
			rebuildEach(t, roles)
		})
	}
}

func rebuildEach(t *testing.T, roles []cluster.Role) {
	c := newCluster(t, nodetest.Options{Roles: roles}).startAll()
	w := c.Workload()
	c.Busy(w, 50)
	for range 2 {
		for i, n := range c.Nodes {
			if roles[i] == cluster.RoleWitness {
				continue
			}
			c.MustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: n.Name}})
			c.rebuilt(len(roles))
			c.InSync(len(roles))
			c.MustStop(n)
			c.Start(n)
			c.InSync(len(roles))
			c.Busy(w, 50)
		}
	}
	c.Verify(w)
	c.Equal()
	if s, err := c.Nodes[0].API().State(c.Context()); err != nil || s.Volume("v").Changes < 4 {
		t.Errorf("the volume is %+v (%v)", s.Volume("v"), err)
	}
}

// corruptFiles changes one byte in each file under dir that starts with the given content, and
// returns the number of files changed.
func corruptFiles(t *testing.T, dir string, begins []byte) (changed int) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		head := make([]byte, len(begins))
		if _, err := f.ReadAt(head, 0); err != nil || !bytes.Equal(head, begins) {
			return nil
		}
		changed++
		_, err = f.WriteAt([]byte{begins[7] ^ 1}, 7)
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
		c := newCluster(t, nodetest.Options{}).startAll()
		w := c.Workload()
		c.Busy(w, 50)
		d := c.NewNode("d")
		c.Join(d, cluster.RoleData, "")
		c.MustStop(d)
		place := func(nodes ...string) *cluster.Volume {
			t.Helper()
			spec := c.Spec()
			spec.Nodes = nodes
			c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
			var v *cluster.Volume
			nodetest.Await(t, func() bool {
				s, err := c.Nodes[0].API().State(c.Context())
				if err != nil {
					return false
				}
				v = s.Volume("v")
				var names []string
				for _, m := range v.Members {
					names = append(names, s.NodeName(m))
				}
				return slices.Equal(names, nodes)
			}, func() string { return fmt.Sprintf("the volume is %+v", v) })
			return v
		}
		if v := place("a", "b", "d"); len(v.Former) != 1 {
			t.Fatalf("the volume is %+v", v)
		}
		c.Busy(w, 50)
		place("a", "b", "c")
		c.rebuilt(3)
		c.InSync(3)
		c.Busy(w, 50)
		place("a", "b", "d")
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: c.Spec()}})
		c.MustDo(cluster.Command{RemoveNode: &cluster.RemoveNode{Name: "d"}})
		c.gone("d")
		c.rebuilt(3)
		c.InSync(3)
		c.Verify(w)
		c.Equal()
	})
}

// TestStandby puts the leader's node into standby. The node transfers leadership and does not
// regain it. A preferred node regains it only if failback is automatic.
func TestStandby(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Extra: "    prefer: [b]\n    failback: {policy: auto, after: 1s}\n"}).startAll()
		led := func(name string) {
			t.Helper()
			nodetest.Await(t, func() bool { return c.Leader().Name == name }, func() string { return "node " + c.Leader().Name + " leads" })
		}
		led("b") // b is preferred
		w := c.Workload()
		c.Busy(w, 100)
		on, off := true, false
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: "b", Standby: &on}})
		nodetest.Await(t, func() bool { return c.Leader().Name != "b" }, func() string { return "node b leads on" })
		c.Busy(w, 100)
		var e []event.Event
		nodetest.Await(t, func() bool {
			var err error
			e, err = c.Nodes[0].API().Events(c.Context(), 0, false)
			return err == nil && slices.ContainsFunc(e, func(e event.Event) bool {
				return e.Kind == event.Move && strings.Contains(e.Text, "standby")
			})
		}, func() string { return fmt.Sprintf("events %+v", e) })
		c.reported(c.Nodes[0], func(f api.Failover) bool { return f.Planned && f.Cause == "node b is in standby" && f.By != "" })
		c.MustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: true}})
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: "b", Standby: &off}})
		c.Busy(w, 500)
		if c.Leader().Name == "b" {
			t.Error("the volume failed back in maintenance")
		}
		c.MustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{}})
		led("b")
		c.Verify(w)
	})
}

// TestSpread creates volumes, each of which starts on a different node.
func TestSpread(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		for i := range 5 {
			spec := c.SpecAt(fmt.Sprintf("v%d", i), fmt.Sprintf("%s.%d:2049", c.Network, 110+i))
			c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}})
		}
		led := map[string]int{}
		nodetest.Await(t, func() bool {
			s, err := c.Nodes[0].API().Status(c.Context(), false)
			if err != nil {
				return false
			}
			clear(led)
			for _, v := range s.Volumes {
				if v.Serving {
					led[v.Leader]++
				}
			}
			return led["a"]+led["b"]+led["c"] == 6
		}, func() string { return fmt.Sprintf("not all volumes are served: %v", led) })
		if led["a"] != 2 || led["b"] != 2 {
			t.Errorf("six volumes are led by %v", led)
		}
	})
}

// TestRenewal starts a node whose certificate is in the last third of its lifetime. The node must
// renew it automatically.
func TestRenewal(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		n := c.NewNode("old")
		if _, err := join.Init(n.Context(), join.Options{Data: n.Dir, Name: n.Name, Peer: n.Peer, Now: time.Now().Add(-70 * 24 * time.Hour)}); err != nil {
			t.Fatal(err)
		}
		c.Start(n)
		nodetest.Await(t, func() bool {
			s, err := n.API().Status(c.Context(), true)
			return err == nil && len(s.Nodes) == 1 && time.Until(s.Nodes[0].Expires) > 80*24*time.Hour
		}, func() string { return "the certificate is not renewed" })
		id, err := identity.Load(identity.Dir(n.Dir))
		if err != nil {
			t.Fatal(err)
		}
		if cert, err := identity.ParseCertificate(id.Certificate); err != nil || time.Until(cert.NotAfter) < 80*24*time.Hour {
			t.Errorf("the new certificate is not written down: %v", err)
		}
	})
}

// TestConfigure changes a volume while it is mounted.
func TestConfigure(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		cl := c.Mount("4.1", "/data")
		c.MustWrite(cl, "f", []byte("x"))
		spec := c.Spec()
		spec.Exports[0].Clients[0].Options = []string{"ro"}
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		nodetest.Await(t, func() bool { return c.Write(cl, "f", []byte("y")) != nil }, func() string { return "the export is still writable" })
		spec = c.Spec()
		spec.Size = 1 << 20
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		nodetest.Await(t, func() bool { return c.Write(cl, "f", []byte("y")) == nil }, func() string { return "the export is not writable" })
		nodetest.Await(t, func() bool { return c.Write(cl, "big", make([]byte, 2<<20)) != nil }, func() string { return "there is no limit" })
		spec.Size = 0
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		nodetest.Await(t, func() bool { return c.Write(cl, "big", make([]byte, 2<<20)) == nil }, func() string { return "there is a limit still" })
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
				s, err := n.API().Status(c.Context(), true)
				return err == nil && len(s.Volumes) == 0
			}, func() string { return "the volume is still there" })
		}
		if msg := mustRefuse(c, cluster.Command{AddVolume: &cluster.AddVolume{Spec: config.VolumeSpec{Name: "x y"}}}); !strings.Contains(msg, "name") {
			t.Errorf("a wrong volume: %s", msg)
		}
	})
}

// TestWrongAddress gives a volume an address that no machine can have, and then the right address.
// No trace of the first address may remain.
func TestWrongAddress(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
		problem := func() string {
			s, err := c.Nodes[0].API().Status(c.Context(), true)
			if err != nil || len(s.Volumes) != 1 {
				t.Fatalf("status: %v", err)
			}
			return s.Volumes[0].Addresses[0].Problem
		}
		right := c.Spec()
		bad := right
		bad.Listen, bad.Address = "198.51.100.7:2049", config.Address{Kind: config.AddressIP, IP: config.Prefix(netip.MustParsePrefix("198.51.100.7/24"))}
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: bad}})
		nodetest.Await(t, func() bool { return strings.Contains(problem(), "198.51.100.7") }, func() string { return "the wrong address is not reported" })
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: right}})
		c.MustWrite(c.Mount("4.1", "/data"), "f", []byte("x"))
		// The wrong address must not be retried.
		for end := time.Now().Add(time.Second * 5 / 4); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
			if p := problem(); p != "" {
				t.Fatalf("the former address is a problem still: %s", p)
			}
		}
	})
}

// mustRefuse executes a command that must be refused and returns the reason.
func mustRefuse(c *testCluster, cmd cluster.Command) string {
	c.T.Helper()
	_, err := c.Nodes[0].API().Do(c.Context(), cmd)
	if err == nil {
		c.T.Error("a wrong command took effect")
		return ""
	}
	return err.Error()
}

// TestNodePort mounts at the nodes' own addresses. Each node forwards to the leader.
func TestNodePort(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Extra: "    node_port: 2050\n"}).startAll()
		for i, n := range c.Nodes {
			addr := strings.Replace(n.Peer, ":7420", ":2050", 1)
			cl, err := c.TryMount(c.Context(), nfsclient.Config{Address: addr, Export: "/data"})
			if err != nil {
				t.Fatalf("mount at node %s: %v", n.Name, err)
			}
			for round := range 2 {
				content := []byte(fmt.Sprintf("%d of %s", round, n.Name))
				c.MustWrite(cl, "f", content)
				c.MustRead(c.Mount("4.1", "/data"), "f", content)
				c.Transfer(c.Nodes[(i+round)%3])
			}
			ctx, cancel := context.WithTimeout(c.Context(), nodetest.Timeout)
			if err := cl.Close(ctx); err != nil {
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
		c := newCluster(t, nodetest.Options{Roles: twoAndWitness})
		key, err := identity.NewKey()
		if err != nil {
			t.Fatal(err)
		}
		request, err := identity.NewRequest(key, "me")
		if err != nil {
			t.Fatal(err)
		}
		var r api.CertificateResult
		nodetest.Await(t, func() bool {
			r, err = c.Nodes[1].API().CreateCertificate(c.Context(), api.CertificateRequest{Name: "me", Lifetime: time.Hour, Request: string(request)})
			return err == nil
		}, func() string { return fmt.Sprint(err) })
		creds, err := identity.NewCredentials([]byte(r.Certificate), key, []byte(r.CA))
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
		if err != nil || !slices.ContainsFunc(events, func(e event.Event) bool { return strings.Contains(e.By, "me") }) {
			t.Errorf("events %+v, %v", events, err)
		}
		// The administrator issues another certificate, which is revoked along with the first.
		issued, err := remote.CreateCertificate(c.Context(), api.CertificateRequest{Name: "you", Lifetime: time.Hour, Request: string(request)})
		if err != nil {
			t.Fatal(err)
		}
		if all, err := remote.Certificates(c.Context()); err != nil || len(all) != 2 || all[1].Issuer != r.Serial {
			t.Errorf("certificates %+v, %v", all, err)
		}
		// The revocation closes the connection that requested it, possibly before the response
		// arrives.
		if _, err := remote.Revoke(c.Context(), r.Serial, api.RevokeOptions{Why: "test"}); err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) {
			t.Fatal(err)
		}
		nodetest.Await(t, func() bool {
			_, err := remote.Status(c.Context(), true)
			return err != nil
		}, func() string { return "a revoked certificate is accepted" })
		if s, err := c.Nodes[0].API().State(c.Context()); err != nil || !s.IsRevoked(0, issued.Serial) {
			t.Errorf("what was issued with it is accepted still: %v", err)
		}
		// A data node renews a node's certificate with the same key.
		n, err := identity.Load(identity.Dir(c.Nodes[2].Dir))
		if err != nil {
			t.Fatal(err)
		}
		request, err = identity.NewRequest(n.Key, n.Name)
		if err != nil {
			t.Fatal(err)
		}
		nodeCreds, err := n.Credentials()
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
		if p, err := identity.PeerOfCertificate(cert); err != nil || p.Node != n.Node || p.Serial == nodeCreds.Self().Serial {
			t.Errorf("renewed for %+v, %v", p, err)
		}
	})
}
