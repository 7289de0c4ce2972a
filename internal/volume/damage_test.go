package volume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// rottenStore is a Mem whose reads start to fail after a given count.
type rottenStore struct {
	*store.Mem
	left int // reads until the first failure; negative means never
}

// read counts one read, and returns its error.
func (s *rottenStore) read() error {
	switch {
	case s.left < 0:
		return nil
	case s.left == 0:
		return fmt.Errorf("test: %w", store.ErrUnreadable)
	}
	s.left--
	return nil
}

func (s *rottenStore) Get(key []byte) ([]byte, error) {
	if err := s.read(); err != nil {
		return nil, err
	}
	return s.Mem.Get(key)
}

func (s *rottenStore) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	if err := s.read(); err != nil {
		return err
	}
	return s.Mem.Scan(lo, hi, fn)
}

func (s *rottenStore) ReadObject(id uint64, off int64, buf []byte) error {
	if err := s.read(); err != nil {
		return err
	}
	return s.Mem.ReadObject(id, off, buf)
}

func (s *rottenStore) SnapshotMeta() (store.MetaSnapshot, error) {
	meta, err := s.Mem.SnapshotMeta()
	return rottenMeta{MetaSnapshot: meta, source: s}, err
}

// rottenMeta is the frozen metadata of a rottenStore.
type rottenMeta struct {
	store.MetaSnapshot
	source *rottenStore
}

func (f rottenMeta) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	if err := f.source.read(); err != nil {
		return err
	}
	return f.MetaSnapshot.Scan(lo, hi, fn)
}

// contents returns all metadata of a store.
func contents(t *testing.T, s store.Store) map[string]string {
	t.Helper()
	all := map[string]string{}
	err := s.Scan([]byte{0}, []byte{0xff}, func(key, value []byte) bool {
		all[string(key)] = string(value)
		return true
	})
	check(t, err)
	return all
}

// damageReports counts the damage that a volume has reported.
type damageReports struct{ reads, stops int }

func (d *damageReports) note(_ error, stops bool) {
	if stops {
		d.stops++
	} else {
		d.reads++
	}
}

// TestApplyDamaged fails each read that a log's entries need, one at a time. The replica must stop
// there with no trace of the entry in its metadata, and its earlier replies must match those of the
// other replicas.
func TestApplyDamaged(t *testing.T) {
	log, replies, _ := randomLog(t, 3, 400)
	whole := newReplica(t, store.NewMem())
	states := make([]map[string]string, 0, len(log)+1)
	states = append(states, contents(t, whole.store))
	for _, entry := range log {
		whole.apply(entry)
		states = append(states, contents(t, whole.store))
	}

	rnd := rand.New(rand.NewPCG(1, 1))
	stopped := map[uint64]bool{}
	for goodReads := 0; ; goodReads += 1 + rnd.IntN(3) {
		rotten := &rottenStore{Mem: store.NewMem(), left: -1}
		node := newReplica(t, rotten)
		var damage damageReports
		node.v.base.OnDamage = damage.note
		rotten.left = goodReads

		var err error
		index := uint64(0)
		for err == nil && index < uint64(len(log)) {
			// Simulate eviction of the whole cache.
			node.v.base.Cache.Clear()
			var reply []byte
			if reply, err = node.v.Apply(index+1, log[index]); err != nil {
				break
			}
			if !bytes.Equal(reply, replies[index]) {
				t.Fatalf("read %d: entry %d is answered with %x, want %x", goodReads, index+1, reply, replies[index])
			}
			index++
		}
		if err == nil {
			break // there are no more reads
		}

		stopped[index+1] = true
		stoppedAtEntry := node.v.Failed() && node.v.Applied() == index
		if !errors.Is(err, store.ErrUnreadable) || !stoppedAtEntry || damage != (damageReports{stops: 1}) {
			t.Fatalf("read %d, entry %d: got %v, failed %t, applied %d, reports %+v; want ErrUnreadable, true, "+
				"%d, one stop", goodReads, index+1, err, node.v.Failed(), node.v.Applied(), damage, index)
		}
		if got := contents(t, rotten.Mem); !maps.Equal(got, states[index]) {
			t.Fatalf("read %d: entry %d left something in the metadata", goodReads, index+1)
		}
	}

	if len(stopped) < len(log)/3 {
		t.Errorf("only %d of %d entries were stopped, want at least a third: %v",
			len(stopped), len(log), slices.Sorted(maps.Keys(stopped)))
	}
}

// TestReadDamaged hits damage on each path other than apply, and expects it to be reported.
func TestReadDamaged(t *testing.T) {
	rotten := &rottenStore{Mem: store.NewMem(), left: -1}
	node := newHarness(t, rotten)
	root := node.root()
	node.do(func(tx *Tx) {
		file := must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{}))
		must(t)(tx.Files.Write(nil, file, 0, make([]byte, schema.InlineBytes+1)))
	})

	var damage damageReports
	node.v.base.OnDamage = damage.note
	ctx := context.Background()
	var reply xdr.Encoder
	gone := errors.New("the receiver is gone")

	for _, tt := range []struct {
		name string
		do   func(n int) error
	}{
		{"read", func(int) error {
			node.fn = func(tx *Tx) {
				if _, status := tx.Tree.Lookup(nil, root, "f"); status != nfsstatus.ErrIO {
					t.Errorf("Lookup: got %v, want ErrIO", status)
				}
			}
			var req Request
			if err := rpc.ParseCall(callRecord(harnessProg, 1, 0, nil), &req.Call); err != nil {
				t.Fatal(err)
			}
			return node.v.Read(&req, &reply)
		}},
		{"view", func(int) error {
			node.v.View(func(tx *Tx) { _, _ = tx.Tree.Lookup(nil, root, "f") })
			return store.ErrUnreadable
		}},
		{"checksum", func(int) error {
			_, _, err := node.v.Checksum(ctx)
			return err
		}},
		{"snapshot", func(int) error {
			img, err := node.v.Image(0)
			if err != nil {
				return err
			}
			defer func() { check(t, img.Close()) }()
			_, err = img.WriteTo(io.Discard)
			return err
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for goodReads := range 2 {
				damage = damageReports{}
				rotten.left = goodReads
				node.v.base.Cache.Clear()
				err := tt.do(goodReads)
				if goodReads > 0 && (rotten.left > 0 || tt.name == "checksum") {
					break // it needs one read only
				}
				if !errors.Is(err, store.ErrUnreadable) || damage != (damageReports{reads: 1}) {
					t.Errorf("read %d: got %v and reports %+v, want ErrUnreadable and one damaged read",
						goodReads, err, damage)
				}
			}
			rotten.left = -1
		})
	}

	damage = damageReports{}
	img, err := node.v.Image(0)
	check(t, err)
	_, err = img.WriteTo(writerFunc(func([]byte) (int, error) { return 0, gone }))
	if !errors.Is(err, gone) || damage != (damageReports{}) {
		t.Errorf("a receiver that is gone: got %v and reports %+v, want its error and no reports", err, damage)
	}
	check(t, img.Close())
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// backloggedLog is a store.Log that has a backlog until it is synced.
type backloggedLog struct{ synced int64 }

func (l *backloggedLog) Backlog() (written, synced int64) { return 1, l.synced }
func (l *backloggedLog) Sync() error {
	l.synced = 1
	return nil
}

// unwritableStore has no space for file data.
type unwritableStore struct{ store.Store }

func (unwritableStore) WriteObject(uint64, int64, []byte) error { return syscall.ENOSPC }

// TestReadMeetsFailedWrite has a read cause a deferred write, which fails. That is a failure of the
// write's entry, which the log can replay, and not damage that calls for a rebuild.
func TestReadMeetsFailedWrite(t *testing.T) {
	node, _, ino, data := twoSites(t)
	node.v.base.Store = store.NewWriteAhead(unwritableStore{node.mem}, &backloggedLog{})
	check(t, node.v.base.Store.WriteObject(uint64(ino), 0, data))

	node.fn = func(tx *Tx) { _, _, _ = tx.Files.Read(node.inodeIn(tx, ino), 0, make([]byte, len(data))) }
	var req Request
	check(t, rpc.ParseCall(callRecord(harnessProg, 1, 0, nil), &req.Call))
	if err := node.v.Read(&req, &xdr.Encoder{}); !errors.Is(err, syscall.ENOSPC) || !node.v.Failed() {
		t.Errorf("Read: got %v, failed %t; want ENOSPC and a failed volume", err, node.v.Failed())
	}
}
