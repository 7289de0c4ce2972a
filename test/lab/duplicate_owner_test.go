//go:build clients

package lab

import (
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/alerttest"
	"holdfast/test/lab/work"
)

// TestDuplicateOwners makes two machines with the same host name use a volume. The second waits for
// as long as the first is present, and the status names both.
func TestDuplicateOwners(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c, guests := startClusterOf(t, l, ClusterOptions{Roles: DataNodes(1), Copies: 1}, 2)
	var addresses []string
	for _, g := range guests {
		if err := g.Run(t.Context(), "rename", "clone", nil); err != nil {
			t.Fatal(err)
		}
		addresses = append(addresses, g.Addr)
	}

	first, second := guests[0], guests[1]
	mount(t, first, c.Export(), "4.2", "/mnt")
	mounted := make(chan error, 1)
	go func() { mounted <- second.Mount(t.Context(), c.Export(), "4.2", "/mnt") }()

	node, err := c.AwaitStatus(t.Context(), "two clients of one name", func(v *api.VolumeStatus) bool {
		fileStep(t, first, work.FileStep{Path: "/mnt/f", Do: "write", Size: 1}, "")
		return len(v.DuplicateOwners) == 1 && slices.Equal(v.DuplicateOwners[0].Addresses, addresses)
	})
	if err != nil {
		t.Fatal(err)
	}
	alerttest.ExpectAlert(t, alerttest.OfNode(t.Context(), node.api), "duplicate-client-name")

	out, err := node.Holdfast(t.Context(), "status")
	want := "clients at " + strings.Join(addresses, " and ") + " use the same name"
	if err == nil || !strings.Contains(out, want) {
		t.Errorf("status: got error %v and\n%s\nwant a failure that says %q", err, out, want)
	}

	select {
	case err := <-mounted:
		t.Fatalf("the second client's mount returned %v, want it to wait while the first is there", err)
	default:
	}

	unmount(t, first, "/mnt")
	began := time.Now()
	if err := <-mounted; err != nil {
		t.Fatal(err)
	}
	t.Logf("the second one is let in after %v", time.Since(began))
	fileStep(t, second, work.FileStep{Path: "/mnt/f", Do: "write", Size: 1}, "")
}
