package volume

import (
	"testing"

	"holdfast/internal/storage/store"
)

// TestRewritesOfThinImage writes the same range of a file with many extents again and again. That
// takes no space, so it works at the volume's limit and on a full disk.
func TestRewritesOfThinImage(t *testing.T) {
	s := newSite(t)
	f, data := s.create("f"), noise(1, 16*blockBytes)
	for i := range uint64(300) {
		s.ok(s.write(f, i<<28, data[:blockBytes], false))
	}
	s.ok(s.write(f, 1<<20, data, true))
	used, _ := s.v.Usage()
	s.propose(Entry{Kind: EntryLimit, Payload: LimitPayload(used)}, nil)
	for i := range 20 {
		s.full = i >= 10
		s.ok(s.write(f, 1<<20, data, !s.full))
	}
	if s.sweep(); s.inode(f).Used != 316*blockBytes || s.hostBytes() != 316*blockBytes {
		t.Errorf("used %d, stored %d", s.inode(f).Used, s.hostBytes())
	}
	if errno := s.write(f, 2<<20, data[:1], false); errno != ErrNoSpace {
		t.Errorf("a write into a hole: %v", errno)
	}
	if s.ok(s.punch(f, 1<<20, 1<<20)); s.inode(f).Used != 300*blockBytes {
		t.Errorf("after a punch, used %d", s.inode(f).Used)
	}
}

// TestAllocateCeiling allocates without newer statistics. The same space must not be promised
// twice, and what was promised stays usable on a full disk.
func TestAllocateCeiling(t *testing.T) {
	const mib = 1 << 20
	s := newSite(t)
	a, b := s.create("a"), s.create("b")
	used, _ := s.v.Usage()
	s.propose(Entry{Kind: EntrySpace, Payload: SpacePayload(100*mib, 10*mib, used+10*mib)}, nil)
	for i, tt := range []struct {
		file        Ino
		off, length uint64
		full        bool
		want        Errno
	}{
		{a, 0, 9 * mib, false, OK},
		{b, 0, 9 * mib, false, ErrNoSpace},
		{a, 0, 9*mib + 1, true, ErrNoSpace},
		{a, 0, 10*mib + 1, false, ErrNoSpace},
		{a, mib, 9 * mib, false, OK},
		{a, 0, 10 * mib, true, OK},
	} {
		s.full = tt.full
		if errno := s.allocate(tt.file, tt.off, tt.length); errno != tt.want {
			t.Errorf("allocation %d: %v, want %v", i, errno, tt.want)
		}
	}
	s.ok(s.write(a, 5*mib+1, noise(1, 3*blockBytes), false))
	s.remove("a")
	s.full = false
	s.ok(s.allocate(b, 0, 9*mib))
}

// withoutData is a store that discards file data.
type withoutData struct{ store.Store }

func (withoutData) WriteObject(uint64, int64, []byte) error         { return nil }
func (withoutData) ShareObject(uint64, int64, []byte, string) error { return nil }
