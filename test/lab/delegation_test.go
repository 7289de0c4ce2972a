package lab

import (
	"context"
	"fmt"
	"testing"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/test/lab/work"
)

// enableDelegations opts the volume in to read and write delegations.
func enableDelegations(t *testing.T, c *Cluster) {
	t.Helper()
	command(t, c.Nodes[0], "volume", "set", clusterVolume, "--delegations", "all")
}

// awaitDelegations waits until clients hold the given number of delegations. While they hold fewer,
// it calls reopen, because no particular OPEN is entitled to one: after an election, for example,
// existing files get none for a lease period.
func awaitDelegations(t *testing.T, c *Cluster, want int, reopen ...func()) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	_, err := c.AwaitStatus(ctx, fmt.Sprint(want, " delegations"), func(s *api.VolumeStatus) bool {
		n := 0
		for i := range s.Clients {
			n += s.Clients[i].Delegations
		}
		for i := 0; n < want && i < len(reopen); i++ {
			reopen[i]()
		}
		return n == want
	})
	if err != nil {
		t.Fatal(err)
	}
}

// TestDelegationOutlivesItsLeader makes an NFSv4 client read files repeatedly, which earns it
// delegations, and an NFSv3 client modify them, once after the leader dies. The reader sees every
// change, and the writer waits no longer than the failover takes.
func TestDelegationOutlivesItsLeader(t *testing.T) {
	l := newLab(t)
	c, guests := startCluster(t, l, 2)
	enableDelegations(t, c)
	reader, writer := guests[0], guests[1]
	mount(t, reader, c.Export(), "4.2", "/mnt")
	mount(t, writer, c.Export(), "3", "/mnt")
	files := []string{"/mnt/written", "/mnt/removed", "/mnt/survivor"}
	read := func(file string, want int64) {
		t.Helper()
		if o := fileStep(t, reader, work.FileStep{Path: file, Do: "read"}, ""); o.Size != want {
			t.Errorf("%s has %d bytes for the reader, not %d", file, o.Size, want)
		}
	}
	change := func(step work.FileStep, limit time.Duration) {
		t.Helper()
		began := time.Now()
		fileStep(t, writer, step, "")
		took := time.Since(began)
		t.Logf("%s %s took %v", step.Do, step.Path, took.Round(time.Millisecond))
		if took > limit {
			t.Errorf("%s %s took %v, more than %v", step.Do, step.Path, took, limit)
		}
	}
	for _, file := range files {
		fileStep(t, writer, work.FileStep{Path: file, Do: "write", Size: 1000}, "")
		for range 3 {
			read(file, 1000)
		}
	}
	awaitDelegations(t, c, len(files), func() {
		for _, file := range files {
			read(file, 1000)
		}
	})
	// Linux waits 5 s when it is told to retry.
	change(work.FileStep{Path: files[0], Do: "write", Size: 2000}, 4*time.Second)
	read(files[0], 2000)
	change(work.FileStep{Path: files[1], Do: "remove"}, 4*time.Second)
	fileStep(t, reader, work.FileStep{Path: files[1], Do: "read"}, "ENOENT")
	awaitDelegations(t, c, 1)

	heal, err := c.Lose(t.Context(), awaitHealthy(t, c), LossKill)
	if err != nil {
		t.Fatal(err)
	}
	// An idle reader can be called back once it has renewed its lease.
	limit := 25 * time.Second
	if !allTests() {
		limit = 15 * time.Second
		fileStep(t, reader, work.FileStep{Path: "/mnt", Do: "space"}, "")
	}
	change(work.FileStep{Path: files[2], Do: "write", Size: 3000}, limit)
	read(files[2], 3000)
	awaitDelegations(t, c, 0)
	if err := heal(); err != nil {
		t.Fatal(err)
	}
	checkEqual(t, c)
	unmount(t, reader, "/mnt")
	unmount(t, writer, "/mnt")
}
