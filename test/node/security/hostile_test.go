package security

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
	"holdfast/test/tenant"
)

// hostileExports turns every feature on for /data, with limits that the tenant does not reach.
const hostileExports = nodetest.DefaultExports + `
        audit: opens
        snapshots: {hourly: 2}
        limit: {ops: 1000000}
        quota: {size: 100GiB, each_user: {size: 50GiB}}
      - path: /other
        mode: "1777"
        clients:
          - {match: 10.0.0.0/8, options: [rw, insecure]}
          - {match: 127.0.0.0/8, options: [rw, insecure]}`

// TestHostileTenant lets a client choose the worst names, trees, attributes and compounds, while an
// administrator runs every report and job. All of them must work, the reports must stay small, and
// another export must be served throughout.
func TestHostileTenant(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		runHostileTenant(t, "", tenant.Sizes{
			Depth: 300, Links: 100, Locks: 100, HeavyFiles: 8, CrowdedFiles: 1,
			Rounds: 2, ModeChanges: 60,
		})
	})
}

// runHostileTenant returns the clusters that it has attacked. program is nodetest.Options.Program.
func runHostileTenant(t *testing.T, program string, sizes tenant.Sizes) (c, mirror *nodetest.Cluster) {
	c, mirror = newHostileSites(t, program)
	admin := c.Nodes[0].API()

	var background sync.WaitGroup
	defer background.Wait()
	attack, endAttack := context.WithCancel(t.Context())
	defer endAttack()

	repeat := func(what string, pause time.Duration, check func() error) {
		background.Go(func() {
			for {
				if err := check(); err != nil {
					t.Errorf("%s: %v", what, err)
					return
				}
				if !wait.Pause(attack, pause) {
					return
				}
			}
		})
	}
	snapshot := func(name string) {
		request := api.SnapshotRequest{Path: "/data", Name: name}
		_, err := admin.CreateSnapshot(c.Context(), "v", request)
		c.Must(err)
	}

	snapshot("empty")
	repeat("the other export", 100*time.Millisecond, newBystander(c))
	repeat("the reports", 10*time.Second, func() error { return checkReports(c) })

	attacker := tenant.New(t, c.Context, c.Addr, "/data", sizes)
	attacker.Build()
	snapshot("full")
	attacker.TouchHeavyFiles()
	if attacker.Delays() == 0 {
		t.Error("no compound was delayed, want the snapshot's copies of the attributes spread over several entries")
	}

	jobs := make(chan error, 1)
	background.Go(func() { jobs <- runEveryJob(c) })
	for range sizes.Rounds {
		attacker.Churn()
	}
	c.Must(<-jobs)
	c.Must(checkReports(c))

	// Removing everything is the costliest change for the snapshots, on both sides of the mirror.
	_, err := admin.Rollback(jobContext(c), "v", api.RollbackRequest{Path: "/data", Name: "empty"})
	c.Must(err)
	_, err = syncMirror(c)
	c.Must(err)
	_, err = admin.DestroyExport(jobContext(c), "v", "/clone")
	c.Must(err)

	endAttack()
	background.Wait()
	c.ExpectEqualReplicas()
	return c, mirror
}

// newHostileSites starts a cluster with a backup job, and another with a mirror of its /data.
func newHostileSites(t *testing.T, program string) (source, mirror *nodetest.Cluster) {
	options := nodetest.Options{
		Exports: hostileExports, Program: program, Tuning: node.Tuning{SegmentBytes: 4 << 20},
	}
	repository := config.Repository{Location: t.TempDir()}
	source = nodetest.NewWithVolume(t, options)
	options.Beside = source
	options.Roles = nodetest.OneDataNode
	options.Exports = nodetest.DefaultExports
	mirror = nodetest.NewWithVolume(t, options)

	mirror.SetOffsite(nil, []config.Mirror{{Export: "/data", Accept: "a"}})
	mirror.MustMirror(api.MirrorDemote)
	source.PutSecret("b.pem", mirror.MirrorCertificate("a"))
	source.SetOffsite(
		[]config.Backup{{Name: "job", Repository: repository, Keep: config.Retention{Last: 10}}},
		[]config.Mirror{{
			Export: "/data", To: []string{mirror.Nodes[0].Peer}, CertificateFile: "b.pem",
			Every: config.Duration(time.Hour),
		}},
	)
	source.MustMirror(api.MirrorSync)
	return source, mirror
}

const bystanderName = "bystander"

// newBystander locks a file in /other, and returns a function that writes to it.
func newBystander(c *nodetest.Cluster) func() error {
	client, err := c.TryMount(c.Context(), nfsclient.Config{Export: "/other", Name: bystanderName})
	c.Must(err)
	options := nfsclient.OpenOptions{Create: nfsclient.Unchecked}
	file, err := client.(*nfsclient.V4).OpenFile(c.Context(), client.Root(), "file", options)
	c.Must(err)
	c.Must(file.Lock(c.Context(), "owner", nfsclient.WriteLock, 0, 1))

	timeout := time.Minute
	if wait.InVirtualTime() {
		timeout = time.Second
	}
	return func() error {
		ctx, cancel := context.WithTimeout(c.Context(), timeout)
		defer cancel()
		return file.Write(ctx, []byte("served"), 0)
	}
}

// checkReports requests everything that shows what clients have chosen.
func checkReports(c *nodetest.Cluster) error {
	const maxReportBytes = 12 << 20
	admin := c.Nodes[0].API()
	ctx := c.Context()
	var problems []error
	check := func(report any, err error) {
		encoded, encodeErr := json.Marshal(report)
		problems = append(problems, err, encodeErr)
		if len(encoded) > maxReportBytes {
			problems = append(problems, fmt.Errorf("a %T has %d bytes", report, len(encoded)))
		}
	}

	check(admin.Status(ctx, false))
	check(admin.Top(ctx, api.TopOptions{Limit: api.MaxTopRows}))
	check(admin.Usage(ctx, "v", api.UsageOptions{Path: "/data"}))
	check(admin.Diff(ctx, "v", api.DiffOptions{Path: "/data", From: "empty"}))
	check(admin.Audit(ctx, "v", api.AuditOptions{}))

	locks, err := admin.Locks(ctx, "v")
	check(locks, err)
	if !slices.ContainsFunc(locks, func(l api.LockStatus) bool { return l.Owner == bystanderName }) {
		problems = append(problems, errors.New("the lock of another client is not listed"))
	}
	return errors.Join(problems...)
}

// jobContext returns a context for work whose duration depends on the files. In real time, it also
// depends on the machine, so only the timeout of the whole test applies.
func jobContext(c *nodetest.Cluster) context.Context {
	if wait.InVirtualTime() {
		return c.Context()
	}
	return c.T.Context()
}

func syncMirror(c *nodetest.Cluster) (api.MirrorResult, error) {
	request := api.MirrorRequest{Export: "/data", Action: api.MirrorSync}
	return c.Nodes[0].API().Mirror(jobContext(c), "v", request)
}

// runEveryJob passes all the files of /data through each job.
func runEveryJob(c *nodetest.Cluster) error {
	admin := c.Nodes[0].API()
	ctx := jobContext(c)
	var problems []error
	check := func(result any, err error) {
		c.T.Logf("a job has returned its %T (error: %v)", result, err)
		if err != nil {
			problems = append(problems, fmt.Errorf("no %T: %w", result, err))
		}
	}

	check(admin.RunBackup(ctx, "v", api.BackupRequest{}))
	check(syncMirror(c))
	check(admin.Clone(ctx, "v", api.CloneRequest{Path: "/data", Name: "full", To: "/clone"}))
	check(admin.Check(ctx, "v")) // it scrubs every copy
	check(admin.VerifyBackup(ctx, "v", api.BackupSource{}))
	restore := api.BackupRestoreRequest{Path: "/data", To: "/restored"}
	check(admin.RestoreBackup(ctx, "v", restore))
	return errors.Join(problems...)
}
