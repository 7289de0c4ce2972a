package serving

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
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		ctx := c.Context()
		asked := c.Other(c.Leader()).API()
		holder := c.Mount("4.1", "/data").(*nfsclient.V4)
		other := c.Mount("4.1", "/data").(*nfsclient.V4)
		lock := func(client *nfsclient.V4) error {
			file, err := client.OpenFile(ctx, client.Root(),
				"counter", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
			if err != nil {
				return err
			}
			return file.Lock(ctx, "p", nfsclient.WriteLock, 8, 16)
		}

		if err := lock(holder); err != nil {
			t.Fatal(err)
		}
		locks, err := asked.Locks(ctx, "v")
		if err != nil || len(locks) != 1 {
			t.Fatalf("Locks: got %+v, %v, want one", locks, err)
		}

		got := locks[0]
		rightKind := got.Kind == "lock" && got.Write
		rightRange := got.Path == "/data/counter" && got.Offset == 8 && got.Length == 16
		liveOwner := got.Owner != "" && got.Address != "" && got.SilentSince.IsZero()
		if !rightKind || !rightRange || !liveOwner {
			t.Errorf("got %+v, want a write lock of 16 bytes at 8 in /data/counter, with the owner and address of a "+
				"client that is not silent", got)
		}

		if _, err := asked.Release(ctx, "v", api.ReleaseRequest{Client: "nobody"}); err == nil {
			t.Error("releasing an unknown client succeeded, want an error")
		}
		released, err := asked.Release(ctx, "v", api.ReleaseRequest{Client: got.Client})
		if err != nil || len(released) != 1 || released[0].Locks != 1 || released[0].Owner != got.Owner {
			t.Fatalf("Release: got %+v, %v, want one client, %q, with one lock", released, err, got.Owner)
		}

		if err := lock(other); err != nil {
			t.Errorf("the lock of a client that was released: %v", err)
		}
		events, err := asked.Events(ctx, 0, false)
		if err != nil || !slices.ContainsFunc(events, func(e event.Event) bool { return e.Kind == event.Client }) {
			t.Errorf("Events: got %+v, %v, want one about the released client", events, err)
		}
	})
}
