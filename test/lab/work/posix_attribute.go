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
	{"timestamps", "", checkTimestamps},
	{"time-updates", "", checkTimeUpdates},
	{"statfs", "", checkStatfs},
	{"xattrs", "4.2", checkXattrs},
}

func checkTimestamps(s *scene) error {
	name := s.path("f")
	if err := touch(name, 0o644); err != nil {
		return err
	}
	set := func(atime, mtime unix.Timespec) error {
		return unix.UtimesNanoAt(unix.AT_FDCWD, name, []unix.Timespec{atime, mtime}, unix.AT_SYMLINK_NOFOLLOW)
	}
	want := [2]unix.Timespec{{Sec: 1_000_000_007, Nsec: 123_456_789}, {Sec: 1_700_000_001, Nsec: 987_654_321}}
	if err := set(want[0], want[1]); err != nil {
		return fmt.Errorf("utimensat: %w", err)
	}
	verify := func(when string) error {
		if err := dropCaches(); err != nil {
			return err
		}
		st, err := stat(name)
		if err == nil && (st.Atim != want[0] || st.Mtim != want[1]) {
			err = fmt.Errorf("%s: times are %v %v, want %v %v", when, st.Atim, st.Mtim, want[0], want[1])
		}
		return err
	}
	if err := verify("after setting both"); err != nil {
		return err
	}
	want[1] = unix.Timespec{Sec: 5, Nsec: 1}
	if err := set(unix.Timespec{Nsec: unix.UTIME_OMIT}, want[1]); err != nil {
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
func checkTimeUpdates(s *scene) error {
	name := s.path("f")
	if err := touch(name, 0o644); err != nil {
		return err
	}
	actions := []struct {
		what         string
		act          func() error
		path         string
		mtime, ctime bool
	}{
		{"write", func() error { return os.WriteFile(name, []byte("x"), 0) }, name, true, true},
		{"chmod", func() error { return os.Chmod(name, 0o600) }, name, false, true},
		{"chown", func() error { return os.Chown(name, 1, 1) }, name, false, true},
		{"link", func() error { return os.Link(name, s.path("l")) }, name, false, true},
		{"truncate", func() error { return os.Truncate(name, 100) }, name, true, true},
		{"create in directory", func() error { return touch(s.path("g"), 0o644) }, s.dir, true, true},
		{"remove from directory", func() error { return os.Remove(s.path("g")) }, s.dir, true, true},
		{"stat", func() error { _, err := stat(name); return err }, name, false, false},
	}
	for _, a := range actions {
		if err := dropCaches(); err != nil {
			return err
		}
		before, err := stat(a.path)
		if err != nil {
			return err
		}
		// Timestamps may be as coarse as the server's kernel tick, so wait long enough to see a
		// change.
		time.Sleep(12 * time.Millisecond)
		if err := a.act(); err != nil {
			return fmt.Errorf("%s: %w", a.what, err)
		}
		if err := dropCaches(); err != nil {
			return err
		}
		after, err := stat(a.path)
		if err != nil {
			return err
		}
		if moved := after.Mtim != before.Mtim; moved != a.mtime {
			return fmt.Errorf("%s: modification time moved: %v, want %v", a.what, moved, a.mtime)
		}
		if moved := after.Ctim != before.Ctim; moved != a.ctime {
			return fmt.Errorf("%s: change time moved: %v, want %v", a.what, moved, a.ctime)
		}
	}
	return nil
}

func checkStatfs(s *scene) error {
	var st unix.Statfs_t
	if err := unix.Statfs(s.dir, &st); err != nil {
		return fmt.Errorf("statfs: %w", err)
	}
	if st.Type != unix.NFS_SUPER_MAGIC || st.Namelen != 255 {
		return fmt.Errorf("type %#x, longest name %d", st.Type, st.Namelen)
	}
	if st.Bsize <= 0 || st.Blocks == 0 || st.Bavail == 0 || st.Bavail > st.Blocks || st.Ffree > st.Files || st.Files == 0 {
		return fmt.Errorf("implausible: %+v", st)
	}
	return nil
}

// checkXattrs checks user extended attributes on files and directories, from the client's cache and
// from the server.
func checkXattrs(s *scene) error {
	name := s.path("f")
	if err := touch(name, 0o644); err != nil {
		return err
	}
	if err := os.Symlink("f", s.path("l")); err != nil {
		return err
	}
	large := pattern(1, 64<<10)
	set := func(path, attr string, value []byte, flags int, want ...unix.Errno) func() error {
		return func() error { return expect("set "+attr, unix.Lsetxattr(path, attr, value, flags), want...) }
	}
	err := steps(
		set(name, "user.a", []byte("one"), unix.XATTR_REPLACE, unix.ENODATA),
		set(name, "user.a", []byte("one"), unix.XATTR_CREATE),
		set(name, "user.a", []byte("one"), unix.XATTR_CREATE, unix.EEXIST),
		set(name, "user.a", []byte("two"), unix.XATTR_REPLACE),
		set(s.dir, "user.of a directory", nil, 0),
		set(name, "user."+strings.Repeat("n", 250), large, 0),
		set(s.path("l"), "user.a", nil, 0, unix.EPERM),
		set(name, "trusted.a", nil, 0, unix.EOPNOTSUPP),
	)
	for _, fresh := range []bool{false, true} {
		if fresh && err == nil {
			err = dropCaches()
		}
		if err == nil {
			err = sameXattrs(name, map[string][]byte{"user.a": []byte("two"), "user." + strings.Repeat("n", 250): large})
		}
		if err == nil {
			err = sameXattrs(s.dir, map[string][]byte{"user.of a directory": nil})
		}
	}
	if err != nil {
		return err
	}
	return steps(
		func() error { return expect("remove", unix.Lremovexattr(name, "user."+strings.Repeat("n", 250))) },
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
		size += len(attr) + 1
	}
	list := make([]byte, size)
	n, err := unix.Llistxattr(path, list)
	if err != nil {
		return fmt.Errorf("list: %w", err)
	}
	names := strings.Split(strings.TrimSuffix(strings.Replace(string(list[:n]), acl, "", 1), "\x00"), "\x00")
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
