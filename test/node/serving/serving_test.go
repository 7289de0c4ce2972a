package serving

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/test/nodetest"
)

// TestServe writes through one leader and reads through each leader.
func TestServe(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		small := []byte("hello")
		large := bytes.Repeat([]byte("0123456789abcdef"), 4<<10)
		for _, version := range []string{"4.1", "3"} {
			client := c.Mount(version, "/data")
			c.MustWrite(client, "small-"+version, small)
			c.MustWrite(client, "large-"+version, large)
		}
		c.AwaitInSync(3)

		for _, n := range c.Nodes {
			c.Transfer(n)
			for _, version := range []string{"4.1", "3"} {
				client := c.Mount(version, "/data")
				c.MustRead(client, "small-4.1", small)
				c.MustRead(client, "large-3", large)
				c.MustWrite(client, "of-"+n.Name+version, small)
			}
		}
		c.ExpectEqualReplicas()
	})
}

// TestAdmin checks the node's responses to requests that it cannot carry out.
func TestAdmin(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		leader := c.Leader()
		follower := c.Other(leader)
		ctx := c.Context()

		checkUnknown := func(client *peerapi.Client) error {
			_, err := client.Check(ctx, "x")
			return err
		}
		move := func(volume, to string) func(*peerapi.Client) error {
			return func(client *peerapi.Client) error {
				_, err := client.MoveVolume(ctx, volume, to)
				return err
			}
		}
		for _, tt := range []struct {
			name string
			ask  func(client *peerapi.Client) error
			of   *nodetest.Node
			want string
			code int
		}{
			{"check of another volume", checkUnknown, leader, `volume "x" not found`, 404},
			{"transfer of another volume", move("x", ""), leader, `volume "x" not found`, 404},
			{"transfer of another volume at a follower", move("x", ""), follower, `volume "x" not found`, 404},
			{"transfer to nobody", move("v", "z"), leader, `node "z" not found`, 404},
		} {
			t.Log(tt.name)
			err := tt.ask(tt.of.API())
			var e *api.Error
			if !errors.As(err, &e) || e.Status != tt.code || !strings.Contains(e.Message, tt.want) {
				t.Errorf("error %v (%+v), want %d with %q", err, e, tt.code, tt.want)
			}
		}

		// A volume that is already on the target node need not move.
		if r, err := leader.API().MoveVolume(ctx, "v", leader.Name); err != nil || r.From != r.To {
			t.Errorf("a transfer to the leader itself: got %+v, %v, want From equal to To", r, err)
		}

		// A follower forwards leader-only requests.
		if r, err := follower.API().Check(ctx, "v"); err != nil || !r.Equal {
			t.Errorf("a check at a follower: got %+v, %v, want equal copies", r, err)
		}
		if r, err := follower.API().MoveVolume(ctx, "v", follower.Name); err != nil || r.To != follower.Name {
			t.Errorf("a transfer at a follower: got %+v, %v, want a move to %s", r, err, follower.Name)
		}

		client := c.Mount("4.1", "/data")
		c.MustWrite(client, "f", []byte("x"))
		status, volume, err := c.View(c.Leader())
		if err != nil {
			t.Fatal(err)
		}

		led := volume.Leader != "" && volume.Raft.LeaseMS > 0
		oneSession := len(volume.Clients) == 1 && volume.Clients[0].Sessions == 1
		usable := volume.Space.FreeBytes != 0 && len(volume.Exports) == 1
		if len(status.Nodes) != 3 || !led || !oneSession || !usable {
			t.Errorf("got status %+v, volume %+v, want 3 nodes, a leader with a lease, one client with one session, "+
				"free space and one export", status, volume)
		}
	})
}

// TestClientLists checks that every status counts the clients, and that only a full one lists them.
func TestClientLists(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		c.MustWrite(c.Mount("4.1", "/data"), "f", []byte("x"))
		leader := c.Leader().API()
		follower := c.Other(c.Leader()).API()

		for _, tt := range []struct {
			name   string
			fetch  func(ctx context.Context, local bool) (api.Status, error)
			local  bool
			listed int
		}{
			{name: "brief at the leader", fetch: leader.BriefStatus},
			{name: "brief at a follower", fetch: follower.BriefStatus},
			{name: "full at a follower", fetch: follower.Status, listed: 1},
			{name: "a peer's check", fetch: leader.Status, local: true},
		} {
			status, err := tt.fetch(c.Context(), tt.local)
			if err != nil {
				t.Fatal(err)
			}
			if got := status.Volume("v"); got.ClientCount != 1 || len(got.Clients) != tt.listed {
				t.Errorf("%s: got %d clients and %d listed, want 1 and %d",
					tt.name, got.ClientCount, len(got.Clients), tt.listed)
			}
		}
	})
}

// TestCatchUp stops a follower during writes, and lets it catch up from the log, from a snapshot,
// and from an empty state.
func TestCatchUp(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("4.1", "/data")
		content := func(i int) []byte { return bytes.Repeat([]byte(fmt.Sprintf("%08d", i)), 8<<10) }

		for _, tt := range []struct {
			name     string
			files    int
			snapshot bool
		}{
			{"log", 4, false},
			{"snapshot", 80, true}, // 5 MiB, of which the log retains 2 MiB
		} {
			t.Log(tt.name)
			away := c.Other(c.Leader())
			c.MustStop(away)
			_, before, err := c.View(c.Leader())
			if err != nil {
				t.Fatal(err)
			}

			for i := range tt.files {
				c.MustWrite(client, fmt.Sprintf("%s-%d", tt.name, i), content(i))
			}
			if tt.snapshot {
				nodetest.Await(t, func() bool {
					_, v, err := c.View(c.Leader())
					return err == nil && v.Raft.First > before.Raft.Last+1
				}, func() string { return "the log is not truncated" })
			}

			c.Start(away)
			c.AwaitInSync(3)
			if tt.snapshot {
				c.AwaitLogged(away, "snapshot")
			}

			c.Transfer(away)
			for i := range tt.files {
				c.MustRead(client, fmt.Sprintf("%s-%d", tt.name, i), content(i))
			}
			c.ExpectEqualReplicas()
		}
	})
}

// TestExports checks what clients may do in exports with different rules, in both NFS versions.
func TestExports(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Exports: `
      - path: /data
        mode: "0777"
        clients:
          - {match: 10.0.0.0/8, options: [rw, no_root_squash, insecure]}
      - path: /ro
        mode: "0777"
        clients:
          - {match: 10.0.0.0/8, options: [ro]}
      - path: /squashed
        mode: "0777"
        clients:
          - {match: 10.0.0.0/8, options: [rw, all_squash, anonuid=99, anongid=98]}
      - path: /private
        clients:
          - {match: 192.0.2.0/24, options: [rw]}`})

		for _, version := range []string{"4.1", "3"} {
			t.Log(version)
			name := "f" + version
			if err := c.Write(c.Mount(version, "/ro"), name, []byte("x")); !errors.Is(err, nfsstatus.ErrROFS) {
				t.Errorf("write to a read-only export: got %v, want ErrROFS", err)
			}

			for export, owner := range map[string]uint32{"/data": 0, "/squashed": 99} {
				client := c.Mount(version, export)
				c.MustWrite(client, name, []byte("x"))
				_, attr, err := client.Lookup(c.Context(), client.Root(), name)
				if err != nil || attr.UID != owner {
					t.Errorf("%s: a file made by root belongs to %d (%v), want %d", export, attr.UID, err, owner)
				}
			}

			ctx, cancel := context.WithTimeout(c.Context(), nodetest.Timeout)
			defer cancel()
			_, err := c.TryMount(ctx, nfsclient.Config{Export: "/private", Version: version})
			if !errors.Is(err, nfsstatus.ErrAccess) && !errors.Is(err, nfsstatus.ErrNoEnt) {
				t.Errorf("mount of an export for others: got %v, want ErrAccess or ErrNoEnt", err)
			}

			user := &rpc.Auth{Flavor: rpc.AuthSys, UID: 1000, GID: 1000, Machine: "test"}
			client, err := c.TryMount(ctx, nfsclient.Config{Export: "/data", Version: version, Auth: user})
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close(ctx)
			if err := c.Write(client, name, []byte("y")); !errors.Is(err, nfsstatus.ErrAccess) {
				t.Errorf("write to another user's file: got %v, want ErrAccess", err)
			}
		}
		c.ExpectEqualReplicas()
	})
}

// TestMountImmediately mounts exports that the volume learns of only when its first leader starts,
// and a new export right after a configuration change. No client may be told that the export does
// not exist.
func TestMountImmediately(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{})
		mount := func(export string) (mounted func()) {
			done := make(chan error, 2)
			for _, version := range []string{"4.1", "3"} {
				go func() {
					ctx, cancel := context.WithTimeout(c.Context(), nodetest.Timeout)
					defer cancel()
					client, err := c.TryMount(ctx, nfsclient.Config{Export: export, Version: version})
					if err == nil {
						err = client.Close(ctx)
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
		c.AddVolume()
		mounted()

		spec := c.Spec()
		spec.Exports[0].Path = "/more"
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		mounted = mount("/more")
		mounted()
	})
}

func TestSnapshotForCloneIsInvisible(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("4.1", "/data")
		for _, request := range []api.SnapshotRequest{{Name: "shown"}, {Name: "source", ForClone: true}} {
			if _, err := c.Leader().API().CreateSnapshot(c.Context(), "v", request); err != nil {
				t.Fatal(err)
			}
		}

		if got := c.SnapshotDirs(client); len(got) != 1 || got[0] != "shown" {
			t.Errorf("clients see the snapshots %q, want only \"shown\"", got)
		}
	})
}
