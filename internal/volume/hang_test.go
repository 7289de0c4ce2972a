package volume

import (
	"testing"
	"time"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/schema"
)

// hangingStore blocks metadata writes until it is released.
type hangingStore struct {
	store.Store
	entered, release chan struct{}
}

func (s *hangingStore) Stage(b *store.Batch) error {
	s.entered <- struct{}{}
	<-s.release
	return s.Store.Stage(b)
}

// TestStatusWhileDiskHangs checks that a leader whose disk hangs during an entry can still list the
// clients to wake at its address and report the problem.
func TestStatusWhileDiskHangs(t *testing.T) {
	mem := store.NewMem()
	if _, err := Open(Config{ID: 1, Name: "test", Store: mem}); err != nil {
		t.Fatal(err)
	}
	hanging := &hangingStore{Store: mem, entered: make(chan struct{}), release: make(chan struct{})}
	volume, err := Open(Config{ID: 1, Name: "test", Store: hanging})
	if err != nil {
		t.Fatal(err)
	}

	entry := Entry{Kind: EntryExports, Payload: schema.EncodeExports([]schema.ExportSpec{{Path: "/data", Mode: 0o755}})}
	applied := make(chan error, 1)
	go func() {
		_, err := volume.Apply(1, entry.Encode())
		applied <- err
	}()
	<-hanging.entered

	looked := make(chan struct{})
	go func() {
		defer close(looked)
		volume.Usage()
		empty := volume.Applied() == 0 && len(volume.Exports()) == 0 && len(volume.Clients()) == 0
		if !volume.Valid() || !empty || volume.Version() == 0 {
			t.Errorf("during the entry: got valid %t, index %d, exports %v, clients %v, version %d; "+
				"want a valid, empty volume with a version",
				volume.Valid(), volume.Applied(), volume.Exports(), volume.Clients(), volume.Version())
		}
	}()
	select {
	case <-looked:
	case <-time.After(time.Minute):
		t.Fatal("querying the volume blocks on its disk")
	}

	close(hanging.release)
	if err := <-applied; err != nil {
		t.Fatal(err)
	}
	if volume.Applied() != 1 || len(volume.Exports()) != 1 {
		t.Errorf("after the entry: got index %d and %d exports, want 1 and 1", volume.Applied(), len(volume.Exports()))
	}
}
