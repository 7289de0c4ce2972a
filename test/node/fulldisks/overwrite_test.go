//go:build integration

package fulldisks

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// openFile opens an existing file for writing.
func openFile(c *nodetest.Cluster, client nfsclient.Client, name string) nfsclient.File {
	c.T.Helper()
	file, err := client.Open(c.Context(), client.Root(), name, nfsclient.OpenOptions{Write: true})
	c.Must(err)
	return file
}

func takeSnapshot(c *nodetest.Cluster, name string) {
	c.T.Helper()
	_, err := c.Leader().API().CreateSnapshot(c.Context(), "v", api.SnapshotRequest{Name: name})
	c.Must(err)
}

// overwriteAside starts to overwrite a file from its beginning.
func overwriteAside(c *nodetest.Cluster, client nfsclient.Client, name string, data []byte) <-chan error {
	file := openFile(c, client, name)
	done := make(chan error, 1)
	go func() { done <- errors.Join(file.Write(c.Context(), data, 0), file.Close(c.Context())) }()
	return done
}

func saysWritesWait(alert api.Alert) bool {
	return strings.Contains(alert.Text, "writes are waiting for space")
}

// awaitWaitingWrites waits for the alert that says so, and returns it.
func awaitWaitingWrites(c *nodetest.Cluster) api.Alert {
	c.T.Helper()
	status := c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool {
		return slices.ContainsFunc(s.Alerts, saysWritesWait)
	})
	return status.Alerts[slices.IndexFunc(status.Alerts, saysWritesWait)]
}

// TestOverwriteWaits overwrites more of a snapshot's data than the reserve holds. The write waits
// without filling the log, and goes on when its own client has removed a file.
func TestOverwriteWaits(t *testing.T) {
	for _, version := range []string{"3", "4.1"} {
		nodetest.Subtest(t, version, func(t *testing.T) {
			const size = 40 << 20
			c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode, Tmpfs: "size=200m"})
			client := c.Mount(version, "/data")
			c.MustWrite(client, "table", make([]byte, size))
			takeSnapshot(c, "s")
			c.MustWrite(client, "junk", make([]byte, size))
			fill(c, 0 /* off */, 1<<20, 1)

			data := bytes.Repeat([]byte{1}, size)
			done := overwriteAside(c, client, "table", data)
			if alert := awaitWaitingWrites(c); alert.Code != "volume-full" || alert.Severity != api.SeverityDown {
				t.Errorf("got the alert %s with severity %q, want volume-full with %q",
					alert.Code, alert.Severity, api.SeverityDown)
			}

			c.ExpectAlert(c.Nodes[0], "volume-full", "holdfast snapshot remove v /data s")

			applied := func() uint64 {
				_, volume, err := c.View(c.Nodes[0])
				c.Must(err)
				return volume.Replicas[0].Match
			}
			before := applied()
			time.Sleep(time.Minute)
			if entries := applied() - before; entries > 20 {
				t.Errorf("a minute of waiting took %d log entries, want hardly any", entries)
			}

			c.Must(client.Remove(c.Context(), client.Root(), "junk"))
			c.Must(<-done)
			c.MustRead(client, "table", data)
		})
	}
}

// TestBackupYieldsSpace replaces a file that would not fit twice, on a volume with a backup job.
func TestBackupYieldsSpace(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode, Extra: "    size: 16MiB\n"})
		client := c.Mount("4.1", "/data")
		noise := seed.Bytes(t, 10<<20)
		c.MustWrite(client, "small", noise[:2<<20])
		c.SetOffsite([]config.Backup{{Name: "job", Repository: config.Repository{Location: t.TempDir()}}}, nil)
		c.RunBackup(c.Leader())

		// The snapshot stays while the clients have room to replace all that it has.
		time.Sleep(time.Minute)
		if names := c.SnapshotNames(); len(names) != 1 {
			t.Fatalf("the snapshots are %q, want that of the job", names)
		}

		c.MustWrite(client, "old", noise)
		c.AwaitEvent("have given up their snapshots of /data")
		c.RunBackup(c.Leader())
		nodetest.Await(t, func() bool { return len(c.SnapshotNames()) == 0 },
			func() string { return "the job keeps its new snapshot" })

		c.Must(client.Remove(c.Context(), client.Root(), "old"))
		c.MustWrite(client, "new", noise)

		c.RunBackup(c.Leader())
		_, err := c.Leader().API().VerifyBackup(c.Context(), "v", api.BackupSource{})
		c.Must(err)
	})
}

// TestMirrorMakesRoom has overwrites wait for the snapshot of a mirror whose next transfer is a day
// away. The mirror sends at once, after which it needs the old data no more.
func TestMirrorMakesRoom(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const size = 40 << 20
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode, Tmpfs: "size=200m"})
		other := nodetest.NewSite(t, nodetest.OneDataNode, c)
		other.SetOffsite(nil, []config.Mirror{{Export: "/data", Accept: "main"}})
		other.MustMirror(api.MirrorDemote)

		client := c.Mount("3", "/data")
		c.MustWrite(client, "table", bytes.Repeat([]byte{1}, size))
		c.MustWrite(client, "junk", make([]byte, size))
		fill(c, 0 /* off */, 1<<20, 1)
		c.PutSecret("main.pem", other.MirrorCertificate("main"))
		c.SetOffsite(nil, []config.Mirror{{
			Export:          "/data",
			To:              []string{other.Nodes[0].Peer},
			CertificateFile: "main.pem",
			Every:           config.Duration(24 * time.Hour),
		}})
		c.MustMirror(api.MirrorSync)

		data := bytes.Repeat([]byte{2}, size)
		c.Must(<-overwriteAside(c, client, "table", data))
		c.MustRead(client, "table", data)
	})
}

// TestMirrorGivesUpUnsentSnapshot has overwrites wait for a snapshot for which the other side has
// no room. The mirror needs only the one that both sides have.
func TestMirrorGivesUpUnsentSnapshot(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const size = 40 << 20
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode, Tmpfs: "size=200m"})
		other := nodetest.NewSite(t, nodetest.OneDataNode, c)
		other.SetOffsite(nil, []config.Mirror{{Export: "/data", Accept: "main"}})
		other.MustMirror(api.MirrorDemote)
		other.ChangeVolume(func(v *config.VolumeSpec) { v.Size = size / 4 })

		client := c.Mount("3", "/data")
		c.MustWrite(client, "sent", []byte("small"))
		c.PutSecret("main.pem", other.MirrorCertificate("main"))
		c.SetOffsite(nil, []config.Mirror{{
			Export:          "/data",
			To:              []string{other.Nodes[0].Peer},
			CertificateFile: "main.pem",
			Every:           config.Duration(24 * time.Hour),
		}})
		c.MustMirror(api.MirrorSync)

		c.MustWrite(client, "table", bytes.Repeat([]byte{1}, size))
		_, err := c.Mirror(api.MirrorSync)
		nodetest.WantRefusal(t, "a transfer that is too large", err, "no room")
		c.MustWrite(client, "junk", make([]byte, size))
		fill(c, 0 /* off */, 1<<20, 1)

		data := bytes.Repeat([]byte{2}, size)
		c.Must(<-overwriteAside(c, client, "table", data))
		c.MustRead(client, "table", data)

		other.ChangeVolume(func(v *config.VolumeSpec) { v.Size = 0 })
		c.MustMirror(api.MirrorSync)
		other.MustRead(other.Mount("3", "/data"), "table", data)
	})
}

// addNeighbor adds a second volume on the same disks, and mounts it.
func addNeighbor(c *nodetest.Cluster) nfsclient.Client {
	c.T.Helper()
	spec := c.SpecAt("w", c.Network+".101:12049")
	spec.Size = 0
	c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}})
	client, err := c.TryMount(c.Context(), nfsclient.Config{Address: spec.Listen, Export: "/data", Version: "4.1"})
	c.Must(err)
	return client
}

// TestOverwritesLeaveRoomForNeighbors takes a small volume far beyond its size.
func TestOverwritesLeaveRoomForNeighbors(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const size = 16 << 20
		options := nodetest.Options{Roles: nodetest.OneDataNode, Tmpfs: "size=250m", Extra: "    size: 20MiB\n"}
		c := nodetest.NewWithVolume(t, options)
		neighbor := addNeighbor(c)
		client := c.Mount("4.1", "/data")
		c.MustWrite(client, "source", make([]byte, 1<<20))
		c.MustWrite(client, "table", make([]byte, size))
		table := openFile(c, client, "table")

		rounds := 0
		for ; ; rounds++ {
			takeSnapshot(c, fmt.Sprint("s", rounds))

			ctx, cancel := context.WithTimeout(c.Context(), 10*time.Second)
			err := table.Write(ctx, make([]byte, size), 0)
			cancel()
			if errors.Is(err, context.DeadlineExceeded) {
				break
			}
			c.Must(err)
		}

		if rounds < 3 {
			t.Errorf("the table was overwritten %d times, want at least 3", rounds)
		}
		if alert := awaitWaitingWrites(c); alert.Code != "size-limit" {
			t.Errorf("got the alert %s, want size-limit", alert.Code)
		}

		// A copy that cannot share blocks overwrites too.
		v4 := client.(*nfsclient.V4)
		source, _, err := client.Lookup(c.Context(), client.Root(), "source")
		c.Must(err)
		target, _, err := client.Lookup(c.Context(), client.Root(), "table")
		c.Must(err)
		ctx, cancel := context.WithTimeout(c.Context(), 10*time.Second)
		defer cancel()
		err = nil
		const step = 128 << 10
		for off := uint64(1); err == nil && off+step < size; off += step {
			err = v4.Do(ctx, source, target, opCopy, func(e *xdr.Encoder) {
				e.Raw(make([]byte, 2*16+8)) // two anonymous stateids, and the offset in the source
				e.Uint64(off)
				e.Uint64(step)
				e.Bool(true) // consecutive
				e.Bool(true) // synchronous
				e.Uint32(0)  // no source servers
			})
		}
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("copying over the table: got %v, want it to wait", err)
		}
		awaitWaitingWrites(c) // and not for a copy that has stopped

		c.MustWrite(neighbor, "new", make([]byte, 2*size))
	})
}

// TestRemovalsSpareNeighbors removes files with large attributes under a snapshot, which copies
// them, on a disk that those attributes have filled.
func TestRemovalsSpareNeighbors(t *testing.T) {
	for _, hasFastPart := range []bool{false, true} {
		nodetest.Subtest(t, fmt.Sprint("fast part ", hasFastPart), func(t *testing.T) {
			options := nodetest.Options{Roles: nodetest.OneDataNode, Tmpfs: "size=300m"}
			if hasFastPart {
				options = withFastPart(options, true /* fastFills */)
			}
			c := nodetest.NewWithVolume(t, options)
			neighbor := addNeighbor(c)
			c.MustWrite(neighbor, "table", make([]byte, 8<<10))
			table := openFile(c, neighbor, "table")

			client := c.Mount("4.1", "/data").(*nfsclient.V4)
			hoarder := &glutton{
				c:      c,
				client: client,
				rand:   rand.New(rand.NewPCG(seed.Value(t), 0)),
				noise:  seed.Bytes(t, 16<<20),
				dir:    client.Root(),
			}
			c.Must(hoarder.hoard(1 << 30))
			takeSnapshot(c, "s")

			c.Must(client.ReadDir(c.Context(), client.Root(), false /* attrs */, func(e nfsclient.DirEntry) error {
				return errors.Join(
					client.Remove(c.Context(), client.Root(), e.Name),
					table.Write(c.Context(), make([]byte, 8<<10), 0))
			}))

			log, err := os.ReadFile(c.Nodes[0].Log)
			c.Must(err)
			if regexp.MustCompile("overwriting_stopped=true|the disk is full").Match(log) {
				t.Error("the removals have used up the reserve")
			}
			if err := c.Write(client, "new", make([]byte, 100<<20)); !errors.Is(err, nfsstatus.ErrNoSpace) {
				t.Errorf("a new file: got %v, want ErrNoSpace, since the snapshot keeps the attributes", err)
			}
		})
	}
}

// rebuildCopy discards a follower's copy, and waits until the volume has three copies again. It
// calls relieve with that follower whenever the status says that the copy lacks space.
func rebuildCopy(c *nodetest.Cluster, relieve func(*nodetest.Node)) {
	c.T.Helper()
	follower := c.Other(c.Leader())
	rebuild := cluster.RebuildCopy{Volume: "v", Node: follower.Name, Discard: true}
	c.MustDo(cluster.Command{RebuildCopy: &rebuild})

	var status api.Status
	nodetest.Await(c.T, func() bool {
		state, err := c.Leader().API().State(c.Context())
		status, _ = c.Nodes[0].API().Status(c.Context(), false /* local */)
		if err != nil {
			return false
		}
		if slices.ContainsFunc(status.Alerts, func(alert api.Alert) bool { return alert.Code == "no-space" }) {
			relieve(follower)
		}

		v := state.Volume("v")
		return len(v.Rebuild) == 0 && len(v.Former) == 0 && status.Volumes[0].Safety == api.SafetyFull
	}, func() string { return fmt.Sprint("the rebuild does not end: ", status.Warnings()) })
}

// TestRebuildDeepInReserve leaves as little of the default reserve as overwrites and removals can.
// A copy must still fit on a disk of the same size.
func TestRebuildDeepInReserve(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Tmpfs: "size=340m"})
		c.MustWrite(c.Mount("3", "/data"), "table", seed.Bytes(t, 64<<20))
		c.ChangeVolume(func(v *config.VolumeSpec) { v.Reserve = 1 << 30 })

		rebuildCopy(c, func(*nodetest.Node) { t.Fatal("the status says that the copy does not fit") })
		c.ExpectEqualReplicas()
	})
}

// TestRebuildDeepInSmallestReserve has overwrites take so much of the smallest reserve that a new
// copy has to wait. Deleting the snapshot must be enough to let it finish.
func TestRebuildDeepInSmallestReserve(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const size = 40 << 20
		c := nodetest.NewWithVolume(t, nodetest.Options{Tmpfs: "size=200m"})
		client := c.Mount("3", "/data")
		c.MustWrite(client, "table", make([]byte, size))
		takeSnapshot(c, "s")
		fill(c, 0 /* off */, 1<<20, 1)
		done := overwriteAside(c, client, "table", bytes.Repeat([]byte{1}, size))
		awaitWaitingWrites(c)

		// A little more is gone, as after removals.
		for _, node := range c.Nodes {
			c.Must(os.WriteFile(node.Dir+"/other", make([]byte, 10<<20), 0o600))
		}

		deleted := false
		rebuildCopy(c, func(*nodetest.Node) {
			if deleted {
				return
			}
			snapshot := api.DeleteSnapshotOptions{Path: "/data", Name: "s"}
			_, err := c.Leader().API().DeleteSnapshots(c.Context(), "v", snapshot)
			c.Must(err)
			deleted = true
		})
		if !deleted {
			t.Fatal("the copy never waited for space, so the test shows nothing")
		}
		c.Must(<-done)
		c.ExpectEqualReplicas()
	})
}

// TestStalledRebuildResumes has a new copy run out of space halfway, so that it leaves the Raft
// group. It must come back and finish once clients have removed enough.
func TestStalledRebuildResumes(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Tmpfs: "size=400m"})
		client := c.Mount("3", "/data")
		kept := seed.Bytes(t, 8<<20)
		c.MustWrite(client, "junk", make([]byte, 64<<20))
		c.MustWrite(client, "kept", kept)
		c.ChangeVolume(func(v *config.VolumeSpec) {
			v.Reserve = 1 << 30
			v.RebuildRate = 1 << 20
		})

		node := c.Other(c.Leader())
		c.MustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: node.Name, Discard: true}})
		halfway := func(r api.ReplicaStatus) bool { return r.MissingBytes > 0 && r.MissingBytes < 36<<20 }
		c.AwaitStatus(c.Leader(), func(s *api.Status) bool {
			return slices.ContainsFunc(s.Volumes[0].Replicas, halfway)
		})
		c.Must(os.WriteFile(node.Dir+"/other", make([]byte, 140<<20), 0o600))
		awaitOnly(c, "volume-full", "no-space")
		time.Sleep(time.Minute) // of virtual time, so that the shortage is no passing one

		c.Must(client.Remove(c.Context(), client.Root(), "junk"))
		c.AwaitStatus(c.Leader(), func(s *api.Status) bool { return s.Volumes[0].Safety == api.SafetyFull })
		c.ExpectEqualReplicas()
		c.MustRead(client, "kept", kept)
	})
}
