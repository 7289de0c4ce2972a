package rangelock

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

func TestFromOffset(t *testing.T) {
	tests := []struct {
		offset, length uint64
		want           Range
		ok             bool
	}{
		{0, 0, Range{}, false},
		{5, 0, Range{}, false},
		{0, 1, Range{0, 0}, true},
		{10, 5, Range{10, 14}, true},
		{0, EOF, Range{0, EOF}, true},
		{7, EOF, Range{7, EOF}, true},
		{EOF, EOF, Range{EOF, EOF}, true},
		{1, EOF - 1, Range{1, EOF - 1}, true},
		{2, EOF - 1, Range{}, false},
		{EOF, 1, Range{}, false},
		{EOF - 1, 1, Range{EOF - 1, EOF - 1}, true},
	}
	for _, tt := range tests {
		got, ok := FromOffset(tt.offset, tt.length)
		if got != tt.want || ok != tt.ok {
			t.Errorf("FromOffset(%d, %d) = %v, %v, want %v, %v", tt.offset, tt.length, got, ok, tt.want, tt.ok)
		}
		if ok && got.Length() != tt.length {
			t.Errorf("FromOffset(%d, %d).Length() = %d, want %d", tt.offset, tt.length, got.Length(), tt.length)
		}
	}
}

func show(s *Set[int]) string {
	var text strings.Builder
	for lock := range s.All() {
		kind := "r"
		if lock.Write {
			kind = "w"
		}
		end := fmt.Sprint(lock.End)
		if lock.End == EOF {
			end = "eof"
		}
		fmt.Fprintf(&text, "%d%s%d-%s ", lock.Owner, kind, lock.Start, end)
	}
	return strings.TrimSpace(text.String())
}

// In the table, do is a list of "owner kind start end", where kind is r, w or u (unlock). want is
// the result as formatted by show.
func TestSet(t *testing.T) {
	const eof = EOF
	type op struct {
		owner int
		kind  byte
		start uint64
		end   uint64
	}
	tests := []struct {
		name string
		do   []op
		want string
	}{
		{"one", []op{{1, 'w', 0, 9}}, "1w0-9"},
		{"same again", []op{{1, 'w', 0, 9}, {1, 'w', 0, 9}}, "1w0-9"},
		{"upgrade whole", []op{{1, 'r', 0, 9}, {1, 'w', 0, 9}}, "1w0-9"},
		{"upgrade middle", []op{{1, 'r', 0, 9}, {1, 'w', 3, 5}}, "1r0-2 1w3-5 1r6-9"},
		{"downgrade middle", []op{{1, 'w', 0, eof}, {1, 'r', 3, 5}}, "1w0-2 1r3-5 1w6-eof"},
		{"merge adjacent", []op{{1, 'r', 0, 4}, {1, 'r', 5, 9}}, "1r0-9"},
		{"merge adjacent below", []op{{1, 'r', 5, 9}, {1, 'r', 0, 4}}, "1r0-9"},
		{
			"adjacent of another kind stays",
			[]op{{1, 'r', 0, 4}, {1, 'w', 5, 9}, {1, 'r', 10, 12}},
			"1r0-4 1w5-9 1r10-12",
		},
		{"filling a gap merges three", []op{{1, 'r', 0, 4}, {1, 'r', 8, 9}, {1, 'r', 5, 7}}, "1r0-9"},
		{"covering swallows", []op{{1, 'r', 2, 4}, {1, 'w', 6, 8}, {1, 'w', 0, 20}}, "1w0-20"},
		{"downgrade merges both sides", []op{{1, 'r', 0, 2}, {1, 'w', 3, 5}, {1, 'r', 6, 9}, {1, 'r', 3, 5}}, "1r0-9"},
		{"to eof", []op{{1, 'w', 5, eof}, {1, 'w', 0, 4}}, "1w0-eof"},
		{"whole unlock", []op{{1, 'w', 0, 9}, {1, 'u', 0, eof}}, ""},
		{"unlock middle splits", []op{{1, 'w', 0, eof}, {1, 'u', 4, 6}}, "1w0-3 1w7-eof"},
		{"unlock head", []op{{1, 'w', 0, 9}, {1, 'u', 0, 3}}, "1w4-9"},
		{"unlock tail to eof", []op{{1, 'w', 0, eof}, {1, 'u', 9, eof}}, "1w0-8"},
		{"unlock of nothing", []op{{1, 'w', 0, 9}, {1, 'u', 20, 30}, {2, 'u', 0, 9}}, "1w0-9"},
		{
			"unlock over several",
			[]op{{1, 'w', 0, 3}, {1, 'r', 5, 8}, {1, 'w', 10, 13}, {1, 'u', 2, 11}},
			"1w0-1 1w12-13",
		},
		{"last byte", []op{{1, 'w', eof, eof}, {1, 'w', eof - 1, eof - 1}}, "1w18446744073709551614-eof"},
		{"owners in order", []op{{3, 'r', 0, 1}, {1, 'r', 0, 1}, {2, 'r', 0, 1}}, "1r0-1 2r0-1 3r0-1"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := New(cmp.Compare[int])
			for _, o := range tt.do {
				if o.kind == 'u' {
					s.Unlock(o.owner, Range{o.start, o.end}, nil)
				} else {
					s.Lock(o.owner, Range{o.start, o.end}, o.kind == 'w', nil)
				}
			}

			if got := show(s); got != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

func TestConflict(t *testing.T) {
	s := New(cmp.Compare[int])
	s.Lock(1, Range{10, 19}, false, nil)
	s.Lock(2, Range{10, 14}, false, nil)
	s.Lock(3, Range{30, EOF}, true, nil)

	tests := []struct {
		owner int
		r     Range
		write bool
		want  int // the conflicting owner; 0 if none
	}{
		{4, Range{0, 9}, true, 0},
		{4, Range{0, 10}, true, 1},
		{4, Range{0, 10}, false, 0},
		{1, Range{0, 10}, true, 2},
		{2, Range{15, 15}, true, 1},
		{2, Range{0, 40}, false, 3},
		{4, Range{20, 29}, true, 0},
		{4, Range{0, EOF}, false, 3},
		{4, Range{0, EOF}, true, 1},
		{3, Range{20, EOF}, true, 0},
		{4, Range{EOF, EOF}, false, 3},
	}
	for _, tt := range tests {
		l, ok := s.Conflict(tt.owner, tt.r, tt.write)
		if ok != (tt.want != 0) || l.Owner != tt.want {
			t.Errorf("Conflict(%d, %v, %v) = %v, %v, want owner %d", tt.owner, tt.r, tt.write, l, ok, tt.want)
		}
	}
}

// model is a reference implementation over a small range. It records each owner's lock on each
// byte. The upper half represents the bytes up to 2^64-1, so that both ends are exercised.
type model [4][modelBytes]byte

const modelBytes = 64

// The states of a byte in the model.
const (
	byteUnlocked byte = iota
	byteShared
	byteExclusive
)

// at returns the offset in the file that the model's byte i stands for.
func (m *model) at(i uint64) uint64 {
	if i < modelBytes/2 {
		return i
	}
	return EOF - (modelBytes - 1 - i)
}

// locks returns an owner's locks, with adjacent bytes of the same kind merged.
func (m *model) locks(owner int) []Lock[int] {
	var locks []Lock[int]
	for i, state := range m[owner] {
		if state == byteUnlocked {
			continue
		}

		offset := m.at(uint64(i))
		write := state == byteExclusive
		if len(locks) > 0 {
			last := &locks[len(locks)-1]
			if last.End+1 == offset && last.Write == write {
				last.End = offset
				continue
			}
		}
		locks = append(locks, Lock[int]{Owner: owner, Range: Range{Start: offset, End: offset}, Write: write})
	}
	return locks
}

// conflict returns the lock with the lowest start that keeps owner from locking the bytes lo to hi.
func (m *model) conflict(owner int, lo, hi uint64, write bool) (Lock[int], bool) {
	wanted := Range{Start: m.at(lo), End: m.at(hi)}

	var best Lock[int]
	found := false
	for holder := range m {
		for _, lock := range m.locks(holder) {
			if !blocksRequest(lock, owner, wanted, write) {
				continue
			}
			if !found || lock.Start < best.Start {
				best = lock
				found = true
			}
		}
	}
	return best, found
}

// blocksRequest reports whether a lock that is held keeps owner from locking a range.
func blocksRequest(held Lock[int], owner int, wanted Range, write bool) bool {
	overlaps := held.Start <= wanted.End && wanted.Start <= held.End
	exclusive := write || held.Write
	return held.Owner != owner && overlaps && exclusive
}

func TestAgainstModel(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 1))
		set := New(cmp.Compare[int])
		var reference model
		store := map[string]Lock[int]{}
		var changes Changes[int]

		for step := range 300 {
			owner := rng.IntN(len(reference))
			// Stay within one half, as the model has no bytes in between.
			half := uint64(rng.IntN(2)) * modelBytes / 2
			lo := half + uint64(rng.IntN(modelBytes/2))
			hi := lo + uint64(rng.IntN(int(half+modelBytes/2-lo)))
			span := Range{reference.at(lo), reference.at(hi)}

			changes.Reset()
			before := set.Len()
			switch op := rng.IntN(10); {
			case op == 0:
				set.Drop(owner, &changes)
				reference[owner] = [modelBytes]byte{}
			case op < 4:
				splits := set.Splits(owner, span)
				set.Unlock(owner, span, &changes)
				fill(reference[owner][lo:hi+1], byteUnlocked)
				if splits != (set.Len() > before) {
					t.Fatalf("seed %d step %d: Splits = %t, want %t: the count went from %d to %d",
						seed, step, splits, !splits, before, set.Len())
				}
			default:
				write := rng.IntN(2) == 1
				got, ok := set.Conflict(owner, span, write)
				want, wantOK := reference.conflict(owner, lo, hi, write)
				if ok != wantOK || got != want {
					t.Fatalf("seed %d step %d: Conflict = %v %v, want %v %v", seed, step, got, ok, want, wantOK)
				}
				all := slices.Collect(set.Conflicts(owner, span, write))
				wantAll := conflicts(set, owner, span, write)
				if !slices.Equal(all, wantAll) {
					t.Fatalf("seed %d step %d: Conflicts = %v, want %v", seed, step, all, wantAll)
				}
				if ok {
					continue
				}

				set.Lock(owner, span, write, &changes)
				state := byteShared
				if write {
					state = byteExclusive
				}
				fill(reference[owner][lo:hi+1], state)
			}

			if set.Len() > before+2 {
				t.Fatalf("seed %d step %d: the count went from %d to %d, want at most 2 more",
					seed, step, before, set.Len())
			}
			check(t, fmt.Sprintf("seed %d step %d", seed, step), set, &reference)

			apply(t, store, &changes)
			if len(store) != set.Len() {
				t.Fatalf("seed %d step %d: the store has %d locks, want the set's %d",
					seed, step, len(store), set.Len())
			}
			for l := range set.All() {
				if store[key(l)] != l {
					t.Fatalf("seed %d step %d: the store lacks %v", seed, step, l)
				}
			}
		}
	}
}

// conflicts computes the result of Conflicts by checking every lock.
func conflicts(s *Set[int], owner int, r Range, write bool) (all []Lock[int]) {
	for l := range s.All() {
		if blocksRequest(l, owner, r, write) {
			all = append(all, l)
		}
	}

	slices.SortFunc(all, func(a, b Lock[int]) int {
		if a.Write && !b.Write {
			return -1
		}
		if b.Write && !a.Write {
			return 1
		}
		return cmp.Or(cmp.Compare(a.Start, b.Start), cmp.Compare(a.Owner, b.Owner))
	})
	return all
}

func key(l Lock[int]) string { return fmt.Sprint(l.Owner, l.Start) }

// apply updates a copy of the set from the changes that the set has reported.
func apply(t *testing.T, store map[string]Lock[int], changes *Changes[int]) {
	t.Helper()
	for _, l := range changes.Removed {
		if store[key(l)] != l {
			t.Fatalf("the changes remove %v, which the store does not have", l)
		}
		delete(store, key(l))
	}

	for _, l := range changes.Added {
		if _, ok := store[key(l)]; ok {
			t.Fatalf("the changes add %v, where the store already has %v", l, store[key(l)])
		}
		store[key(l)] = l
	}
}

// check compares the set with the model.
func check(t *testing.T, where string, set *Set[int], m *model) {
	t.Helper()
	var want []Lock[int]
	for owner := range m {
		want = append(want, m.locks(owner)...)
		if set.Held(owner) != (len(m.locks(owner)) > 0) {
			t.Fatalf("%s: Held(%d) = %t, want %t", where, owner, set.Held(owner), !set.Held(owner))
		}
	}

	got := slices.Collect(set.All())
	if !slices.Equal(got, want) || set.Len() != len(want) {
		t.Fatalf("%s: got %v (%d), want %v", where, got, set.Len(), want)
	}
}

func fill(b []byte, v byte) {
	for i := range b {
		b[i] = v
	}
}

func BenchmarkLockUnlock(b *testing.B) {
	for _, held := range []int{0, 1000} {
		b.Run(fmt.Sprint(held), func(b *testing.B) {
			set := New(cmp.Compare[int])
			for i := range held {
				set.Lock(i%10, Range{uint64(i) * 10, uint64(i)*10 + 3}, true, nil)
			}
			set.Lock(11, Range{1 << 40, 1 << 40}, true, nil)

			var ch Changes[int]
			b.ReportAllocs()
			for b.Loop() {
				ch.Reset()
				r := Range{5006, 5007}
				if _, ok := set.Conflict(11, r, true); ok {
					b.Fatal("got a conflict for a free range, want none")
				}
				set.Lock(11, r, true, &ch)
				set.Unlock(11, r, &ch)
			}
		})
	}
}
