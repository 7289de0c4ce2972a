package wal

import (
	"errors"
	"os"
	"path"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/simdisk"
)

// damageLog deterministically builds a log of several segments with many kinds of frames.
func damageLog(t *testing.T, closed bool) (*simdisk.Disk, Options, *model) {
	t.Helper()
	fsys := simdisk.New(1)
	opts := testOptions(newRand(1))
	opts.CacheBytes = -1
	log := mustOpen(t, fsys, opts)

	want := newModel()
	for i := uint64(1); i <= 30; i++ {
		entries := span(i, i+2, i, int(i*37%1500))
		want.append(entries)
		want.hard = raftpb.HardState{Term: i, Vote: 1, Commit: i - 1}
		must(t, log.Append(Batch{Entries: entries, HardState: want.hard}))
		want.hard.Commit = i
		must(t, log.Append(Batch{HardState: want.hard, NoSync: true}))
	}

	want.first = 5
	want.trunc = 4
	must(t, log.TruncatePrefix(4))
	must(t, log.Append(Batch{Entries: span(33, 33, 30, 100)}))
	want.append(span(33, 33, 30, 100))

	if closed {
		must(t, log.Close())
	}
	return fsys, opts, want
}

// usedBytes returns the end of a segment's frames, and the last frame.
func usedBytes(t *testing.T, fsys vfs.FS, name string) (end int64, last frameHeader) {
	t.Helper()
	f, err := fsys.Open(name)
	must(t, err)
	defer f.Close()

	b := make([]byte, segmentFieldBytes)
	_, err = f.ReadAt(b, 0)
	must(t, err)
	header, err := decodeSegmentHeader(b)
	must(t, err)

	frames := scanner{file: f, size: header.size, salt: header.salt}
	for end = segmentHeaderBytes; ; {
		frame, _, ok, err := frames.frame(end)
		must(t, err)
		if !ok {
			return end, last
		}
		last = frame
		end += frame.length
	}
}

func segmentFiles(t *testing.T, fsys vfs.FS) []string {
	t.Helper()
	names, err := fsys.List(testDir)
	must(t, err)

	var out []string
	for _, name := range names {
		if strings.HasSuffix(name, segmentSuffix) {
			out = append(out, path.Join(testDir, name))
		}
	}
	return out
}

func TestFlippedBitIsFoundOnRead(t *testing.T) {
	fsys := simdisk.New(1)
	opts := testOptions(newRand(1))
	opts.CacheBytes = -1
	log := mustOpen(t, fsys, opts)
	must(t, log.Append(Batch{Entries: span(1, 3, 1, 500)}))

	name := segmentFiles(t, fsys)[0]
	must(t, fsys.FlipBit(name, segmentHeaderBytes+frameHeaderBytes+3*descriptorBytes+600, 3))
	if _, err := log.Entries(1, 2, 1000); err != nil {
		t.Errorf("Entries before the damage: %v", err)
	}

	_, err := log.Entries(1, 4, 5000)
	var bad *CorruptError
	if !errors.As(err, &bad) || bad.File != name || !strings.Contains(err.Error(), "rebuilt from its peers") {
		t.Errorf("Entries across the damage: got %v, want a CorruptError for %s that names the remedy", err, name)
	}

	fsys.AddFault(simdisk.Fault{Ops: simdisk.OpRead})
	if _, err := log.Entries(1, 2, 1000); err == nil || errors.Is(err, ErrCorrupt) {
		t.Errorf("Entries with a read error: got %v, want an error other than ErrCorrupt", err)
	}
}

func TestDamagedDir(t *testing.T) {
	tests := []struct {
		name   string
		damage func(t *testing.T, fsys vfs.FS, files []string) error
		want   string // substring of the error; "" means the log is unchanged
	}{
		{"oldest segment missing", func(_ *testing.T, fsys vfs.FS, files []string) error {
			return fsys.Remove(files[0])
		}, "the log starts with entry"},
		{"middle segment missing", func(_ *testing.T, fsys vfs.FS, files []string) error {
			return fsys.Remove(files[1])
		}, "is missing"},
		{"empty segment", func(_ *testing.T, fsys vfs.FS, files []string) error {
			return resize(fsys, files[len(files)-1], 0)
		}, "the segment header is truncated"},
		{"short segment", func(_ *testing.T, fsys vfs.FS, files []string) error {
			return resize(fsys, files[0], 8192)
		}, "was created with 16384 bytes"},
		{"segments swapped", func(_ *testing.T, fsys vfs.FS, files []string) error {
			return errors.Join(
				fsys.Rename(files[0], "/tmp"),
				fsys.Rename(files[1], files[0]),
				fsys.Rename("/tmp", files[1]),
			)
		}, "has the name of another segment"},
		{"other version", func(_ *testing.T, fsys vfs.FS, files []string) error {
			return overwrite(fsys, files[0], 8, []byte{9})
		}, "format version 9"},
		{"no segment at all", func(_ *testing.T, fsys vfs.FS, files []string) error {
			return overwrite(fsys, files[0], 0, []byte("other"))
		}, "does not start with"},
		{"tail of zeros in an old segment", func(t *testing.T, fsys vfs.FS, files []string) error {
			end, last := usedBytes(t, fsys, files[0])
			return overwrite(fsys, files[0], last.offset, make([]byte, end-last.offset))
		}, "the next segment records that frames continue to"},
		{"leftover of preparing", func(_ *testing.T, fsys vfs.FS, _ []string) error {
			return errors.Join(create(fsys, prepareName, 100), create(fsys, "0000000000000077.spare", 0),
				create(fsys, "0000000000000078.spare", MinSegmentBytes), create(fsys, "notes.txt", 10))
		}, ""},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			fsys, opts, want := damageLog(t, true /* closed */)
			must(t, test.damage(t, fsys, segmentFiles(t, fsys)))

			log, err := Open(fsys, testDir, opts)
			if test.want == "" {
				must(t, err)
				must(t, want.matches(log))
				return
			}

			if err == nil || !strings.Contains(err.Error(), test.want) {
				t.Fatalf("Open: %v, want %q", err, test.want)
			}
			var versionErr *VersionError
			if !errors.Is(err, ErrCorrupt) && !errors.As(err, &versionErr) {
				t.Errorf("Open: got %v, want a CorruptError or a VersionError", err)
			}
		})
	}
}

// withFile calls fn with the named file, which it creates if necessary.
func withFile(fsys vfs.FS, name string, fn func(vfs.File) error) error {
	f, err := fsys.Open(name)
	if errors.Is(err, os.ErrNotExist) {
		f, err = fsys.Create(name)
	}
	if err != nil {
		return err
	}

	err = fn(f)
	return errors.Join(err, f.Close())
}

func resize(fsys vfs.FS, name string, size int64) error {
	return withFile(fsys, name, func(f vfs.File) error { return f.Truncate(size) })
}

func overwrite(fsys vfs.FS, name string, off int64, b []byte) error {
	return withFile(fsys, name, func(f vfs.File) error {
		_, err := f.WriteAt(b, off)
		return err
	})
}

func create(fsys vfs.FS, name string, size int64) error {
	return resize(fsys, path.Join(testDir, name), size)
}

// TestTornFrameIsNotBroughtBack tears an unsynced frame that is followed by an intact frame, and
// writes a frame of the same length in its place. The following frame must stay gone. The torn
// frame ends on a page boundary; otherwise the new frame's padding would erase its successor.
func TestTornFrameIsNotBroughtBack(t *testing.T) {
	fsys := simdisk.New(1)
	opts := testOptions(newRand(1))
	log := mustOpen(t, fsys, opts)
	commit := func(index uint64) {
		t.Helper()
		must(t, log.Append(Batch{HardState: raftpb.HardState{Term: 1, Commit: index}, NoSync: true}))
	}

	// Nine entries of this size leave room in the page for one more frame without entries.
	const size = (pageBytes - 2*frameHeaderBytes - 9*descriptorBytes) / 9
	must(t, log.Append(Batch{Entries: span(1, 9, 1, size), HardState: raftpb.HardState{Term: 1, Commit: 1}}))
	name := segmentFiles(t, fsys)[0]
	end, _ := usedBytes(t, fsys, name)
	commit(2)
	if end, _ := usedBytes(t, fsys, name); end%pageBytes != 0 {
		t.Fatalf("the frame to be torn ends at %d, want a page boundary", end)
	}
	commit(3)

	must(t, fsys.FlipBit(name, end+60, 0))
	for _, step := range []struct{ found, next uint64 }{{1, 2}, {2, 4}, {4, 5}} {
		log = mustOpen(t, fsys, opts)
		if c := log.HardState().Commit; c != step.found {
			t.Fatalf("commit index %d, want %d", c, step.found)
		}
		commit(step.next)
	}
}

// TestTornEndIsCut keeps only a part of the last frame's bytes.
func TestTornEndIsCut(t *testing.T) {
	for cut := int64(0); cut < 1300; cut += 13 {
		fsys := simdisk.New(1)
		opts := testOptions(newRand(1))
		log := mustOpen(t, fsys, opts)
		must(t, log.Append(Batch{Entries: span(1, 2, 1, 700)}))
		name := segmentFiles(t, fsys)[0]
		end, _ := usedBytes(t, fsys, name)

		must(t, log.Append(Batch{Entries: span(3, 4, 1, 570)}))
		last, _ := usedBytes(t, fsys, name)
		must(t, overwrite(fsys, name, end+cut, make([]byte, last-end-cut)))

		log = mustOpen(t, fsys, opts)
		wantLog(t, log, 1, span(1, 2, 1, 700))

		must(t, log.Append(Batch{Entries: span(3, 3, 2, 570)}))
		log = mustOpen(t, fsys, opts)
		wantLog(t, log, 1, append(span(1, 2, 1, 700), entry(3, 2, 570)))
	}
}
