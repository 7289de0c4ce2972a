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
	l := ForTest(t)
	c, guests := startCluster(t, l, 2)
	load := startProbe(t, guests[0], c.Export())
	mount(t, guests[1], c.Export(), "4.2", "/mnt")
	// Lock byte ranges of one file, and all of another file with flock.
	locks := []work.LockStep{
		{File: "/mnt/ranges", Do: "fcntl", Kind: "w", Start: 100, Length: 50},
		{File: "/mnt/ranges", Do: "fcntl", Kind: "r", Start: 1000, Length: 50},
		{File: "/mnt/whole", Do: "flock", Kind: "w"},
	}
	lock := func(g *Guest, s work.LockStep, errno string) {
		t.Helper()
		var o work.LockOutcome
		if err := g.Run(t.Context(), "lock", s, &o); err != nil {
			t.Fatal(err)
		}
		if o.Errno != errno {
			t.Errorf("%s: %+v: got %q, want %q", g.Name, s, o.Errno, errno)
		}
	}
	for _, s := range locks {
		lock(guests[0], s, "")
	}
	var gaps []time.Duration
	for range rounds(24) {
		leader := runFreely(t, c, []*Load{load})
		at := slices.Index(c.Nodes, leader)
		to := c.Nodes[(at+1)%len(c.Nodes)]
		from := c.Nodes[(at+2)%len(c.Nodes)]
		start := time.Now()
		command(t, from, "move", clusterVolume, "--to", to.Name)
		gaps = append(gaps, awaitProgress(t, []*Load{load}, start, "the move to node "+to.Name))
		// The holder can write under its lock, and no other client gets the lock.
		lock(guests[0], work.LockStep{File: "/mnt/ranges", Do: "write", Start: 100}, "")
		for _, s := range locks {
			s.Kind = "w"
			lock(guests[1], s, "EAGAIN")
		}
	}
	// The locks still work, rather than always being denied: the other client gets each lock once
	// it is released.
	for _, s := range locks {
		s.Kind = "u"
		lock(guests[0], s, "")
		s.Kind = "w"
		lock(guests[1], s, "")
	}
	t.Logf("gaps %v", gaps)
	stopProbe(t, load)
	checkEqual(t, c)
}
