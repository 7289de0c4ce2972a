package backups

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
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
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/nodetest"
	"holdfast/test/s3test"
	"holdfast/test/seed"
)

// testBackupJob makes backups on two leaders, and restores them there and in another cluster.
// outage makes the repository unavailable.
func testBackupJob(t *testing.T, where config.Repository, outage func() (end func())) {
	secrets := func(c *nodetest.Cluster) *nodetest.Cluster {
		c.PutSecret("key", strings.Repeat("k", 32))
		c.PutSecret("wrong", strings.Repeat("w", 32))
		c.PutSecret("s3", s3test.Credentials)
		return c
	}

	c := secrets(nodetest.NewSite(t, nodetest.TwoAndWitness, nil))
	mounted := c.Mount("3", "/data")
	large := seed.Bytes(t, 2<<20)
	c.MustWrite(mounted, "large", large)
	c.MustWrite(mounted, "small", []byte("first"))
	c.MustWrite(mounted, "gone", []byte("gone"))

	where.KeyFile = "key"
	c.SetOffsite([]config.Backup{{Name: "job", Repository: where, Keep: config.Retention{Last: 10}}}, nil)
	first := c.RunBackup(c.Other(c.Leader()))

	// The next leader continues the job, also after an outage of the repository.
	c.Transfer(c.Other(c.Leader()))
	copy(large, "changed")
	c.MustWrite(mounted, "large", large[:7])
	c.MustWrite(mounted, "small", []byte("second"))
	if err := mounted.Remove(c.Context(), mounted.Root(), "gone"); err != nil {
		t.Fatal(err)
	}

	end := outage()
	if _, err := c.Leader().API().RunBackup(c.Context(), "v", api.BackupRequest{}); err == nil {
		t.Error("a backup succeeded without its repository")
	}
	nodetest.Await(t, func() bool {
		return len(c.Alerts(c.Nodes[0], "backup-failed")) == 1
	}, func() string { return "there is no alert backup-failed" })

	end()
	if second := c.RunBackup(c.Leader()); second.AddedBytes > 64<<10 {
		t.Errorf("the next leader added %d bytes for a few changes, want at most 64 KiB", second.AddedBytes)
	}

	oneFile := api.BackupRestoreRequest{BackupSource: api.BackupSource{Backup: first.Name}, Path: "/data/gone"}
	if _, err := c.Nodes[0].API().RestoreBackup(c.Context(), "v", oneFile); err != nil {
		t.Fatal(err)
	}
	c.MustRead(mounted, "gone", []byte("gone"))
	c.ExpectEqualReplicas()

	// Another cluster can read the repository with the right key, but cannot write to it.
	fresh := secrets(nodetest.NewSite(t, nodetest.OneDataNode, c))
	admin := fresh.Nodes[0].API()
	restore := api.BackupRestoreRequest{BackupSource: api.BackupSource{Repository: where}}
	for file, refusal := range map[string]string{
		"wrong":     "wrong key",
		"":          "is encrypted",
		"../a.yaml": "without the directory",
	} {
		bad := restore
		bad.Repository.KeyFile = file
		_, err := admin.RestoreBackup(c.Context(), "v", bad)
		nodetest.WantRefusal(t, "the key file "+file, err, refusal)
	}

	verified, err := admin.VerifyBackup(c.Context(), "v", restore.BackupSource)
	if err != nil || !verified.Intact || verified.Backups[len(verified.Backups)-1].ReadNames != 2 {
		t.Errorf("VerifyBackup: got %+v, %v, want it intact, with 2 names in the last backup", verified, err)
	}

	if _, err := admin.RestoreBackup(c.Context(), "v", restore); err != nil {
		t.Fatal(err)
	}
	restored := fresh.Mount("4.1", "/data")
	fresh.MustRead(restored, "large", large)
	fresh.MustRead(restored, "small", []byte("second"))
	fresh.MustWrite(restored, "new", []byte("new"))

	fresh.SetOffsite([]config.Backup{{Name: "job", Repository: where}}, nil)
	_, err = fresh.Nodes[0].API().RunBackup(c.Context(), "v", api.BackupRequest{})
	nodetest.WantRefusal(t, "another cluster's repository", err, "belongs to another job")

	// Taking the repository over shuts the first cluster out.
	set := api.VolumeRequest{Spec: fresh.Spec(), TakeOver: "job"}
	set.Spec.Backups = []config.Backup{{Name: "job", Repository: where, Keep: config.Retention{Last: 10}}}
	_, err = admin.UpdateVolume(c.Context(), "v", set)
	c.Must(err)
	last := fresh.RunBackup(fresh.Nodes[0])

	verified, err = admin.VerifyBackup(c.Context(), "v", api.BackupSource{})
	intact := err == nil && verified.Intact
	backups := verified.Backups
	if !intact || backups[0].Time.After(first.Time) || backups[len(backups)-1].Name != last.Name {
		t.Errorf("the continued repository: got %+v, %v, want intact backups from %s to %s",
			verified, err, first.Name, last.Name)
	}
	_, err = c.Leader().API().RunBackup(c.Context(), "v", api.BackupRequest{})
	nodetest.WantRefusal(t, "the predecessor", err, "belongs to another job")

	other := fresh.SpecAt("w", fresh.Network+".101:12049")
	fresh.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: other}})
	other.Backups = set.Spec.Backups
	_, err = admin.UpdateVolume(c.Context(), "w", api.VolumeRequest{Spec: other, TakeOver: "job", Force: true})
	nodetest.WantRefusal(t, "the repository of another volume's job", err, "still uses")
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

// behindWAN returns a wan with an address for each of the first two nodes.
func behindWAN(c *nodetest.Cluster) *wan {
	network := new(wan)
	network.budget.Store(unlimited)

	var work sync.WaitGroup
	ctx, cancel := context.WithCancel(c.Context())
	c.T.Cleanup(func() {
		cancel()
		work.Wait()
	})

	for _, target := range c.Nodes[:min(2, len(c.Nodes))] {
		listener, err := platform.Listen(ctx, "tcp", c.Network+".200:0")
		if err != nil {
			c.T.Fatal(err)
		}
		context.AfterFunc(ctx, func() { listener.Close() })
		network.addresses = append(network.addresses, listener.Addr().String())

		work.Go(func() {
			for {
				conn, err := listener.Accept()
				if err != nil {
					return
				}
				work.Go(func() { network.carry(ctx, conn, target.Peer) })
			}
		})
	}
	return network
}

// carry relays a connection to the given address until it ends or the budget is spent.
func (w *wan) carry(ctx context.Context, sender net.Conn, to string) {
	defer sender.Close()
	stop := context.AfterFunc(ctx, func() { sender.Close() })
	defer stop()

	receiver, err := platform.Dial(ctx, "tcp", to)
	if err != nil {
		return
	}
	defer receiver.Close()

	var replies sync.WaitGroup
	replies.Go(func() {
		defer sender.Close()
		_, _ = io.Copy(sender, receiver) // either side may have gone
	})
	defer func() {
		// A reset would discard what the node has not read yet.
		_ = receiver.(platform.TCPConn).CloseWrite()
		replies.Wait()
	}()

	buf := make([]byte, 32<<10)
	for {
		n, err := sender.Read(buf)
		if err != nil {
			return
		}
		left := w.budget.Add(-int64(n))
		if left < 0 {
			return
		}
		if _, err := receiver.Write(buf[:n]); err != nil {
			return
		}
	}
}

// awaitMirror waits until the leader's status of the mirror meets a condition.
func awaitMirror(c *nodetest.Cluster, what string, ok func(m *api.MirrorStatus) bool) {
	c.T.Helper()
	var v api.VolumeStatus
	nodetest.Await(c.T, func() bool {
		_, v, _ = c.View(c.Leader())
		return len(v.Mirrors) == 1 && ok(&v.Mirrors[0])
	}, func() string { return fmt.Sprintf("the mirrors are %+v, want one that shows %s", v.Mirrors, what) })
}

// TestMirror follows a mirror through interruptions, the loss of its source, its reversal, and a
// planned switch back.
func TestMirror(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		siteA := nodetest.NewSite(t, nodetest.TwoAndWitness, nil)
		siteB := nodetest.NewSite(t, nodetest.TwoAndWitness, siteA)
		toA := behindWAN(siteA)
		toB := behindWAN(siteB)
		siteA.PutSecret("b.pem", siteB.MirrorCertificate("other"))
		siteB.PutSecret("a.pem", siteA.MirrorCertificate("b"))

		const size = 8 << 20
		onA := siteA.Mount("3", "/data")
		large := seed.Bytes(t, size)
		siteA.MustWrite(onA, "large", large)
		siteA.MustWrite(onA, "f", []byte("1"))

		side := func(to *wan, file, accept string) []config.Mirror {
			return []config.Mirror{
				{
					Export:          "/data",
					To:              to.addresses,
					CertificateFile: file,
					Accept:          accept,
					Every:           config.Duration(time.Hour),
				},
			}
		}
		siteB.SetOffsite(nil, side(toA, "a.pem", "a"))
		siteB.MustMirror(api.MirrorDemote)
		siteA.SetOffsite(nil, side(toB, "b.pem", "b"))
		_, err := siteA.Mirror(api.MirrorSync)
		nodetest.WantRefusal(t, "another certificate", err, "no mirror of /data that accepts mirror other")

		bundle := siteB.MirrorCertificate("a")
		remote, err := client.Remote(siteB.Nodes[0].Peer, []byte(bundle))
		if err != nil {
			t.Fatal(err)
		}
		_, err = remote.Status(siteB.Context(), true)
		remote.Close()
		nodetest.WantRefusal(t, "the status with a mirror's certificate", err, "may not")

		// The first transfer breaks off, and continues between two other leaders.
		toB.budget.Store(size * 3 / 4)
		siteA.PutSecret("b.pem", bundle)
		if _, err := siteA.Mirror(api.MirrorSync); err == nil {
			t.Fatal("a transfer succeeded over a broken link")
		}
		awaitMirror(siteB, "the first half", func(m *api.MirrorStatus) bool {
			return m.SentBytes >= size/2 && m.Progress == ""
		})
		_, err = siteB.Mirror(api.MirrorPromote)
		nodetest.WantRefusal(t, "promoting while the source is there", err, "still writable")

		siteA.Transfer(siteA.Other(siteA.Leader()))
		siteB.Transfer(siteB.Other(siteB.Leader()))
		toB.budget.Store(size * 3 / 4)
		siteA.MustMirror(api.MirrorSync)
		onB := siteB.Mount("3", "/data")
		siteB.MustRead(onB, "large", large)
		if err := siteB.Write(onB, "f", []byte("x")); err == nil {
			t.Error("a client wrote to the mirror")
		}
		awaitMirror(siteB, "the lag", func(m *api.MirrorStatus) bool { return m.ReadOnly && !m.Newest.IsZero() })

		// The source is cut off in the middle of a transfer, and the mirror is promoted.
		siteA.MustWrite(onA, "f", []byte("2"))
		siteA.MustWrite(onA, "unsent", large[:size/2])
		toB.budget.Store(size / 3)
		toA.budget.Store(0)
		if _, err := siteA.Mirror(api.MirrorSync); err == nil {
			t.Fatal("a transfer succeeded over a broken link")
		}
		siteB.MustRead(onB, "f", []byte("1"))
		siteB.MustMirror(api.MirrorPromote)
		siteB.MustRead(onB, "f", []byte("1"))
		siteB.MustWrite(onB, "f", []byte("3"))

		// The source returns, and becomes the mirror without a full copy.
		toB.budget.Store(unlimited)
		_, err = siteA.Mirror(api.MirrorSync)
		nodetest.WantRefusal(t, "the former source", err, "writable in cluster test too")
		siteB.MustRead(onB, "f", []byte("3"))
		siteA.MustMirror(api.MirrorDemote)
		toA.budget.Store(size / 8)
		siteB.MustMirror(api.MirrorSync)
		onA = siteA.Mount("3", "/data")
		siteA.MustRead(onA, "f", []byte("3"))
		siteA.MustRead(onA, "large", large)

		if _, _, err := onA.Lookup(siteA.Context(), onA.Root(), "unsent"); !errors.Is(err, nfsstatus.ErrNoEnt) {
			t.Errorf("LOOKUP of a file that only the former source had: got %v, want ErrNoEnt", err)
		}
		if snapshots := siteA.SnapshotDirs(onA); len(snapshots) != 1 || !strings.HasPrefix(snapshots[0], "unsent-") {
			t.Errorf("the former source has the snapshots %q, want only one named unsent-*", snapshots)
		}

		// A planned switch loses nothing.
		siteB.MustWrite(onB, "f", []byte("4"))
		toB.budget.Store(size / 8)
		siteB.MustMirror(api.MirrorDemote)
		siteA.MustMirror(api.MirrorDemote) // in the wrong cluster, it changes nothing
		siteA.MustMirror(api.MirrorPromote)
		siteA.MustRead(onA, "f", []byte("4"))
		siteA.MustWrite(onA, "f", []byte("5"))
		siteA.MustMirror(api.MirrorSync)
		siteB.MustRead(onB, "f", []byte("5"))
		if snapshots := siteB.SnapshotNames(); len(snapshots) != 2 {
			t.Errorf("the mirror has the snapshots %q, want two", snapshots)
		}
		siteA.ExpectEqualReplicas()
		siteB.ExpectEqualReplicas()
	})
}

// TestMirrorStartsOver deletes the snapshot of an unfinished transfer, first of the initial one and
// then of a later one. Afterward, the mirror runs by itself.
func TestMirrorStartsOver(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		siteA := nodetest.NewSite(t, nodetest.OneDataNode, nil)
		siteB := nodetest.NewSite(t, nodetest.OneDataNode, siteA)
		toB := behindWAN(siteB)
		onA := siteA.Mount("3", "/data")
		onB := siteB.Mount("3", "/data")

		siteA.PutSecret("b.pem", siteB.MirrorCertificate("a"))
		siteB.SetOffsite(nil, []config.Mirror{{Export: "/data", Accept: "a"}})
		siteB.MustMirror(api.MirrorDemote)
		source := []config.Mirror{
			{Export: "/data", To: toB.addresses, CertificateFile: "b.pem", Every: config.Duration(time.Hour)},
		}
		const size = 3 << 20

		for _, name := range []string{"first", "second"} {
			siteA.MustWrite(onA, name, seed.Bytes(t, size))
			toB.budget.Store(size * 5 / 6)
			siteA.SetOffsite(nil, source)
			if _, err := siteA.Mirror(api.MirrorSync); err == nil {
				t.Fatal("a transfer succeeded over a broken link")
			}
			if name == "first" {
				_, err := siteB.Mirror(api.MirrorPromote)
				nodetest.WantRefusal(t, "promoting half a copy", err, "not received a complete copy")
			}

			newest := api.DeleteSnapshotOptions{Path: "/data", Name: slices.Max(siteA.SnapshotNames())}
			if _, err := siteA.Nodes[0].API().DeleteSnapshots(siteA.Context(), "v", newest); err != nil {
				t.Fatal(err)
			}
			if err := onA.Rename(siteA.Context(), onA.Root(), name, onA.Root(), "renamed"); err != nil {
				t.Fatal(err)
			}

			content := seed.Bytes(t, size)
			siteA.MustWrite(onA, "renamed", content)
			toB.budget.Store(unlimited)
			siteA.MustMirror(api.MirrorSync)
			siteB.MustRead(onB, "renamed", content)
			if _, _, err := onB.Lookup(siteB.Context(), onB.Root(), name); !errors.Is(err, nfsstatus.ErrNoEnt) {
				t.Errorf("LOOKUP of a file of the abandoned transfer: got %v, want ErrNoEnt", err)
			}
		}

		source[0].Every = config.Duration(time.Second)
		siteA.SetOffsite(nil, source)
		siteA.MustMirror(api.MirrorSync)
		siteA.MustWrite(onA, "later", []byte("later"))
		written := time.Now()
		awaitMirror(siteB, "the next transfer", func(m *api.MirrorStatus) bool { return m.Newest.After(written) })
		siteB.MustRead(onB, "later", []byte("later"))

		// Neither a careless deletion nor a refused certificate ends the mirror.
		source[0].Every = config.Duration(time.Hour)
		siteA.SetOffsite(nil, source)
		siteA.MustMirror(api.MirrorSync)
		request := api.SnapshotRequest{Name: "new"}
		if _, err := siteA.Nodes[0].API().CreateSnapshot(siteA.Context(), "v", request); err != nil {
			t.Fatal(err)
		}
		allOlder := api.DeleteSnapshotOptions{Name: "new", Older: true}
		_, err := siteA.Nodes[0].API().DeleteSnapshots(siteA.Context(), "v", allOlder)
		nodetest.WantRefusal(t, "deleting all older snapshots", err, "may need a full copy")

		siteB.PutSecret("a.pem", siteB.MirrorCertificate("b"))
		siteB.SetOffsite(nil, []config.Mirror{
			{Export: "/data", Accept: "a", To: []string{siteA.Nodes[0].Peer}, CertificateFile: "a.pem"},
		})
		_, err = siteB.Mirror(api.MirrorPromote)
		nodetest.WantRefusal(t, "promoting with another cluster's certificate", err, "--force")
	})
}

// BenchmarkIncrementalBackup changes 10 of a million files before each backup. The files come from
// a restore, whose duration it reports as well as that of the full backup.
func BenchmarkIncrementalBackup(b *testing.B) {
	const dirs, perDir = 1000, 1000
	ctx := b.Context()
	origin := b.TempDir()
	rng := seed.Rand(b)
	must := func(err error) {
		b.Helper()
		if err != nil {
			b.Fatal(err)
		}
	}

	sendFiles := func(_ string, _ []byte, yield func([]snapdiff.Change, []byte) error) error {
		dir := snapdiff.FileAttr{Type: schema.TypeDir, Mode: 0o777}
		id := schema.RootID
		changes := []snapdiff.Change{{Kind: snapdiff.ChangeInode, ID: id, Attr: dir}}
		add := func(parent schema.FileID, name int, attr snapdiff.FileAttr) schema.FileID {
			id++
			inode := snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: attr}
			link := snapdiff.Change{Kind: snapdiff.ChangeLink, ID: parent, Name: fmt.Sprint(name), Child: id}
			changes = append(changes, inode, link)
			return id
		}

		for dirName := range dirs {
			parent := add(schema.RootID, dirName, dir)
			for fileName := range perDir {
				file := add(parent, fileName, snapdiff.FileAttr{Type: schema.TypeFile, Mode: 0o666, Size: 16})
				data := binary.BigEndian.AppendUint64(make([]byte, 8), rng.Uint64())
				changes = append(changes, snapdiff.Change{Kind: snapdiff.ChangeData, ID: file, Data: data})
			}
			if err := yield(changes, nil); err != nil {
				return err
			}
			changes = nil
		}
		return nil
	}

	opened, err := repository.OpenAs(ctx, bucket.Dir(origin), nil, repository.Owner{})
	must(err)
	session, err := opened.Claim(ctx)
	must(err)
	exports := []repository.Export{{Path: "/data", Send: sendFiles}}
	_, err = session.Save(ctx, repository.Backup{Name: "seed", ID: "seed"}, nil, exports)
	must(err)

	c := nodetest.NewWithVolume(b, nodetest.Options{Roles: nodetest.OneDataNode})
	begin := time.Now()
	source := api.BackupSource{Repository: config.Repository{Location: origin}}
	_, err = c.Nodes[0].API().RestoreBackup(ctx, "v", api.BackupRestoreRequest{BackupSource: source})
	must(err)
	restore := time.Since(begin)

	c.PutSecret("key", strings.Repeat("k", 32))
	encrypted := config.Repository{Location: b.TempDir(), KeyFile: "key"}
	c.SetOffsite([]config.Backup{{Name: "job", Repository: encrypted}}, nil)
	begin = time.Now()
	_, err = c.Nodes[0].API().RunBackup(ctx, "v", api.BackupRequest{})
	must(err)
	full := time.Since(begin)

	mounted := c.Mount("3", "/data")
	added := uint64(0)
	for round := 0; b.Loop(); round++ {
		b.StopTimer()
		for i := range 10 {
			dir, _, err := mounted.Lookup(ctx, mounted.Root(), fmt.Sprint((i*dirs/10+round)%dirs))
			must(err)
			file, err := mounted.Open(ctx, dir, fmt.Sprint(i), nfsclient.OpenOptions{Write: true})
			must(err)
			must(file.Write(ctx, binary.BigEndian.AppendUint64(make([]byte, 8), rng.Uint64()), 0))
		}

		time.Sleep(time.Second) // backups are named after their second
		b.StartTimer()
		added = c.RunBackup(c.Nodes[0]).AddedBytes
	}

	b.ReportMetric(float64(added), "added-B")
	b.ReportMetric(restore.Seconds(), "restore-s")
	b.ReportMetric(full.Seconds(), "full-backup-s")
}
