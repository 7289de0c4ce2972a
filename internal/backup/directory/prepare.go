package directory

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Preparation is what Prepare has changed.
type Preparation struct {
	machine *Machine
	created []string // outermost first
	given   string   // a directory that was root's
}

// Changed reports whether Prepare has done anything.
func (p *Preparation) Changed() bool { return len(p.created) > 0 || p.given != "" }

// Prepare makes dir ready for its first backup, as far as that is safe and this process is allowed
// to: it creates the directory, and gives an empty one of root's to the node's user. It does all of
// that or nothing. Using the directory shows what is still missing, which Explain then describes.
//
// Prepare follows no symbolic link, through which the node's user could choose what root gives it.
func (m *Machine) Prepare(dir string) *Preparation {
	dir = filepath.Clean(dir)
	done := &Preparation{machine: m}

	isReserved := slices.Contains(systemDirs, dir) || slices.Contains(mountDirs, dir)
	if isReserved || inAny(closedDirs, dir) || inAny(scratchDirs, dir) {
		return done
	}
	if m.CheckStorage(dir) != nil || m.suspectedMountPoint(dir) != "" {
		return done
	}

	err := done.create(dir)
	if err == nil {
		err = done.give(dir)
	}
	if err != nil {
		// On a server that squashes root, the node may be able to do better by itself.
		done.Undo()
	}
	return done
}

// create creates the missing part of dir.
func (p *Preparation) create(dir string) error {
	parent, rest := p.machine.Split(dir)
	if rest == "" {
		return nil
	}

	for name := range strings.SplitSeq(rest, "/") {
		path := filepath.Join(parent, name)
		err := p.machine.use(parent, func(opened *os.File) error { return unix.Mkdirat(int(opened.Fd()), name, 0o700) })
		if err != nil {
			return err
		}
		p.created = append(p.created, path)

		// The node's user must be able to pass through the outer ones, whatever the umask.
		if path != dir {
			if err := p.machine.use(path, func(opened *os.File) error { return opened.Chmod(0o755) }); err != nil {
				return err
			}
		}
		parent = path
	}
	return nil
}

// give hands dir to the node's user, if it is empty and root's, or has just been created.
func (p *Preparation) give(dir string) error {
	m := p.machine
	if os.Geteuid() == m.UID {
		return nil
	}

	return m.use(dir, func(opened *os.File) error {
		var stat unix.Stat_t
		if err := unix.Fstat(int(opened.Fd()), &stat); err != nil {
			return err
		}
		isNew := len(p.created) > 0
		if (stat.Uid != 0 && !isNew) || !isEmpty(opened) {
			return nil
		}

		if err := opened.Chown(m.UID, -1); err != nil {
			return err
		}
		if !isNew {
			p.given = dir
		}
		return nil
	})
}

// Undo reverts the changes, unless the directory has been used since.
func (p *Preparation) Undo() {
	// What cannot be reverted is an empty directory, and does no harm.
	if p.given != "" {
		_ = p.machine.use(p.given, func(opened *os.File) error {
			if !isEmpty(opened) {
				return nil
			}
			return opened.Chown(0, -1)
		})
	}
	for _, dir := range slices.Backward(p.created) {
		_ = p.machine.use(filepath.Dir(dir), func(parent *os.File) error {
			return unix.Unlinkat(int(parent.Fd()), filepath.Base(dir), unix.AT_REMOVEDIR)
		})
	}

	p.given = ""
	p.created = nil
}

// use opens a directory without following symbolic links, and calls f with it.
func (m *Machine) use(dir string, f func(opened *os.File) error) error {
	const flags = unix.O_DIRECTORY | unix.O_NOFOLLOW | unix.O_CLOEXEC

	// With O_PATH, it is enough that the outer directories may be entered.
	outer, err := unix.Open(m.root, flags|unix.O_PATH, 0)
	if err != nil {
		return err
	}
	for name := range strings.FieldsFuncSeq(dir, func(r rune) bool { return r == '/' }) {
		inner, err := unix.Openat(outer, name, flags|unix.O_PATH, 0)
		_ = unix.Close(outer) // nothing was written
		if err != nil {
			return err
		}
		outer = inner
	}

	fd, err := unix.Openat(outer, ".", flags, 0)
	_ = unix.Close(outer)
	if err != nil {
		return err
	}
	opened := os.NewFile(uintptr(fd), dir)
	defer opened.Close()
	return f(opened)
}

// isEmpty reports whether a directory has no more than a new file system does.
func isEmpty(dir *os.File) bool {
	names, err := dir.Readdirnames(2)
	if err != nil && !errors.Is(err, io.EOF) {
		return false
	}
	return len(names) == 0 || slices.Equal(names, []string{"lost+found"})
}
