package work

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

func init() { registry["posix"] = with(posix) }

// PosixArgs configures the POSIX exercise.
type PosixArgs struct {
	Dir     string // on the mount; each check gets its own subdirectory
	Version string // NFS version of the mount; checks that need a later version are skipped
	Only    string // if not empty, the one check to run
	// Entries is the number of entries in the large directory.
	Entries int
}

// Outcome is the result of one check.
type Outcome struct {
	Name    string
	Skipped string `json:",omitempty"` // why it did not run
	Error   string `json:",omitempty"` // empty if it passed
	Millis  int64
}

// check is a named test of required file system behavior.
type check struct {
	name string
	// since is the first NFS version that supports the behavior, or empty for all versions.
	since string
	run   func(*scene) error
}

// scene is the environment of one check: an empty directory with mode 0777.
type scene struct {
	dir     string
	version string
	entries int // in the large directory
}

func (s *scene) path(name string) string { return filepath.Join(s.dir, name) }

// posix runs the checks in order and returns all outcomes. It also emits each as an event.
func posix(ctx context.Context, args PosixArgs, emit func(any)) ([]Outcome, error) {
	unix.Umask(0) // the checks expect the exact modes that they ask for

	checks := slices.Concat(fileChecks, attributeChecks, spaceChecks, nameChecks, directoryChecks, permissionChecks)
	var outcomes []Outcome
	for _, check := range checks {
		if ctx.Err() != nil {
			return outcomes, ctx.Err()
		}
		if args.Only != "" && args.Only != check.name {
			continue
		}

		outcome := perform(check, args)
		emit(outcome)
		outcomes = append(outcomes, outcome)
	}
	return outcomes, nil
}

// perform runs a check in a directory of its own, and removes the directory afterward.
func perform(check check, args PosixArgs) Outcome {
	outcome := Outcome{Name: check.name}
	if args.Version < check.since {
		outcome.Skipped = "needs version " + check.since
		return outcome
	}

	start := time.Now()
	env := &scene{dir: filepath.Join(args.Dir, check.name), version: args.Version, entries: args.Entries}
	err := os.Mkdir(env.dir, 0o777)
	if err == nil {
		err = check.run(env)
	}

	// Everything that a check leaves behind must be removable. This catches files that the server
	// still considers open.
	if rmErr := os.RemoveAll(env.dir); rmErr != nil {
		err = errors.Join(err, fmt.Errorf("clean up: %w", rmErr))
	}

	if err != nil {
		outcome.Error = strings.ReplaceAll(err.Error(), env.dir+"/", "")
	}
	outcome.Millis = time.Since(start).Milliseconds()
	return outcome
}

// expect returns an error unless err is one of the wanted errnos. If none are given, err must be
// nil.
func expect(what string, err error, want ...unix.Errno) error {
	if len(want) == 0 {
		if err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		return nil
	}

	for _, errno := range want {
		if errors.Is(err, errno) {
			return nil
		}
	}
	return fmt.Errorf("%s: got %v, want %v", what, err, want)
}

// steps runs the actions in order and stops at the first error, which it returns.
func steps(actions ...func() error) error {
	for i, action := range actions {
		if err := action(); err != nil {
			return fmt.Errorf("step %d: %w", i+1, err)
		}
	}
	return nil
}

// asUser runs f on a thread with the file system identity of an unprivileged user, whose primary
// group is the first of groups. The thread exits afterward.
func asUser(uid int, groups []int, f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so that the thread is not reused
		if err := becomeUser(uid, groups); err != nil {
			done <- err
			return
		}
		done <- f()
	}()
	return <-done
}

// becomeUser sets the file system identity of the calling thread.
func becomeUser(uid int, groups []int) error {
	gids := make([]uint32, len(groups))
	for i, group := range groups {
		gids[i] = uint32(group)
	}

	if err := setGroups(gids); err != nil {
		return fmt.Errorf("setgroups: %w", err)
	}
	if err := unix.Setfsgid(groups[0]); err != nil {
		return fmt.Errorf("setfsgid: %w", err)
	}
	if err := unix.Setfsuid(uid); err != nil {
		return fmt.Errorf("setfsuid: %w", err)
	}
	return nil
}

// pattern returns n reproducible bytes with no period that could align with a block size.
func pattern(seed uint64, n int) []byte {
	key := [32]byte{byte(seed), byte(seed >> 8), byte(seed >> 16), byte(seed >> 24), 'l', 'a', 'b'}
	data := make([]byte, n)
	_, _ = rand.NewChaCha8(key).Read(data) // it never fails
	return data
}

// dropCaches makes the kernel drop clean pages, dentries and inodes, so that the next read comes
// from the server.
func dropCaches() error {
	unix.Sync() // dirty pages would stay

	const pagesAndInodes = "3"
	return os.WriteFile("/proc/sys/vm/drop_caches", []byte(pagesAndInodes), 0)
}

// sameContent compares a file with its expected contents.
func sameContent(path string, want []byte) error {
	got, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return compare(path, got, want)
}

// sameOnServer is like sameContent, but reads the file from the server.
func sameOnServer(path string, want []byte) error {
	if err := dropCaches(); err != nil {
		return err
	}
	return sameContent(path, want)
}

// compare returns an error that describes the first difference, if there is one.
func compare(what string, got, want []byte) error {
	if bytes.Equal(got, want) {
		return nil
	}
	if len(got) != len(want) {
		return fmt.Errorf("%s: has %d bytes, want %d", what, len(got), len(want))
	}

	for i := range got {
		if got[i] != want[i] {
			return fmt.Errorf("%s: byte %d is %#x, want %#x", what, i, got[i], want[i])
		}
	}
	return nil
}

// stat is lstat(2).
func stat(path string) (unix.Stat_t, error) {
	var st unix.Stat_t
	err := unix.Lstat(path, &st)
	if err != nil {
		err = fmt.Errorf("lstat %s: %w", path, err)
	}
	return st, err
}

// touch creates an empty file. It fails if the name exists.
func touch(path string, mode os.FileMode) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
	if err != nil {
		return err
	}
	return f.Close()
}
