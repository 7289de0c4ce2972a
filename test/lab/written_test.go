//go:build clients || kernels

package lab

import (
	"fmt"
	"testing"
	"time"

	"holdfast/test/lab/work"
)

// TestWriteDelegation makes one client write the same files repeatedly, which earns it write
// delegations. Another client, using NFSv4 and NFSv3, checks their sizes while the writer has them
// open with unsent data, and their contents once they are closed, including after the leader dies.
func TestWriteDelegation(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c, guests := startCluster(t, l, 3)
	enableDelegations(t, c)
	writer, others := guests[0], guests[1:]
	mount(t, writer, c.Export(), "4.2", "/mnt")
	mount(t, others[0], c.Export(), "4.2", "/mnt")
	mount(t, others[1], c.Export(), "3", "/mnt")
	want := map[string]int64{}
	add := func(file, how string, size int64) {
		t.Helper()
		fileStep(t, writer, work.FileStep{Path: file, Do: how, Size: size}, "")
		want[file] += size
	}
	look := func(g *Guest, file, how string) {
		t.Helper()
		began := time.Now()
		if o := fileStep(t, g, work.FileStep{Path: file, Do: how}, ""); o.Size != want[file] {
			t.Errorf("%s: %s of %s gives %d bytes, not %d", g.Name, how, file, o.Size, want[file])
		}
		t.Logf("%s: %s of %s took %v", g.Name, how, file, time.Since(began).Round(time.Millisecond))
	}
	round := func(name string) {
		t.Helper()
		for i, g := range others {
			file := fmt.Sprintf("/mnt/%s%d", name, i)
			for range 3 {
				add(file, "append", 1000)
			}
			awaitDelegations(t, c, 1)
			add(file, "hold", 500)
			look(g, file, "size")
			awaitDelegations(t, c, 1) // querying the holder was enough
			fileStep(t, writer, work.FileStep{Path: file, Do: "close"}, "")
			add(file, "append", 5000)
			look(g, file, "read")
			awaitDelegations(t, c, 0)
		}
	}
	round("before")

	const file = "/mnt/survivor"
	for range 3 {
		add(file, "append", 1000)
	}
	awaitDelegations(t, c, 1)
	heal, err := c.Lose(t.Context(), awaitHealthy(t, c), LossKill)
	if err != nil {
		t.Fatal(err)
	}
	look(others[0], file, "size") // does not wait for an idle client
	look(others[1], file, "read")
	if err := heal(); err != nil {
		t.Fatal(err)
	}
	round("after")
	checkEqual(t, c)
	for _, g := range guests {
		unmount(t, g, "/mnt")
	}
}
