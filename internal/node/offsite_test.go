package node_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/backup/bucket"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/node"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/miniotest"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

var oneDataNode = []cluster.Role{cluster.RoleData}

// newSite starts a cluster whose log has the smallest segments that a node file allows.
func newSite(t *testing.T, roles []cluster.Role, beside *nodetest.Cluster) *testCluster {
	return newCluster(t, nodetest.Options{Beside: beside, Roles: roles, Tuning: node.Tuning{SegmentBytes: 4 << 20}}).startAll()
}

func (c *testCluster) putSecret(name, text string) {
	c.T.Helper()
	dir := filepath.Join(c.Dir, "secrets")
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)); err != nil {
		c.T.Fatal(err)
	}
}

func (c *testCluster) setOffsite(backups []config.Backup, mirrors []config.Mirror) {
	c.T.Helper()
	spec := c.Spec()
	spec.Backups = backups
	spec.Mirrors = mirrors
	c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
}

func wantRefusal(t testing.TB, what string, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: %v, want %q", what, err, text)
	}
}

func (c *testCluster) runBackup(n *nodetest.Node) api.Backup {
	c.T.Helper()
	b, err := n.API().RunBackup(c.Context(), "v", api.BackupRequest{})
	if err != nil {
		c.T.Fatal(err)
	}
	return b
}

// testBackupJob makes backups on two leaders, and restores them there and in another cluster.
// outage makes the repository unavailable.
func testBackupJob(t *testing.T, where config.Repository, outage func() (end func())) {
	secrets := func(c *testCluster) *testCluster {
		c.putSecret("key", strings.Repeat("k", 32))
		c.putSecret("wrong", strings.Repeat("w", 32))
		c.putSecret("s3", miniotest.Credentials)
		return c
	}
	c := secrets(newSite(t, twoAndWitness, nil))
	cl := c.Mount("3", "/data")
	large := seed.Bytes(t, 2<<20)
	c.MustWrite(cl, "large", large)
	c.MustWrite(cl, "small", []byte("first"))
	c.MustWrite(cl, "gone", []byte("gone"))
	where.KeyFile = "key"
	c.setOffsite([]config.Backup{{Name: "job", Repository: where, Keep: config.Retention{Last: 10}}}, nil)
	first := c.runBackup(c.Other(c.Leader()))

	c.Transfer(c.Other(c.Leader()))
	copy(large, "changed")
	c.MustWrite(cl, "large", large[:7])
	c.MustWrite(cl, "small", []byte("second"))
	if err := cl.Remove(c.Context(), cl.Root(), "gone"); err != nil {
		t.Fatal(err)
	}
	end := outage()
	if _, err := c.Leader().API().RunBackup(c.Context(), "v", api.BackupRequest{}); err == nil {
		t.Error("a backup succeeded without its repository")
	}
	nodetest.Await(t, func() bool { return len(c.Alerts(c.Nodes[0], "backup-failed")) == 1 }, func() string { return "no alert" })
	end()
	if b := c.runBackup(c.Leader()); b.AddedBytes > 64<<10 {
		t.Errorf("the next leader added %d bytes for a few changes", b.AddedBytes)
	}
	if _, err := c.Nodes[0].API().RestoreBackup(c.Context(), "v", api.BackupRestoreRequest{BackupSource: api.BackupSource{Backup: first.Name}, Path: "/data/gone"}); err != nil {
		t.Fatal(err)
	}
	c.MustRead(cl, "gone", []byte("gone"))
	c.Equal()

	fresh := secrets(newSite(t, oneDataNode, c.Cluster))
	admin := fresh.Nodes[0].API()
	q := api.BackupRestoreRequest{BackupSource: api.BackupSource{Repository: where}}
	for file, refusal := range map[string]string{"wrong": "wrong key", "": "is encrypted", "../a.yaml": "without the directory"} {
		bad := q
		bad.Repository.KeyFile = file
		_, err := admin.RestoreBackup(c.Context(), "v", bad)
		wantRefusal(t, "the key file "+file, err, refusal)
	}
	if v, err := admin.VerifyBackup(c.Context(), "v", q.BackupSource); err != nil || !v.Intact || v.Backups[len(v.Backups)-1].ReadNames != 2 {
		t.Errorf("verified %+v: %v", v, err)
	}
	if _, err := admin.RestoreBackup(c.Context(), "v", q); err != nil {
		t.Fatal(err)
	}
	restored := fresh.Mount("4.1", "/data")
	fresh.MustRead(restored, "large", large)
	fresh.MustRead(restored, "small", []byte("second"))
	fresh.MustWrite(restored, "new", []byte("new"))
	fresh.setOffsite([]config.Backup{{Name: "job", Repository: where}}, nil)
	_, err := fresh.Nodes[0].API().RunBackup(c.Context(), "v", api.BackupRequest{})
	wantRefusal(t, "another cluster's repository", err, "belongs to another job")

	set := api.VolumeRequest{Spec: fresh.Spec(), TakeOver: "job"}
	set.Spec.Backups = []config.Backup{{Name: "job", Repository: where, Keep: config.Retention{Last: 10}}}
	_, err = admin.UpdateVolume(c.Context(), "v", set)
	c.Must(err)
	last := fresh.runBackup(fresh.Nodes[0])
	if v, err := admin.VerifyBackup(c.Context(), "v", api.BackupSource{}); err != nil || !v.Intact || v.Backups[0].Time.After(first.Time) || v.Backups[len(v.Backups)-1].Name != last.Name {
		t.Errorf("the continued repository: %+v, %v", v, err)
	}
	_, err = c.Leader().API().RunBackup(c.Context(), "v", api.BackupRequest{})
	wantRefusal(t, "the predecessor", err, "belongs to another job")

	other := fresh.SpecAt("w", fresh.Network+".101:12049")
	fresh.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: other}})
	other.Backups = set.Spec.Backups
	_, err = admin.UpdateVolume(c.Context(), "w", api.VolumeRequest{Spec: other, TakeOver: "job", Force: true})
	wantRefusal(t, "the repository of another volume's job", err, "still uses")
}

func TestBackupJob(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		rename := func(from, to string) {
			if err := os.Rename(from, to); err != nil {
				t.Fatal(err)
			}
		}
		testBackupJob(t, config.Repository{Location: dir}, func() func() {
			rename(dir, dir+".away")
			return func() { rename(dir+".away", dir) }
		})
	})
}

// wan carries the connections to a cluster, until they have sent a number of bytes.
type wan struct {
	addresses []string
	budget    atomic.Int64
}

const unlimited = 1 << 60

func (c *testCluster) behindWAN() *wan {
	w := new(wan)
	w.budget.Store(unlimited)
	var work sync.WaitGroup
	ctx, cancel := context.WithCancel(c.Context())
	c.T.Cleanup(func() {
		cancel()
		work.Wait()
	})
	for _, n := range c.Nodes[:min(2, len(c.Nodes))] {
		ln, err := platform.Listen(ctx, "tcp", c.Network+".200:0")
		if err != nil {
			c.T.Fatal(err)
		}
		context.AfterFunc(ctx, func() { ln.Close() })
		w.addresses = append(w.addresses, ln.Addr().String())
		work.Go(func() {
			for {
				in, err := ln.Accept()
				if err != nil {
					return
				}
				work.Go(func() { w.carry(ctx, in, n.Peer) })
			}
		})
	}
	return w
}

func (w *wan) carry(ctx context.Context, in net.Conn, to string) {
	defer in.Close()
	defer context.AfterFunc(ctx, func() { in.Close() })()
	out, err := platform.Dial(ctx, "tcp", to)
	if err != nil {
		return
	}
	var back sync.WaitGroup
	defer out.Close()
	defer back.Wait()
	defer out.(platform.TCPConn).CloseWrite() // a reset would discard what the node has not read yet
	back.Go(func() {
		defer in.Close()
		_, _ = io.Copy(in, out) // either side may have gone
	})
	for buf := make([]byte, 32<<10); ; {
		n, err := in.Read(buf)
		if err != nil || w.budget.Add(-int64(n)) < 0 {
			return
		}
		if _, err := out.Write(buf[:n]); err != nil {
			return
		}
	}
}

// mirrorCertificate returns a certificate for sending to c.
func (c *testCluster) mirrorCertificate(name string) string {
	c.T.Helper()
	key, err := identity.NewKey()
	if err != nil {
		c.T.Fatal(err)
	}
	request, errRequest := identity.NewRequest(key, name)
	keyPEM, errKey := identity.MarshalKey(key)
	res, err := c.Nodes[0].API().CreateCertificate(c.Context(), api.CertificateRequest{Name: name, Lifetime: time.Hour, Request: string(request), Mirror: true})
	if err := errors.Join(err, errRequest, errKey); err != nil {
		c.T.Fatal(err)
	}
	return res.Certificate + string(keyPEM) + res.CA
}

func (c *testCluster) mirror(action api.MirrorAction) (api.MirrorResult, error) {
	return c.Nodes[0].API().Mirror(c.Context(), "v", api.MirrorRequest{Export: "/data", Action: action})
}

func (c *testCluster) mustMirror(action api.MirrorAction) api.MirrorResult {
	c.T.Helper()
	res, err := c.mirror(action)
	if err != nil {
		c.T.Fatalf("%s: %v", action, err)
	}
	return res
}

// awaitMirror waits until the leader's status of the mirror meets a condition.
func (c *testCluster) awaitMirror(what string, ok func(m *api.MirrorStatus) bool) {
	c.T.Helper()
	var v api.VolumeStatus
	nodetest.Await(c.T, func() bool {
		_, v, _ = c.View(c.Leader())
		return len(v.Mirrors) == 1 && ok(&v.Mirrors[0])
	}, func() string { return fmt.Sprintf("%s: %+v", what, v.Mirrors) })
}

// TestMirror follows a mirror through interruptions, the loss of its source, its reversal, and a
// planned switch back.
func TestMirror(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		a := newSite(t, twoAndWitness, nil)
		b := newSite(t, twoAndWitness, a.Cluster)
		toA, toB := a.behindWAN(), b.behindWAN()
		a.putSecret("b.pem", b.mirrorCertificate("other"))
		b.putSecret("a.pem", a.mirrorCertificate("b"))
		const size = 8 << 20
		onA := a.Mount("3", "/data")
		large := seed.Bytes(t, size)
		a.MustWrite(onA, "large", large)
		a.MustWrite(onA, "f", []byte("1"))
		side := func(to *wan, file, accept string) []config.Mirror {
			return []config.Mirror{{Export: "/data", To: to.addresses, CertificateFile: file, Accept: accept, Every: config.Duration(time.Hour)}}
		}
		b.setOffsite(nil, side(toA, "a.pem", "a"))
		b.mustMirror(api.MirrorDemote)
		a.setOffsite(nil, side(toB, "b.pem", "b"))
		_, err := a.mirror(api.MirrorSync)
		wantRefusal(t, "another certificate", err, "no mirror of /data that accepts mirror other")
		bundle := b.mirrorCertificate("a")
		remote, err := client.Remote(b.Nodes[0].Peer, []byte(bundle))
		if err != nil {
			t.Fatal(err)
		}
		_, err = remote.Status(b.Context(), true)
		remote.Close()
		wantRefusal(t, "the status with a mirror's certificate", err, "may not")

		// The first transfer breaks off, and continues between two other leaders.
		toB.budget.Store(size * 3 / 4)
		a.putSecret("b.pem", bundle)
		if _, err := a.mirror(api.MirrorSync); err == nil {
			t.Fatal("a transfer succeeded over a broken link")
		}
		b.awaitMirror("the first half", func(m *api.MirrorStatus) bool { return m.SentBytes >= size/2 && m.Progress == "" })
		_, err = b.mirror(api.MirrorPromote)
		wantRefusal(t, "promoting while the source is there", err, "still writable")
		a.Transfer(a.Other(a.Leader()))
		b.Transfer(b.Other(b.Leader()))
		toB.budget.Store(size * 3 / 4)
		a.mustMirror(api.MirrorSync)
		onB := b.Mount("3", "/data")
		b.MustRead(onB, "large", large)
		if err := b.Write(onB, "f", []byte("x")); err == nil {
			t.Error("a client wrote to the mirror")
		}
		b.awaitMirror("the lag", func(m *api.MirrorStatus) bool { return m.ReadOnly && !m.Newest.IsZero() })

		// The source is cut off in the middle of a transfer, and the mirror is promoted.
		a.MustWrite(onA, "f", []byte("2"))
		a.MustWrite(onA, "unsent", large[:size/2])
		toB.budget.Store(size / 3)
		toA.budget.Store(0)
		if _, err := a.mirror(api.MirrorSync); err == nil {
			t.Fatal("a transfer succeeded over a broken link")
		}
		b.MustRead(onB, "f", []byte("1"))
		b.mustMirror(api.MirrorPromote)
		b.MustRead(onB, "f", []byte("1"))
		b.MustWrite(onB, "f", []byte("3"))

		// The source returns, and becomes the mirror without a full copy.
		toB.budget.Store(unlimited)
		_, err = a.mirror(api.MirrorSync)
		wantRefusal(t, "the former source", err, "writable in cluster test too")
		b.MustRead(onB, "f", []byte("3"))
		a.mustMirror(api.MirrorDemote)
		toA.budget.Store(size / 8)
		b.mustMirror(api.MirrorSync)
		onA = a.Mount("3", "/data")
		a.MustRead(onA, "f", []byte("3"))
		a.MustRead(onA, "large", large)
		if _, _, err := onA.Lookup(a.Context(), onA.Root(), "unsent"); !errors.Is(err, nfsstatus.ErrNoEnt) {
			t.Errorf("a file that only the former source had: %v", err)
		}
		if snapshots := a.snapshotDirs(onA); !slices.ContainsFunc(snapshots, func(name string) bool { return strings.HasPrefix(name, "unsent-") }) || len(snapshots) > 1 {
			t.Errorf("the former source has the snapshots %q", snapshots)
		}

		// A planned switch loses nothing.
		b.MustWrite(onB, "f", []byte("4"))
		toB.budget.Store(size / 8)
		b.mustMirror(api.MirrorDemote)
		a.mustMirror(api.MirrorDemote) // in the wrong cluster, it changes nothing
		a.mustMirror(api.MirrorPromote)
		a.MustRead(onA, "f", []byte("4"))
		a.MustWrite(onA, "f", []byte("5"))
		a.mustMirror(api.MirrorSync)
		b.MustRead(onB, "f", []byte("5"))
		if snapshots := b.snapshotNames(); len(snapshots) != 2 {
			t.Errorf("the mirror has the snapshots %q", snapshots)
		}
		a.Equal()
		b.Equal()
	})
}

// TestMirrorStartsOver deletes the snapshot of an unfinished transfer, first of the initial one and
// then of a later one. Afterward, the mirror runs by itself.
func TestMirrorStartsOver(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		a := newSite(t, oneDataNode, nil)
		b := newSite(t, oneDataNode, a.Cluster)
		toB := b.behindWAN()
		onA := a.Mount("3", "/data")
		onB := b.Mount("3", "/data")
		a.putSecret("b.pem", b.mirrorCertificate("a"))
		b.setOffsite(nil, []config.Mirror{{Export: "/data", Accept: "a"}})
		b.mustMirror(api.MirrorDemote)
		source := []config.Mirror{{Export: "/data", To: toB.addresses, CertificateFile: "b.pem", Every: config.Duration(time.Hour)}}
		const size = 3 << 20
		for _, name := range []string{"first", "second"} {
			a.MustWrite(onA, name, seed.Bytes(t, size))
			toB.budget.Store(size * 5 / 6)
			a.setOffsite(nil, source)
			if _, err := a.mirror(api.MirrorSync); err == nil {
				t.Fatal("a transfer succeeded over a broken link")
			}
			if name == "first" {
				_, err := b.mirror(api.MirrorPromote)
				wantRefusal(t, "promoting half a copy", err, "not received a complete copy")
			}
			q := api.DeleteSnapshotOptions{Path: "/data", Name: slices.Max(a.snapshotNames())}
			if _, err := a.Nodes[0].API().DeleteSnapshots(a.Context(), "v", q); err != nil {
				t.Fatal(err)
			}
			if err := onA.Rename(a.Context(), onA.Root(), name, onA.Root(), "renamed"); err != nil {
				t.Fatal(err)
			}
			content := seed.Bytes(t, size)
			a.MustWrite(onA, "renamed", content)
			toB.budget.Store(unlimited)
			a.mustMirror(api.MirrorSync)
			b.MustRead(onB, "renamed", content)
			if _, _, err := onB.Lookup(b.Context(), onB.Root(), name); !errors.Is(err, nfsstatus.ErrNoEnt) {
				t.Errorf("a file of the abandoned transfer: %v", err)
			}
		}
		source[0].Every = config.Duration(time.Second)
		a.setOffsite(nil, source)
		a.mustMirror(api.MirrorSync)
		a.MustWrite(onA, "later", []byte("later"))
		written := time.Now()
		b.awaitMirror("the next transfer", func(m *api.MirrorStatus) bool { return m.Newest.After(written) })
		b.MustRead(onB, "later", []byte("later"))

		// Neither a careless deletion nor a refused certificate ends the mirror.
		source[0].Every = config.Duration(time.Hour)
		a.setOffsite(nil, source)
		a.mustMirror(api.MirrorSync)
		if _, err := a.Nodes[0].API().CreateSnapshot(a.Context(), "v", api.SnapshotRequest{Name: "new"}); err != nil {
			t.Fatal(err)
		}
		_, err := a.Nodes[0].API().DeleteSnapshots(a.Context(), "v", api.DeleteSnapshotOptions{Name: "new", Older: true})
		wantRefusal(t, "deleting all older snapshots", err, "may need a full copy")
		b.putSecret("a.pem", b.mirrorCertificate("b"))
		b.setOffsite(nil, []config.Mirror{{Export: "/data", Accept: "a", To: []string{a.Nodes[0].Peer}, CertificateFile: "a.pem"}})
		_, err = b.mirror(api.MirrorPromote)
		wantRefusal(t, "promoting with another cluster's certificate", err, "--force")
	})
}

func (c *testCluster) snapshotNames() (names []string) {
	c.T.Helper()
	all, err := c.Leader().API().Snapshots(c.Context(), "v", api.SnapshotOptions{Path: "/data"})
	if err != nil {
		c.T.Fatal(err)
	}
	for _, s := range all {
		names = append(names, s.Name)
	}
	return names
}

func (c *testCluster) snapshotDirs(cl nfsclient.Client) (names []string) {
	c.T.Helper()
	dir, _, err := cl.Lookup(c.Context(), cl.Root(), schema.SnapshotDir)
	if err == nil {
		err = cl.ReadDir(c.Context(), dir, false, func(e nfsclient.DirEntry) error {
			names = append(names, e.Name)
			return nil
		})
	}
	if err != nil {
		c.T.Fatal(err)
	}
	return names
}

// BenchmarkIncrementalBackup changes 10 of a million files before each backup. The files come from
// a restore, whose duration it reports as well as that of the full backup.
func BenchmarkIncrementalBackup(b *testing.B) {
	const dirs, perDir = 1000, 1000
	ctx, origin := b.Context(), b.TempDir()
	rng := seed.Rand(b)
	must := func(err error) {
		b.Helper()
		if err != nil {
			b.Fatal(err)
		}
	}
	r, err := repository.OpenAs(ctx, bucket.Dir(origin), nil, repository.Owner{})
	must(err)
	s, err := r.Claim(ctx)
	must(err)
	_, err = s.Save(ctx, repository.Backup{Name: "seed", ID: "seed"}, nil, []repository.Export{{Path: "/data", Send: func(_ string, _ []byte, yield func([]snapdiff.Change, []byte) error) (err error) {
		dir := snapdiff.FileAttr{Type: schema.TypeDir, Mode: 0o777}
		id := schema.RootID
		changes := []snapdiff.Change{{Kind: snapdiff.ChangeInode, ID: id, Attr: dir}}
		add := func(parent schema.FileID, name int, attr snapdiff.FileAttr) schema.FileID {
			id++
			changes = append(changes, snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: attr}, snapdiff.Change{Kind: snapdiff.ChangeLink, ID: parent, Name: fmt.Sprint(name), Child: id})
			return id
		}
		for d := 0; d < dirs && err == nil; d++ {
			parent := add(schema.RootID, d, dir)
			for f := range perDir {
				file := add(parent, f, snapdiff.FileAttr{Type: schema.TypeFile, Mode: 0o666, Size: 16})
				changes = append(changes, snapdiff.Change{Kind: snapdiff.ChangeData, ID: file, Data: binary.BigEndian.AppendUint64(make([]byte, 8), rng.Uint64())})
			}
			err, changes = yield(changes, nil), nil
		}
		return err
	}}})
	must(err)

	c := newCluster(b, nodetest.Options{Roles: oneDataNode}).startAll()
	begin := time.Now()
	_, err = c.Nodes[0].API().RestoreBackup(ctx, "v", api.BackupRestoreRequest{BackupSource: api.BackupSource{Repository: config.Repository{Location: origin}}})
	must(err)
	restore := time.Since(begin)
	c.putSecret("key", strings.Repeat("k", 32))
	c.setOffsite([]config.Backup{{Name: "job", Repository: config.Repository{Location: b.TempDir(), KeyFile: "key"}}}, nil)
	begin = time.Now()
	_, err = c.Nodes[0].API().RunBackup(ctx, "v", api.BackupRequest{})
	must(err)
	full := time.Since(begin)

	cl := c.Mount("3", "/data")
	added := uint64(0)
	for round := 0; b.Loop(); round++ {
		b.StopTimer()
		for i := range 10 {
			dir, _, err := cl.Lookup(ctx, cl.Root(), fmt.Sprint((i*dirs/10+round)%dirs))
			must(err)
			f, err := cl.Open(ctx, dir, fmt.Sprint(i), nfsclient.OpenOptions{Write: true})
			must(err)
			must(f.Write(ctx, binary.BigEndian.AppendUint64(make([]byte, 8), rng.Uint64()), 0))
		}
		time.Sleep(time.Second) // backups are named after their second
		b.StartTimer()
		added = c.runBackup(c.Nodes[0]).AddedBytes
	}
	b.ReportMetric(float64(added), "added-B")
	b.ReportMetric(restore.Seconds(), "restore-s")
	b.ReportMetric(full.Seconds(), "full-backup-s")
}
