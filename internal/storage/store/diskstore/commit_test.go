package diskstore

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"holdfast/internal/storage/store"
)

// TestStaged compares the store with a map while keys are staged, in Pebble, or in both.
func TestStaged(t *testing.T) {
	dir := t.TempDir()
	rng := rand.New(rand.NewPCG(1, 2))
	model := map[string][]byte{}
	disk, err := Open(dir, Options{})
	check(t, err)
	defer func() { check(t, disk.Close()) }()

	key := func() []byte { return fmt.Appendf(nil, "%03d", rng.IntN(512)) }
	within := func(k string, lo, hi []byte) bool { return k >= string(lo) && (hi == nil || k < string(hi)) }
	compare := func(scan func(lo, hi []byte, fn func(k, v []byte) bool) error, lo, hi []byte, most int) {
		t.Helper()
		outside := func(k string) bool { return !within(k, lo, hi) }
		want := slices.DeleteFunc(slices.Sorted(maps.Keys(model)), outside)

		var got []string
		check(t, scan(lo, hi, func(k, v []byte) bool {
			got = append(got, string(k))
			if !bytes.Equal(v, model[string(k)]) {
				t.Errorf("%s is %q, want %q", k, v, model[string(k)])
			}
			return len(got) < most
		}))

		want = want[:min(most, len(want))]
		if !slices.Equal(got, want) {
			t.Fatalf("from %s to %s: %v, want %v", lo, hi, got, want)
		}
	}

	for step := range 3000 {
		var b store.Batch
		for range 1 + rng.IntN(4) {
			k := key()
			n := rng.IntN(1000)
			switch {
			case n == 0:
				hi := key()
				b.DeleteRange(k, hi)
				maps.DeleteFunc(model, func(at string, _ []byte) bool { return within(at, k, hi) })
			case n < 400:
				b.Delete(k)
				delete(model, string(k))
			default:
				model[string(k)] = key()[:n%4]
				b.Set(k, bytes.Clone(model[string(k)]))
			}
		}

		check(t, disk.Commit(&b))
		for _, op := range b.Ops { // the caller owns the slices again
			clear(op.Key)
			clear(op.Value)
		}

		k := key()
		got, err := disk.Get(k)
		if want, ok := model[string(k)]; ok == errors.Is(err, store.ErrNotFound) || !bytes.Equal(got, want) {
			t.Fatalf("%s is %q, %v; want %q, %v", k, got, err, want, ok)
		}
		compare(disk.Scan, k, []byte{k[0], k[1] + 2}, 1+rng.IntN(20))

		switch step % 1000 {
		case 300:
			snap, err := disk.SnapshotMeta()
			check(t, err)
			compare(snap.Scan, nil, nil, 1000)
			check(t, snap.Close())
		case 600:
			check(t, disk.Close())
			disk, err = Open(dir, Options{})
			check(t, err)
			fallthrough
		case 900:
			compare(disk.Scan, nil, nil, 1000)
		}
	}
}
