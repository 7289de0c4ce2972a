package node_test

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
	"holdfast/internal/cluster"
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
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var b [1]byte
	if _, err = f.ReadAt(b[:], off); err == nil {
		_, err = f.WriteAt([]byte{^b[0]}, off)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// locate returns the host file in a node's store that holds the block of data at off, and the
// block's offset in it.
func locate(t *testing.T, n *nodetest.Node, data []byte, off int) (path string, at int64) {
	t.Helper()
	nodetest.Await(t, func() bool {
		objects, _ := filepath.Glob(filepath.Join(n.Dir, datadir.Volumes, "v-*", storeDir, "objects", "*", "*"))
		for _, path = range objects {
			b, _ := os.ReadFile(path)
			if at = int64(bytes.Index(b, data[off:off+64])); at >= 0 {
				return true
			}
		}
		return false
	}, func() string { return fmt.Sprintf("node %s does not store the block at %d", n.Name, off) })
	return path, at
}

// rot damages the block of data at off on a node.
func rot(t *testing.T, n *nodetest.Node, data []byte, off int) {
	t.Helper()
	path, at := locate(t, n, data, off)
	flip(t, path, at+100)
}

// mountLarge mounts with requests of 512 KiB, whose data goes into packs.
func (c *testCluster) mountLarge(version string) nfsclient.Client {
	c.T.Helper()
	cl, err := c.TryMount(c.Context(), nfsclient.Config{Export: "/data", Version: version, IOBytes: 512 << 10})
	if err != nil {
		c.T.Fatal(err)
	}
	return cl
}

// awaitVolume waits until the volume's status in the whole cluster satisfies ok.
func (c *testCluster) awaitVolume(what string, ok func(v *api.VolumeStatus) bool) (v api.VolumeStatus) {
	c.T.Helper()
	nodetest.Await(c.T, func() bool {
		s, err := c.Leader().API().Status(c.Context(), false)
		if err != nil || len(s.Volumes) == 0 {
			return false
		}
		v = s.Volumes[0]
		return ok(&v)
	}, func() string {
		return fmt.Sprintf("%s: replicas %+v, scrubs %+v, lost %+v", what, v.Replicas, v.Scrubs, v.LostFiles)
	})
	return v
}

// restartAll stops all nodes, calls between, and starts them again.
func (c *testCluster) restartAll(between func()) {
	c.T.Helper()
	c.MustStop(c.Nodes...)
	between()
	c.Start(c.Nodes...)
	c.InSync(len(c.Nodes))
}

// TestDamageOnEveryCopy damages each copy in another way. Clients notice nothing, whichever node
// leads, and the copies are whole afterward.
func TestDamageOnEveryCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		cl := c.mountLarge("4.1")
		packed := seed.Bytes(t, 1<<20)
		plain := seed.Bytes(t, 100<<10)
		c.MustWrite(cl, "packed", packed)
		c.MustWrite(cl, "plain", plain)
		c.InSync(3)
		if path, _ := locate(t, c.Nodes[0], packed, 0); filepath.Base(path) < "8" {
			t.Fatalf("a large write is in %s rather than in a pack", path)
		}
		c.restartAll(func() {
			for i, n := range c.Nodes {
				rot(t, n, packed, i*8192)
			}
			rot(t, c.Nodes[0], plain, 0)
			cut, _ := locate(t, c.Nodes[1], plain, 0)
			gone, _ := locate(t, c.Nodes[2], plain, 0)
			if err := errors.Join(os.Truncate(cut, 50<<10), os.Remove(gone)); err != nil {
				t.Fatal(err)
			}
		})
		for _, n := range c.Nodes {
			c.Transfer(n)
			c.MustRead(cl, "packed", packed)
			c.MustRead(cl, "plain", plain)
		}
		v := c.awaitVolume("three scrubs", func(v *api.VolumeStatus) bool { return len(v.Scrubs) == 3 })
		for i, blocks := range []uint64{1 + 1, 1 + 13, 1 + 25} {
			if got := v.Scrubs[i].RepairedBytes; got != blocks*4096 {
				t.Errorf("node %s has repaired %d bytes, want %d blocks", v.Scrubs[i].Node, got, blocks)
			}
		}
		res, err := c.Leader().API().Check(c.Context(), "v")
		if err != nil || !res.Equal || slices.ContainsFunc(res.Replicas, func(r api.ReplicaDigest) bool { return r.RepairedBytes > 0 }) {
			t.Errorf("the repairs did not reach the disks: %+v, %v", res, err)
		}
	})
}

// TestLostBlock damages one block on all copies. Only that block fails, an alert names the file,
// and nothing copies the block.
func TestLostBlock(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		cl := c.Mount("3", "/data")
		ctx := c.Context()
		data := seed.Bytes(t, 40<<10)
		c.MustWrite(cl, "f", data)
		c.InSync(3)
		for _, n := range c.Nodes {
			rot(t, n, data, 8192)
		}
		f, err := cl.Open(ctx, cl.Root(), "f", nfsclient.OpenOptions{Read: true, Write: true})
		if err != nil {
			t.Fatal(err)
		}
		for off := 0; off < len(data); off += 4096 {
			got := make([]byte, 4096)
			_, _, err := f.Read(ctx, got, uint64(off))
			if status, _ := errors.AsType[nfsstatus.Status](err); (off == 8192 && status != 5) || (off != 8192 && (err != nil || !bytes.Equal(got, data[off:off+4096]))) {
				t.Errorf("read at %d: %v", off, err)
			}
		}
		nodetest.Await(t, func() bool {
			found := c.Alerts(c.Leader(), "data-lost")
			return len(found) == 1 && strings.Contains(found[0].Text, "/data/f")
		}, func() string { return "no alert names the file" })
		c.ExpectAlert(c.Leader(), "data-lost")
		res, err := c.Leader().API().Check(ctx, "v")
		if want := (api.LostFile{Path: "/data/f", Offset: 8192, Bytes: 4096}); err != nil || res.Equal || len(res.LostFiles) != 1 || res.LostFiles[0].Path != want.Path || res.LostFiles[0].Offset != want.Offset || res.LostFiles[0].Bytes != want.Bytes {
			t.Errorf("check: %+v, %v", res, err)
		}
		for _, asIs := range []bool{true, false} {
			where, b := c.backUpCopy(c.Leader(), "v", api.CopyBackupRequest{AsIs: asIs})
			v, err := c.Leader().API().VerifyBackup(ctx, "v", api.BackupSource{Repository: where})
			want := []api.BackupLoss{{Path: "/data/f", Kind: api.LostData, Offset: 8192, Bytes: 4096}}
			if err != nil || b.LostBytes != 4096 || !b.Damaged || v.Intact || !slices.Equal(v.Backups[0].Lost, want) {
				t.Errorf("a backup of the copy: %+v, %+v, %v", b, v, err)
			}
			r, err := repository.Open(ctx, bucket.Dir(where.Location), nil)
			c.Must(err)
			if all, err := r.Backups(ctx); err != nil || !all[0].Damaged {
				t.Errorf("the backups are %+v, %v", all, err)
			}
		}
		c.setOffsite([]config.Backup{{Name: "job", Repository: config.Repository{Location: t.TempDir()}}}, nil)
		_, err = c.Leader().API().RunBackup(ctx, "v", api.BackupRequest{})
		wantRefusal(t, "a backup", err, "a file has no intact copy")
		c.setOffsite(nil, nil)

		// A lost block does not keep a new copy from being completed.
		c.outrunLog(cl)
		c.remake(c.Other(c.Leader()))
		c.InSync(3)

		if err := f.Write(ctx, data[8192:12288], 8192); err != nil {
			t.Fatal(err)
		}
		c.MustRead(cl, "f", data)
		c.awaitVolume("the file is whole again", func(v *api.VolumeStatus) bool { return len(v.LostFiles) == 0 })
		c.Equal()
	})
}

// outrunLog overwrites a file until no running node's log has the entries up to now.
func (c *testCluster) outrunLog(cl nfsclient.Client) {
	c.T.Helper()
	_, before, err := c.View(c.Leader())
	if err != nil {
		c.T.Fatal(err)
	}
	nodetest.Await(c.T, func() bool {
		c.MustWrite(cl, "filler", make([]byte, 256<<10))
		return !slices.ContainsFunc(c.Nodes, func(n *nodetest.Node) bool {
			_, v, err := c.View(n)
			return n.Running() && (err != nil || v.Raft.First <= before.Raft.Last+1)
		})
	}, func() string { return "the logs are not truncated" })
}

// TestScrub lets the scrub find damage on a follower that no client reads.
func TestScrub(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		data := seed.Bytes(t, 300<<10)
		c.MustWrite(c.Mount("3", "/data"), "f", data)
		c.InSync(3)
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
		c.awaitVolume("a pass that repairs the block", func(v *api.VolumeStatus) bool {
			return slices.ContainsFunc(v.Scrubs, func(s api.ScrubStatus) bool {
				return s.Node == bad.Name && s.RepairedBytes == 4096 && s.Finished.After(began)
			})
		})
		path, at := locate(t, bad, data, 200<<10)
		if b, err := os.ReadFile(path); err != nil || !bytes.Equal(b[at:at+4096], data[200<<10:][:4096]) {
			t.Errorf("the block is still damaged (%v)", err)
		}
	})
}

// TestReadRepairWithSilentNode repairs a block although the first node that is asked never answers.
func TestReadRepairWithSilentNode(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		cl := c.Mount("4.1", "/data")
		data := seed.Bytes(t, 64<<10)
		c.MustWrite(cl, "f", data)
		c.InSync(3)
		leader := c.Leader()
		silent := c.Other(leader)
		rot(t, leader, data, 4096)
		c.Isolate(silent)
		c.MustRead(cl, "f", data)
	})
}

// replicaOf returns the leader's view of a node's replica.
func replicaOf(v *api.VolumeStatus, n *nodetest.Node) (r api.ReplicaStatus) {
	if i := slices.IndexFunc(v.Replicas, func(r api.ReplicaStatus) bool { return r.Node == n.Name }); i >= 0 {
		r = v.Replicas[i]
	}
	return r
}

// TestResumedRebuild interrupts a slow rebuild by killing the receiver and the leader. The receiver
// keeps what it has, fetches only what has changed, and does not count as a copy before it has all.
func TestResumedRebuild(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const files, size = 24, 512 << 10
		c := newCluster(t, nodetest.Options{Extra: "    rebuild_rate: 2MiB\n"}).startAll()
		cl := c.mountLarge("4.1")
		data := map[string][]byte{}
		write := func(prefix string) {
			for i := range files {
				name := fmt.Sprint(prefix, i)
				data[name] = seed.Bytes(t, size)
				c.MustWrite(cl, name, data[name])
			}
		}
		write("old")
		c.InSync(3)
		away := c.Other(c.Leader())
		c.MustStop(away)
		write("new")
		c.outrunLog(cl)
		c.Start(away)

		var first, later api.ReplicaStatus
		v := c.awaitVolume("a rebuild with an estimate", func(v *api.VolumeStatus) bool {
			first = replicaOf(v, away)
			return first.MissingBytes > 0 && first.MissingBytes < files*size && first.Remaining > 0
		})
		if first.InSync || v.Safety == api.SafetyFull {
			t.Errorf("an incomplete replica counts as a copy: %+v, safety %s", first, v.Safety)
		}
		if total := uint64(first.SentBytes) + first.MissingBytes; total > files*size*3/2+4<<20 {
			t.Errorf("%d bytes are fetched, although %d have changed", total, files*size)
		}
		leader := c.Leader()
		c.Kill(away)
		c.Kill(leader)
		c.Start(away)
		c.awaitVolume("the rebuild to go on", func(v *api.VolumeStatus) bool {
			later = replicaOf(v, away)
			return later.Active && (later.MissingBytes > 0 || later.InSync)
		})
		if later.MissingBytes >= files*size {
			t.Errorf("the rebuild has started again: %d bytes were missing, and now %d", first.MissingBytes, later.MissingBytes)
		}
		c.Start(leader)
		c.awaitVolume("three copies", func(v *api.VolumeStatus) bool { return v.Safety == api.SafetyFull })
		c.Transfer(away)
		for name, want := range data {
			c.MustRead(cl, name, want)
		}
		c.awaitVolume("no repairs", func(v *api.VolumeStatus) bool {
			return !slices.ContainsFunc(v.Scrubs, func(s api.ScrubStatus) bool { return s.RepairedBytes > 0 })
		})
	})
}

// TestIncompleteLeader loses the only complete copy while a replica is being rebuilt. A read of
// data that the replica lacks waits for the other node, rather than fail.
func TestIncompleteLeader(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleWitness}, Extra: "    rebuild_rate: 1MiB\n"}).startAll()
		cl := c.mountLarge("3")
		whole := c.Leader()
		away := c.Nodes[1-slices.Index(c.Nodes, whole)]
		c.MustStop(away)
		data := seed.Bytes(t, 24<<20)
		c.MustWrite(cl, "f", data)
		nodetest.Await(t, func() bool {
			c.MustWrite(cl, "filler", make([]byte, 256<<10))
			_, v, err := c.View(whole)
			return err == nil && v.Raft.First > replicaOf(&v, away).Match+10
		}, func() string { return "the log is not truncated" })
		c.Start(away)
		c.awaitVolume("an incomplete voter", func(v *api.VolumeStatus) bool { return replicaOf(v, away).MissingBytes > 0 && !v.OneCopy })
		c.MustStop(whole)
		if l := c.Leader(); l != away {
			t.Fatalf("node %s leads", l.Name)
		}
		f, err := cl.Open(c.Context(), cl.Root(), "f", nfsclient.OpenOptions{Read: true})
		if err != nil {
			t.Fatal(err)
		}
		read := make(chan error, 1)
		got := make([]byte, 8192)
		go func() { _, _, err := f.Read(c.Context(), got, uint64(len(data)-len(got))); read <- err }()
		c.Logged(away, "waiting for a node that has the data")
		c.Start(whole)
		if err := <-read; err != nil || !bytes.Equal(got, data[len(data)-len(got):]) {
			t.Errorf("the read has failed or is wrong: %v", err)
		}
	})
}

// TestDamagedPackInLog damages a payload that a lagging member still needs from the leader's log.
func TestDamagedPackInLog(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Tuning: node.Tuning{SegmentBytes: 8 << 20, CheckpointBytes: 64 << 20, RetainBytes: 64 << 20, RetainMaxBytes: 64 << 20}}).startAll()
		cl := c.mountLarge("4.1")
		data := seed.Bytes(t, 1<<20)
		away := c.Nodes[2]
		c.Transfer(c.Nodes[0])
		c.MustStop(away)
		c.MustWrite(cl, "f", data)
		for i, n := range c.Nodes[:2] {
			locate(t, n, data, len(data)-4096)
			c.MustStop(n) // which empties the cache of its log
			rot(t, n, data, i*8192)
		}
		c.Start(c.Nodes...)
		c.InSync(3)
		c.Transfer(away)
		c.MustRead(cl, "f", data)
		c.Equal()
	})
}

// TestPacksAreFreed deletes a file that lies in packs, and expects the host's space back.
func TestPacksAreFreed(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		cl := c.mountLarge("3")
		c.MustWrite(cl, "f", seed.Bytes(t, 16<<20))
		if err := cl.Remove(c.Context(), cl.Root(), "f"); err != nil {
			t.Fatal(err)
		}
		for _, n := range c.Nodes {
			dirs, _ := filepath.Glob(filepath.Join(n.Dir, datadir.Volumes, "v-*", storeDir, "objects"))
			nodetest.Await(t, func() bool { return nodetest.Usage(dirs[0]) < 5<<20 }, func() string {
				return fmt.Sprintf("the objects of node %s still take %d bytes", n.Name, nodetest.Usage(dirs[0]))
			})
		}
	})
}
