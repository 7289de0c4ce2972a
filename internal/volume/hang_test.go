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

func (s *hangingStore) Commit(b *store.Batch) error {
	s.entered <- struct{}{}
	<-s.release
	return s.Store.Commit(b)
}

// TestStatusWhileDiskHangs checks that a leader whose disk hangs during an entry can still list the
// clients to wake at its address and report the problem.
func TestStatusWhileDiskHangs(t *testing.T) {
	mem := store.NewMem()
	if _, err := Open(Config{ID: 1, Name: "test", Store: mem}); err != nil {
		t.Fatal(err)
	}
	s := &hangingStore{mem, make(chan struct{}), make(chan struct{})}
	v, err := Open(Config{ID: 1, Name: "test", Store: s})
	if err != nil {
		t.Fatal(err)
	}
	e := Entry{Kind: EntryExports, Payload: schema.EncodeExports([]schema.ExportSpec{{Path: "/data", Mode: 0o755}})}
	applied := make(chan error, 1)
	go func() {
		_, err := v.Apply(1, e.Encode())
		applied <- err
	}()
	<-s.entered
	looked := make(chan struct{})
	go func() {
		defer close(looked)
		v.Usage()
		if !v.Valid() || v.Applied() != 0 || len(v.Exports()) != 0 || len(v.Clients()) != 0 || v.Version() == 0 {
			t.Errorf("it shows what the disk does not have")
		}
	}()
	select {
	case <-looked:
	case <-time.After(time.Minute):
		t.Fatal("querying the volume blocks on its disk")
	}
	close(s.release)
	if err := <-applied; err != nil {
		t.Fatal(err)
	}
	if v.Applied() != 1 || len(v.Exports()) != 1 {
		t.Errorf("after the entry it shows index %d and %d exports", v.Applied(), len(v.Exports()))
	}
}
