package work

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

var attributeChecks = []check{
	{name: "timestamps", run: checkTimestamps},
	{name: "time-updates", run: checkTimeUpdates},
	{name: "statfs", run: checkStatfs},
	{name: "xattrs", since: "4.2", run: checkXattrs},
}

func checkTimestamps(env *scene) error {
	name := env.path("f")
	if err := touch(name, 0o644); err != nil {
		return err
	}

	set := func(atime, mtime unix.Timespec) error {
		return unix.UtimesNanoAt(unix.AT_FDCWD, name, []unix.Timespec{atime, mtime}, unix.AT_SYMLINK_NOFOLLOW)
	}
	wantAtime := unix.Timespec{Sec: 1_000_000_007, Nsec: 123_456_789}
	wantMtime := unix.Timespec{Sec: 1_700_000_001, Nsec: 987_654_321}
	if err := set(wantAtime, wantMtime); err != nil {
		return fmt.Errorf("utimensat: %w", err)
	}

	verify := func(when string) error {
		if err := dropCaches(); err != nil {
			return err
		}
		st, err := stat(name)
		if err != nil {
			return err
		}
		if st.Atim != wantAtime || st.Mtim != wantMtime {
			return fmt.Errorf("%s: times are %v %v, want %v %v", when, st.Atim, st.Mtim, wantAtime, wantMtime)
		}
		return nil
	}
	if err := verify("after setting both"); err != nil {
		return err
	}

	wantMtime = unix.Timespec{Sec: 5, Nsec: 1}
	if err := set(unix.Timespec{Nsec: unix.UTIME_OMIT}, wantMtime); err != nil {
		return err
	}
	if err := verify("after setting the modification time"); err != nil {
		return err
	}

	if err := set(unix.Timespec{Nsec: unix.UTIME_OMIT}, unix.Timespec{Nsec: unix.UTIME_NOW}); err != nil {
		return err
	}
	st, err := stat(name)
	if err != nil {
		return err
	}
	if age := time.Since(time.Unix(st.Mtim.Unix())); age < -time.Minute || age > time.Minute {
		return fmt.Errorf("UTIME_NOW set the time to %v ago", age)
	}
	return nil
}

// checkTimeUpdates checks which operations update which timestamps.
func checkTimeUpdates(env *scene) error {
	name := env.path("f")
	if err := touch(name, 0o644); err != nil {
		return err
	}

	actions := []struct {
		what         string
		act          func() error
		path         string
		mtime, ctime bool // whether these times of path must change
	}{
		{
			what:  "write",
			act:   func() error { return os.WriteFile(name, []byte("x"), 0) },
			path:  name,
			mtime: true,
			ctime: true,
		},
		{what: "chmod", act: func() error { return os.Chmod(name, 0o600) }, path: name, ctime: true},
		{what: "chown", act: func() error { return os.Chown(name, 1, 1) }, path: name, ctime: true},
		{what: "link", act: func() error { return os.Link(name, env.path("l")) }, path: name, ctime: true},
		{what: "truncate", act: func() error { return os.Truncate(name, 100) }, path: name, mtime: true, ctime: true},
		{
			what:  "create in directory",
			act:   func() error { return touch(env.path("g"), 0o644) },
			path:  env.dir,
			mtime: true,
			ctime: true,
		},
		{
			what:  "remove from directory",
			act:   func() error { return os.Remove(env.path("g")) },
			path:  env.dir,
			mtime: true,
			ctime: true,
		},
		{what: "stat", path: name, act: func() error {
			_, err := stat(name)
			return err
		}},
	}

	for _, action := range actions {
		if err := dropCaches(); err != nil {
			return err
		}
		before, err := stat(action.path)
		if err != nil {
			return err
		}

		// Timestamps may be as coarse as the server's kernel tick, so wait long enough to see a
		// change.
		time.Sleep(12 * time.Millisecond)
		if err := action.act(); err != nil {
			return fmt.Errorf("%s: %w", action.what, err)
		}

		if err := dropCaches(); err != nil {
			return err
		}
		after, err := stat(action.path)
		if err != nil {
			return err
		}

		if moved := after.Mtim != before.Mtim; moved != action.mtime {
			return fmt.Errorf("%s: modification time moved: %v, want %v", action.what, moved, action.mtime)
		}
		if moved := after.Ctim != before.Ctim; moved != action.ctime {
			return fmt.Errorf("%s: change time moved: %v, want %v", action.what, moved, action.ctime)
		}
	}
	return nil
}

func checkStatfs(env *scene) error {
	var stats unix.Statfs_t
	if err := unix.Statfs(env.dir, &stats); err != nil {
		return fmt.Errorf("statfs: %w", err)
	}
	if stats.Type != unix.NFS_SUPER_MAGIC || stats.Namelen != 255 {
		return fmt.Errorf("type %#x, longest name %d", stats.Type, stats.Namelen)
	}

	plausibleBlocks := stats.Bsize > 0 && stats.Bavail > 0 && stats.Bavail <= stats.Blocks
	plausibleFiles := stats.Files > 0 && stats.Ffree <= stats.Files
	if !plausibleBlocks || !plausibleFiles {
		return fmt.Errorf("implausible: %+v", stats)
	}
	return nil
}

// checkXattrs checks user extended attributes on files and directories, from the client's cache and
// from the server.
func checkXattrs(env *scene) error {
	name := env.path("f")
	if err := touch(name, 0o644); err != nil {
		return err
	}
	if err := os.Symlink("f", env.path("l")); err != nil {
		return err
	}

	// These are the longest name and the largest value that Linux allows.
	longAttr := "user." + strings.Repeat("n", 250)
	large := pattern(1, 64<<10)
	set := func(path, attr string, value []byte, flags int, want ...unix.Errno) func() error {
		return func() error { return expect("set "+attr, unix.Lsetxattr(path, attr, value, flags), want...) }
	}
	err := steps(
		set(name, "user.a", []byte("one"), unix.XATTR_REPLACE, unix.ENODATA),
		set(name, "user.a", []byte("one"), unix.XATTR_CREATE),
		set(name, "user.a", []byte("one"), unix.XATTR_CREATE, unix.EEXIST),
		set(name, "user.a", []byte("two"), unix.XATTR_REPLACE),
		set(env.dir, "user.of a directory", nil, 0),
		set(name, longAttr, large, 0),
		set(env.path("l"), "user.a", nil, 0, unix.EPERM),
		set(name, "trusted.a", nil, 0, unix.EOPNOTSUPP),
	)
	if err != nil {
		return err
	}

	for _, fromServer := range []bool{false, true} {
		if fromServer {
			if err := dropCaches(); err != nil {
				return err
			}
		}
		if err := sameXattrs(name, map[string][]byte{"user.a": []byte("two"), longAttr: large}); err != nil {
			return err
		}
		if err := sameXattrs(env.dir, map[string][]byte{"user.of a directory": nil}); err != nil {
			return err
		}
	}

	return steps(
		func() error { return expect("remove", unix.Lremovexattr(name, longAttr)) },
		func() error { return expect("remove again", unix.Lremovexattr(name, "user.b"), unix.ENODATA) },
		dropCaches,
		func() error { return sameXattrs(name, map[string][]byte{"user.a": []byte("two")}) },
	)
}

// sameXattrs compares the user attributes of a file. Like real programs, it sizes the list
// buffer to fit the names exactly.
func sameXattrs(path string, want map[string][]byte) error {
	const acl = "system.nfs4_acl\x00" // Linux lists it for every file if the server has ACLs
	size := len(acl)
	for attr := range want {
		size += len(attr) + 1 // each name ends with a NUL
	}
	list := make([]byte, size)
	n, err := unix.Llistxattr(path, list)
	if err != nil {
		return fmt.Errorf("list: %w", err)
	}

	withoutACL := strings.Replace(string(list[:n]), acl, "", 1)
	names := strings.Split(strings.TrimSuffix(withoutACL, "\x00"), "\x00")
	if len(names) != len(want) {
		return fmt.Errorf("listed are %.100q, want %d", names, len(want))
	}

	for _, attr := range names {
		value := make([]byte, 64<<10)
		n, err := unix.Lgetxattr(path, attr, value)
		if err != nil || !bytes.Equal(value[:n], want[attr]) {
			return fmt.Errorf("get %.100s: %d bytes, want %d: %w", attr, n, len(want[attr]), err)
		}
	}
	return nil
}
