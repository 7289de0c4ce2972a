package volume

import (
	"context"
	"errors"
	"net/netip"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
)

// copyTo copies the changes after since into a Restorer and checks that the result has the volume's
// digest.
func (h *harness) copyTo(r *Restorer, since uint64) uint64 {
	h.t.Helper()
	ctx := context.Background()
	c, err := h.v.BeginCopy(since, func(*Piece) {})
	if err != nil {
		h.t.Fatal(err)
	}
	err = c.Objects(ctx, r.Put)
	index, finished := c.Finish()
	if err = errors.Join(err, finished, c.Metadata(ctx, r.Put), c.Close(), r.EndPart(index)); err != nil {
		h.t.Fatal(err)
	}
	_, want, err := h.v.Checksum(ctx)
	got, err2 := r.Checksum(ctx)
	if err = errors.Join(err, err2); err != nil || got != want {
		h.t.Errorf("a copy since %d has the digest %x, want %x, %v", since, got, want, err)
	}
	return index
}

// restore returns a harness for the volume that backup restores.
func restore(t *testing.T, epoch Epoch, backup func(r *Restorer)) *harness {
	t.Helper()
	s := store.NewMem()
	r, err := NewRestorer(s)
	if err != nil {
		t.Fatal(err)
	}
	backup(r)
	if _, err := r.Finish(t.Context(), Config{ID: 7, Name: "test", Programs: []Program{&harness{}}}, epoch); err != nil {
		t.Fatal(err)
	}
	return newHarness(t, s)
}

// openHandle opens a handle as a client's request does.
func (h *harness) openHandle(b []byte) (n *Inode, errno Errno) {
	h.v.View(func(tx *Tx) {
		var x Handle
		if x, errno = tx.Handles().Decode(b); errno == OK {
			n, errno = tx.Inode(x.Ino, x.Gen)
		}
	})
	return n, errno
}

// TestEpochs restores a volume beside its clients: they hold handles of the export's root, of a
// directory and of a file.
func TestEpochs(t *testing.T) {
	former := newHarness(t, store.NewMem())
	former.setExports("/data")
	export := former.v.Exports()[0]
	handles := map[string][]byte{}
	give := func(name string, n *Inode) {
		handles[name] = former.v.Handles().Append(nil, Handle{Export: export.ID, Ino: n.Ino, Gen: n.Gen})
	}
	former.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, Secret{1})})
	var dir, file, large *Inode
	former.do(func(tx *Tx) {
		dir = must(t)(tx.Tree.Mkdir(nil, must(t)(tx.Inode(export.Root, 0)), "directory", namespace.SetAttr{}))
		file = must(t)(tx.Tree.Create(nil, dir, "file", TypeFile, namespace.CreateAttr{}))
		large = must(t)(tx.Tree.Create(nil, dir, "large", TypeFile, namespace.CreateAttr{}))
		must(t)(tx.Files.Write(nil, large, 0, make([]byte, 3*InlineBytes)))
	})
	give("root", former.inode(export.Root))
	give("directory", dir)
	give("file", file)
	give("large file", large)
	var backup uint64
	full := func(r *Restorer) { backup = former.copyTo(r, 0) }
	identity := former.v.Handles().Identity()

	for _, test := range []struct {
		name  string
		epoch Epoch
		valid map[string]bool
	}{
		{"new", Epoch{}, nil},
		{"takes over", Epoch{TakeOver: true}, map[string]bool{"root": true, "directory": true}},
	} {
		epoch := test.epoch
		epoch.Now, epoch.Random, epoch.Version, epoch.Secret = 1_800_000_000e9, 5, clusterversion.Newest, Secret{2}
		next := restore(t, epoch, full)
		next.setExports("/data") // as configured
		for name, b := range handles {
			n, errno := next.openHandle(b)
			if (errno == OK) != test.valid[name] || errno != OK && errno != ErrStale {
				t.Errorf("%s: the handle of %s: %v", test.name, name, errno)
			}
			// These attributes show clients that their cached view of a directory may be stale.
			if errno == OK && (n.Change != uint64(1_800_000_000)<<epochBits || n.Ctime != epoch.Now) {
				t.Errorf("%s: %s was changed by %d at %d", test.name, name, n.Change, n.Ctime)
			}
		}
		if is := next.v.Handles().Identity(); (is == identity) != epoch.TakeOver {
			t.Errorf("%s: the identity was %s and is %s", test.name, identity, is)
		}
		// A chain of backups continues.
		next.do(func(tx *Tx) { must(t)(tx.Files.Write(nil, must(t)(tx.Inode(file.Ino, 0)), 0, []byte("more"))) })
		last := restore(t, epoch, func(r *Restorer) {
			full(r)
			next.copyTo(r, backup)
		})
		if n := last.inode(file.Ino); n.Size != 4 {
			t.Errorf("%s: after a restore of both the file has %d bytes", test.name, n.Size)
		}
	}
}

// TestStartEpoch continues a volume from a replica that may not be the newest.
func TestStartEpoch(t *testing.T) {
	h := newHarness(t, store.NewMem())
	h.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, Secret{1})})
	h.mustApply(Entry{Kind: EntryClient, Client: netip.MustParseAddrPort("10.0.0.9:700"), Payload: ClientOpened})
	var dir, file *Inode
	h.do(func(tx *Tx) {
		dir = must(t)(tx.Tree.Mkdir(nil, must(t)(tx.Inode(RootIno, 0)), "directory", namespace.SetAttr{}))
		file = must(t)(tx.Tree.Create(nil, dir, "file", TypeFile, namespace.CreateAttr{}))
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
	for since, want := range map[uint64]error{last: nil, last + 1: ErrNotInHistory, begins - 1: ErrNotInHistory} {
		c, err := h.v.BeginCopy(since, func(*Piece) {})
		if err == nil {
			err = c.Close()
		}
		if !errors.Is(err, want) {
			t.Errorf("a copy since %d, of a volume that began anew after %d: %v", since, last, err)
		}
	}
}

// takeOver is an epoch that replaces a lost volume.
var takeOver = Epoch{Now: 1_800_000_000e9, Random: 5, Version: clusterversion.Newest, Secret: Secret{2}, TakeOver: true}
