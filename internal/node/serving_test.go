package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
)

// TestServe writes through one leader and reads through each leader.
func TestServe(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	small, large := []byte("hello"), bytes.Repeat([]byte("0123456789abcdef"), 4<<10)
	for _, version := range []string{"4.1", "3"} {
		cl := c.mount(version, "/data")
		c.mustWrite(cl, "small-"+version, small)
		c.mustWrite(cl, "large-"+version, large)
	}
	c.inSync(3)
	for _, n := range c.nodes {
		c.transfer(n)
		for _, version := range []string{"4.1", "3"} {
			cl := c.mount(version, "/data")
			c.mustRead(cl, "small-4.1", small)
			c.mustRead(cl, "large-3", large)
			c.mustWrite(cl, "of-"+n.name+version, small)
		}
	}
	c.equal()
}

// TestAdmin checks the node's responses to requests that it cannot carry out.
func TestAdmin(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	leader := c.leader()
	follower := c.other(leader)
	ctx := c.context()
	for _, tt := range []struct {
		name string
		ask  func(cl *peerapi.Client) error
		of   *testNode
		want string
		code int
	}{
		{"check of another volume", func(cl *peerapi.Client) error { _, err := cl.Check(ctx, "x"); return err }, leader, `volume "x" not found`, 404},
		{"transfer of another volume", func(cl *peerapi.Client) error { _, err := cl.MoveVolume(ctx, "x", ""); return err }, leader, `volume "x" not found`, 404},
		{"transfer of another volume at a follower", func(cl *peerapi.Client) error { _, err := cl.MoveVolume(ctx, "x", ""); return err }, follower, `volume "x" not found`, 404},
		{"transfer to nobody", func(cl *peerapi.Client) error { _, err := cl.MoveVolume(ctx, "v", "z"); return err }, leader, `node "z" not found`, 404},
	} {
		t.Run(tt.name, func(t *testing.T) {
			err := tt.ask(peerapi.NewClient(tt.of.dir))
			var e *api.Error
			if !errors.As(err, &e) || e.Status != tt.code || !strings.Contains(e.Message, tt.want) {
				t.Errorf("error %v (%+v), want %d with %q", err, e, tt.code, tt.want)
			}
		})
	}
	// A volume that is already on the target node need not move.
	if r, err := leader.api().MoveVolume(ctx, "v", leader.name); err != nil || r.From != r.To {
		t.Errorf("a transfer to the leader itself: %+v, %v", r, err)
	}
	// A follower forwards leader-only requests.
	if r, err := follower.api().Check(ctx, "v"); err != nil || !r.Equal {
		t.Errorf("check at a follower: %+v, %v", r, err)
	}
	if r, err := follower.api().MoveVolume(ctx, "v", follower.name); err != nil || r.To != follower.name {
		t.Errorf("transfer at a follower: %+v, %v", r, err)
	}
	cl := c.mount("4.1", "/data")
	c.mustWrite(cl, "f", []byte("x"))
	s, v, err := c.view(c.leader())
	if err != nil {
		t.Fatal(err)
	}
	if len(s.Nodes) != 3 || v.Leader == "" || len(v.Clients) != 1 || v.Clients[0].Sessions != 1 || v.Space.FreeBytes == 0 || v.LeaseMS <= 0 || len(v.Exports) != 1 || s.RSSBytes == 0 {
		t.Errorf("status %+v, volume %+v", s, v)
	}
}

// TestGracefulStop stops the leader while clients write. They see a pause of milliseconds and no
// error.
func TestGracefulStop(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	w := c.workload()
	c.busy(w, 200)
	const limit, tries = 200 * time.Millisecond, 4
	best := time.Hour
	for range tries {
		c.inSync(3)
		leader := c.leader()
		from := time.Now()
		c.mustStop(leader)
		c.leader()
		c.busy(w, 100)
		gap := w.Gap(from.Add(-100*time.Millisecond), time.Now())
		best = min(best, gap)
		t.Logf("node %s handed over: the client waited %v", leader.name, gap)
		c.start(leader)
		if best <= limit {
			break // a busy machine needs more attempts
		}
	}
	if best > limit {
		t.Errorf("the client waited %v at best when the leader was stopped, limit %v", best, limit)
	}
	c.verify(w)
	c.equal()
}

// TestCatchUp stops a follower during writes, and lets it catch up from the log, from a snapshot,
// and from an empty state.
func TestCatchUp(t *testing.T) {
	long(t)
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	cl := c.mount("4.1", "/data")
	content := func(i int) []byte { return bytes.Repeat([]byte(fmt.Sprintf("%08d", i)), 8<<10) }
	for _, tt := range []struct {
		name     string
		files    int
		snapshot bool
	}{
		{"log", 4, false},
		{"snapshot", 80, true}, // 5 MiB, of which the log retains 2 MiB
	} {
		t.Run(tt.name, func(t *testing.T) {
			away := c.other(c.leader())
			c.mustStop(away)
			_, before, err := c.view(c.leader())
			if err != nil {
				t.Fatal(err)
			}
			for i := range tt.files {
				c.mustWrite(cl, fmt.Sprintf("%s-%d", tt.name, i), content(i))
			}
			if tt.snapshot {
				await(t, testTimeout, func() bool {
					_, v, err := c.view(c.leader())
					return err == nil && v.First > before.Last+1
				}, func() string { return "the log does not go" })
			}
			c.start(away)
			c.inSync(3)
			if tt.snapshot {
				c.logged(away, "snapshot")
			}
			c.transfer(away)
			for i := range tt.files {
				c.mustRead(cl, fmt.Sprintf("%s-%d", tt.name, i), content(i))
			}
			c.equal()
		})
	}
}

// TestExports checks what clients may do in exports with different rules, in both NFS versions.
func TestExports(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{exports: `
      - path: /data
        mode: "0777"
        clients:
          - {match: 127.0.0.0/8, options: [rw, no_root_squash, insecure]}
      - path: /ro
        mode: "0777"
        clients:
          - {match: 127.0.0.0/8, options: [ro]}
      - path: /squashed
        mode: "0777"
        clients:
          - {match: 127.0.0.0/8, options: [rw, all_squash, anonuid=99, anongid=98]}
      - path: /private
        clients:
          - {match: 10.0.0.0/8, options: [rw]}`}).startAll()
	for _, version := range []string{"4.1", "3"} {
		t.Run(version, func(t *testing.T) {
			name := "f" + version
			if err := c.write(c.mount(version, "/ro"), name, []byte("x")); !errors.Is(err, nfsclient.ErrROFS) {
				t.Errorf("write to a read-only export: %v", err)
			}
			for export, owner := range map[string]uint32{"/data": 0, "/squashed": 99} {
				cl := c.mount(version, export)
				c.mustWrite(cl, name, []byte("x"))
				_, a, err := cl.Lookup(c.context(), cl.Root(), name)
				if err != nil || a.UID != owner {
					t.Errorf("%s: a file made by root belongs to %d (%v), want %d", export, a.UID, err, owner)
				}
			}
			ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
			defer cancel()
			_, err := nfsclient.Mount(ctx, nfsclient.Config{Address: c.addr, Export: "/private", Version: version})
			if !errors.Is(err, nfsclient.ErrAccess) && !errors.Is(err, nfsclient.ErrNoEnt) {
				t.Errorf("mount of an export for others: %v", err)
			}
			user := &rpc.Auth{Flavor: rpc.AuthSys, UID: 1000, GID: 1000, Machine: "test"}
			cl, err := nfsclient.Mount(ctx, nfsclient.Config{Address: c.addr, Export: "/data", Version: version, Auth: user})
			if err != nil {
				t.Fatal(err)
			}
			defer cl.Close(ctx)
			if err := c.write(cl, name, []byte("y")); !errors.Is(err, nfsclient.ErrAccess) {
				t.Errorf("write to another's file: %v", err)
			}
		})
	}
	c.equal()
}

// TestMountImmediately mounts exports that the volume learns of only when its first leader starts,
// and a new export right after a configuration change. No client may be told that the export does
// not exist.
func TestMountImmediately(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{})
	mount := func(export string) (mounted func()) {
		done := make(chan error, 2)
		for _, version := range []string{"4.1", "3"} {
			go func() {
				ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
				defer cancel()
				cl, err := nfsclient.Mount(ctx, nfsclient.Config{Address: c.addr, Export: export, Version: version})
				if err == nil {
					err = cl.Close(ctx)
				}
				done <- err
			}()
		}
		return func() {
			t.Helper()
			for range cap(done) {
				if err := <-done; err != nil {
					t.Errorf("mount of %s: %v", export, err)
				}
			}
		}
	}
	mounted := mount("/data")
	c.startAll()
	mounted()
	spec := c.spec()
	spec.Exports[0].Path = "/more"
	c.mustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
	mount("/more")()
}
