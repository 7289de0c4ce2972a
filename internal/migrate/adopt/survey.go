package adopt

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"holdfast/internal/storage/datadir"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Survey summarizes the contents of a directory.
type Survey struct {
	Files uint64 `json:"files"`
	Dirs  uint64 `json:"dirs"`
	Bytes uint64 `json:"bytes"`
	// Obstacles lists the reasons why the directory cannot be adopted as it is.
	Obstacles []string `json:"obstacles,omitempty"`
	// Lost lists the attributes that a volume would not preserve.
	Lost []string `json:"lost,omitempty"`
	// LostFiles lists the files that have such attributes, up to maxLostFiles of them.
	LostFiles []LostFile `json:"lost_files,omitempty"`
}

// LostFile is a file that has attributes that a volume does not preserve.
type LostFile struct {
	Path       string   `json:"path"`
	Attributes []string `json:"attributes"`
	// Mode is the file's mode in the volume, in octal.
	Mode string `json:"mode"`
}

const maxLostFiles = 100_000

// findings counts the files that share a problem, and keeps the names of the first few.
type findings struct {
	text  string
	count int
	names []string
}

const maxFindingNames = 3

func (f *findings) add(name string) {
	f.count++
	if len(f.names) < maxFindingNames {
		f.names = append(f.names, name)
	}
}

func texts(all ...*findings) (texts []string) {
	for _, f := range all {
		if f.count == 0 {
			continue
		}
		names := strings.Join(f.names, ", ")
		if more := f.count - len(f.names); more > 0 {
			names += fmt.Sprintf(" and %d more", more)
		}
		texts = append(texts, names+": "+f.text)
	}
	return texts
}

// linkCount is a file with several hard links.
type linkCount struct {
	found, links uint32
	path         string // the first path found
}

// Scan surveys the directory without changing anything. It reports progress to o.Say.
func (o *Options) Scan(ctx context.Context) (_ *Survey, err error) {
	top, err := openDir(o.Dir)
	if err != nil {
		return nil, err
	}
	defer top.close(&err)
	var s Survey
	outside := &findings{text: "these files have hard links outside the directory, through which client writes would be visible. Remove the links (`find -samefile` finds them), or copy the files"}
	locked := &findings{text: "these files are immutable or append-only: clear the flags with `chattr -i -a`"}
	secret := &findings{text: "these files are encrypted by the file system, and the service has no key: copy them through a client instead"}
	mounted := &findings{text: "another file system is mounted there: unmount it, and adopt it as a separate volume"}
	dropped := &findings{text: "these files have attributes that a volume does not preserve"}
	narrowed := &findings{text: "the ACLs of these files are not POSIX ACLs, or have over 1024 entries, so only the owners keep their access"}
	inherited := &findings{text: "the default ACLs of these directories have over 1024 entries. New files in them will get the mode that the client asks for, which may be wider"}
	multiLinked := map[uint64]*linkCount{} // by inode number
	examine := func(d *dir, name string, f *file) error {
		path := filepath.Join(d.name, name)
		switch {
		case f.attributes&(unix.STATX_ATTR_IMMUTABLE|unix.STATX_ATTR_APPEND) != 0:
			locked.add(quoted(path))
		case f.attributes&unix.STATX_ATTR_ENCRYPTED != 0:
			secret.add(quoted(path))
		}
		a, err := readAttributes(d.path(name))
		if errors.Is(err, os.ErrNotExist) {
			return nil // the old server may still be running
		}
		if len(a.other) == 0 {
			return err
		}
		mode, _ := f.permissions(&a)
		dropped.add(quoted(path) + " (" + strings.Join(a.other, ", ") + ")")
		if mode != uint32(f.mode)&0o7777 {
			narrowed.add(fmt.Sprintf("%s (%04o)", quoted(path), mode))
		}
		if slices.Contains(a.other, defaultACLName) {
			inherited.add(quoted(path))
		}
		if len(s.LostFiles) < maxLostFiles {
			s.LostFiles = append(s.LostFiles, LostFile{path, a.other, fmt.Sprintf("%04o", mode)})
		}
		return err
	}
	err = walk(top, o.stays, func(dir *file, entries []*file) error {
		if err := examine(dir.open, ".", dir); err != nil {
			return err
		}
		s.Dirs++
		for _, f := range entries {
			path := filepath.Join(dir.open.name, f.name)
			f.mayVanish = true
			if f.mounted {
				mounted.add(quoted(path))
			}
			if f.isDir() || f.mounted {
				continue
			}
			if f.links > 1 {
				l := multiLinked[f.hostIno]
				if l == nil {
					l = &linkCount{links: f.links, path: path}
					multiLinked[f.hostIno] = l
				}
				l.found++
				if l.found > 1 {
					continue
				}
			}
			if err := examine(dir.open, f.name, f); err != nil {
				return err
			}
			s.Files++
			if f.isRegular() {
				s.Bytes += f.blocks * 512
			}
		}
		o.say(fmt.Sprintf("scanning %s: %d files", o.Dir, s.Files))
		return ctx.Err()
	})
	if err != nil {
		return nil, err
	}
	for _, l := range multiLinked {
		if l.found < l.links {
			outside.add(quoted(l.path))
		}
	}
	slices.Sort(outside.names)
	s.Obstacles, s.Lost = texts(mounted, locked, secret, outside), texts(dropped, narrowed, inherited)
	return &s, nil
}

// stays reports whether an entry is left in the source directory because it belongs to the file
// system or the node.
func (o *Options) stays(name string) bool {
	return name == "lost+found" || filepath.Join(o.Dir, name) == o.Data
}

func quoted(path string) string { return fmt.Sprintf("%q", path) }

// Empty reports whether the directory has nothing to adopt.
func (o *Options) Empty() (bool, error) {
	entries, err := os.ReadDir(o.Dir)
	return !slices.ContainsFunc(entries, func(e os.DirEntry) bool { return !o.stays(e.Name()) }), err
}

// Unfinished reports whether an attempt to adopt the directory was interrupted. Some of the files
// are then elsewhere or have additional links, so that a survey would mislead.
func (o *Options) Unfinished() bool {
	journals, _ := filepath.Glob(filepath.Join(o.Data, datadir.Adopted, "*", journalFile))
	return slices.ContainsFunc(journals, func(name string) bool {
		f, err := os.OpenFile(name, unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
		if err != nil {
			return false
		}
		defer f.Close()
		var a Attempt
		return json.NewDecoder(io.LimitReader(f, 1<<26)).Decode(&a) == nil && a.Dir == o.Dir && !a.Stripped
	})
}
