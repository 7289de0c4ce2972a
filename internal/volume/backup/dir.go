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
	"time"
)

// Suffix is that of the files in a Folder.
const Suffix = ".holdfast"

// Folder is a folder with backups of volumes, one file each: VOLUME-TIME-INDEX-full.holdfast, or
// VOLUME-TIME-INDEX-since-INDEX.holdfast. The names are for people: what a file is, its content
// says.
type Folder string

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

// Save reads a backup from r, which holds nothing else, and makes a file of it, whose name it bears
// once it is whole, checked and on the disk. The folder must exist: one that does not may be on a
// disk that is not mounted. What backups left there that were killed is removed.
func (f Folder) Save(r io.Reader) (File, error) {
	return save(string(f), r, func(s *Summary) (string, error) {
		if name := s.Volume; name == "" || filepath.Base(name) != name || strings.HasPrefix(name, ".") {
			return "", fmt.Errorf("%w: it is of a volume named %q", ErrDamaged, name)
		}
		if err := f.continued(s); err != nil {
			return "", err
		}
		return filepath.Join(string(f), s.fileName()), nil
	})
}

// continued reports why a backup would be of no use in the folder: it continues none that is there.
func (f Folder) continued(s *Summary) error {
	if s.Full() {
		return nil
	}
	files, err := f.List(s.Volume)
	if err == nil && before(files, &File{Summary: *s}) == nil {
		err = fmt.Errorf("%w: what is in %s is of a former volume %s, or of another cluster: make a full backup, which begins a new chain", ErrChain, f, s.Volume)
	}
	return err
}

// SaveFile is Save to a file of any name, in a folder that exists. What it continues may be
// elsewhere.
func SaveFile(path string, r io.Reader) (File, error) {
	return save(filepath.Dir(path), r, func(*Summary) (string, error) { return path, nil })
}

func save(folder string, r io.Reader, path func(*Summary) (string, error)) (file File, err error) {
	in, err := receive(folder)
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
		return file, explainFull(folder, err)
	}
	if _, err := stream.Begin(); err != io.EOF {
		return file, fmt.Errorf("%w: something follows its end", ErrDamaged)
	}
	if file.Path, err = path(&file.Summary); err != nil {
		return file, err
	}
	return file, explainFull(folder, in.finish(file.Path))
}

// explainFull says what to do where a backup does not fit on its disk.
func explainFull(folder string, err error) error {
	if !errors.Is(err, syscall.ENOSPC) && !errors.Is(err, syscall.EDQUOT) {
		return err
	}
	return fmt.Errorf("the backup does not fit on the disk of %s, and what there was of it is removed: make room there, as by removing older backups (--keep), or name a folder on another disk (%w)", folder, err)
}

// List returns the backups of a volume, by index. It leaves out the files that Unusable names.
func (f Folder) List(volume string) ([]File, error) {
	files, _, err := f.all()
	if err != nil {
		return nil, err
	}
	files = slices.DeleteFunc(files, func(file File) bool { return file.Volume != volume })
	slices.SortFunc(files, func(a, b File) int {
		return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.Since, b.Since))
	})
	return files, nil
}

// Unusable returns an error for each file that is cut off, damaged at either end, or unreadable.
// The other methods ignore such files and never remove them, so the caller should warn of them.
func (f Folder) Unusable() []error {
	_, unusable, _ := f.all() // the other methods report a directory that cannot be read
	return unusable
}

func (f Folder) all() (files []File, unusable []error, err error) {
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

// volumes returns the names of the volumes that there are backups of.
func (f Folder) volumes() ([]string, error) {
	files, _, err := f.all()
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

// Files returns the backups in the named files, a full one and those that continue it, in this
// order. It is ErrChain if they do not.
func Files(paths ...string) ([]File, error) {
	if len(paths) == 0 {
		return nil, fmt.Errorf("%w: no file is named", ErrChain)
	}
	var files []File
	var last Summary
	for _, path := range paths {
		s, err := inspectPath(path)
		if err == nil {
			err = follows(&last, &s.Header)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		files, last = append(files, File{Path: path, Summary: s}), s
	}
	return files, nil
}

// Chain returns the backups from which the volume can be restored as of index, the full one first;
// 0 stands for the newest. The last one's index is the Since of a backup that is to continue the
// chain.
func (f Folder) Chain(volume string, index uint64) ([]File, error) {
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

// errNone says that there is no backup of a volume, or none at an index, and what there is.
func (f Folder) errNone(volume string, index uint64, files []File) error {
	if len(files) > 0 {
		var has []string
		for i := range files {
			has = append(has, strconv.FormatUint(files[i].Index, 10))
		}
		return fmt.Errorf("%w of volume %s at index %d in %s: there are some at %s", ErrNone, volume, index, f, strings.Join(has, ", "))
	}
	others, err := f.volumes()
	switch {
	case err != nil:
		return err
	case len(others) == 0:
		return fmt.Errorf("%w in %s: is that the right folder, and is its disk mounted?", ErrNone, f)
	}
	return fmt.Errorf("%w of volume %s in %s, but of %s: say which with --from, such as --from %s", ErrNone, volume, f, strings.Join(others, ", "), others[0])
}

func atIndex(index uint64) string {
	if index == 0 {
		return ""
	}
	return fmt.Sprintf(" at %d", index)
}

// newest returns the newest backup, or that of an index if it is not 0; nil if there is none.
// Indexes tell, but start again with a volume that is created again under the same name: time tells
// which of the two is the later one. Where a full one is as new as one that continues others, it is
// all that is needed.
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

// Prune removes the backups of a volume that nobody needs who keeps the newest full ones, as many
// as keep, and what continues them. The newest backup and what it needs always stay, whatever the
// clocks said. It goes by time and not by index, which starts again with a volume that is created
// again under the same name.
func (f Folder) Prune(newest *File, keep int) (removed []File, err error) {
	files, err := f.List(newest.Volume)
	if err != nil {
		return nil, err
	}
	var full []time.Time
	for i := range files {
		if files[i].Full() {
			full = append(full, files[i].Ended)
		}
	}
	if len(full) <= keep {
		return nil, nil
	}
	slices.SortFunc(full, time.Time.Compare)
	oldest := full[len(full)-keep]
	needed := make(map[string]bool)
	for i := range files {
		if files[i].Ended.Before(oldest) && files[i].Path != newest.Path {
			continue
		}
		for at := &files[i]; at != nil && !needed[at.Path]; at = before(files, at) {
			needed[at.Path] = true
		}
	}
	for _, file := range files {
		if needed[file.Path] {
			continue
		}
		if err := os.Remove(file.Path); err != nil {
			return removed, fmt.Errorf("remove an old backup: %w", err)
		}
		removed = append(removed, file)
	}
	return removed, nil
}

// before returns the backup that one continues, nil if it is a full one or what it continues is not
// there.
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
