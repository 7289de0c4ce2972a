package damage

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/backup/bucket"
	"holdfast/internal/backup/repository"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// flip changes one byte of a file.
func flip(t *testing.T, path string, off int64) {
	t.Helper()
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	var b [1]byte
	if _, err := file.ReadAt(b[:], off); err != nil {
		t.Fatal(err)
	}
	if _, err := file.WriteAt([]byte{^b[0]}, off); err != nil {
		t.Fatal(err)
	}
}

// locate returns the host file in a node's store that holds the block of data at off, and the
// block's offset in it.
func locate(t *testing.T, holder *nodetest.Node, data []byte, off int) (path string, position int64) {
	t.Helper()
	nodetest.Await(t, func() bool {
		pattern := filepath.Join(holder.Dir, datadir.Volumes, "v-*", nodetest.StoreDir, "objects", "*", "*")
		objects, _ := filepath.Glob(pattern)
		for _, path = range objects {
			content, _ := os.ReadFile(path)
			position = int64(bytes.Index(content, data[off:off+64]))
			if position >= 0 {
				return true
			}
		}
		return false
	}, func() string { return fmt.Sprintf("node %s does not store the block at %d", holder.Name, off) })
	return path, position
}

// rot damages the block of data at off on a node.
func rot(t *testing.T, n *nodetest.Node, data []byte, off int) {
	t.Helper()
	path, position := locate(t, n, data, off)
	flip(t, path, position+100)
}

// mountLarge mounts with requests of 512 KiB, whose data goes into packs.
func mountLarge(c *nodetest.Cluster, version string) nfsclient.Client {
	c.T.Helper()
	client, err := c.TryMount(c.Context(), nfsclient.Config{Export: "/data", Version: version, IOBytes: 512 << 10})
	if err != nil {
		c.T.Fatal(err)
	}
	return client
}

// restartAll stops all nodes, calls between, and starts them again.
func restartAll(c *nodetest.Cluster, between func()) {
	c.T.Helper()
	c.MustStop(c.Nodes...)
	between()
	c.Start(c.Nodes...)
	c.AwaitInSync(len(c.Nodes))
}

// TestDamageOnEveryCopy damages each copy in another way. Clients notice nothing, whichever node
// leads, and the copies are whole afterward.
func TestDamageOnEveryCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := mountLarge(c, "4.1")
		packed := seed.Bytes(t, 1<<20)
		plain := seed.Bytes(t, 100<<10)
		c.MustWrite(client, "packed", packed)
		c.MustWrite(client, "plain", plain)
		c.AwaitInSync(3)
		if path, _ := locate(t, c.Nodes[0], packed, 0); filepath.Base(path) < "8" {
			t.Fatalf("a large write is in %s rather than in a pack", path)
		}

		restartAll(c, func() {
			for i, n := range c.Nodes {
				rot(t, n, packed, i*8192)
			}
			rot(t, c.Nodes[0], plain, 0)
			cut, _ := locate(t, c.Nodes[1], plain, 0)
			gone, _ := locate(t, c.Nodes[2], plain, 0)
			c.Must(os.Truncate(cut, 50<<10))
			c.Must(os.Remove(gone))
		})

		for _, n := range c.Nodes {
			c.Transfer(n)
			c.MustRead(client, "packed", packed)
			c.MustRead(client, "plain", plain)
		}

		// Each node repairs one block of the packed file, and what it has lost of the plain one.
		v := c.AwaitVolume("three scrubs", func(v *api.VolumeStatus) bool { return len(v.Scrubs) == 3 })
		for i, blocks := range []uint64{1 + 1, 1 + 13, 1 + 25} {
			if got := v.Scrubs[i].RepairedBytes; got != blocks*4096 {
				t.Errorf("node %s has repaired %d bytes, want %d blocks", v.Scrubs[i].Node, got, blocks)
			}
		}

		result, err := c.Leader().API().Check(c.Context(), "v")
		repaired := slices.ContainsFunc(result.Replicas, func(r api.ReplicaDigest) bool { return r.RepairedBytes > 0 })
		if err != nil || !result.Equal || repaired {
			t.Errorf("Check: got %+v, %v, want equal copies with nothing left to repair", result, err)
		}
	})
}

// TestLostBlock damages one block on all copies. Only that block fails, an alert names the file,
// and nothing copies the block.
func TestLostBlock(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("3", "/data")
		ctx := c.Context()
		data := seed.Bytes(t, 40<<10)
		c.MustWrite(client, "f", data)
		c.AwaitInSync(3)

		for _, n := range c.Nodes {
			rot(t, n, data, 8192)
		}
		file, err := client.Open(ctx, client.Root(), "f", nfsclient.OpenOptions{Read: true, Write: true})
		if err != nil {
			t.Fatal(err)
		}

		for off := 0; off < len(data); off += 4096 {
			got := make([]byte, 4096)
			_, _, err := file.Read(ctx, got, uint64(off))
			if off == 8192 {
				if status, _ := errors.AsType[nfsstatus.Status](err); status != nfsstatus.ErrIO {
					t.Errorf("READ of the lost block: got %v, want ErrIO", err)
				}
			} else if err != nil || !bytes.Equal(got, data[off:off+4096]) {
				t.Errorf("READ at %d does not return what was written (error: %v)", off, err)
			}
		}

		nodetest.Await(t, func() bool {
			found := c.Alerts(c.Leader(), "data-lost")
			return len(found) == 1 && strings.Contains(found[0].Text, "/data/f")
		}, func() string { return "no alert names the file" })
		c.ExpectAlert(c.Leader(), "data-lost")

		result, err := c.Leader().API().Check(ctx, "v")
		isTheBlock := func(lost api.LostFile) bool {
			return lost.Path == "/data/f" && lost.Offset == 8192 && lost.Bytes == 4096
		}
		onlyTheBlock := len(result.LostFiles) == 1 && isTheBlock(result.LostFiles[0])
		if err != nil || result.Equal || !onlyTheBlock {
			t.Errorf("Check: got %+v, %v, want not equal, and only 4096 bytes at 8192 of /data/f lost", result, err)
		}

		for _, asIs := range []bool{true, false} {
			where, backup := c.BackUpCopy(c.Leader(), "v", api.CopyBackupRequest{AsIs: asIs})
			verified, err := c.Leader().API().VerifyBackup(ctx, "v", api.BackupSource{Repository: where})
			want := []api.BackupLoss{{Path: "/data/f", Kind: api.LostData, Offset: 8192, Bytes: 4096}}
			if err != nil || backup.LostBytes != 4096 || !backup.Damaged || verified.Intact ||
				!slices.Equal(verified.Backups[0].Lost, want) {
				t.Errorf(
					"got the backup %+v, verified as %+v, %v, want it damaged, not intact, and with the losses %+v",
					backup, verified, err, want)
			}

			opened, err := repository.Open(ctx, bucket.Dir(where.Location), nil)
			c.Must(err)
			if all, err := opened.Backups(ctx); err != nil || !all[0].Damaged {
				t.Errorf("the backups are %+v, %v, want the first marked as damaged", all, err)
			}
		}

		c.SetOffsite([]config.Backup{{Name: "job", Repository: config.Repository{Location: t.TempDir()}}}, nil)
		_, err = c.Leader().API().RunBackup(ctx, "v", api.BackupRequest{})
		nodetest.WantRefusal(t, "a backup", err, "a file has no intact copy")
		c.SetOffsite(nil, nil)

		// A lost block does not keep a new copy from being completed.
		outrunLog(c, client)
		c.RebuildCopy(c.Other(c.Leader()))
		c.AwaitInSync(3)

		if err := file.Write(ctx, data[8192:12288], 8192); err != nil {
			t.Fatal(err)
		}
		c.MustRead(client, "f", data)
		c.AwaitVolume("no lost files", func(v *api.VolumeStatus) bool { return len(v.LostFiles) == 0 })
		c.ExpectEqualReplicas()
	})
}

// outrunLog overwrites a file until no running node's log has the entries up to now.
func outrunLog(c *nodetest.Cluster, client nfsclient.Client) {
	c.T.Helper()
	_, before, err := c.View(c.Leader())
	if err != nil {
		c.T.Fatal(err)
	}

	nodetest.Await(c.T, func() bool {
		c.MustWrite(client, "filler", make([]byte, 256<<10))
		return !slices.ContainsFunc(c.Nodes, func(n *nodetest.Node) bool {
			_, v, err := c.View(n)
			truncated := err == nil && v.Raft.First > before.Raft.Last+1
			return n.Running() && !truncated
		})
	}, func() string { return "the logs are not truncated" })
}

// TestScrub lets the scrub find damage on a follower that no client reads.
func TestScrub(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		data := seed.Bytes(t, 300<<10)
		c.MustWrite(c.Mount("3", "/data"), "f", data)
		c.AwaitInSync(3)

		bad := c.Other(c.Leader())
		rot(t, bad, data, 200<<10)
		c.MustStop(bad)
		files, _ := filepath.Glob(filepath.Join(bad.Dir, datadir.Volumes, "v-*", "scrub.json"))
		for _, name := range files { // makes the next pass due
			if err := os.Remove(name); err != nil {
				t.Fatal(err)
			}
		}

		began := time.Now()
		c.Start(bad)
		c.AwaitVolume("a pass that repairs the block", func(v *api.VolumeStatus) bool {
			return slices.ContainsFunc(v.Scrubs, func(s api.ScrubStatus) bool {
				return s.Node == bad.Name && s.RepairedBytes == 4096 && s.Finished.After(began)
			})
		})

		path, position := locate(t, bad, data, 200<<10)
		stored, err := os.ReadFile(path)
		if err != nil || !bytes.Equal(stored[position:position+4096], data[200<<10:][:4096]) {
			t.Errorf("the block is still damaged after the scrub (error: %v)", err)
		}
	})
}

// TestReadRepairWithSilentNode repairs a block although the first node that is asked never answers.
func TestReadRepairWithSilentNode(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("4.1", "/data")
		data := seed.Bytes(t, 64<<10)
		c.MustWrite(client, "f", data)
		c.AwaitInSync(3)

		leader := c.Leader()
		silent := c.Other(leader)
		rot(t, leader, data, 4096)
		c.Isolate(silent)
		c.MustRead(client, "f", data)
	})
}

// replicaOf returns the leader's view of a node's replica.
func replicaOf(v *api.VolumeStatus, n *nodetest.Node) api.ReplicaStatus {
	for _, replica := range v.Replicas {
		if replica.Node == n.Name {
			return replica
		}
	}
	return api.ReplicaStatus{}
}

// TestResumedRebuild interrupts a slow rebuild by killing the receiver and the leader. The receiver
// keeps what it has, fetches only what has changed, and does not count as a copy before it has all.
func TestResumedRebuild(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const files, size = 24, 512 << 10
		c := nodetest.NewWithVolume(t, nodetest.Options{Extra: "    rebuild_rate: 2MiB\n"})
		client := mountLarge(c, "4.1")
		data := map[string][]byte{}
		write := func(prefix string) {
			for i := range files {
				name := fmt.Sprint(prefix, i)
				data[name] = seed.Bytes(t, size)
				c.MustWrite(client, name, data[name])
			}
		}

		write("old")
		c.AwaitInSync(3)
		away := c.Other(c.Leader())
		c.MustStop(away)
		write("new")
		outrunLog(c, client)
		c.Start(away)

		var first, later api.ReplicaStatus
		v := c.AwaitVolume("a rebuild with an estimate", func(v *api.VolumeStatus) bool {
			first = replicaOf(v, away)
			return first.MissingBytes > 0 && first.MissingBytes < files*size && first.Remaining > 0
		})
		if first.InSync || v.Safety == api.SafetyFull {
			t.Errorf("got the incomplete replica %+v and safety %s, want neither in sync nor full safety",
				first, v.Safety)
		}
		const limit = files*size*3/2 + 4<<20
		if total := uint64(first.SentBytes) + first.MissingBytes; total > limit {
			t.Errorf("%d bytes are fetched for %d that have changed, want at most %d", total, files*size, limit)
		}

		leader := c.Leader()
		c.Kill(away)
		c.Kill(leader)
		c.Start(away)
		c.AwaitVolume("the rebuild to go on", func(v *api.VolumeStatus) bool {
			later = replicaOf(v, away)
			return later.Active && (later.MissingBytes > 0 || later.InSync)
		})
		if later.MissingBytes >= files*size {
			t.Errorf("the rebuild has started over: %d bytes were missing and now %d are, want fewer than %d",
				first.MissingBytes, later.MissingBytes, files*size)
		}

		c.Start(leader)
		c.AwaitVolume("three copies", func(v *api.VolumeStatus) bool { return v.Safety == api.SafetyFull })
		c.Transfer(away)
		for name, want := range data {
			c.MustRead(client, name, want)
		}
		c.AwaitVolume("no repairs", func(v *api.VolumeStatus) bool {
			return !slices.ContainsFunc(v.Scrubs, func(s api.ScrubStatus) bool { return s.RepairedBytes > 0 })
		})
	})
}

// TestIncompleteLeader loses the only complete copy while a replica is being rebuilt. A read of
// data that the replica lacks waits for the other node, rather than fail.
func TestIncompleteLeader(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{
			Roles: nodetest.TwoAndWitness,
			Extra: "    rebuild_rate: 1MiB\n",
		})
		client := mountLarge(c, "3")
		whole := c.Leader()
		away := c.Nodes[1-slices.Index(c.Nodes, whole)]

		c.MustStop(away)
		data := seed.Bytes(t, 24<<20)
		c.MustWrite(client, "f", data)
		nodetest.Await(t, func() bool {
			c.MustWrite(client, "filler", make([]byte, 256<<10))
			_, v, err := c.View(whole)
			return err == nil && v.Raft.First > replicaOf(&v, away).Match+10
		}, func() string { return "the log is not truncated" })

		c.Start(away)
		c.AwaitVolume("an incomplete voter", func(v *api.VolumeStatus) bool {
			return replicaOf(v, away).MissingBytes > 0 && !v.OneCopy
		})
		c.MustStop(whole)
		if leader := c.Leader(); leader != away {
			t.Fatalf("node %s leads, want node %s", leader.Name, away.Name)
		}

		file, err := client.Open(c.Context(), client.Root(), "f", nfsclient.OpenOptions{Read: true})
		if err != nil {
			t.Fatal(err)
		}
		read := make(chan error, 1)
		got := make([]byte, 8192)
		go func() {
			_, _, err := file.Read(c.Context(), got, uint64(len(data)-len(got)))
			read <- err
		}()
		c.AwaitLogged(away, "waiting for a node that has the data")

		c.Start(whole)
		if err := <-read; err != nil || !bytes.Equal(got, data[len(data)-len(got):]) {
			t.Errorf("the read that waited does not return what was written (error: %v)", err)
		}
	})
}

// TestDamagedPackInLog damages a payload that a lagging member still needs from the leader's log.
func TestDamagedPackInLog(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		tuning := node.Tuning{
			SegmentBytes:    8 << 20,
			CheckpointBytes: 64 << 20,
			RetainBytes:     64 << 20,
			RetainMaxBytes:  64 << 20,
		}
		c := nodetest.NewWithVolume(t, nodetest.Options{Tuning: tuning})
		client := mountLarge(c, "4.1")
		data := seed.Bytes(t, 1<<20)

		away := c.Nodes[2]
		c.Transfer(c.Nodes[0])
		c.MustStop(away)
		c.MustWrite(client, "f", data)
		for i, n := range c.Nodes[:2] {
			locate(t, n, data, len(data)-4096)
			c.MustStop(n) // which empties the cache of its log
			rot(t, n, data, i*8192)
		}

		c.Start(c.Nodes...)
		c.AwaitInSync(3)
		c.Transfer(away)
		c.MustRead(client, "f", data)
		c.ExpectEqualReplicas()
	})
}

// TestPacksAreFreed deletes a file that lies in packs, and expects the host's space back.
func TestPacksAreFreed(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := mountLarge(c, "3")
		c.MustWrite(client, "f", seed.Bytes(t, 16<<20))
		if err := client.Remove(c.Context(), client.Root(), "f"); err != nil {
			t.Fatal(err)
		}

		for _, n := range c.Nodes {
			dirs, _ := filepath.Glob(filepath.Join(n.Dir, datadir.Volumes, "v-*", nodetest.StoreDir, "objects"))
			nodetest.Await(t, func() bool { return nodetest.Usage(dirs[0]) < 5<<20 }, func() string {
				return fmt.Sprintf("the objects of node %s take %d bytes, want under 5 MiB",
					n.Name, nodetest.Usage(dirs[0]))
			})
		}
	})
}
