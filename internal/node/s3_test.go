//go:build long

package node_test

import (
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/test/miniotest"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

func TestBackupJobInS3(t *testing.T) {
	s := miniotest.Start(t)
	testBackupJob(t, config.Repository{Location: "s3://" + miniotest.Bucket + "/v", Endpoint: s.Endpoint, CredentialsFile: "s3"}, func() func() {
		s.Stop()
		return s.Restart
	})
}

func TestBackupJobWithObjectLock(t *testing.T) {
	s := miniotest.Start(t)
	s.MakeLockedBucket("locked", minio.Governance)
	testBackupJob(t, config.Repository{Location: "s3://locked/v", Endpoint: s.Endpoint, CredentialsFile: "s3"}, func() func() {
		s.Stop()
		return s.Restart
	})
}

// TestRansomware destroys what it can of a locked bucket with the cluster's own access key, and
// restores the backups in a new cluster.
func TestRansomware(t *testing.T) {
	s := miniotest.Start(t)
	s.MakeLockedBucket("locked", minio.Compliance)
	newCluster := func(beside *nodetest.Cluster) *testCluster {
		c := newSite(t, oneDataNode, beside)
		c.putSecret("key", strings.Repeat("k", 32))
		c.putSecret("s3", miniotest.Credentials)
		return c
	}
	c := newCluster(nil)
	ctx, n, cl, old := c.Context(), c.Nodes[0], c.Mount("3", "/data"), seed.Bytes(t, 2<<20)
	where := config.Repository{Location: "s3://locked/v", Endpoint: s.Endpoint, CredentialsFile: "s3", KeyFile: "key"}
	setJob := func(where config.Repository, lock time.Duration) error {
		spec := c.Spec()
		spec.Backups = []config.Backup{{Name: "job", Repository: where, Every: config.Duration(time.Hour), Keep: config.Retention{Last: 2}, Lock: config.Duration(lock)}}
		_, err := n.API().UpdateVolume(ctx, "v", api.VolumeRequest{Spec: spec, Confirm: true})
		return err
	}
	unlocked := where
	unlocked.Location = "s3://" + miniotest.Bucket + "/v"
	wantRefusal(t, "a bucket without locks", setJob(unlocked, 2*time.Hour), "has no default retention")

	// The first lock is shorter than the bucket's. The second must reach the packs of the first
	// backup, which has expired by then.
	const month = 30 * 24 * time.Hour
	c.MustWrite(cl, "old", old)
	for _, lock := range []time.Duration{2 * time.Hour, month} {
		c.Must(setJob(where, lock))
		for _, text := range []string{"one", "two", "third"} {
			c.MustWrite(cl, "new", []byte(text))
			c.runBackup(n)
		}
	}
	if _, v, err := c.View(n); err != nil || time.Until(v.Backups[0].LockedUntil) < month-time.Hour {
		t.Errorf("the job's status is %+v: %v", v.Backups, err)
	}
	c.MustStop(n)

	var before time.Time // by the server's clock
	var versions []minio.ObjectInfo
	for o := range s.Client.ListObjectsIter(ctx, "locked", minio.ListObjectsOptions{Recursive: true, WithVersions: true}) {
		c.Must(o.Err)
		versions = append(versions, o)
		if o.LastModified.After(before) {
			before = o.LastModified
		}
	}
	for i, o := range versions {
		if err := s.Client.RemoveObject(ctx, "locked", o.Key, minio.RemoveObjectOptions{VersionID: o.VersionID, GovernanceBypass: true}); (err == nil) != o.IsDeleteMarker {
			t.Errorf("destroying %s: %v", o.Key, err)
		}
		if o.IsLatest && !o.IsDeleteMarker && !strings.Contains(o.Key, "/sessions/") {
			if _, until, err := s.Client.GetObjectRetention(ctx, "locked", o.Key, o.VersionID); err != nil || time.Until(*until) < month-time.Hour {
				t.Errorf("%s is locked until %v: %v", o.Key, until, err)
			}
		}
		_, err := s.Client.PutObject(ctx, "locked", o.Key, strings.NewReader("ransom"), 6, minio.PutObjectOptions{SendContentMd5: true})
		c.Must(err)
		if i%2 == 0 {
			c.Must(s.Client.RemoveObject(ctx, "locked", o.Key, minio.RemoveObjectOptions{}))
		}
	}

	fresh := newCluster(c.Cluster)
	admin := fresh.Nodes[0].API()
	from := api.BackupSource{Repository: where}
	if v, err := admin.VerifyBackup(ctx, "v", from); err == nil && v.Intact {
		t.Error("the attack has done no damage")
	}
	from.Repository.AsOf = before.Format(time.RFC3339Nano)
	if v, err := admin.VerifyBackup(ctx, "v", from); err != nil || !v.Intact || len(v.Backups) != 2 {
		t.Errorf("verified %+v: %v", v, err)
	}
	_, err := admin.RestoreBackup(ctx, "v", api.BackupRestoreRequest{BackupSource: from})
	c.Must(err)
	restored := fresh.Mount("4.1", "/data")
	fresh.MustRead(restored, "old", old)
	fresh.MustRead(restored, "new", []byte("third"))
	_, err = admin.BackUpCopy(ctx, "v", api.CopyBackupRequest{Repository: from.Repository})
	wantRefusal(t, "a backup to the past", err, "omit --as-of")
}
