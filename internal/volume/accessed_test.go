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
	harness := newHarness(t, store.NewMem())
	root := harness.root()
	var file *schema.Inode
	write := func() {
		harness.do(func(tx *Tx) { file = must(t)(tx.Files.Write(nil, file, 0, []byte("hello"))) })
	}
	harness.do(func(tx *Tx) { file = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{})) })
	write()

	read := func(readAt int64) {
		harness.v.base.View(func() {
			tx := harness.v.readTx(readAt)
			defer harness.v.endRead(tx)
			tx.meta.UpdatesAtime = true
			if _, _, status := tx.Files.Read(harness.current(file), 0, make([]byte, 5)); status != nfsstatus.OK {
				t.Fatalf("Read: got %v, want OK", status)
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
			harness.now = max(harness.now, harness.current(file).Atime)
			write()
		}

		was := *harness.current(file)
		readAt := max(was.Atime, was.Mtime) + step.after
		read(readAt)
		read(readAt + 1)
		payload := harness.v.TakeAtimes()
		if (payload != nil) != step.changes {
			t.Errorf("%s: got an entry of %d bytes, want an entry: %t", step.name, len(payload), step.changes)
			continue
		}
		if payload == nil {
			continue
		}

		harness.mustApply(Entry{Kind: EntryAccess, Time: readAt, Payload: payload})
		now := harness.current(file)
		if now.Atime != readAt+1 || now.Ctime != was.Ctime || now.Change != was.Change {
			t.Errorf("%s: got %+v, want atime %d, ctime %d and change %d",
				step.name, now, readAt+1, was.Ctime, was.Change)
		}

		harness.open() // reload from the store
		if got := harness.current(file).Atime; got != now.Atime {
			t.Errorf("%s: %d is stored, want %d", step.name, got, now.Atime)
		}
	}

	// tar --atime-preserve sets the time back after reading, before or after the leader collects
	// it.
	setBack := func() {
		harness.do(func(tx *Tx) {
			must(t)(tx.Tree.SetAttr(nil, file, namespace.SetAttr{Atime: new(int64(5))}, false /* canWrite */))
		})
	}
	for _, overtakes := range []bool{false, true} {
		setBack()
		read(harness.current(file).Ctime)
		if !overtakes {
			setBack()
		}
		payload := harness.v.TakeAtimes()
		if overtakes {
			setBack()
		}

		if payload != nil {
			harness.mustApply(Entry{Kind: EntryAccess, Payload: payload})
		}
		if got := harness.current(file).Atime; got != 5 {
			t.Errorf("got atime %d, want 5, which was set after the read (overtaken: %t)", got, overtakes)
		}
	}

	harness.do(func(tx *Tx) {
		if status := tx.Tree.Remove(nil, root, "f", namespace.RemoveAny); status != nfsstatus.OK {
			t.Fatalf("Remove: got %v, want OK", status)
		}
	})
	harness.mustApply(Entry{Kind: EntryAccess, Payload: make([]byte, 8+txn.AtimeUpdateBytes)}) // for a deleted file
}
