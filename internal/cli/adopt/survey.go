package adopt

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Survey is what a folder holds.
type Survey struct {
	Files   uint64 `json:"files"`
	Folders uint64 `json:"folders"`
	Bytes   uint64 `json:"bytes"`
	// Obstacles are why the folder cannot be taken over as it is.
	Obstacles []string `json:"obstacles,omitempty"`
	// Lost is what a volume would not keep.
	Lost []string `json:"lost,omitempty"`
}

// findings are files that have something in common. The first few are named.
type findings struct {
	text  string
	count int
	names []string
}

const findingsNamed = 3

func (f *findings) add(name string) {
	if f.count++; len(f.names) < findingsNamed {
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

// linked is a file with several names.
type linked struct {
	found, links uint32
	path         string // the first that was found
}

// Look surveys a folder, and changes nothing. say is told how far it is.
func (o *Options) Look(ctx context.Context) (_ *Survey, err error) {
	top, err := openFolder(o.Folder)
	if err != nil {
		return nil, err
	}
	defer top.close(&err)
	var s Survey
	outside := &findings{text: "they have other names outside of the folder, under which whatever clients write would show. Remove those (`find -samefile` finds them), or make a copy of the file"}
	locked := &findings{text: "they are immutable or can only be appended to: `chattr -i -a` changes that"}
	secret := &findings{text: "they are encrypted by the file system, and the service has no key: copy them through a client instead"}
	mounted := &findings{text: "another file system is mounted there: unmount it, and take it over as a volume of its own"}
	dropped := &findings{text: "they have attributes that a volume does not keep, such as ACLs"}
	several := map[uint64]*linked{} // by the number of the inode
	examine := func(d *folder, name string, f *file) error {
		path := filepath.Join(d.name, name)
		switch {
		case f.attributes&(unix.STATX_ATTR_IMMUTABLE|unix.STATX_ATTR_APPEND) != 0:
			locked.add(quoted(path))
		case f.attributes&unix.STATX_ATTR_ENCRYPTED != 0:
			secret.add(quoted(path))
		}
		a, err := readAttributes(d.path(name))
		if len(a.other) > 0 {
			dropped.add(quoted(path) + " (" + strings.Join(a.other, ", ") + ")")
		}
		return err
	}
	err = walk(top, o.stays, func(dir *file, entries []*file) error {
		if err := examine(dir.open, ".", dir); err != nil {
			return err
		}
		s.Folders++
		for _, f := range entries {
			path := filepath.Join(dir.open.name, f.name)
			if f.mounted {
				mounted.add(quoted(path))
			}
			if f.isFolder() || f.mounted {
				continue
			}
			if f.links > 1 {
				l := several[f.host]
				if l == nil {
					l = &linked{links: f.links, path: path}
					several[f.host] = l
				}
				if l.found++; l.found > 1 {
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
		o.say(fmt.Sprintf("looking at %s: %d files", o.Folder, s.Files))
		return ctx.Err()
	})
	if err != nil {
		return nil, err
	}
	for _, l := range several {
		if l.found < l.links {
			outside.add(quoted(l.path))
		}
	}
	slices.Sort(outside.names)
	s.Obstacles, s.Lost = texts(mounted, locked, secret, outside), texts(dropped)
	return &s, nil
}

// stays reports whether something stays in the folder: the file system's own, and the node's.
func (o *Options) stays(name string) bool {
	return name == "lost+found" || filepath.Join(o.Folder, name) == o.Data
}

func quoted(path string) string { return fmt.Sprintf("%q", path) }
