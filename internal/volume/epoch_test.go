package volume

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// openHandle opens a handle as a client's request does.
func (h *harness) openHandle(b []byte) (n *schema.Inode, errno nfsstatus.Status) {
	h.v.View(func(tx *Tx) {
		var x schema.Handle
		if x, errno = tx.Handles().Decode(b); errno == nfsstatus.OK {
			n, errno = tx.Inode(x.Ino, x.Gen)
		}
	})
	return n, errno
}

// TestStartEpoch continues a volume from a replica that may not be the newest.
func TestStartEpoch(t *testing.T) {
	h := newHarness(t, store.NewMem())
	h.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{1})})
	h.mustApply(Entry{Kind: EntryClient, Client: netip.MustParseAddrPort("10.0.0.9:700"), Payload: ClientOpened})
	var dir, file *schema.Inode
	h.do(func(tx *Tx) {
		dir = must(t)(tx.Tree.Mkdir(nil, must(t)(tx.Inode(schema.RootIno, 0)), "directory", namespace.SetAttr{}))
		file = must(t)(tx.Tree.Create(nil, dir, "file", schema.TypeFile, namespace.CreateAttr{}))
	})
	last := h.v.Applied()
	if err := h.v.StartEpoch(last, takeOver); err != nil {
		t.Fatal(err)
	}
	begins := uint64(takeOver.Now/1e9) << epochBits
	if h.v.Applied() != begins {
		t.Errorf("it goes on at %d, want %d", h.v.Applied(), begins)
	}
	if n := h.inode(file.Ino); n.Gen == file.Gen {
		t.Error("what clients hold of a file is valid")
	}
	if n := h.inode(dir.Ino); n.Gen != dir.Gen || n.Change != begins {
		t.Errorf("a directory was %+v and is %+v", dir, n)
	}
	if len(h.v.Clients()) != 1 {
		t.Error("the clients to be woken are not recorded")
	}
}

// takeOver is an epoch that replaces a lost volume.
var takeOver = Epoch{Now: 1_800_000_000e9, Random: 5, Version: clusterversion.Newest, Secret: schema.Secret{2}, TakeOver: true}

func TestRestoredIndex(t *testing.T) {
	for _, test := range []struct {
		applied uint64
		now     int64
		want    uint64
	}{
		{100, 1_800_000_000e9, 1_800_000_000 << 24},
		{1_800_000_000<<24 + 5, 1_800_000_000e9, 1_800_000_002 << 24}, // restored twice within a second
		{100, -1, 2 << 24},
		{0, 0, 2 << 24},
	} {
		if got := restoredIndex(test.applied, test.now); got != test.want || got <= test.applied {
			t.Errorf("restoredIndex(%d, %d) = %d, want %d", test.applied, test.now, got, test.want)
		}
	}
}

func TestWaitApplied(t *testing.T) {
	r := newReplica(t, store.NewMem())
	done := make(chan error, 1)
	go func() { done <- r.v.WaitApplied(context.Background(), 3) }()
	for range 3 {
		select {
		case err := <-done:
			t.Fatalf("waited for entry 3 until %d: %v", r.v.Applied(), err)
		default:
		}
		r.apply(nil)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if err := r.v.WaitApplied(context.Background(), 2); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
	defer cancel()
	if err := r.v.WaitApplied(ctx, 100); !errors.Is(err, context.DeadlineExceeded) || len(r.v.waiters) != 0 {
		t.Fatalf("%v, %d wait", err, len(r.v.waiters))
	}
}
