package node_test

import (
	"slices"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster/event"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// TestRelease asks a follower which client holds a lock, and then releases that client's lock.
func TestRelease(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		ctx := c.Context()
		asked := c.Other(c.Leader()).API()
		holder, other := c.Mount("4.1", "/data").(*nfsclient.V4), c.Mount("4.1", "/data").(*nfsclient.V4)
		lock := func(cl *nfsclient.V4) error {
			f, err := cl.OpenFile(ctx, cl.Root(), "counter", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
			if err != nil {
				return err
			}
			return f.Lock(ctx, "p", nfsclient.WriteLock, 8, 16)
		}
		if err := lock(holder); err != nil {
			t.Fatal(err)
		}
		locks, err := asked.Locks(ctx, "v")
		if err != nil || len(locks) != 1 {
			t.Fatalf("locks %+v, %v", locks, err)
		}
		l := locks[0]
		if l.Kind != "lock" || l.Path != "/data/counter" || !l.Write || l.Offset != 8 || l.Length != 16 || l.Owner == "" || l.Address == "" || !l.SilentSince.IsZero() {
			t.Errorf("lock %+v", l)
		}
		if _, err := asked.Release(ctx, "v", api.ReleaseRequest{Client: "nobody"}); err == nil {
			t.Error("a client was released that is not there")
		}
		if r, err := asked.Release(ctx, "v", api.ReleaseRequest{Client: l.Client}); err != nil || len(r) != 1 || r[0].Locks != 1 || r[0].Owner != l.Owner {
			t.Fatalf("released %+v, %v", r, err)
		}
		if err := lock(other); err != nil {
			t.Errorf("the lock of a client that was released: %v", err)
		}
		x, err := asked.Events(ctx, 0, false)
		if err != nil || !slices.ContainsFunc(x, func(e event.Event) bool { return e.Kind == event.Client }) {
			t.Errorf("no event tells of the release: %+v, %v", x, err)
		}
	})
}
