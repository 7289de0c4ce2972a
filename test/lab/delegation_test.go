//go:build clients

package lab

import (
	"testing"

	"holdfast/test/lab/work"
)

// TestDelegationOutlivesItsLeader makes an NFSv4 client read files repeatedly, which earns it
// delegations, and an NFSv3 client modify them, once after the leader dies. The reader sees every
// change.
func TestDelegationOutlivesItsLeader(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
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
	change := func(step work.FileStep) { fileStep(t, writer, step, "") }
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
	change(work.FileStep{Path: files[0], Do: "write", Size: 2000})
	read(files[0], 2000)
	change(work.FileStep{Path: files[1], Do: "remove"})
	fileStep(t, reader, work.FileStep{Path: files[1], Do: "read"}, "ENOENT")
	awaitDelegations(t, c, 1)

	heal, err := c.Lose(t.Context(), awaitHealthy(t, c), LossKill)
	if err != nil {
		t.Fatal(err)
	}
	// An idle reader can be called back once it has renewed its lease.
	change(work.FileStep{Path: files[2], Do: "write", Size: 3000})
	read(files[2], 3000)
	awaitDelegations(t, c, 0)
	if err := heal(); err != nil {
		t.Fatal(err)
	}
	checkEqual(t, c)
	unmount(t, reader, "/mnt")
	unmount(t, writer, "/mnt")
}
