//go:build clients

package lab

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"holdfast/test/lab/control"
	"holdfast/test/lab/work"
)

// mountLocking mounts on a guest with the given version and server-side locking.
func mountLocking(t *testing.T, g *Guest, version string) {
	t.Helper()
	args := work.MountArgs{Server: clusterAddr, Path: "/data", Dir: "/mnt", Version: version}
	if version == "3" {
		ready := make(chan struct{})
		statd, err := g.Start(t.Context(), "statd", struct{}{}, func(json.RawMessage) { close(ready) })
		if err != nil {
			t.Fatal(err)
		}
		select {
		case <-ready:
		case <-statd.Done():
			t.Fatal(statd.Wait(nil))
		}
		args.Options = "lock"
	}
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	if err := g.Run(ctx, "mount", args, nil); err != nil {
		t.Fatal(err)
	}
}

// TestLocksOfV3 makes NFSv3 and NFSv4 clients lock the same files. They exclude each other, waiting
// clients get callbacks, and locks survive the loss of the leader.
func TestLocksOfV3(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c, guests := startCluster(t, l, 3)
	for i, version := range []string{"3", "3", "4.2"} {
		mountLocking(t, guests[i], version)
	}
	t.Run("v3 and v3", func(t *testing.T) { play(t, guests[:2], "33") })
	t.Run("v3 and v4", func(t *testing.T) { play(t, guests[1:], "34") })
	t.Run("failover", func(t *testing.T) { countTogether(t, c, guests) })
	t.Run("queue", func(t *testing.T) { queueTogether(t, c, guests) })
	t.Run("deadlock", func(t *testing.T) { waitForEachOther(t, guests[1], guests[2]) })
	t.Run("restart", func(t *testing.T) { forgetRestarted(t, guests) })
	for _, g := range guests {
		unmount(t, g, "/mnt")
	}
}

// countTogether makes all guests increment one counter under a lock while the leader is killed.
func countTogether(t *testing.T, c *Cluster, guests []*Guest) {
	const times = 150
	leader := awaitHealthy(t, c)
	half := make(chan struct{}, len(guests))
	var tasks []*control.Task
	for _, g := range guests {
		done := 0
		last := time.Now()
		longest := time.Duration(0)
		defer func() { t.Logf("%s waited %v at most", g.Name, longest.Round(time.Millisecond)) }()
		task, err := g.Start(t.Context(), "count", work.CountArgs{File: "/mnt/number", Times: times}, func(json.RawMessage) {
			longest, last = max(longest, time.Since(last)), time.Now()
			done++
			if done == times/3 {
				half <- struct{}{}
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		tasks = append(tasks, task)
	}
	<-half
	heal, err := c.Lose(t.Context(), leader, LossKill)
	if err != nil {
		t.Fatal(err)
	}
	for _, task := range tasks {
		if err := task.Wait(nil); err != nil {
			t.Error(err)
		}
	}
	var o work.CountOutcome
	if err := guests[0].Run(t.Context(), "number", work.CountArgs{File: "/mnt/number"}, &o); err != nil || o.Number != uint64(times*len(guests)) {
		t.Errorf("the number is %d, want %d: %v", o.Number, times*len(guests), err)
	}
	if err := heal(); err != nil {
		t.Fatal(err)
	}
}

// forgetRestarted first makes a third party claim that a lock holder has restarted, which must not
// release the lock. When the holder itself reports the restart, other clients get the lock.
func forgetRestarted(t *testing.T, guests []*Guest) {
	step := func(g *Guest, do, want string) {
		t.Helper()
		var o work.LockOutcome
		if err := g.Run(t.Context(), "lock", work.LockStep{File: "/mnt/restart", Do: do, Kind: "w"}, &o); err != nil || o.Errno != want {
			t.Fatalf("%s: %q, %v; want %q", do, o.Errno, err, want)
		}
	}
	step(guests[0], "fcntl", "")
	step(guests[2], "fcntl", "EAGAIN")
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	for _, forged := range []bool{true, false} {
		if err := guests[0].Run(ctx, "restarted", work.RestartedArgs{Server: clusterAddr, Name: guests[0].Name, State: 3, Forged: forged}, nil); err != nil {
			t.Fatal(err)
		}
		if forged {
			step(guests[2], "fcntl", "EAGAIN")
		}
	}
	step(guests[2], "fcntl", "")
	step(guests[2], "close", "")
	step(guests[0], "close", "")
}
