//go:build long

package backups

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
	"holdfast/test/s3test"
	"holdfast/test/seed"
)

// TestFirstBackupInS3 adds a job as an administrator does, and restores a file of several packs.
func TestFirstBackupInS3(t *testing.T) {
	s3test.Each(t, func(t *testing.T, server *s3test.Server) {
		c := nodetest.NewSite(t, nodetest.TwoAndWitness, nil)
		c.PutSecret("s3", s3test.Credentials)
		mounted := c.Mount("3", "/data")
		large := seed.Bytes(t, 20<<20)
		c.MustWrite(mounted, "large", large)

		where := config.Repository{Location: "s3://" + s3test.Bucket, Endpoint: server.Endpoint, CredentialsFile: "s3"}
		c.Must(setJob(c, config.Backup{Name: "job", Repository: where, Rate: 32 << 20}, false /* dryRun */))
		c.RunBackup(c.Leader())

		c.Must(mounted.Remove(c.Context(), mounted.Root(), "large"))
		_, err := c.Leader().API().RestoreBackup(c.Context(), "v", api.BackupRestoreRequest{Path: "/data/large"})
		c.Must(err)
		c.MustRead(mounted, "large", large)

		for object := range server.Client.ListObjectsIter(t.Context(), s3test.Bucket, minio.ListObjectsOptions{}) {
			// The background check's probe comes and goes.
			if object.Err != nil || strings.Count(object.Key, ".") > 1 {
				t.Errorf("the bucket has %q (%v), want nothing of the trial", object.Key, object.Err)
			}
		}
	})
}

// inspector is a proxy that records the kinds of S3 requests, and can refuse one.
type inspector struct {
	next http.Handler

	mu      sync.Mutex
	seen    map[string]bool
	refused string
}

// kindOf describes a request by all that a server may treat differently.
func kindOf(r *http.Request) string {
	kind := fmt.Sprint(r.Method, slices.Sorted(maps.Keys(r.URL.Query())))
	switch {
	case r.Header.Get("Range") != "":
		kind += " of a range"
	case r.Method == http.MethodPut && r.ContentLength <= 0:
		kind += " of an empty object"
	case r.ContentLength >= 16<<20:
		kind += " of a pack"
	}
	return kind
}

func (i *inspector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	kind := kindOf(r)
	i.mu.Lock()
	i.seen[kind] = true
	refuse := kind == i.refused
	i.mu.Unlock()

	if refuse {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	i.next.ServeHTTP(w, r)
}

// reset returns the kinds that were seen, and refuses one from now on.
func (i *inspector) reset(refuse string) []string {
	i.mu.Lock()
	defer i.mu.Unlock()

	// A ping names no object, and is no part of a run.
	delete(i.seen, "HEAD[]")
	kinds := slices.Sorted(maps.Keys(i.seen))
	clear(i.seen)
	i.refused = refuse
	return kinds
}

// TestTrialDoesAllThatRunsDo records the requests of a job's life, and then has the server refuse
// each kind in turn during the trial of a new job.
func TestTrialDoesAllThatRunsDo(t *testing.T) {
	server := s3test.Start(t, s3test.MinIO)
	server.MakeLockedBucket("locked", minio.Governance)
	target, _ := url.Parse(server.Endpoint)
	proxy := &inspector{next: httputil.NewSingleHostReverseProxy(target), seen: map[string]bool{}}
	front := httptest.NewServer(proxy)
	defer front.Close()

	c := nodetest.NewSite(t, nodetest.OneDataNode, nil)
	c.PutSecret("s3", s3test.Credentials)
	mounted := c.Mount("3", "/data")
	c.MustWrite(mounted, "large", seed.Bytes(t, 20<<20))

	job := config.Backup{
		Name:       "job",
		Repository: config.Repository{Location: "s3://locked/v", Endpoint: front.URL, CredentialsFile: "s3"},
		Keep:       config.Retention{Last: 1},
		Lock:       config.Duration(72 * time.Hour),
	}
	c.SetOffsite([]config.Backup{job}, nil)
	for round := range 3 {
		c.MustWrite(mounted, "small", []byte{byte(round)})
		c.RunBackup(c.Leader())
	}
	c.SetOffsite(nil, nil)

	kinds := proxy.reset("")
	t.Logf("a job makes these requests: %q", kinds)
	if len(kinds) < 9 {
		t.Errorf("the job made %d kinds of requests, want at least 9", len(kinds))
	}

	job.Repository.Location = "s3://locked/accepted"
	if err := setJob(c, job, true /* dryRun */); err != nil {
		t.Errorf("the trial on a server that refuses nothing: got %v, want success", err)
	}
	for i, kind := range kinds {
		proxy.reset(kind)
		job.Repository.Location = fmt.Sprint("s3://locked/refused", i)
		if setJob(c, job, true /* dryRun */) == nil {
			t.Errorf("the trial has passed on a server that refuses %s", kind)
		}
	}
}

func TestNodeCannotReachS3(t *testing.T) {
	server := s3test.Start(t, s3test.Rclone)
	c := nodetest.NewSite(t, nodetest.TwoAndWitness, nil)
	c.PutSecret("s3", s3test.Credentials)
	where := config.Repository{Location: "s3://" + s3test.Bucket, Endpoint: server.Endpoint, CredentialsFile: "s3"}
	c.Must(setJob(c, config.Backup{Name: "job", Repository: where}, false /* dryRun */))
	c.RunBackup(c.Leader())

	// A node checks when it starts, which saves waiting for its next ping.
	follower := c.Other(c.Leader())
	c.Must(c.Stop(follower))
	server.Stop()
	c.Start(follower)
	c.ExpectAlert(c.Leader(), "job-unready")

	server.Restart()
	c.AwaitStatus(c.Leader(), func(*api.Status) bool { return len(c.Alerts(c.Leader(), "job-unready")) == 0 })
}
