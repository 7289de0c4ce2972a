package disk

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/storage/datadir"
)

// troubledFS lets a test interfere with the probes that stand for writes.
type troubledFS struct {
	datadir.FS
	// onRemove is like a file system that is frozen or read-only, and onTouch like a device.
	onRemove, onTouch atomic.Pointer[func(name string) error]
}

func (f *troubledFS) Remove(name string) error {
	if hook := f.onRemove.Load(); hook != nil {
		if err := (*hook)(name); err != nil {
			return err
		}
	}
	return f.FS.Remove(name)
}

func (f *troubledFS) Touch(name string, _ time.Time) error {
	if hook := f.onTouch.Load(); hook != nil {
		return (*hook)(name)
	}
	return nil
}

// A machine has the disk "big", whose fast part is in ssd.
type machine struct {
	t        *testing.T
	local    *config.Local
	big, ssd string
	files    *troubledFS
	free     atomic.Uint64
	set      *Set
}

func run(t *testing.T, test func(*testing.T, *machine)) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		m := &machine{t: t, big: dir + "/big", ssd: dir + "/ssd", files: &troubledFS{FS: datadir.OS()}}
		m.local = &config.Local{
			Data:  dir + "/data",
			Disks: map[string]string{"big": m.big},
			Fast:  map[string]string{"big": m.ssd},
		}
		m.free.Store(100 << 20) // too little for a ballast, which takes time
		m.must(os.Mkdir(m.local.Data, 0o700), os.Mkdir(m.big, 0o700), os.Mkdir(m.ssd, 0o700))

		m.start()
		defer func() { m.set.Close() }()
		test(t, m)
	})
}

func (m *machine) must(errs ...error) {
	m.t.Helper()
	if err := errors.Join(errs...); err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) start() {
	var err error
	m.set, err = Open(m.t.Context(), Config{
		Identity: &identity.Identity{ClusterID: "c", Node: 1, Name: "a"},
		Log:      slog.New(slog.DiscardHandler),
		Changes:  new(wait.Changes),
		Fail:     func(err error) { m.t.Errorf("the node has failed: %v", err) },
		FS:       m.files,
		Space:    func(string) (free, total uint64, err error) { return m.free.Load(), 1 << 30, nil },
	}, m.local, func() error { return nil })
	m.must(err)
	m.set.Start(m.local)
}

func (m *machine) restart(meanwhile func()) {
	m.set.Close()
	meanwhile()
	m.start()
}

func (m *machine) unmount() { m.must(os.Rename(m.big, m.big+".away"), os.Mkdir(m.big, 0o700)) }
func (m *machine) mount()   { m.must(os.Remove(m.big), os.Rename(m.big+".away", m.big)) }

// expect checks the state of the disk "big" once its supervisor has had time to find it.
func (m *machine) expect(want api.DiskState, text string) {
	m.t.Helper()
	time.Sleep(probeInterval + hangTimeout)
	synctest.Wait()

	got := m.set.Named("big").Health()
	if got.State != want || !strings.Contains(fmt.Sprint(got.Why), text) {
		m.t.Fatalf("got the state %s (%v), want %s with %q", got.State, got.Why, want, text)
	}
}

// isLocked reports whether the node has the directory locked, which would keep it mounted.
func isLocked(dir string) bool {
	unlock, err := (&datadir.Dir{Path: dir}).Lock()
	if err == nil {
		unlock()
	}
	return err != nil
}

func TestLateDiskIsUsed(t *testing.T) {
	run(t, func(_ *testing.T, m *machine) {
		m.restart(m.unmount)
		m.expect(api.DiskAbsent, "not mounted")

		// This fails if anything has been written to the bare mount point.
		m.mount()
		m.expect(api.DiskWorking, "")
	})
}

// An administrator unmounts another node's disk to format it.
func TestBareMountPointIsNotMarked(t *testing.T) {
	run(t, func(_ *testing.T, m *machine) {
		m.restart(func() {
			m.must(m.set.Data().Dir.Unclaim("big"))
			m.must(os.WriteFile(filepath.Join(m.big, datadir.DiskMark), []byte("c/2 big x"), 0o600))
		})
		m.expect(api.DiskForeign, "another node")

		m.unmount()
		m.expect(api.DiskAbsent, "has not been added")
	})
}

func TestRetiredPathLeavesForeignDiskAlone(t *testing.T) {
	run(t, func(t *testing.T, m *machine) {
		other := m.ssd + "2"
		m.must(os.MkdirAll(filepath.Join(other, datadir.FastParts), 0o700))
		m.must(os.MkdirAll(filepath.Join(other, datadir.Trash, "x"), 0o700))
		m.must(os.WriteFile(filepath.Join(other, datadir.DiskMark), []byte("c/2 (fast) x"), 0o600))
		before := describeFiles(t, other)

		retired := m.set.Holding(other)
		time.Sleep(2 * probeInterval)
		if retired.InUse() || describeFiles(t, other) != before {
			t.Errorf("the node has used another node's disk: %+v", retired.Health())
		}
	})
}

// A mount point that is created while the node runs is about to get its disk.
func TestLateMountPointIsNotMarked(t *testing.T) {
	run(t, func(_ *testing.T, m *machine) {
		m.restart(func() { m.must(os.RemoveAll(m.big), m.set.Data().Dir.Unclaim("big")) })
		m.expect(api.DiskAbsent, "create the directory")

		m.must(os.Mkdir(m.big, 0o700))
		m.expect(api.DiskAbsent, "has not been added")
	})
}

func TestVanishedDiskWaitsForItsUsers(t *testing.T) {
	run(t, func(t *testing.T, m *machine) {
		use, err := m.set.Named("big").Acquire()
		m.must(err)

		m.unmount()
		m.expect(api.DiskAbsent, "no longer mounted")
		if use.Context.Err() == nil || isLocked(m.big+".away") {
			t.Error("the node still uses a disk that is gone")
		}

		m.mount()
		m.expect(api.DiskAbsent, "")
		use.Release()
		m.expect(api.DiskWorking, "")
	})
}

func TestFailedDiskIsLetGo(t *testing.T) {
	run(t, func(t *testing.T, m *machine) {
		m.files.onRemove.Store(new(func(name string) error {
			if filepath.Dir(name) == m.big {
				return syscall.EROFS
			}
			return nil
		}))
		m.expect(api.DiskFailed, "read-only")
		if isLocked(m.big) {
			t.Error("the node keeps a failed disk busy")
		}

		// That writes succeed again proves nothing.
		m.files.onRemove.Store(nil)
		m.expect(api.DiskFailed, "read-only")

		m.must(m.set.Add(t.Context(), m.set.Candidate("big", m.big, m.local), datadir.Add, m.local))
		m.expect(api.DiskWorking, "")
	})
}

func TestFullDisk(t *testing.T) {
	run(t, func(_ *testing.T, m *machine) {
		m.free.Store(1 << 20)
		m.expect(api.DiskFull, "")
		m.restart(func() {})
		m.expect(api.DiskFull, "")
		m.free.Store(100 << 20)
		m.expect(api.DiskWorking, "")
	})
}

// hang returns a hook that blocks on the disk "big" until release is called.
func (m *machine) hang() (hook *func(string) error, release func()) {
	released := make(chan struct{})
	block := func(name string) error {
		if strings.HasPrefix(name, m.big) {
			<-released
		}
		return nil
	}
	return &block, func() { close(released) }
}

func TestFrozenDiskHoldsUpNothing(t *testing.T) {
	run(t, func(t *testing.T, m *machine) {
		hook, release := m.hang()
		m.files.onRemove.Store(hook)
		m.expect(api.DiskHung, "not responding")

		began := time.Now()
		m.set.Refresh(t.Context())
		faults := m.set.Faults()
		if len(faults) != 1 || faults[0].Kind != api.FaultDiskHangs || time.Since(began) > 0 {
			t.Errorf("got the faults %+v after %v, want the hang at once", faults, time.Since(began))
		}

		m.restart(func() {})
		m.expect(api.DiskHung, "not responding")
		if err := m.set.At(m.ssd).Err(); err != nil {
			t.Errorf("another disk: %v", err)
		}

		release()
		m.expect(api.DiskWorking, "")
	})
}

// An idle disk is not written to, so a device is found to hang only when a replica waits for it.
func TestHungDeviceIsFoundWhenAwaited(t *testing.T) {
	run(t, func(_ *testing.T, m *machine) {
		hook, release := m.hang()
		m.files.onTouch.Store(hook)
		m.expect(api.DiskWorking, "")

		done := m.set.Named("big").Await()
		m.expect(api.DiskHung, "not responding")
		done()
		m.expect(api.DiskHung, "not responding")

		release()
		m.expect(api.DiskWorking, "")
	})
}

// TestForeignDisks mounts something else in place of a disk. No intent may change a byte of it.
func TestForeignDisks(t *testing.T) {
	withFile := func(name, text string) func(*machine) {
		return func(m *machine) {
			m.unmount()
			path := filepath.Join(m.big, name)
			m.must(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600))
		}
	}
	swap := func(m *machine) {
		m.must(os.Rename(m.big, m.big+".away"), os.Rename(m.ssd, m.big), os.Rename(m.big+".away", m.ssd))
	}

	for name, tt := range map[string]struct {
		mount func(*machine)
		want  string
	}{
		"the fast part":  {swap, "are the two swapped?"},
		"another node's": {withFile(datadir.DiskMark, "c/2 big x"), "belongs to another node"},
		"a former disk":  {withFile(datadir.DiskMark, "c/1 old x"), "was this node's disk old"},
		"a user's trash": {withFile("trash/thesis.tex", "x"), "is not empty, but has trash"},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, m *machine) {
				m.restart(func() { tt.mount(m) })
				before := describeFiles(t, m.big)

				candidate := m.set.Candidate("big", m.big, m.local)
				checkErr := candidate.Check(t.Context(), datadir.Replace)
				addErr := m.set.Add(t.Context(), candidate, datadir.Replace, m.local)
				for _, err := range []error{checkErr, addErr} {
					if !errors.Is(err, datadir.ErrForeign) || !strings.Contains(err.Error(), tt.want) {
						t.Errorf("got %v, want a refusal with %q", err, tt.want)
					}
				}

				// As if the name were new to the node.
				m.restart(func() { m.must(m.set.Data().Dir.Unclaim("big")) })
				m.expect(api.DiskForeign, "")
				if after := describeFiles(t, m.big); after != before {
					t.Errorf("the disk has changed from\n%s\nto\n%s", before, after)
				}
			})
		})
	}
}

// describeFiles returns the names and the contents of all files below dir.
func describeFiles(t *testing.T, dir string) string {
	var text strings.Builder
	err := filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		content, _ := os.ReadFile(path) // a directory has none
		fmt.Fprintf(&text, "%s %q\n", path, content)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return text.String()
}
