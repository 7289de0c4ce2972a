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
func mountLocking(t *testing.T, guest *Guest, version string) {
	t.Helper()
	args := work.MountArgs{Server: clusterAddr, Path: "/data", Dir: "/mnt", Version: version}
	if version == "3" {
		ready := make(chan struct{})
		statd, err := guest.Start(t.Context(), "statd", struct{}{}, func(json.RawMessage) { close(ready) })
		if err != nil {
			t.Fatal(err)
		}
		select {
		case <-ready:
		case <-statd.Done():
			t.Fatalf("statd ended before it was ready: %v", statd.Wait(nil))
		}
		args.Options = "lock"
	}

	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	if err := guest.Run(ctx, "mount", args, nil); err != nil {
		t.Fatal(err)
	}
}

// TestLocksOfV3 makes NFSv3 and NFSv4 clients lock the same files. They exclude each other, waiting
// clients get callbacks, and locks survive the loss of the leader.
func TestLocksOfV3(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	cluster, guests := startCluster(t, l, 3)
	for i, version := range []string{"3", "3", "4.2"} {
		mountLocking(t, guests[i], version)
	}

	t.Run("v3 and v3", func(t *testing.T) { play(t, guests[:2], "33") })
	t.Run("v3 and v4", func(t *testing.T) { play(t, guests[1:], "34") })
	t.Run("failover", func(t *testing.T) { countTogether(t, cluster, guests) })
	t.Run("queue", func(t *testing.T) { queueTogether(t, cluster, guests) })
	t.Run("deadlock", func(t *testing.T) { waitForEachOther(t, guests[1], guests[2]) })
	t.Run("restart", func(t *testing.T) { forgetRestarted(t, guests) })

	for _, guest := range guests {
		unmount(t, guest, "/mnt")
	}
}

// countTogether makes all guests increment one counter under a lock while the leader is killed.
func countTogether(t *testing.T, cluster *Cluster, guests []*Guest) {
	const times = 150
	leader := awaitHealthy(t, cluster)

	underway := make(chan struct{}, len(guests))
	var tasks []*control.Task
	for _, guest := range guests {
		done := 0
		last := time.Now()
		longest := time.Duration(0)
		defer func() { t.Logf("%s waited %v at most", guest.Name, longest.Round(time.Millisecond)) }()

		args := work.CountArgs{File: "/mnt/number", Times: times}
		task, err := guest.Start(t.Context(), "count", args, func(json.RawMessage) {
			longest = max(longest, time.Since(last))
			last = time.Now()
			done++
			if done == times/3 {
				underway <- struct{}{}
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		tasks = append(tasks, task)
	}

	<-underway
	heal, err := cluster.Lose(t.Context(), leader, LossKill)
	if err != nil {
		t.Fatal(err)
	}

	for _, task := range tasks {
		if err := task.Wait(nil); err != nil {
			t.Error(err)
		}
	}

	var outcome work.CountOutcome
	err = guests[0].Run(t.Context(), "number", work.CountArgs{File: "/mnt/number"}, &outcome)
	if err != nil || outcome.Number != uint64(times*len(guests)) {
		t.Errorf("the number is %d, want %d: %v", outcome.Number, times*len(guests), err)
	}

	if err := heal(); err != nil {
		t.Fatal(err)
	}
}

// forgetRestarted first makes a third party claim that a lock holder has restarted, which must not
// release the lock. When the holder itself reports the restart, other clients get the lock.
func forgetRestarted(t *testing.T, guests []*Guest) {
	step := func(guest *Guest, do, want string) {
		t.Helper()
		var outcome work.LockOutcome
		err := guest.Run(t.Context(), "lock", work.LockStep{File: "/mnt/restart", Do: do, Kind: "w"}, &outcome)
		if err != nil || outcome.Errno != want {
			t.Fatalf("%s: %q, %v; want %q", do, outcome.Errno, err, want)
		}
	}

	step(guests[0], "fcntl", "")
	step(guests[2], "fcntl", "EAGAIN")

	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	for _, forged := range []bool{true, false} {
		args := work.RestartedArgs{Server: clusterAddr, Name: guests[0].Name, State: 3, Forged: forged}
		if err := guests[0].Run(ctx, "restarted", args, nil); err != nil {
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
