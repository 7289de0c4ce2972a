package backup

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// Suffix is the name suffix of the files in a Dir.
const Suffix = ".holdfast"

// Dir is a directory of volume backups, one per file, named VOLUME-TIME-INDEX-full.holdfast or
// VOLUME-TIME-INDEX-since-INDEX.holdfast. The names are only informational; a file is identified by
// its content.
type Dir string

// File is a backup in a file.
type File struct {
	Path string
	Summary
}

func (s *Summary) fileName() string {
	name := fmt.Sprintf("%s-%s-%d-", s.Volume, s.Ended.UTC().Format("20060102T150405Z"), s.Index)
	if s.Full() {
		return name + "full" + Suffix
	}
	return fmt.Sprintf("%ssince-%d%s", name, s.Since, Suffix)
}

// Save reads a single backup from r and stores it in a file, which gets its final name once it is
// complete, verified and durable. The directory must exist, because a missing directory may
// indicate an unmounted disk. Save also removes the leftovers of killed backups.
func (f Dir) Save(r io.Reader) (File, error) {
	return save(string(f), r, func(s *Summary) (string, error) {
		if name := s.Volume; name == "" || filepath.Base(name) != name || strings.HasPrefix(name, ".") {
			return "", fmt.Errorf("%w: it has the invalid volume name %q", ErrDamaged, name)
		}
		if err := f.checkBase(s); err != nil {
			return "", err
		}
		return filepath.Join(string(f), s.fileName()), nil
	})
}

// checkBase returns an error if s is an incremental backup whose base is not in the directory.
func (f Dir) checkBase(s *Summary) error {
	if s.Full() {
		return nil
	}
	files, err := f.List(s.Volume)
	if err == nil && before(files, &File{Summary: *s}) == nil {
		err = fmt.Errorf("%w: the backups in %s are from a former volume %s or from another cluster: take a full backup to start a new chain", ErrChain, f, s.Volume)
	}
	return err
}

// SaveFile is like Save, but writes to the given path in an existing directory. The base of an
// incremental backup may be elsewhere.
func SaveFile(path string, r io.Reader) (File, error) {
	return save(filepath.Dir(path), r, func(*Summary) (string, error) { return path, nil })
}

func save(dir string, r io.Reader, path func(*Summary) (string, error)) (file File, err error) {
	in, err := newIncomingFile(dir)
	if err != nil {
		return file, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, in.discard())
		}
	}()
	stream := NewReader(io.TeeReader(r, in))
	if file.Summary, err = stream.verify(); err != nil {
		return file, explainFull(dir, err)
	}
	if _, err := stream.Begin(); err != io.EOF {
		return file, fmt.Errorf("%w: unexpected data follows its end", ErrDamaged)
	}
	if file.Path, err = path(&file.Summary); err != nil {
		return file, err
	}
	return file, explainFull(dir, in.finish(file.Path))
}

// explainFull adds advice to the error if a backup does not fit on its disk.
func explainFull(dir string, err error) error {
	if !errors.Is(err, syscall.ENOSPC) && !errors.Is(err, syscall.EDQUOT) {
		return err
	}
	return fmt.Errorf("the backup does not fit on the disk of %s, and the partial file was removed: free up space, or choose a directory on another disk (%w)", dir, err)
}

// List returns the backups of a volume, sorted by index. It omits the files that Unusable reports.
func (f Dir) List(volume string) ([]File, error) {
	files, _, err := f.scan()
	if err != nil {
		return nil, err
	}
	files = slices.DeleteFunc(files, func(file File) bool { return file.Volume != volume })
	slices.SortFunc(files, func(a, b File) int {
		return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.Since, b.Since))
	})
	return files, nil
}

// Unusable returns an error for each file that is truncated or unreadable, or has a damaged header
// or end record. The other methods ignore such files and never remove them, so the caller should
// warn about them.
func (f Dir) Unusable() []error {
	_, unusable, _ := f.scan() // the other methods report a directory that cannot be read
	return unusable
}

func (f Dir) scan() (files []File, unusable []error, err error) {
	entries, err := os.ReadDir(string(f))
	if err != nil {
		return nil, nil, fmt.Errorf("backup: %w", err)
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), ".") || !strings.HasSuffix(e.Name(), Suffix) {
			continue
		}
		path := filepath.Join(string(f), e.Name())
		if summary, err := inspectPath(path); err != nil {
			unusable = append(unusable, fmt.Errorf("%s: %w", path, err))
		} else {
			files = append(files, File{Path: path, Summary: summary})
		}
	}
	return files, unusable, nil
}

// volumes returns the names of the volumes that have backups.
func (f Dir) volumes() ([]string, error) {
	files, _, err := f.scan()
	if err != nil {
		return nil, err
	}
	var names []string
	for i := range files {
		names = append(names, files[i].Volume)
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

func inspectPath(path string) (Summary, error) {
	f, err := os.Open(path)
	if err != nil {
		return Summary{}, fmt.Errorf("backup: %w", err)
	}
	defer func() { _ = f.Close() }() // read only
	st, err := f.Stat()
	if err != nil {
		return Summary{}, fmt.Errorf("backup: %w", err)
	}
	return Inspect(f, st.Size())
}

// Files returns the backups in the named files, which must be a full backup followed by its
// incremental backups in order. Otherwise it returns ErrChain.
func Files(paths ...string) ([]File, error) {
	if len(paths) == 0 {
		return nil, fmt.Errorf("%w: no file was specified", ErrChain)
	}
	var files []File
	var last Summary
	for _, path := range paths {
		s, err := inspectPath(path)
		if err == nil {
			err = checkFollows(&last, &s.Header)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		files, last = append(files, File{Path: path, Summary: s}), s
	}
	return files, nil
}

// Chain returns the backups needed to restore the volume to index, starting with the full backup.
// An index of 0 selects the newest backup. To extend the chain, use the Index of its last backup as
// Options.Since.
func (f Dir) Chain(volume string, index uint64) ([]File, error) {
	files, err := f.List(volume)
	if err != nil {
		return nil, err
	}
	at := newest(files, index)
	if at == nil {
		return nil, f.errNone(volume, index, files)
	}
	chain := []File{*at}
	for !at.Full() {
		next := before(files, at)
		if next == nil {
			return nil, fmt.Errorf("%w: %s holds no backup of volume %s%s, which is needed for %d", ErrChain, f, volume, atIndex(at.Since), at.Index)
		}
		chain, at = append(chain, *next), next
	}
	slices.Reverse(chain)
	return chain, nil
}

// errNone returns the error for a missing backup of a volume or index, listing the available
// backups.
func (f Dir) errNone(volume string, index uint64, files []File) error {
	if len(files) > 0 {
		var has []string
		for i := range files {
			has = append(has, strconv.FormatUint(files[i].Index, 10))
		}
		return fmt.Errorf("%w of volume %s at index %d in %s: backups exist at %s", ErrNone, volume, index, f, strings.Join(has, ", "))
	}
	others, err := f.volumes()
	switch {
	case err != nil:
		return err
	case len(others) == 0:
		return fmt.Errorf("%w in %s: check that this is the right directory and that its disk is mounted", ErrNone, f)
	}
	return fmt.Errorf("%w of volume %s in %s, only of %s: choose one with --from, such as --from %s", ErrNone, volume, f, strings.Join(others, ", "), others[0])
}

func atIndex(index uint64) string {
	if index == 0 {
		return ""
	}
	return fmt.Sprintf(" at %d", index)
}

// newest returns the backup at index, or the newest backup if index is 0. It returns nil if there
// is none. Indexes restart when a volume is recreated under the same name, so newest first uses
// timestamps to find the most recent volume and then picks its highest index. A full backup is
// preferred to an incremental backup at the same index.
func newest(files []File, index uint64) *File {
	var latest, found *File
	for i := range files {
		if file := &files[i]; latest == nil || !file.Ended.Before(latest.Ended) {
			latest = file
		}
	}
	for i := range files {
		file := &files[i]
		wanted := file.Index == index || index == 0 && file.sameVolume(&latest.Header)
		if wanted && (found == nil || file.Index > found.Index || file.Index == found.Index && file.Full()) {
			found = file
		}
	}
	return found
}

// before returns the base of file, or nil if file is a full backup or its base is missing.
func before(files []File, file *File) *File {
	if file.Full() {
		return nil
	}
	for i := range files {
		if files[i].Index == file.Since && files[i].sameVolume(&file.Header) {
			return &files[i]
		}
	}
	return nil
}
