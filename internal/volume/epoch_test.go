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
func (h *harness) openHandle(encoded []byte) (inode *schema.Inode, status nfsstatus.Status) {
	h.v.View(func(tx *Tx) {
		var handle schema.Handle
		handle, status = tx.Handles().Decode(encoded)
		if status == nfsstatus.OK {
			inode, status = tx.Inode(handle.Ino, handle.Gen)
		}
	})
	return inode, status
}

// TestStartEpoch continues a volume from a replica that may not be the newest.
func TestStartEpoch(t *testing.T) {
	node := newHarness(t, store.NewMem())
	node.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{1})})
	node.mustApply(Entry{Kind: EntryClient, Client: netip.MustParseAddrPort("10.0.0.9:700"), Payload: ClientOpened})
	var dir, file *schema.Inode
	node.do(func(tx *Tx) {
		dir = must(t)(tx.Tree.Mkdir(nil, must(t)(tx.Inode(schema.RootIno, 0)), "directory", namespace.SetAttr{}))
		file = must(t)(tx.Tree.Create(nil, dir, "file", schema.TypeFile, namespace.CreateAttr{}))
	})

	last := node.v.Applied()
	if err := node.v.StartEpoch(last, takeOver); err != nil {
		t.Fatal(err)
	}

	begins := uint64(takeOver.Now/1e9) << epochBits
	if node.v.Applied() != begins {
		t.Errorf("the epoch begins at index %d, want %d", node.v.Applied(), begins)
	}
	if inode := node.inode(file.Ino); inode.Gen == file.Gen {
		t.Errorf("a file kept generation %d, want a new one that makes its handles stale", inode.Gen)
	}
	if inode := node.inode(dir.Ino); inode.Gen != dir.Gen || inode.Change != begins {
		t.Errorf("a directory was %+v and is %+v, want the same generation and change %d", dir, inode, begins)
	}
	if len(node.v.Clients()) != 1 {
		t.Errorf("the clients to be woken are %v, want one", node.v.Clients())
	}
}

// takeOver is an epoch that replaces a lost volume.
var takeOver = Epoch{
	Now:      1_800_000_000e9,
	Random:   5,
	Version:  clusterversion.Newest,
	Secret:   schema.Secret{2},
	TakeOver: true,
}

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
	node := newReplica(t, store.NewMem())
	done := make(chan error, 1)
	go func() { done <- node.v.WaitApplied(context.Background(), 3) }()
	for range 3 {
		select {
		case err := <-done:
			t.Fatalf("WaitApplied returned at index %d with %v, want it to wait for entry 3", node.v.Applied(), err)
		default:
		}
		node.apply(nil)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}

	if err := node.v.WaitApplied(context.Background(), 2); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
	defer cancel()
	if err := node.v.WaitApplied(ctx, 100); !errors.Is(err, context.DeadlineExceeded) || len(node.v.waiters) != 0 {
		t.Fatalf("WaitApplied with a deadline: got %v and %d waiters, want DeadlineExceeded and none",
			err, len(node.v.waiters))
	}
}
