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
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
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

func (f *fixture) Begin(ctx context.Context) (*Attempt, error) { return f.site.Begin(ctx, f.Options) }
func (f *fixture) Find() (*Attempt, error)                     { return f.site.Find(f.Options) }

// restored returns the path at which the replica is offered to the node.
func (a *Attempt) restored() string { return filepath.Join(a.options.Data, datadir.Restored, a.ID) }

// must ends the test if any of some steps, which have all run, has failed.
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
		t.Errorf("%s has changed; got:\n%s\nwant:\n%s", dir, strings.Join(after, "\n"), strings.Join(before, "\n"))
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

// newFixtureIn is newFixture within a given directory.
func newFixtureIn(t *testing.T, dir string) *fixture {
	t.Helper()
	options := &Options{
		Data:   filepath.Join(dir, "data"),
		Dir:    filepath.Join(dir, "files"),
		At:     "/srv/files",
		Volume: "files",
		Handle: 5,
		Epoch:  volume.Epoch{Now: time.Now().UnixNano(), Random: 7, Version: clusterversion.Newest},
	}

	path := func(name string) string { return filepath.Join(options.Dir, name) }
	write := func(name, text string, mode os.FileMode) {
		t.Helper()
		must(t, os.WriteFile(path(name), []byte(text), 0o600))
		must(t, os.Chmod(path(name), mode))
	}
	setXattrIfSupported := func(name, attribute string, value []byte) {
		t.Helper()
		if err := unix.Setxattr(path(name), attribute, value, 0); !errors.Is(err, unix.EOPNOTSUPP) {
			must(t, err)
		}
	}

	must(t, os.MkdirAll(path("team/deep"), 0o755))
	must(t, os.MkdirAll(options.Data, 0o700))
	write("hello", "hello", 0o644)
	write("empty", "", 0o400)
	write("team/large", strings.Repeat("0123456789", 100_000), 0o751)
	write("team/program", "#!/bin/sh", 0o755|os.ModeSetuid)
	write("team/ünï\xff \n", "a strange name", 0o640)
	must(t, os.Link(path("team/large"), path("team/deep/other name")))
	must(t, os.Symlink("../hello", path("team/symlink")))
	must(t, unix.Mkfifo(path("fifo"), 0o620))

	sparse, err := os.Create(path("sparse"))
	must(t, err)
	_, err = sparse.WriteAt([]byte("end"), 1<<23)
	must(t, err, sparse.Close())

	if os.Getuid() == 0 {
		must(t, os.Lchown(path("hello"), 1000, 1001))
		must(t, os.Lchown(path("team/program"), 5, 6))
		must(t, os.Chmod(path("team/program"), 0o755|os.ModeSetuid)) // chown has cleared the bit
		must(t, os.Chown(options.Data, service, service))
		must(t, unix.Mknod(path("device"), unix.S_IFBLK|0o600, int(unix.Mkdev(8, 17))))
	}

	setXattrIfSupported("hello", "user.color", []byte("red"))
	setXattrIfSupported("fifo", aclName, hostACL())
	setXattrIfSupported("team/ünï\xff \n", aclName, hostACL())
	setXattrIfSupported("team/deep", aclName, hostACL())
	setXattrIfSupported("team/deep", defaultACLName, hostACL())
	setXattrIfSupported("", defaultACLName, hostACL())

	old := time.Date(2001, 2, 3, 4, 5, 6, 7, time.UTC)
	for _, name := range []string{"hello", "team/large", "team/deep", "team", ""} {
		must(t, os.Chtimes(path(name), old, old))
	}

	site, err := Enter(options.Data)
	must(t, err)
	t.Cleanup(site.Close)
	return &fixture{Options: options, site: site}
}

// listing returns everything that users can see of a directory, except ctimes.
func listing(t *testing.T, dir string) (lines []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		host, err := statAt(unix.AT_FDCWD, path)
		if err != nil {
			return err
		}
		attrs, err := readAttributes(path)
		if err != nil {
			return err
		}

		below, _ := filepath.Rel(dir, path)
		line := fmt.Sprintf("%q: mode %o, %d links, %d:%d, %d bytes, device %x, changed %d, %v",
			below, host.mode, host.links, host.uid, host.gid, host.size, host.rdev, host.mtime, attrs.user)
		line += fmt.Sprintf(", ACL %v, default ACL %v", attrs.acl, attrs.defaultACL)
		if host.isRegular() {
			text, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			line += fmt.Sprintf(", %x", sha256.Sum256(text))
		}
		if host.isDir() {
			line = strings.Replace(line, fmt.Sprintf("%d bytes", host.size), "a directory", 1)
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
	env := newFixture(t)
	env.stepHook = func(name string) error {
		steps = append(steps, name)
		return nil
	}
	if _, err := env.Begin(ctx); err != nil {
		t.Fatal(err)
	}
	if len(steps) < 6 {
		t.Fatalf("got the steps %v, want at least 6", steps)
	}

	for _, last := range append(steps, "offered") {
		t.Run(last, func(t *testing.T) {
			env := newFixture(t)
			before := listing(t, env.Dir)
			env.stepHook = crashAt(last)
			if _, err := env.Begin(ctx); last != "offered" && !errors.Is(err, errCrash) {
				t.Fatalf("Begin: got %v, want the simulated crash", err)
			}

			// The first undo crashes too.
			env.stepHook = crashAt("given back")
			crashed, err := env.Find()
			must(t, err)
			if err := crashed.Undo(); !errors.Is(err, errCrash) {
				t.Fatalf("Undo: got %v, want the simulated crash", err)
			}

			env.stepHook = nil
			attempt, err := env.Find()
			if err != nil || attempt == nil {
				t.Fatalf("Find after the crashes: got %+v, %v; want the attempt", attempt, err)
			}
			if err := attempt.Undo(); err != nil {
				t.Fatal(err)
			}
			same(t, before, env.Dir)
			if attempt, err := env.Find(); attempt != nil || err != nil {
				t.Errorf("Find after the undo: got %+v, %v; want no attempt", attempt, err)
			}

			if attempt, err = env.Begin(ctx); err != nil {
				t.Fatal(err)
			}
			if err := attempt.Forget(); err != nil {
				t.Fatal(err)
			}
			if left, err := os.ReadDir(env.Dir); err != nil || len(left) > 0 {
				t.Errorf("the adopted directory has %v, %v; want it empty", left, err)
			}
		})
	}
}

// refused checks that an error gives a reason, and names files by their real paths.
func refused(t *testing.T, err error, why string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), why) || strings.Contains(err.Error(), "/proc/") {
		t.Errorf("got %v, want an error with %q and without a path in /proc", err, why)
	}
}

// TestRecoveredVolumeIsRecognized repeats an adoption whose volume has lost the ID of the attempt.
// Undoing it would take the files from a volume that is in use.
func TestRecoveredVolumeIsRecognized(t *testing.T) {
	env := newFixture(t)
	_, err := env.Begin(t.Context())
	must(t, err)
	attempt, err := env.Find()
	must(t, err)

	recovered := &cluster.Volume{ID: env.Handle + 1, Handle: env.Handle, Spec: config.VolumeSpec{Name: env.Volume}}
	if created, err := attempt.created(recovered); created || err != nil {
		t.Error("a volume counts as created although the replica is still on offer")
	}
	must(t, attempt.Withdraw())
	if created, err := attempt.created(recovered); created || err != nil {
		t.Error("a volume counts as created although the replica was withdrawn")
	}

	must(t, attempt.Offer(), os.Rename(attempt.restored(), filepath.Join(env.Data, "picked up")))
	_, err = attempt.created(recovered)
	refused(t, err, "replicated or recovered")
	recovered.Handle++
	if created, err := attempt.created(recovered); created || err != nil {
		t.Error("a later volume of the same name counts as created")
	}
}
