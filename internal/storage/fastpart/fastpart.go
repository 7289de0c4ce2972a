// Package fastpart divides the files of a replica between a large disk and a fast one.
//
// A replica's directory is always on the large disk, and holds the file data. The log, the metadata
// and the Raft membership are either there too, or in the replica's fast part: a directory of the
// same layout under datadir.FastParts on another disk. The file Pointer in the replica's directory
// alone says which, so one rename switches between the two, and a replica keeps its fast part when
// its directory is renamed. The name of a fast part is random, so no other replica's can take its
// place.
//
// Either disk may be rolled back alone, as from a snapshot of a virtual disk. Both therefore record
// a generation, which Advance raises while the replica is in use and Open compares.
package fastpart

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"holdfast/internal/base/clock"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// These are the paths of what a fast part holds, relative to the result of Locate.
const (
	LogDir      = "log"
	MetadataDir = "store/meta"
	MemberFile  = "replica.json"
)

const (
	// Pointer is the file in a replica's directory that names its fast part, if it has one.
	Pointer = "fast-part.json"
	// generationFile holds the generations of a fast part.
	generationFile = "generation.json"
)

var (
	// ErrMissing means that a replica's fast part is not where the replica has left it.
	ErrMissing = errors.New("its log and metadata are missing")
	// ErrMismatch means that one of a replica's two disks was rolled back.
	ErrMismatch = errors.New("its two parts do not match")
)

// pointer is the content of the file Pointer.
type pointer struct {
	Path       string `json:"path"`
	Generation uint64 `json:"generation"`
}

// generations is the range of pointer.Generation that matches a fast part. It has more than one
// value only during Advance, and after a crash there.
type generations struct {
	Min uint64 `json:"min"`
	Max uint64 `json:"max"`
}

// readPointer returns the zero pointer for a replica without a fast part.
func readPointer(dir string) (pointer, error) {
	var part pointer
	file := filepath.Join(dir, Pointer)
	found, err := vfs.ReadJSON(vfs.OS(), file, &part)
	if err != nil {
		return pointer{}, fmt.Errorf("read %s: %w", file, err)
	}

	// The directory is deleted with the replica, so it must not be just any.
	wellFormed := filepath.IsAbs(part.Path) && part.Path == pathOn(DiskOf(part.Path), filepath.Base(part.Path))
	if found && !wellFormed {
		return pointer{}, fmt.Errorf("%s does not name a directory in one named %q", file, datadir.FastParts)
	}
	return part, nil
}

func (p pointer) write(dir string) error {
	return vfs.WriteJSON(vfs.OS(), filepath.Join(dir, Pointer), p)
}

func (g generations) write(part string) error {
	return vfs.WriteJSON(vfs.OS(), filepath.Join(part, generationFile), g)
}

func pathOn(disk, name string) string { return filepath.Join(disk, datadir.FastParts, name) }

// DiskOf returns the directory of the disk that holds the fast part at the given path.
func DiskOf(part string) string { return filepath.Dir(filepath.Dir(part)) }

// Path returns the path of the fast part of the replica in dir, or "" if it has none. It does not
// touch the fast disk.
func Path(dir string) (string, error) {
	part, err := readPointer(dir)
	return part.Path, err
}

// Locate returns the directory that holds the log and the metadata of the replica in dir, which is
// dir itself unless the replica has a fast part. It returns ErrMissing if that part is not there.
func Locate(dir string) (string, error) {
	part, err := Path(dir)
	if err != nil {
		return "", err
	}
	if part == "" {
		return dir, nil
	}

	_, err = os.Stat(filepath.Join(part, LogDir))
	if errors.Is(err, os.ErrNotExist) {
		return "", fmt.Errorf("%w: %s says that they are in %s", ErrMissing, filepath.Join(dir, Pointer), part)
	}
	return part, err
}

// Open is like Locate for a replica that is about to be used. It also returns ErrMismatch.
func Open(dir string) (string, error) {
	// A killed process may have changed the pointer without syncing it.
	if err := vfs.OS().SyncDir(dir); err != nil {
		return "", err
	}

	located, err := Locate(dir)
	if err != nil {
		return "", err
	}
	return located, Advance(dir)
}

// Advance records on both disks of the replica in dir that their earlier states are outdated. It
// returns ErrMismatch if one of them is already. It does nothing for a replica without a fast part,
// or on a full disk. Calls for one replica must not overlap.
func Advance(dir string) error {
	part, err := readPointer(dir)
	if err != nil || part.Path == "" {
		return err
	}
	accepted, err := checkGeneration(dir, part)
	if err != nil {
		return err
	}

	// The parts match after each of the three steps.
	part.Generation++
	accepted.Max = part.Generation
	err = accepted.write(part.Path)
	if err == nil {
		err = part.write(dir)
	}
	if err == nil {
		accepted.Min = part.Generation
		err = accepted.write(part.Path)
	}

	if isFull(err) {
		return nil
	}
	return err
}

func isFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// checkGeneration returns the generations that a fast part accepts, or ErrMismatch if the pointer's
// is not among them.
func checkGeneration(dir string, part pointer) (generations, error) {
	// Without the file, any generation matches. That is an administrator's last resort.
	accepted := generations{Min: part.Generation, Max: part.Generation}
	file := filepath.Join(part.Path, generationFile)
	if _, err := vfs.ReadJSON(vfs.OS(), file, &accepted); err != nil {
		return accepted, fmt.Errorf("read %s: %w", file, err)
	}

	const format = "%w: %s is older than %s, so its disk was probably rolled back"
	switch {
	case part.Generation > accepted.Max:
		return accepted, fmt.Errorf(format, ErrMismatch, part.Path, dir)
	case part.Generation < accepted.Min:
		return accepted, fmt.Errorf(format, ErrMismatch, dir, part.Path)
	}
	return accepted, nil
}

// Create creates the directory dir for a new replica, with an empty fast part on the disk whose
// directory is fast. It does nothing if dir exists.
func Create(dir, fast string) error {
	if _, err := os.Lstat(dir); !errors.Is(err, os.ErrNotExist) {
		return err
	}

	// After a crash before the pointer is written, the replica starts on the large disk.
	if err := makeDir(dir); err != nil {
		return err
	}
	part := pathOn(fast, newName(dir))
	if err := makeDirs(part); err != nil {
		return errors.Join(err, os.RemoveAll(part))
	}
	if err := (generations{}).write(part); err != nil {
		return errors.Join(err, os.RemoveAll(part))
	}
	return point(dir, part)
}

// point gives the replica in dir a new fast part. If that fails, it deletes the part, unless the
// pointer may have changed nevertheless.
func point(dir, part string) error {
	err := pointer{Path: part}.write(dir)
	if err == nil {
		return nil
	}

	if current, readErr := Path(dir); readErr == nil && current != part {
		return errors.Join(err, Discard(part))
	}
	return err
}

// newName returns the name for a new fast part of the replica in dir.
func newName(dir string) string { return filepath.Base(dir) + "." + clock.ID() }

// makeDirs durably creates the directories of a fast part.
func makeDirs(part string) error {
	if err := makeDir(filepath.Join(part, LogDir)); err != nil {
		return err
	}
	return makeDir(filepath.Join(part, MetadataDir))
}

// makeDir is a durable os.MkdirAll.
func makeDir(dir string) error {
	parent := filepath.Dir(dir)
	if _, err := os.Stat(parent); errors.Is(err, os.ErrNotExist) {
		if err := makeDir(parent); err != nil {
			return err
		}
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return vfs.OS().SyncDir(parent)
}

// Follow updates the closed replica in dir if its fast part is missing because that disk is now
// mounted at fast.
func Follow(dir, fast string) error {
	if _, err := Locate(dir); !errors.Is(err, ErrMissing) {
		return nil // Open reports any other error
	}
	part, err := readPointer(dir)
	if err != nil {
		return err
	}

	part.Path = pathOn(fast, filepath.Base(part.Path))
	if _, err := os.Stat(part.Path); err != nil {
		return nil // it is not there either
	}
	return part.write(dir)
}

// Discard moves a fast part to the trash of its disk, or only the given path within it. It is no
// error if that does not exist.
func Discard(part string, within ...string) error {
	disk := &datadir.Dir{Path: DiskOf(part)}
	return disk.Discard(filepath.Join(part, filepath.Join(within...)))
}

// List returns the paths of the fast parts on a disk.
func List(disk *datadir.Dir) ([]string, error) {
	entries, err := os.ReadDir(disk.Join(datadir.FastParts))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}

	var parts []string
	for _, entry := range entries {
		parts = append(parts, pathOn(disk.Path, entry.Name()))
	}
	return parts, err
}
