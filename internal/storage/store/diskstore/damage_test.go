package diskstore

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"holdfast/internal/storage/store"
)

// damageTables flips a bit in each data block of all tables that contain text.
func damageTables(t *testing.T, dir string, text []byte) {
	t.Helper()
	tables, err := filepath.Glob(filepath.Join(dir, "meta", "db-*", "*.sst"))
	check(t, err)

	damaged := 0
	for _, name := range tables {
		content, err := os.ReadFile(name)
		check(t, err)
		if at := bytes.Index(content, text); at >= 0 {
			content[at] ^= 1
			file, err := os.OpenFile(name, os.O_WRONLY, 0)
			check(t, err)
			_, err = file.WriteAt(content[at:at+1], int64(at))
			check(t, errors.Join(err, file.Close()))
			damaged++
		}
	}

	if damaged == 0 {
		t.Fatalf("none of %d tables holds %q, want at least one", len(tables), text)
	}
}

func damageKey(i int) []byte { return binary.BigEndian.AppendUint32(nil, uint32(i)) }

// damageValue returns a reproducible random value, which is stored uncompressed.
func damageValue(i int) []byte {
	rnd := newRand(uint64(i))
	b := make([]byte, 200)
	for j := range b {
		b[j] = byte(rnd.Uint32())
	}
	return b
}

// TestDamagedMetadata corrupts a metadata block on disk. Reads of that block return ErrUnreadable,
// and all other data is intact.
func TestDamagedMetadata(t *testing.T) {
	const keys, victim = 2000, 1000
	dir := t.TempDir()
	disk := openDisk(t, dir)
	var batch store.Batch
	for i := range keys {
		batch.Set(damageKey(i), damageValue(i))
	}
	check(t, disk.Commit(&batch))
	check(t, disk.FlushMeta(context.Background()))
	check(t, disk.Close())

	damageTables(t, dir, damageValue(victim)[:64])
	disk = openDisk(t, dir)

	unreadableKeys := 0
	for i := range keys {
		v, err := disk.Get(damageKey(i))
		switch {
		case errors.Is(err, store.ErrUnreadable):
			unreadableKeys++
		case err != nil:
			t.Fatalf("key %d: got %v, want its value or ErrUnreadable", i, err)
		case !bytes.Equal(v, damageValue(i)):
			t.Fatalf("key %d: %x, want %x", i, v, damageValue(i))
		}
	}
	if _, err := disk.Get(damageKey(victim)); !errors.Is(err, store.ErrUnreadable) || unreadableKeys > keys/10 {
		t.Errorf("the damaged key: got %v and %d unreadable keys, want ErrUnreadable and at most %d",
			err, unreadableKeys, keys/10)
	}

	seen := 0
	count := func(_, _ []byte) bool {
		seen++
		return true
	}
	if err := disk.Scan(nil, nil, count); !errors.Is(err, store.ErrUnreadable) || seen >= keys {
		t.Errorf("scan over the damage: got %v after %d of %d keys, want ErrUnreadable before the end", err, seen, keys)
	}
	check(t, disk.Scan(damageKey(0), damageKey(10), count))

	snap, err := disk.SnapshotMeta()
	check(t, err)
	if err := snap.Scan(nil, nil, count); !errors.Is(err, store.ErrUnreadable) {
		t.Errorf("scan of a snapshot of damaged metadata: got %v, want ErrUnreadable", err)
	}
	check(t, snap.Close())

	// Other keys can still be changed.
	batch.Reset()
	batch.Set(damageKey(1), []byte("x"))
	check(t, disk.Commit(&batch))
	check(t, disk.FlushMeta(context.Background()))
	check(t, disk.Close())
}

// TestDamageInCompaction lets a compaction find the damage. The store reports it once, continues,
// and fails before writers would block forever.
func TestDamageInCompaction(t *testing.T) {
	dir := t.TempDir()
	disk := openDisk(t, dir)
	commit := func() error {
		var b store.Batch
		for i := range 200 {
			b.Set(damageKey(i), damageValue(i))
		}
		return disk.Commit(&b)
	}

	check(t, commit())
	check(t, disk.FlushMeta(context.Background()))
	check(t, disk.Close())
	damageTables(t, dir, damageValue(100)[:64])

	reports := make(chan error, 10)
	disk, err := Open(dir, Options{OnDamage: func(err error) { reports <- err }})
	check(t, err)

	flushes := 0
	for ; err == nil && flushes < 50; flushes++ {
		if err = commit(); err == nil {
			check(t, disk.FlushMeta(context.Background()))
		}
	}

	if !errors.Is(err, store.ErrUnreadable) || flushes < maxSublevels/2 {
		t.Errorf("Commit: got %v after %d flushes, want ErrUnreadable after at least %d", err, flushes, maxSublevels/2)
	}
	if err := <-reports; !errors.Is(err, store.ErrUnreadable) || len(reports) > 0 {
		t.Errorf("OnDamage: got %v and %d more calls, want ErrUnreadable once", err, len(reports))
	}

	// Close works despite the failure.
	_ = disk.Close()
}

// TestCachesHideNoDamage damages a record that is in every cache, and then scans as a scrub does.
func TestCachesHideNoDamage(t *testing.T) {
	disk := openWith(t, Options{})
	key := numberedKey('q', 1)
	var batch store.Batch
	batch.Set(key, damageValue(1))
	check(t, disk.Commit(&batch))
	check(t, disk.FlushMeta(t.Context()))

	_, err := disk.Get(key)
	check(t, err)
	check(t, disk.Scan(numberedKey('q', 0), numberedKey('q', 2), continueScan))
	damageTables(t, disk.dir, damageValue(1)[:64])

	for _, from := range [][]byte{nil, key} {
		err := cachedFirst{disk}.Scan(from, []byte{0xff}, stopScan)
		if !errors.Is(err, store.ErrUnreadable) {
			t.Errorf("scan from %x: got %v, want ErrUnreadable", from, err)
		}
	}
}
