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

// texts returns a message for each problem that at least one file has.
func texts(all ...*findings) (texts []string) {
	for _, problem := range all {
		if problem.count == 0 {
			continue
		}

		names := strings.Join(problem.names, ", ")
		if more := problem.count - len(problem.names); more > 0 {
			names += fmt.Sprintf(" and %d more", more)
		}
		texts = append(texts, names+": "+problem.text)
	}
	return texts
}

// linkCount is a file with several hard links.
type linkCount struct {
	linksFound, links uint32
	path              string // the first path found
}

// Scan surveys the directory without changing anything. It reports progress to o.Say.
func (o *Options) Scan(ctx context.Context) (_ *Survey, err error) {
	top, err := openDir(o.Dir)
	if err != nil {
		return nil, err
	}
	defer top.close(&err)

	scanner := newScanner()
	err = walk(top, o.staysInPlace, func(dir *file, entries []*file) error {
		if err := scanner.visit(dir, entries); err != nil {
			return err
		}
		o.say(fmt.Sprintf("scanning %s: %d files", o.Dir, scanner.survey.Files))
		return ctx.Err()
	})
	if err != nil {
		return nil, err
	}

	return scanner.finish(), nil
}

// scanner builds a Survey from a directory walk.
type scanner struct {
	survey      Survey
	multiLinked map[uint64]*linkCount // by inode number

	linkedOutside, immutableFiles, encryptedFiles, mountPoints *findings // for Survey.Obstacles
	lostAttributes, lostACLs, lostDefaultACLs                  *findings // for Survey.Lost
}

func newScanner() *scanner {
	return &scanner{
		multiLinked: map[uint64]*linkCount{},

		linkedOutside: &findings{
			text: "these files have hard links outside the directory, through which client writes would be visible. " +
				"Remove the links (`find -samefile` finds them), or copy the files",
		},
		immutableFiles: &findings{
			text: "these files are immutable or append-only: clear the flags with `chattr -i -a`",
		},
		encryptedFiles: &findings{
			text: "these files are encrypted by the file system, and the service has no key: " +
				"copy them through a client instead",
		},
		mountPoints: &findings{
			text: "another file system is mounted there: unmount it, and adopt it as a separate volume",
		},

		lostAttributes: &findings{text: "these files have attributes that a volume does not preserve"},
		lostACLs: &findings{
			text: "the ACLs of these files are not POSIX ACLs, or have over 1024 entries, " +
				"so only the owners keep their access",
		},
		lostDefaultACLs: &findings{
			text: "the default ACLs of these directories have over 1024 entries. " +
				"New files in them will get the mode that the client asks for, which may be wider",
		},
	}
}

// visit counts and examines a directory and its entries, except for subdirectories, which have
// their own visits.
func (s *scanner) visit(dir *file, entries []*file) error {
	if err := s.examine(dir.openDir, ".", dir); err != nil {
		return err
	}
	s.survey.Dirs++

	for _, entry := range entries {
		path := filepath.Join(dir.openDir.name, entry.name)
		entry.mayVanish = true // the old server may still be running
		if entry.isMountPoint {
			s.mountPoints.add(quoted(path))
			continue
		}
		if entry.isDir() {
			continue
		}

		// A file with several names is examined and counted under the first one.
		if entry.links > 1 {
			count := s.multiLinked[entry.hostIno]
			if count == nil {
				count = &linkCount{links: entry.links, path: path}
				s.multiLinked[entry.hostIno] = count
			}
			count.linksFound++
			if count.linksFound > 1 {
				continue
			}
		}

		if err := s.examine(dir.openDir, entry.name, entry); err != nil {
			return err
		}
		s.survey.Files++
		if entry.isRegular() {
			s.survey.Bytes += entry.allocatedBytes()
		}
	}
	return nil
}

// examine notes the flags of a file that prevent its adoption, and the attributes that it would
// lose.
func (s *scanner) examine(parent *dir, name string, host *file) error {
	path := filepath.Join(parent.name, name)
	switch {
	case host.statxFlags&(unix.STATX_ATTR_IMMUTABLE|unix.STATX_ATTR_APPEND) != 0:
		s.immutableFiles.add(quoted(path))
	case host.statxFlags&unix.STATX_ATTR_ENCRYPTED != 0:
		s.encryptedFiles.add(quoted(path))
	}

	attrs, err := readAttributes(parent.path(name))
	if errors.Is(err, os.ErrNotExist) {
		return nil // the old server may still be running
	}
	if err != nil {
		return err
	}
	if len(attrs.lostNames) == 0 {
		return nil
	}

	mode, _ := host.permissions(&attrs)
	s.lostAttributes.add(quoted(path) + " (" + strings.Join(attrs.lostNames, ", ") + ")")
	if mode != host.modeBits() {
		s.lostACLs.add(fmt.Sprintf("%s (%04o)", quoted(path), mode))
	}
	if slices.Contains(attrs.lostNames, defaultACLName) {
		s.lostDefaultACLs.add(quoted(path))
	}

	if len(s.survey.LostFiles) < maxLostFiles {
		lost := LostFile{Path: path, Attributes: attrs.lostNames, Mode: fmt.Sprintf("%04o", mode)}
		s.survey.LostFiles = append(s.survey.LostFiles, lost)
	}
	return nil
}

// finish returns the survey after the walk.
func (s *scanner) finish() *Survey {
	for _, count := range s.multiLinked {
		if count.linksFound < count.links {
			s.linkedOutside.add(quoted(count.path))
		}
	}
	slices.Sort(s.linkedOutside.names)

	survey := s.survey
	survey.Obstacles = texts(s.mountPoints, s.immutableFiles, s.encryptedFiles, s.linkedOutside)
	survey.Lost = texts(s.lostAttributes, s.lostACLs, s.lostDefaultACLs)
	return &survey
}

// staysInPlace reports whether an entry is left in the source directory because it belongs to the
// file system or the node.
func (o *Options) staysInPlace(name string) bool {
	return name == "lost+found" || filepath.Join(o.Dir, name) == o.Data
}

func quoted(path string) string { return fmt.Sprintf("%q", path) }

// Empty reports whether the directory has nothing to adopt.
func (o *Options) Empty() (bool, error) {
	entries, err := os.ReadDir(o.Dir)
	adoptable := func(entry os.DirEntry) bool { return !o.staysInPlace(entry.Name()) }
	return !slices.ContainsFunc(entries, adoptable), err
}

// Unfinished reports whether an attempt to adopt the directory was interrupted. Some of the files
// are then elsewhere or have additional links, so that a survey would mislead.
func (o *Options) Unfinished() bool {
	journals, _ := filepath.Glob(filepath.Join(o.Data, datadir.Adopted, "*", journalFile))
	return slices.ContainsFunc(journals, func(name string) bool {
		// The work directory has not been checked here, so the service could have put a symlink, a
		// FIFO or a huge file there.
		f, err := os.OpenFile(name, unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
		if err != nil {
			return false
		}
		defer f.Close()

		const maxJournalBytes = 1 << 26
		var attempt Attempt
		if err := json.NewDecoder(io.LimitReader(f, maxJournalBytes)).Decode(&attempt); err != nil {
			return false
		}

		// A stripped attempt has finished, and is kept only for an undo of the switch.
		return attempt.Dir == o.Dir && !attempt.Stripped
	})
}
