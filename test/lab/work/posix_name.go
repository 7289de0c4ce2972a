package work

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

var nameChecks = []check{
	{name: "names", run: checkNames},
	{name: "symlinks", run: checkSymlinks},
	{name: "hard-links", run: checkHardLinks},
	{name: "rename-files", run: checkRenameFiles},
	{name: "rename-directories", run: checkRenameDirs},
	{name: "special-files", run: checkSpecial},
}

func checkNames(env *scene) error {
	names := []string{
		strings.Repeat("a", 255), strings.Repeat("ü", 127) + "x", strings.Repeat("語", 85),
		"a b\tc\nd", `back\slash`, "-rf", "...",
		"*?[]", "caf\u00e9", "cafe\u0301", "\U0001f600", "A", "a", ".hidden", "trailing ", "'\"$(x)",
	}
	if env.version == "3" {
		// These are not valid UTF-8, which an NFSv4 server may insist on.
		names = append(names, "\xff\xfe", "latin1-\xe9")
	}

	for i, name := range names {
		if err := os.WriteFile(env.path(name), []byte{byte(i)}, 0o644); err != nil {
			return fmt.Errorf("create %q: %w", name, err)
		}
	}

	if err := dropCaches(); err != nil {
		return err
	}
	entries, err := os.ReadDir(env.dir)
	if err != nil {
		return err
	}
	if len(entries) != len(names) {
		return fmt.Errorf("%d names listed of %d", len(entries), len(names))
	}
	for i, name := range names {
		if err := sameContent(env.path(name), []byte{byte(i)}); err != nil {
			return fmt.Errorf("%q: %w", name, err)
		}
	}

	return steps(
		func() error {
			return expect("256 bytes", touch(env.path(strings.Repeat("b", 256)), 0o644), unix.ENAMETOOLONG)
		},
		func() error { return expect("empty name", touch(env.dir+"/", 0o644), unix.EISDIR, unix.EEXIST) },
		func() error { return expect("mkdir .", os.Mkdir(env.dir+"/.", 0o755), unix.EEXIST) },
	)
}

func checkSymlinks(env *scene) error {
	target := strings.Repeat("long/", 200) + "end"
	return steps(
		func() error { return os.WriteFile(env.path("f"), []byte("content"), 0o644) },
		func() error { return os.Symlink("f", env.path("short")) },
		func() error { return sameContent(env.path("short"), []byte("content")) },
		func() error { return os.Symlink(target, env.path("long")) },
		dropCaches,
		func() error {
			got, err := os.Readlink(env.path("long"))
			if err == nil && got != target {
				err = fmt.Errorf("read %q", got)
			}
			return err
		},
		func() error {
			st, err := stat(env.path("long"))
			if err != nil {
				return err
			}
			if st.Mode&unix.S_IFMT != unix.S_IFLNK || st.Size != int64(len(target)) {
				return fmt.Errorf("mode %o, size %d", st.Mode, st.Size)
			}
			return nil
		},
		func() error { return os.Symlink("dangling", env.path("nowhere")) },
		func() error {
			_, err := os.Open(env.path("nowhere"))
			return expect("open of a dangling link", err, unix.ENOENT)
		},
		func() error { return os.Symlink("loop", env.path("loop")) },
		func() error {
			_, err := os.Open(env.path("loop"))
			return expect("open of a loop", err, unix.ELOOP)
		},
		func() error {
			return expect("symlink over an entry", os.Symlink("x", env.path("f")), unix.EEXIST)
		},
		func() error {
			_, err := os.Readlink(env.path("f"))
			return expect("readlink of a file", err, unix.EINVAL)
		},
		func() error { return os.Remove(env.path("short")) },
		func() error { return sameContent(env.path("f"), []byte("content")) },
	)
}

func checkHardLinks(env *scene) error {
	first := env.path("a")
	second := env.path("sub/b")
	links := func(path string, want uint64) func() error {
		return func() error {
			st, err := stat(path)
			if err == nil && uint64(st.Nlink) != want {
				err = fmt.Errorf("%s has %d links, want %d", path, st.Nlink, want)
			}
			return err
		}
	}

	return steps(
		func() error { return os.Mkdir(env.path("sub"), 0o755) },
		func() error { return os.WriteFile(first, []byte("one"), 0o644) },
		func() error { return os.Link(first, second) },
		links(first, 2), links(second, 2),
		func() error {
			firstStat, firstErr := stat(first)
			secondStat, secondErr := stat(second)
			if firstErr != nil || secondErr != nil || firstStat.Ino != secondStat.Ino {
				return fmt.Errorf("inodes %d and %d, %v, %v", firstStat.Ino, secondStat.Ino, firstErr, secondErr)
			}
			return nil
		},
		func() error { return os.WriteFile(second, []byte("two"), 0) },
		func() error { return sameContent(first, []byte("two")) },
		func() error { return expect("link over an entry", os.Link(first, second), unix.EEXIST) },
		func() error {
			return expect("link to a directory", os.Link(env.path("sub"), env.path("c")), unix.EPERM, unix.EISDIR)
		},
		func() error {
			return expect("link of a missing file", os.Link(env.path("x"), env.path("c")), unix.ENOENT)
		},
		func() error { return os.Remove(first) },
		links(second, 1),
		dropCaches,
		func() error { return sameContent(second, []byte("two")) },
	)
}

func checkRenameFiles(env *scene) error {
	write := func(name string) func() error {
		return func() error { return os.WriteFile(env.path(name), []byte(name), 0o644) }
	}
	rename := func(from, to string, want ...unix.Errno) func() error {
		return func() error {
			return expect("rename "+from+" "+to, unix.Rename(env.path(from), env.path(to)), want...)
		}
	}
	holds := func(name, content string) func() error {
		return func() error { return sameContent(env.path(name), []byte(content)) }
	}
	gone := func(name string) func() error {
		return func() error {
			_, err := stat(env.path(name))
			return expect("stat "+name, err, unix.ENOENT)
		}
	}

	return steps(
		write("a"), rename("a", "b"), gone("a"), holds("b", "a"),
		// Over an existing file.
		write("c"), rename("c", "b"), gone("c"), holds("b", "c"),
		// To itself, and between two links of one file: nothing happens.
		rename("b", "b"), holds("b", "c"),
		func() error { return os.Link(env.path("b"), env.path("same")) },
		rename("b", "same"), holds("b", "c"), holds("same", "c"),
		// Between directories.
		func() error { return os.Mkdir(env.path("d"), 0o755) },
		rename("b", "d/b"), gone("b"), holds("d/b", "c"),
		write("e"), rename("e", "d/b"), holds("d/b", "e"),
		// Renames that must fail.
		rename("missing", "x", unix.ENOENT),
		rename("same", "nowhere/x", unix.ENOENT),
		rename("same", "d", unix.EISDIR, unix.EEXIST),
		rename("same", "d/b/x", unix.ENOTDIR),
		// A symlink is renamed, not its target.
		func() error { return os.Symlink("same", env.path("l")) },
		rename("l", "m"), gone("l"), holds("m", "c"),
		dropCaches, holds("d/b", "e"), holds("same", "c"),
	)
}

func checkRenameDirs(env *scene) error {
	mkdir := func(name string) func() error {
		return func() error { return os.Mkdir(env.path(name), 0o755) }
	}
	rename := func(from, to string, want ...unix.Errno) func() error {
		return func() error {
			return expect("rename "+from+" "+to, unix.Rename(env.path(from), env.path(to)), want...)
		}
	}
	inode := func(name string) uint64 {
		st, _ := stat(env.path(name))
		return st.Ino
	}

	return steps(
		mkdir("a"), mkdir("a/sub"), mkdir("p"), mkdir("empty"),
		rename("a", "b"),
		rename("b", "empty"), // over an empty directory
		mkdir("full"),
		func() error { return touch(env.path("full/f"), 0o644) },
		rename("empty", "full", unix.ENOTEMPTY, unix.EEXIST),
		rename("empty", "full/f", unix.ENOTDIR, unix.EEXIST),
		rename("empty", "empty/sub/x", unix.EINVAL),
		rename("empty", "p/moved"),
		dropCaches,
		func() error {
			up := inode("p/moved/..")
			parent := inode("p")
			if up != parent {
				return fmt.Errorf(".. is inode %d, the parent %d", up, parent)
			}
			return nil
		},
		func() error {
			parent, err := stat(env.path("p"))
			if err == nil && parent.Nlink != 3 {
				err = fmt.Errorf("the new parent has %d links, want 3", parent.Nlink)
			}
			return err
		},
		func() error {
			_, err := stat(env.path("p/moved/sub"))
			return err
		},
		rename("p/moved/sub", "back"),
	)
}

func checkSpecial(env *scene) error {
	files := []struct {
		name string
		mode uint32
		dev  uint64
	}{
		{name: "fifo", mode: unix.S_IFIFO | 0o640},
		{name: "socket", mode: unix.S_IFSOCK | 0o600},
		{name: "char", mode: unix.S_IFCHR | 0o666, dev: unix.Mkdev(1, 3)}, // /dev/null
		{name: "block", mode: unix.S_IFBLK | 0o660, dev: unix.Mkdev(259, 70000)},
		{name: "file", mode: unix.S_IFREG | 0o444},
	}
	for _, file := range files {
		if err := unix.Mknod(env.path(file.name), file.mode, int(file.dev)); err != nil {
			return fmt.Errorf("mknod %s: %w", file.name, err)
		}
		if err := dropCaches(); err != nil {
			return err
		}
		st, err := stat(env.path(file.name))
		if err != nil {
			return err
		}
		if st.Mode != file.mode || st.Rdev != file.dev {
			return fmt.Errorf("%s: mode %o, device %#x, want %o, %#x", file.name, st.Mode, st.Rdev, file.mode, file.dev)
		}
	}

	// The device and the FIFO work, because the client handles them locally.
	if err := os.WriteFile(env.path("char"), []byte("into the void"), 0); err != nil {
		return err
	}
	fd, err := unix.Open(env.path("fifo"), unix.O_RDWR|unix.O_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("open FIFO: %w", err)
	}
	defer unix.Close(fd)
	if _, err := unix.Write(fd, []byte("x")); err != nil {
		return fmt.Errorf("write FIFO: %w", err)
	}

	sock, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		return err
	}
	defer unix.Close(sock)
	return expect("bind a socket", unix.Bind(sock, &unix.SockaddrUnix{Name: env.path("bound")}))
}
