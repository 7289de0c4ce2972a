package adopt

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume"
)

// service is the UID of the service when the tests run as root.
const service = 12345

// fixture is a source directory next to a data directory.
type fixture struct {
	*Options
	site *Site
}

func (o *fixture) Begin(ctx context.Context) (*Attempt, error) { return o.site.Begin(ctx, o.Options) }
func (o *fixture) Find() (*Attempt, error)                     { return o.site.Find(o.Options) }

func (a *Attempt) restored() string { return filepath.Join(a.options.Data, datadir.Restored, a.ID) }

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// same compares a directory with an earlier listing.
func same(t *testing.T, before []string, dir string) {
	t.Helper()
	if after := listing(t, dir); !slices.Equal(before, after) {
		t.Errorf("before:\n%s\nafter:\n%s", strings.Join(before, "\n"), strings.Join(after, "\n"))
	}
}

// crashAt simulates a crash after the given step.
func crashAt(last string) func(string) error {
	return func(name string) error {
		if name == last {
			return errCrash
		}
		return nil
	}
}

// newFixture creates a directory with all kinds of files, and returns the options to adopt it.
func newFixture(t *testing.T) *fixture { return newFixtureIn(t, t.TempDir()) }

func newFixtureIn(t *testing.T, dir string) *fixture {
	t.Helper()
	o := &Options{
		Data: filepath.Join(dir, "data"), Dir: filepath.Join(dir, "files"), At: "/srv/files", Volume: "files", Handle: 5,
		Epoch: volume.Epoch{Now: time.Now().UnixNano(), Random: 7, Version: clusterversion.Newest},
	}
	at := func(name string) string { return filepath.Join(o.Dir, name) }
	write := func(name, text string, mode os.FileMode) {
		t.Helper()
		must(t, os.WriteFile(at(name), []byte(text), 0o600), os.Chmod(at(name), mode))
	}
	must(t, os.MkdirAll(at("team/deep"), 0o755), os.MkdirAll(o.Data, 0o700))
	write("hello", "hello", 0o644)
	write("empty", "", 0o400)
	write("team/large", strings.Repeat("0123456789", 100_000), 0o751)
	write("team/program", "#!/bin/sh", 0o755|os.ModeSetuid)
	write("team/ünï\xff \n", "a strange name", 0o640)
	must(t, os.Link(at("team/large"), at("team/deep/other name")), os.Symlink("../hello", at("team/symlink")))
	must(t, unix.Mkfifo(at("fifo"), 0o620))
	f, err := os.Create(at("sparse"))
	must(t, err)
	_, err = f.WriteAt([]byte("end"), 1<<23)
	must(t, err, f.Close())
	if os.Getuid() == 0 {
		must(t, os.Lchown(at("hello"), 1000, 1001), os.Lchown(at("team/program"), 5, 6), os.Chmod(at("team/program"), 0o755|os.ModeSetuid))
		must(t, os.Chown(o.Data, service, service), unix.Mknod(at("device"), unix.S_IFBLK|0o600, int(unix.Mkdev(8, 17))))
	}
	if err := unix.Setxattr(at("hello"), "user.color", []byte("red"), 0); err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
		t.Fatal(err)
	}
	for _, a := range [][2]string{{"fifo", aclName}, {"team/ünï\xff \n", aclName}, {"team/deep", aclName}, {"team/deep", defaultACLName}, {"", defaultACLName}} {
		if err := unix.Setxattr(at(a[0]), a[1], hostACL(), 0); err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
			t.Fatal(err)
		}
	}
	old := time.Date(2001, 2, 3, 4, 5, 6, 7, time.UTC)
	for _, name := range []string{"hello", "team/large", "team/deep", "team", ""} {
		must(t, os.Chtimes(at(name), old, old))
	}
	site, err := Enter(o.Data)
	must(t, err)
	t.Cleanup(site.Close)
	return &fixture{o, site}
}

// listing returns everything that users can see of a directory, except ctimes.
func listing(t *testing.T, dir string) (lines []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		f, err := statAt(unix.AT_FDCWD, path)
		if err != nil {
			return err
		}
		a, err := readAttributes(path)
		if err != nil {
			return err
		}
		below, _ := filepath.Rel(dir, path)
		line := fmt.Sprintf("%q: mode %o, %d links, %d:%d, %d bytes, device %x, changed %d, %v", below, f.mode, f.links, f.uid, f.gid, f.size, f.rdev, f.mtime, a.user)
		line += fmt.Sprintf(", ACL %v, default ACL %v", a.acl, a.defaultACL)
		if f.isRegular() {
			text, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			line += fmt.Sprintf(", %x", sha256.Sum256(text))
		}
		if f.isDir() {
			line = strings.Replace(line, fmt.Sprintf("%d bytes", f.size), "a directory", 1)
		}
		lines = append(lines, line)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return lines
}

// TestCrashes simulates a crash after each step. Afterwards the attempt can be undone, or repeated
// by another process.
func TestCrashes(t *testing.T) {
	ctx := context.Background()
	var steps []string
	o := newFixture(t)
	o.step = func(name string) error { steps = append(steps, name); return nil }
	if _, err := o.Begin(ctx); err != nil {
		t.Fatal(err)
	}
	if len(steps) < 6 {
		t.Fatalf("there are only the steps %v", steps)
	}
	for _, last := range append(steps, "offered") {
		t.Run(last, func(t *testing.T) {
			o := newFixture(t)
			before := listing(t, o.Dir)
			o.step = crashAt(last)
			if _, err := o.Begin(ctx); last != "offered" && !errors.Is(err, errCrash) {
				t.Fatalf("it went on: %v", err)
			}
			o.step = crashAt("given back")
			if a, err := o.Find(); err != nil || !errors.Is(a.Undo(), errCrash) {
				t.Fatalf("it went on: %v", err)
			}
			o.step = nil
			a, err := o.Find()
			if err != nil || a == nil {
				t.Fatalf("found %+v, %v", a, err)
			}
			if err := a.Undo(); err != nil {
				t.Fatal(err)
			}
			same(t, before, o.Dir)
			if a, err := o.Find(); a != nil || err != nil {
				t.Errorf("it is still there: %+v, %v", a, err)
			}
			if a, err = o.Begin(ctx); err != nil {
				t.Fatal(err)
			}
			if err := a.Forget(); err != nil {
				t.Fatal(err)
			}
			if left, err := os.ReadDir(o.Dir); err != nil || len(left) > 0 {
				t.Errorf("in the directory there are %v, %v", left, err)
			}
		})
	}
}

func refused(t *testing.T, err error, why string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), why) || strings.Contains(err.Error(), "/proc/") {
		t.Errorf("got %v, want %q", err, why)
	}
}
