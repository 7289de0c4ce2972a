package work

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

var permissionChecks = []check{
	{name: "permission-bits", run: checkModeBits},
	{name: "chmod-chown", run: checkChmodChown},
	{name: "setid-cleared", run: checkSetidCleared},
	{name: "setid-cleared-by-truncate", run: checkTruncateClears},
	{name: "setgid-directory", run: checkSetgidDir},
	{name: "sticky-directory", run: checkSticky},
	{name: "search-permission", run: checkSearch},
	{name: "set-times-permission", run: checkTimesPermission},
	{name: "umask", run: checkUmask},
}

// The checks use these users. ann and bob share the group team, and only ann is in ann's own group.
const (
	annUID, annGID           = 1000, 1000
	bobUID, bobGID           = 1001, 1001
	outsiderUID, outsiderGID = 1002, 1002
	teamGID                  = 2000
)

func asAnn(f func() error) func() error {
	return func() error { return asUser(annUID, []int{annGID, teamGID}, f) }
}

func asBob(f func() error) func() error {
	return func() error { return asUser(bobUID, []int{bobGID, teamGID}, f) }
}

// asOutsider runs f as a user that shares no group with the other users.
func asOutsider(f func() error) func() error {
	return func() error { return asUser(outsiderUID, []int{outsiderGID}, f) }
}

// attributes checks the owner, group and all mode bits on the server.
func attributes(path string, mode uint32, uid, gid uint32) func() error {
	return func() error {
		if err := dropCaches(); err != nil {
			return err
		}
		st, err := stat(path)
		if err != nil {
			return err
		}

		gotMode := st.Mode & 0o7777
		if gotMode != mode || st.Uid != uid || st.Gid != gid {
			return fmt.Errorf("%s: mode %o, owner %d:%d, want %o, %d:%d", path, gotMode, st.Uid, st.Gid, mode, uid, gid)
		}
		return nil
	}
}

func checkModeBits(env *scene) error {
	name := env.path("f")
	open := func(flags int, want ...unix.Errno) func() error {
		return func() error {
			fd, err := unix.Open(name, flags, 0)
			if err == nil {
				unix.Close(fd)
			}
			return expect(fmt.Sprintf("open with flags %#o", flags), err, want...)
		}
	}

	return steps(
		asAnn(func() error { return touch(name, 0o640) }),
		attributes(name, 0o640, annUID, annGID),
		func() error { return os.Chown(name, annUID, teamGID) },
		asAnn(open(unix.O_RDWR)),
		asBob(open(unix.O_RDONLY)),
		asBob(open(unix.O_WRONLY, unix.EACCES)),
		asOutsider(open(unix.O_RDONLY, unix.EACCES)),
		func() error { return os.Chmod(name, 0o006) },
		asOutsider(open(unix.O_RDWR)),
		asAnn(open(unix.O_RDONLY, unix.EACCES)), // the owner's bits come first
		asBob(open(unix.O_RDONLY, unix.EACCES)), // then the group's
		open(unix.O_RDWR),                       // allowed for root, which is not squashed
	)
}

func checkChmodChown(env *scene) error {
	name := env.path("f")
	chmod := func(mode uint32, want ...unix.Errno) func() error {
		return func() error { return expect(fmt.Sprintf("chmod %o", mode), unix.Chmod(name, mode), want...) }
	}
	// An ID of -1 is left unchanged.
	chown := func(uid, gid int, want ...unix.Errno) func() error {
		return func() error {
			return expect(fmt.Sprintf("chown %d:%d", uid, gid), unix.Lchown(name, uid, gid), want...)
		}
	}

	return steps(
		asAnn(func() error { return touch(name, 0o644) }),
		asAnn(chmod(0o751)), attributes(name, 0o751, annUID, annGID),
		asBob(chmod(0o777, unix.EPERM)),
		asAnn(chown(-1, teamGID)), attributes(name, 0o751, annUID, teamGID),
		asAnn(chown(-1, bobGID, unix.EPERM)), // not in that group
		asAnn(chown(bobUID, -1, unix.EPERM)), // users cannot give files away
		asBob(chown(bobUID, -1, unix.EPERM)),
		chown(bobUID, 77777), attributes(name, 0o751, bobUID, 77777),
		// Setting the set-group-ID bit requires group membership. Otherwise the bit is silently
		// dropped.
		asBob(chmod(0o2755)), attributes(name, 0o755, bobUID, 77777),
		chown(bobUID, teamGID), asBob(chmod(0o6755)), attributes(name, 0o6755, bobUID, teamGID),
		// IDs above 2^31 must survive, and a change of owner clears the set-ID bits.
		chown(4000000000, 4000000001), attributes(name, 0o755, 4000000000, 4000000001),
	)
}

// checkSetidCleared checks that a write or ownership change by an unprivileged user clears a
// program's set-ID bits.
func checkSetidCleared(env *scene) error {
	name := env.path("f")
	chmod := func(mode uint32) func() error { return func() error { return unix.Chmod(name, mode) } }
	write := func() error {
		f, err := os.OpenFile(name, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		if _, err := f.WriteString("changed"); err != nil {
			f.Close()
			return err
		}
		return f.Close()
	}
	chgrp := func() error { return unix.Lchown(name, -1, annGID) }

	return steps(
		asAnn(func() error { return touch(name, 0o777) }),
		func() error { return os.Chown(name, annUID, teamGID) },
		chmod(0o6777), asBob(write), attributes(name, 0o777, annUID, teamGID),
		chmod(0o6777), asAnn(write), attributes(name, 0o777, annUID, teamGID),
		chmod(0o6777), write, attributes(name, 0o6777, annUID, teamGID), // root keeps them
		chmod(0o6777), asAnn(chgrp), attributes(name, 0o777, annUID, annGID),
	)
}

// checkTruncateClears checks that truncation by an unprivileged user clears the set-ID bits.
func checkTruncateClears(env *scene) error {
	name := env.path("f")
	return steps(
		asAnn(func() error { return touch(name, 0o777) }),
		func() error { return unix.Chmod(name, 0o6777) },
		asBob(func() error { return os.Truncate(name, 3) }),
		attributes(name, 0o777, annUID, annGID),
	)
}

// checkSetgidDir checks that new files inherit the group of a set-group-ID directory, and that new
// directories inherit the bit too.
func checkSetgidDir(env *scene) error {
	dir := env.path("d")
	return steps(
		func() error { return os.Mkdir(dir, 0o777) },
		func() error { return os.Chown(dir, 0, teamGID) },
		func() error { return unix.Chmod(dir, 0o2777) },
		attributes(dir, 0o2777, 0, teamGID),
		asOutsider(func() error { return touch(dir+"/f", 0o664) }),
		attributes(dir+"/f", 0o664, outsiderUID, teamGID),
		asOutsider(func() error { return os.Mkdir(dir+"/sub", 0o755) }),
		attributes(dir+"/sub", 0o2755, outsiderUID, teamGID),
		asOutsider(func() error { return os.Symlink("x", dir+"/l") }),
		func() error {
			st, err := stat(dir + "/l")
			if err == nil && st.Gid != teamGID {
				err = fmt.Errorf("the symlink's group is %d", st.Gid)
			}
			return err
		},
	)
}

// checkSticky checks that only the owner of a file or of its sticky directory can remove or rename
// it.
func checkSticky(env *scene) error {
	dir := env.path("d")
	annFile := dir + "/ann"
	bobFile := dir + "/bob"

	return steps(
		func() error { return os.Mkdir(dir, 0o777) },
		func() error { return unix.Chmod(dir, 0o1777) },
		asAnn(func() error { return touch(annFile, 0o666) }),
		asBob(func() error { return touch(bobFile, 0o666) }),
		asBob(func() error { return expect("unlink", unix.Unlink(annFile), unix.EPERM, unix.EACCES) }),
		asBob(func() error { return expect("rename", unix.Rename(annFile, dir+"/x"), unix.EPERM, unix.EACCES) }),
		asBob(func() error { return expect("rename over", unix.Rename(bobFile, annFile), unix.EPERM, unix.EACCES) }),
		asAnn(func() error { return unix.Rename(annFile, dir+"/x") }),
		asAnn(func() error { return unix.Unlink(dir + "/x") }),
		func() error { return os.Chown(dir, annUID, annGID) },
		asAnn(func() error { return unix.Unlink(bobFile) }), // allowed for the directory's owner
	)
}

func checkSearch(env *scene) error {
	dir := env.path("d")
	list := func() error {
		_, err := os.ReadDir(dir)
		return err
	}
	lookup := func() error {
		_, err := stat(dir + "/f")
		return err
	}
	create := func() error { return touch(dir+"/new", 0o644) }

	return steps(
		asAnn(func() error { return os.Mkdir(dir, 0o755) }),
		asAnn(func() error { return touch(dir+"/f", 0o644) }),
		asBob(list), asBob(lookup),
		asBob(func() error { return expect("create without w", create(), unix.EACCES) }),
		asBob(func() error { return expect("unlink without w", unix.Unlink(dir+"/f"), unix.EACCES) }),
		asAnn(func() error { return unix.Chmod(dir, 0o711) }),
		asBob(func() error { return expect("list without r", list(), unix.EACCES) }), asBob(lookup),
		asAnn(func() error { return unix.Chmod(dir, 0o766) }),
		asBob(func() error { return expect("lookup without x", lookup(), unix.EACCES) }),
		asBob(func() error { return expect("create without x", create(), unix.EACCES) }),
		asAnn(func() error { return unix.Chmod(dir, 0o773) }),
		asBob(create), asBob(func() error { return unix.Unlink(dir + "/f") }),
	)
}

func checkTimesPermission(env *scene) error {
	name := env.path("f")
	set := func(t unix.Timespec) func() error {
		return func() error {
			return unix.UtimesNanoAt(unix.AT_FDCWD, name, []unix.Timespec{t, t}, unix.AT_SYMLINK_NOFOLLOW)
		}
	}
	now := set(unix.Timespec{Nsec: unix.UTIME_NOW})
	setPast := set(unix.Timespec{Sec: 1_000_000_000})

	return steps(
		asAnn(func() error { return touch(name, 0o666) }),
		asAnn(setPast), asAnn(now),
		asBob(now), // write access allows setting the time to "now"
		asBob(func() error { return expect("utimes by another", setPast(), unix.EPERM) }),
		asAnn(func() error { return unix.Chmod(name, 0o644) }),
		asBob(func() error { return expect("now without w", now(), unix.EACCES) }),
		asAnn(func() error { return unix.Chmod(name, 0o444) }),
		asAnn(now), // always allowed for the owner
	)
}

func checkUmask(env *scene) error {
	unix.Umask(0o027)
	defer unix.Umask(0)
	return steps(
		func() error { return touch(env.path("f"), 0o666) }, attributes(env.path("f"), 0o640, 0, 0),
		func() error { return os.Mkdir(env.path("d"), 0o777) }, attributes(env.path("d"), 0o750, 0, 0),
		func() error { return unix.Mkfifo(env.path("p"), 0o666) }, attributes(env.path("p"), 0o640, 0, 0),
	)
}
