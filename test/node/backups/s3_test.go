//go:build long

package backups

import (
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
	"holdfast/test/s3test"
	"holdfast/test/seed"
)

func TestBackupJobInS3(t *testing.T) { s3test.Each(t, testBackupJobInS3) }

func testBackupJobInS3(t *testing.T, server *s3test.Server) {
	where := config.Repository{
		Location:        "s3://" + s3test.Bucket + "/v",
		Endpoint:        server.Endpoint,
		CredentialsFile: "s3",
	}
	testBackupJob(t, where, func() func() {
		server.Stop()
		return server.Restart
	})
}

func TestBackupJobWithObjectLock(t *testing.T) {
	server := s3test.Start(t, s3test.MinIO)
	server.MakeLockedBucket("locked", minio.Governance)
	where := config.Repository{Location: "s3://locked/v", Endpoint: server.Endpoint, CredentialsFile: "s3"}
	testBackupJob(t, where, func() func() {
		server.Stop()
		return server.Restart
	})
}

// TestRansomware destroys what it can of a locked bucket with the cluster's own access key, and
// restores the backups in a new cluster.
func TestRansomware(t *testing.T) {
	server := s3test.Start(t, s3test.MinIO)
	server.MakeLockedBucket("locked", minio.Compliance)
	newCluster := func(beside *nodetest.Cluster) *nodetest.Cluster {
		c := nodetest.NewSite(t, nodetest.OneDataNode, beside)
		c.PutSecret("key", strings.Repeat("k", 32))
		c.PutSecret("s3", s3test.Credentials)
		return c
	}

	c := newCluster(nil)
	ctx := c.Context()
	leader := c.Nodes[0]
	client := c.Mount("3", "/data")
	old := seed.Bytes(t, 2<<20)

	where := config.Repository{
		Location:        "s3://locked/v",
		Endpoint:        server.Endpoint,
		CredentialsFile: "s3",
		KeyFile:         "key",
	}
	setJob := func(where config.Repository, lock time.Duration) error {
		spec := c.Spec()
		spec.Backups = []config.Backup{
			{
				Name:       "job",
				Repository: where,
				Every:      config.Duration(time.Hour),
				Keep:       config.Retention{Last: 2},
				Lock:       config.Duration(lock),
			},
		}
		_, err := leader.API().UpdateVolume(ctx, "v", api.VolumeRequest{Spec: spec, Confirm: true})
		return err
	}

	unlocked := where
	unlocked.Location = "s3://" + s3test.Bucket + "/v"
	nodetest.WantRefusal(t, "a bucket without locks", setJob(unlocked, 2*time.Hour), "has no default retention")

	// The first lock is shorter than the bucket's. The second must reach the packs of the first
	// backup, which has expired by then.
	const month = 30 * 24 * time.Hour
	c.MustWrite(client, "old", old)
	for _, lock := range []time.Duration{2 * time.Hour, month} {
		c.Must(setJob(where, lock))
		for _, text := range []string{"one", "two", "third"} {
			c.MustWrite(client, "new", []byte(text))
			c.RunBackup(leader)
		}
	}
	if _, v, err := c.View(leader); err != nil || time.Until(v.Backups[0].LockedUntil) < month-time.Hour {
		t.Errorf("the job's status is %+v, %v, want it locked for a month", v.Backups, err)
	}
	c.MustStop(leader)

	var before time.Time // by the server's clock
	var versions []minio.ObjectInfo
	allVersions := minio.ListObjectsOptions{Recursive: true, WithVersions: true}
	for object := range server.Client.ListObjectsIter(ctx, "locked", allVersions) {
		c.Must(object.Err)
		versions = append(versions, object)
		if object.LastModified.After(before) {
			before = object.LastModified
		}
	}

	for i, object := range versions {
		destroy := minio.RemoveObjectOptions{VersionID: object.VersionID, GovernanceBypass: true}
		err := server.Client.RemoveObject(ctx, "locked", object.Key, destroy)
		if (err == nil) != object.IsDeleteMarker {
			t.Errorf("destroying %s: got %v, want success = %t", object.Key, err, object.IsDeleteMarker)
		}

		if object.IsLatest && !object.IsDeleteMarker && !strings.Contains(object.Key, "/sessions/") {
			_, until, err := server.Client.GetObjectRetention(ctx, "locked", object.Key, object.VersionID)
			if err != nil || time.Until(*until) < month-time.Hour {
				t.Errorf("%s is locked until %v, %v, want a month from now", object.Key, until, err)
			}
		}

		withMD5 := minio.PutObjectOptions{SendContentMd5: true}
		_, err = server.Client.PutObject(ctx, "locked", object.Key, strings.NewReader("ransom"), 6, withMD5)
		c.Must(err)
		if i%2 == 0 {
			c.Must(server.Client.RemoveObject(ctx, "locked", object.Key, minio.RemoveObjectOptions{}))
		}
	}

	fresh := newCluster(c)
	admin := fresh.Nodes[0].API()
	from := api.BackupSource{Repository: where}
	if v, err := admin.VerifyBackup(ctx, "v", from); err == nil && v.Intact {
		t.Error("the repository is intact after the attack, want damage")
	}

	from.Repository.AsOf = before.Format(time.RFC3339Nano)
	if v, err := admin.VerifyBackup(ctx, "v", from); err != nil || !v.Intact || len(v.Backups) != 2 {
		t.Errorf("VerifyBackup as of before the attack: got %+v, %v, want 2 intact backups", v, err)
	}

	_, err := admin.RestoreBackup(ctx, "v", api.BackupRestoreRequest{BackupSource: from})
	c.Must(err)
	restored := fresh.Mount("4.1", "/data")
	fresh.MustRead(restored, "old", old)
	fresh.MustRead(restored, "new", []byte("third"))

	_, err = admin.BackUpCopy(ctx, "v", api.CopyBackupRequest{Repository: from.Repository})
	nodetest.WantRefusal(t, "a backup to the past", err, "omit --as-of")
}

// TestChangeBackupKeyInLockedBucket also reads the bucket as it was before the change.
func TestChangeBackupKeyInLockedBucket(t *testing.T) {
	server := s3test.Start(t, s3test.MinIO)
	server.MakeLockedBucket("locked", minio.Compliance)
	c := nodetest.NewSite(t, nodetest.OneDataNode, nil)
	c.PutSecret("old", strings.Repeat("o", 32))
	c.PutSecret("new", strings.Repeat("n", 32))
	c.PutSecret("s3", s3test.Credentials)
	ctx := c.Context()
	admin := c.Leader().API()

	const month = 30 * 24 * time.Hour
	where := config.Repository{
		Location:        "s3://locked/v",
		Endpoint:        server.Endpoint,
		CredentialsFile: "s3",
		KeyFile:         "old",
	}
	c.MustWrite(c.Mount("3", "/data"), "f", []byte("text"))
	c.SetOffsite([]config.Backup{{Name: "job", Repository: where, Lock: config.Duration(month)}}, nil)
	c.RunBackup(c.Leader())
	past := where
	past.AsOf = time.Now().Format(time.RFC3339Nano)

	_, err := admin.ChangeBackupKey(ctx, "v", api.BackupKeyRequest{NewKeyFile: "new"})
	c.Must(err)
	c.RunBackup(c.Leader())
	expectNewKey(c, where)

	_, until, err := server.Client.GetObjectRetention(ctx, "locked", "v/format", "" /* versionID */)
	if err != nil || time.Until(*until) < month-time.Hour {
		t.Errorf("the new format is locked until %v, %v, want a month from now", until, err)
	}
	for _, keyFile := range []string{"old", "new"} {
		past.KeyFile = keyFile
		if v, err := admin.VerifyBackup(ctx, "v", api.BackupSource{Repository: past}); err != nil || !v.Intact {
			t.Errorf("the past with the %s key: got %+v, %v, want it intact", keyFile, v, err)
		}
	}
}
