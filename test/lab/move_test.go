//go:build faults

package lab

import (
	"slices"
	"testing"
	"time"

	"holdfast/test/lab/work"
)

// TestMoves moves the volume repeatedly while a client writes and holds locks that another client
// wants.
func TestMoves(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 2)
	load := startProbe(t, guests[0], cluster.Export())
	mount(t, guests[1], cluster.Export(), "4.2", "/mnt")

	// Lock byte ranges of one file, and all of another file with flock.
	locks := []work.LockStep{
		{File: "/mnt/ranges", Do: "fcntl", Kind: "w", Start: 100, Length: 50},
		{File: "/mnt/ranges", Do: "fcntl", Kind: "r", Start: 1000, Length: 50},
		{File: "/mnt/whole", Do: "flock", Kind: "w"},
	}
	lock := func(guest *Guest, step work.LockStep, errno string) {
		t.Helper()
		var outcome work.LockOutcome
		if err := guest.Run(t.Context(), "lock", step, &outcome); err != nil {
			t.Fatal(err)
		}
		if outcome.Errno != errno {
			t.Errorf("%s: %+v: got %q, want %q", guest.Name, step, outcome.Errno, errno)
		}
	}
	for _, step := range locks {
		lock(guests[0], step, "")
	}

	var gaps []time.Duration
	for range rounds(24) {
		leader := runFreely(t, cluster, []*Load{load})
		at := slices.Index(cluster.Nodes, leader)
		to := cluster.Nodes[(at+1)%len(cluster.Nodes)]
		from := cluster.Nodes[(at+2)%len(cluster.Nodes)]

		start := time.Now()
		command(t, from, "move", clusterVolume, "--to", to.Name)
		gaps = append(gaps, awaitProgress(t, []*Load{load}, start, "the move to node "+to.Name))

		// The holder can write under its lock, and no other client gets the lock.
		lock(guests[0], work.LockStep{File: "/mnt/ranges", Do: "write", Start: 100}, "")
		for _, step := range locks {
			step.Kind = "w"
			lock(guests[1], step, "EAGAIN")
		}
	}

	// The locks still work, rather than always being denied: the other client gets each lock once
	// it is released.
	for _, step := range locks {
		step.Kind = "u"
		lock(guests[0], step, "")
		step.Kind = "w"
		lock(guests[1], step, "")
	}

	t.Logf("gaps %v", gaps)
	stopProbe(t, load)
	checkEqual(t, cluster)
}
