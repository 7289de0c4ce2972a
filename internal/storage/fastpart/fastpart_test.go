package fastpart

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"holdfast/internal/storage/datadir"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// machine has a replica on the disk "hdd", and remembers what its files should hold.
type machine struct {
	t     *testing.T
	disks map[string]*datadir.Dir
	dir   string
	files map[string]string
}

// newMachine returns a machine whose replica has its log on the named disk.
func newMachine(t *testing.T, logOn string) *machine {
	m := &machine{t: t, disks: map[string]*datadir.Dir{}, files: map[string]string{}}
	for _, name := range []string{"hdd", "ssd", "nvme"} {
		m.disks[name] = &datadir.Dir{Path: t.TempDir()}
	}

	m.dir = m.disks["hdd"].Volume("v", 1)
	if logOn == "hdd" {
		must(t, makeDirs(m.dir))
	} else {
		must(t, Create(m.dir, m.disks[logOn].Path))
	}
	for _, name := range []string{MemberFile, "log/1.seg", "log/2.seg", "store/meta/db/1.sst", "store/meta/db/2.sst"} {
		m.write(name, "old")
	}
	return m
}

// write changes a file of the replica, or deletes it if content is empty.
func (m *machine) write(name, content string) {
	located, err := Locate(m.dir)
	must(m.t, err)
	if content == "" {
		must(m.t, os.Remove(filepath.Join(located, name)))
		delete(m.files, name)
		return
	}
	must(m.t, os.MkdirAll(filepath.Dir(filepath.Join(located, name)), 0o700))
	must(m.t, os.WriteFile(filepath.Join(located, name), []byte(content), 0o600))
	m.files[name] = content
}

// verify checks that the replica opens with exactly its files, and returns their disk's directory.
func (m *machine) verify() string {
	m.t.Helper()
	located, err := Open(m.dir)
	must(m.t, err)
	files, err := stage(located, "").List()
	must(m.t, err)

	got := map[string]string{}
	for name := range files {
		content, err := os.ReadFile(filepath.Join(located, name))
		must(m.t, err)
		got[name] = string(content)
	}
	if !maps.Equal(got, m.files) {
		m.t.Fatalf("the replica has %v, want %v", got, m.files)
	}
	return DiskOf(located)
}

func (m *machine) newMove(to string) *Move {
	move, err := NewMove(m.dir, m.disks["hdd"], m.disks[to])
	must(m.t, err)
	return move
}

// commitUntil commits a move, but crashes after the given number of steps if it has that many.
func commitUntil(t *testing.T, move *Move, steps int) (crashed bool) {
	move.stepHook = func() {
		steps--
		if steps == 0 {
			crashed = true
			panic("crash")
		}
	}
	defer func() {
		if crashed {
			_ = recover()
		}
	}()
	must(t, move.Commit())
	return false
}

// TestMove changes files during a move, and crashes after each step of it.
func TestMove(t *testing.T) {
	for from, to := range map[string]string{"hdd": "ssd", "ssd": "nvme", "nvme": "hdd"} {
		t.Run(from+" to "+to, func(t *testing.T) {
			for steps, crashed := 1, true; crashed; steps++ {
				m := newMachine(t, from)
				move := m.newMove(to)
				must(t, move.CopyAhead([]string{"1.seg"}, func(step func(int64) (int64, error)) error {
					_, err := step(2)
					return err
				}))
				if done, total, err := move.Survey(); done != 9 || total != 15 || err != nil {
					t.Fatalf("Survey() = %d, %d, %v; want the tables and the sealed segment, 9 of 15", done, total, err)
				}

				m.write("log/2.seg", "new")
				m.write("store/meta/db/1.sst", "")
				m.write("store/meta/db/2.sst", "older and longer")
				m.write("store/meta/db/MANIFEST", "new")
				crashed = commitUntil(t, move, steps)

				// What the first attempt has left must not get into the second.
				m.write("log/1.seg", "")
				if m.verify() != m.disks[to].Path && crashed {
					must(t, m.newMove(to).Commit())
				}
				must(t, DropLeftovers(m.dir, m.disks["hdd"]))
				if got := m.verify(); got != m.disks[to].Path {
					t.Errorf("after %d steps, the log is on %s, want %s", steps, got, m.disks[to].Path)
				}
				if _, err := os.Stat(filepath.Join(m.dir, LogDir)); err == nil && to != "hdd" {
					t.Errorf("after %d steps, the large disk still has a log, want none", steps)
				}
			}
		})
	}
}

func TestRolledBack(t *testing.T) {
	for _, disk := range []string{"hdd", "ssd"} {
		m := newMachine(t, "ssd")
		path := m.disks[disk].Path
		must(t, os.CopyFS(path+".old", os.DirFS(path)))
		must(t, Advance(m.dir))
		must(t, os.RemoveAll(path))
		must(t, os.Rename(path+".old", path))

		if _, err := Open(m.dir); !errors.Is(err, ErrMismatch) {
			t.Errorf("Open with an old %s: got %v, want ErrMismatch", disk, err)
		}
		if err := m.newMove("hdd").Commit(); !errors.Is(err, ErrMismatch) {
			t.Errorf("Commit with an old %s: got %v, want ErrMismatch", disk, err)
		}

		part, err := Path(m.dir)
		must(t, err)
		must(t, os.Remove(filepath.Join(part, generationFile)))
		m.verify()
	}
}

func TestInterruptedAdvance(t *testing.T) {
	m := newMachine(t, "ssd")
	obstacle := filepath.Join(m.dir, Pointer+".tmp")
	must(t, os.Mkdir(obstacle, 0o700))
	if err := Advance(m.dir); err == nil {
		t.Fatal("Advance succeeded without writing the pointer, want an error")
	}
	must(t, os.Remove(obstacle))
	m.verify()
}

func TestFollow(t *testing.T) {
	m := newMachine(t, "ssd")
	elsewhere := m.disks["ssd"].Path + ".elsewhere"
	must(t, os.Rename(m.disks["ssd"].Path, elsewhere))

	must(t, Follow(m.dir, m.disks["nvme"].Path))
	must(t, Create(m.dir, m.disks["nvme"].Path))
	if _, err := Open(m.dir); !errors.Is(err, ErrMissing) {
		t.Errorf("got %v, want ErrMissing", err)
	}

	must(t, Follow(m.dir, elsewhere))
	m.verify()
}

func TestBadPointer(t *testing.T) {
	dir := t.TempDir()
	for _, text := range []string{
		"", "{}", `{"path":"/etc"}`, `{"path":"/a/fast-parts/.."}`, `{"path":"fast-parts/a"}`,
	} {
		must(t, os.WriteFile(filepath.Join(dir, Pointer), []byte(text), 0o600))
		if path, err := Path(dir); err == nil {
			t.Errorf("%q names %q, want an error", text, path)
		}
	}
}

// TestTargetHangs makes the last step of a move wait for its SSD.
func TestTargetHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(t, "hdd")
		move := m.newMove("ssd")
		thaw := make(chan struct{})
		move.files.Omits = func(string) bool {
			<-thaw
			return false
		}

		if err := move.Commit(); err == nil {
			t.Fatal("the move has succeeded")
		}
		if disk := m.verify(); disk == m.disks["ssd"].Path {
			t.Errorf("the replica uses %s", disk)
		}

		close(thaw)
		must(t, move.Close())
		if parts, err := List(m.disks["ssd"]); len(parts) > 0 || err != nil {
			t.Errorf("the SSD has the fast parts %q (error: %v), want none", parts, err)
		}
	})
}
