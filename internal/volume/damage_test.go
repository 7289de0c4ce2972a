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
	img, err := s.Mem.SnapshotMeta()
	return rottenMeta{img, s}, err
}

// rottenMeta is the frozen metadata of a rottenStore.
type rottenMeta struct {
	store.MetaSnapshot
	s *rottenStore
}

func (f rottenMeta) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	if err := f.s.read(); err != nil {
		return err
	}
	return f.MetaSnapshot.Scan(lo, hi, fn)
}

// contents returns all metadata of a store.
func contents(t *testing.T, s store.Store) map[string]string {
	t.Helper()
	all := map[string]string{}
	if err := s.Scan([]byte{0}, []byte{0xff}, func(k, v []byte) bool { all[string(k)] = string(v); return true }); err != nil {
		t.Fatal(err)
	}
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
	for n := 0; ; n += 1 + rnd.IntN(3) {
		s := &rottenStore{Mem: store.NewMem(), left: -1}
		r := newReplica(t, s)
		var damage damageReports
		r.v.base.OnDamage = damage.note
		s.left = n
		var err error
		index := uint64(0)
		for err == nil && index < uint64(len(log)) {
			// Simulate eviction of the whole cache.
			r.v.base.Cache.Clear()
			var reply []byte
			if reply, err = r.v.Apply(index+1, log[index]); err != nil {
				break
			}
			if !bytes.Equal(reply, replies[index]) {
				t.Fatalf("read %d: entry %d is answered with %x, want %x", n, index+1, reply, replies[index])
			}
			index++
		}
		if err == nil {
			break // there are no more reads
		}
		stopped[index+1] = true
		if !errors.Is(err, store.ErrUnreadable) || !r.v.Failed() || r.v.Applied() != index || damage != (damageReports{stops: 1}) {
			t.Fatalf("read %d, in entry %d: %v; failed %t, applied %d, told %+v", n, index+1, err, r.v.Failed(), r.v.Applied(), damage)
		}
		if got := contents(t, s.Mem); !maps.Equal(got, states[index]) {
			t.Fatalf("read %d: entry %d left something in the metadata", n, index+1)
		}
	}
	if len(stopped) < len(log)/3 {
		t.Errorf("only %d of %d entries were stopped: %v", len(stopped), len(log), slices.Sorted(maps.Keys(stopped)))
	}
}

// TestReadDamaged hits damage on each path other than apply, and expects it to be reported.
func TestReadDamaged(t *testing.T) {
	s := &rottenStore{Mem: store.NewMem(), left: -1}
	h := newHarness(t, s)
	root := h.root()
	h.do(func(tx *Tx) {
		f := must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{}))
		must(t)(tx.Files.Write(nil, f, 0, make([]byte, schema.InlineBytes+1)))
	})
	var damage damageReports
	h.v.base.OnDamage = damage.note
	ctx := context.Background()
	var e xdr.Encoder
	gone := errors.New("the receiver is gone")
	for _, tt := range []struct {
		name string
		do   func(n int) error
	}{
		{"read", func(int) error {
			h.fn = func(tx *Tx) {
				if _, errno := tx.Tree.Lookup(nil, root, "f"); errno != nfsstatus.ErrIO {
					t.Errorf("lookup: %v", errno)
				}
			}
			var req Request
			if err := rpc.ParseCall(callRecord(harnessProg, 1, 0, nil), &req.Call); err != nil {
				t.Fatal(err)
			}
			return h.v.Read(&req, &e)
		}},
		{"view", func(int) error {
			h.v.View(func(tx *Tx) { _, _ = tx.Tree.Lookup(nil, root, "f") })
			return store.ErrUnreadable
		}},
		{"checksum", func(int) error { _, _, err := h.v.Checksum(ctx); return err }},
		{"snapshot", func(int) error {
			img, err := h.v.Image(0)
			if err != nil {
				return err
			}
			defer func() { check(t, img.Close()) }()
			_, err = img.WriteTo(io.Discard)
			return err
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for n := range 2 {
				damage = damageReports{}
				s.left = n
				h.v.base.Cache.Clear()
				err := tt.do(n)
				if n > 0 && (s.left > 0 || tt.name == "checksum") {
					break // it needs one read only
				}
				if !errors.Is(err, store.ErrUnreadable) || damage != (damageReports{reads: 1}) {
					t.Errorf("read %d: %v, told %+v", n, err, damage)
				}
			}
			s.left = -1
		})
	}
	damage = damageReports{}
	img, err := h.v.Image(0)
	check(t, err)
	if _, err := img.WriteTo(writerFunc(func([]byte) (int, error) { return 0, gone })); !errors.Is(err, gone) || damage != (damageReports{}) {
		t.Errorf("a receiver that is gone: %v, told %+v", err, damage)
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
func (l *backloggedLog) Sync() error                      { l.synced = 1; return nil }

// unwritableStore has no space for file data.
type unwritableStore struct{ store.Store }

func (unwritableStore) WriteObject(uint64, int64, []byte) error { return syscall.ENOSPC }

// TestReadMeetsFailedWrite has a read cause a deferred write, which fails. That is a failure of the
// write's entry, which the log can replay, and not damage that calls for a rebuild.
func TestReadMeetsFailedWrite(t *testing.T) {
	s, _, f, data := twoSites(t)
	s.v.base.Store = store.NewWriteAhead(unwritableStore{s.mem}, &backloggedLog{})
	check(t, s.v.base.Store.WriteObject(uint64(f), 0, data))
	s.fn = func(tx *Tx) { tx.Files.Read(s.inodeIn(tx, f), 0, make([]byte, len(data))) }
	var req Request
	check(t, rpc.ParseCall(callRecord(harnessProg, 1, 0, nil), &req.Call))
	if err := s.v.Read(&req, &xdr.Encoder{}); !errors.Is(err, syscall.ENOSPC) || !s.v.Failed() {
		t.Errorf("read: %v; failed %t", err, s.v.Failed())
	}
}
