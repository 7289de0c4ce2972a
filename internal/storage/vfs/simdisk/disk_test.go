package simdisk

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"syscall"
	"testing"
)

func TestCrashKeepsWhatWasSynced(t *testing.T) {
	outcomes := map[string]int{}
	for seed := range uint64(200) {
		disk := New(seed)
		f := mustCreate(t, disk, "f")
		mustWrite(t, f, strings.Repeat("a", 1024), 0)
		must(t, f.Sync())
		must(t, disk.SyncDir("/"))

		mustWrite(t, f, strings.Repeat("b", 1024), 512)
		disk.Crash()

		if _, err := f.ReadAt(make([]byte, 1), 0); !errors.Is(err, ErrCrashed) {
			t.Fatalf("read of a file opened before the crash: got %v, want ErrCrashed", err)
		}
		got := readAll(t, disk, "f")
		if len(got) < 1024 || got[:512] != strings.Repeat("a", 512) {
			t.Fatalf("seed %d: got %q, want at least 1024 bytes that start with 512 of 'a'", seed, got)
		}

		// The pattern has one character for each sector: its letter, or '0' for zeros.
		var pattern strings.Builder
		for i := 0; i < len(got); i += 512 {
			sector := got[i : i+512]
			if strings.Trim(sector, sector[:1]) != "" {
				t.Fatalf("seed %d: sector %d holds %q, want one repeated byte", seed, i/512, sector)
			}
			pattern.WriteByte(max(sector[0], '0'))
		}
		outcomes[pattern.String()]++
	}

	for _, want := range []string{"aa", "aa0", "aab", "ab", "abb", "ab0"} {
		if outcomes[want] == 0 {
			t.Errorf("got the outcomes %v, want %s among them", outcomes, want)
		}
	}
	if len(outcomes) != 6 {
		t.Errorf("got the outcomes %v, want 6 different ones", outcomes)
	}
}

func TestCrashKeepsPrefixOfNames(t *testing.T) {
	outcomes := map[string]int{}
	for seed := range uint64(200) {
		disk := New(seed)
		must(t, disk.MkdirAll("d"))
		must(t, disk.SyncDir("/"))
		mustCreate(t, disk, "d/a")
		must(t, disk.SyncDir("d"))

		mustCreate(t, disk, "d/b")
		must(t, disk.Rename("d/a", "d/c"))
		must(t, disk.Remove("d/b"))
		disk.Crash()

		names, err := disk.List("d")
		must(t, err)
		outcomes[strings.Join(names, "")]++
	}

	for _, want := range []string{"a", "ab", "bc", "c"} {
		if outcomes[want] == 0 {
			t.Errorf("got the outcomes %v, want %s among them", outcomes, want)
		}
	}
	if len(outcomes) != 4 {
		t.Errorf("got the outcomes %v, want 4 different ones", outcomes)
	}
}

func TestCrashNeverSplitsRename(t *testing.T) {
	for seed := range uint64(100) {
		disk := New(seed)
		must(t, disk.MkdirAll("p"))
		must(t, disk.MkdirAll("q"))
		must(t, disk.SyncDir("/"))
		mustCreate(t, disk, "p/f")
		must(t, disk.SyncDir("p"))

		mustCreate(t, disk, "q/before")
		must(t, disk.Rename("p/f", "q/f"))
		if seed%2 == 0 {
			must(t, disk.SyncDir("p"))
		}
		disk.Crash()

		_, errP := disk.Stat("p/f")
		_, errQ := disk.Stat("q/f")
		if (errP == nil) == (errQ == nil) {
			t.Fatalf("seed %d: Stat of both names: got %v and %v, want exactly one to exist", seed, errP, errQ)
		}
		if seed%2 == 0 && errQ != nil {
			t.Fatalf("seed %d: Stat after a synced rename: got %v, want the new name to exist", seed, errQ)
		}
		if _, err := disk.Stat("q/before"); errQ == nil && err != nil {
			t.Fatalf("seed %d: rename survived without what came before it", seed)
		}
	}
}

func TestCrashIsDeterministic(t *testing.T) {
	run := func() string {
		disk := New(7)
		var out strings.Builder
		for i := range 20 {
			f, err := disk.OpenOrCreate(fmt.Sprintf("f%d", i%3))
			must(t, err)
			mustWrite(t, f, strings.Repeat(string(rune('a'+i)), 3000), int64(i*100))
			if i%4 == 0 {
				must(t, f.Sync())
				must(t, disk.SyncDir("/"))
			}
			if i%7 == 6 {
				disk.Crash()
			}

			names, err := disk.List("/")
			must(t, err)
			for _, name := range names {
				fmt.Fprintln(&out, name, readAll(t, disk, name))
			}
		}
		return out.String()
	}

	if first, second := run(), run(); first != second {
		t.Error("two runs from one seed differ")
	}
}

func TestTornSectors(t *testing.T) {
	torn := false
	for seed := uint64(0); seed < 100 && !torn; seed++ {
		disk := New(seed)
		disk.SetTornSectors(true)
		f := mustCreate(t, disk, "f")
		mustWrite(t, f, strings.Repeat("a", 512), 0)
		must(t, f.Sync())
		must(t, disk.SyncDir("/"))

		mustWrite(t, f, strings.Repeat("b", 512), 0)
		disk.Crash()

		got := readAll(t, disk, "f")
		torn = strings.HasPrefix(got, "b") && strings.HasSuffix(got, "a")
	}

	if !torn {
		t.Error("no sector was torn in 100 crashes, want at least one")
	}
}

func TestFailedSyncForgets(t *testing.T) {
	lost := 0
	for seed := range uint64(50) {
		disk := New(seed)
		f := mustCreate(t, disk, "f")
		mustWrite(t, f, strings.Repeat("a", 512), 0)
		must(t, f.Sync())
		must(t, disk.SyncDir("/"))

		mustWrite(t, f, strings.Repeat("b", 512), 0)
		disk.AddFault(Fault{Ops: OpSync, Times: 1})
		if err := f.Sync(); !errors.Is(err, syscall.EIO) {
			t.Fatalf("Sync: %v, want EIO", err)
		}
		must(t, f.Sync())
		if got := readAll(t, disk, "f"); got != strings.Repeat("b", 512) {
			t.Fatalf("read after a failed Sync: got %q, want 512 of 'b'", got)
		}

		disk.Crash()
		if strings.HasPrefix(readAll(t, disk, "f"), "a") {
			lost++
		}
	}

	if lost == 0 {
		t.Error("a Sync after a failed one made the data durable every time, want it lost at least once")
	}
}

func TestFaults(t *testing.T) {
	disk := New(1)
	f := mustCreate(t, disk, "first")
	must(t, disk.Rename("first", "renamed.seg"))
	other := mustCreate(t, disk, "other")

	remove := disk.AddFault(Fault{Ops: OpWrite, Name: "*.seg", Nth: 2, Err: syscall.ENOSPC})
	mustWrite(t, other, "x", 0)
	mustWrite(t, f, "x", 0)
	mustWrite(t, other, "x", 0)
	if _, err := f.WriteAt([]byte("y"), 0); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("second matching write: got %v, want ENOSPC", err)
	}
	if err := f.Truncate(0); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("third matching write: got %v, want ENOSPC", err)
	}
	remove()
	mustWrite(t, f, "x", 0)

	disk.AddFault(Fault{Ops: OpRead, Rate: 0.5})
	failed := 0
	for range 100 {
		if _, err := f.ReadAt(make([]byte, 1), 0); err != nil {
			failed++
		}
	}
	if failed < 20 || failed > 80 {
		t.Errorf("%d of 100 reads failed at a rate of 0.5, want 20 to 80", failed)
	}
	if c := disk.Counters(); c.Reads != 100 || c.Writes != 5 {
		t.Errorf("Counters: got %+v, want 100 reads and 5 writes", c)
	}
}

func TestStopAfter(t *testing.T) {
	disk := New(3)
	f := mustCreate(t, disk, "f")
	must(t, disk.SyncDir("/"))

	disk.StopAfter(3)
	mustWrite(t, f, "x", 0)
	must(t, f.Sync())
	if disk.Stopped() {
		t.Fatal("the disk stopped after two changes, want it to stop at the third")
	}

	if _, err := f.WriteAt([]byte("y"), 0); !errors.Is(err, ErrStopped) {
		t.Fatalf("third change: got %v, want ErrStopped", err)
	}
	if _, err := f.ReadAt(make([]byte, 1), 0); !errors.Is(err, ErrStopped) {
		t.Errorf("read without power: got %v, want ErrStopped", err)
	}
	if _, err := disk.Open("f"); !errors.Is(err, ErrStopped) {
		t.Errorf("open without power: got %v, want ErrStopped", err)
	}

	disk.Crash()
	if got := readAll(t, disk, "f"); got != "x" && got != "y" {
		t.Errorf("content after the crash: got %q, want x or y", got)
	}
}

func TestFullDisk(t *testing.T) {
	disk := New(1)
	f := mustCreate(t, disk, "f")
	mustWrite(t, f, "x", 0)

	disk.SetFree(8 << 10)
	n, err := f.WriteAt(bytes.Repeat([]byte("y"), 16<<10), 0)
	if n != 12<<10 || !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("write on a full disk: got %d, %v, want 12 KiB and ENOSPC", n, err)
	}
	mustWrite(t, f, "over", 0)
	if err := f.Preallocate(12<<10, 1); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("Preallocate on a full disk: got %v, want ENOSPC", err)
	}

	// A removed file keeps its space until it is closed.
	other := mustCreate(t, disk, "g")
	must(t, disk.Remove("f"))
	if _, err := other.WriteAt([]byte("x"), 0); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("write while the removed file is open: got %v, want ENOSPC", err)
	}
	must(t, f.Close())
	mustWrite(t, other, "x", 0)
	must(t, errors.Join(other.Close(), disk.Rename("g", "h")))

	if free, total, err := disk.Space("/"); free != 8<<10 || total != 12<<10 || err != nil {
		t.Errorf("Space: got %d of %d, %v, want 8 of 12 KiB", free, total, err)
	}
}

func TestFlipBit(t *testing.T) {
	disk := New(1)
	f := mustCreate(t, disk, "f")
	mustWrite(t, f, "aaaa", 0)
	must(t, f.Sync())
	must(t, disk.SyncDir("/"))

	must(t, disk.FlipBit("f", 2, 1))
	if got := readAll(t, disk, "f"); got != "aaca" {
		t.Errorf("content: got %q, want aaca", got)
	}

	disk.Crash()
	if got := readAll(t, disk, "f"); got != "aaca" {
		t.Errorf("content after a crash: got %q, want aaca", got)
	}

	if err := disk.FlipBit("f", 4, 0); !errors.Is(err, syscall.ENXIO) {
		t.Errorf("flip beyond the end: got %v, want ENXIO", err)
	}
	if err := disk.FlipBit("g", 0, 0); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("flip in a missing file: got %v, want ErrNotExist", err)
	}
}
