package volume

import (
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// TestAccessTimes reads a file at several times and checks which reads update its access time.
func TestAccessTimes(t *testing.T) {
	const hour = int64(3600e9)
	h := newHarness(t, store.NewMem())
	root := h.root()
	var f *schema.Inode
	write := func() {
		h.do(func(tx *Tx) { f = must(t)(tx.Files.Write(nil, f, 0, []byte("hello"))) })
	}
	h.do(func(tx *Tx) { f = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{})) })
	write()
	read := func(at int64) {
		h.v.base.View(func() {
			tx := h.v.readTx(at)
			defer h.v.endRead(tx)
			tx.meta.UpdatesAtime = true
			if _, _, errno := tx.Files.Read(h.current(f), 0, make([]byte, 5)); errno != nfsstatus.OK {
				t.Fatal(errno)
			}
		})
	}
	for _, step := range []struct {
		name    string
		write   bool
		after   int64
		changes bool
	}{
		{"it was written since", false, hour, true},
		{"it was read already", false, hour, false},
		{"it was read a day ago", false, 24 * hour, true},
		{"it was written again", true, hour, true},
	} {
		if step.write {
			h.now = max(h.now, h.current(f).Atime)
			write()
		}
		was := *h.current(f)
		at := max(was.Atime, was.Mtime) + step.after
		read(at)
		read(at + 1)
		payload := h.v.Accessed()
		if (payload != nil) != step.changes {
			t.Errorf("%s: the entry has %d bytes", step.name, len(payload))
			continue
		}
		if payload == nil {
			continue
		}
		h.mustApply(Entry{Kind: EntryAccess, Time: at, Payload: payload})
		now := h.current(f)
		if now.Atime != at+1 || now.Ctime != was.Ctime || now.Change != was.Change {
			t.Errorf("%s: read at %d: %+v, was %+v", step.name, at+1, now, was)
		}
		h.open() // reload from the store
		if got := h.current(f).Atime; got != now.Atime {
			t.Errorf("%s: %d is stored, want %d", step.name, got, now.Atime)
		}
	}
	// tar --atime-preserve sets the time back after reading, before or after the leader collects
	// it.
	setBack := func() {
		h.do(func(tx *Tx) { must(t)(tx.Tree.SetAttr(nil, f, namespace.SetAttr{Atime: new(int64(5))}, false)) })
	}
	for _, overtakes := range []bool{false, true} {
		setBack()
		read(h.current(f).Ctime)
		if !overtakes {
			setBack()
		}
		payload := h.v.Accessed()
		if overtakes {
			setBack()
		}
		if payload != nil {
			h.mustApply(Entry{Kind: EntryAccess, Payload: payload})
		}
		if got := h.current(f).Atime; got != 5 {
			t.Errorf("an earlier read has replaced the time that was set by %d (overtaken: %t)", got, overtakes)
		}
	}
	h.do(func(tx *Tx) {
		if errno := tx.Tree.Remove(nil, root, "f", namespace.RemoveAny); errno != nfsstatus.OK {
			t.Fatal(errno)
		}
	})
	h.mustApply(Entry{Kind: EntryAccess, Payload: make([]byte, 8+txn.AtimeUpdateBytes)}) // for a deleted file
}
