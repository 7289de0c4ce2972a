package datadir

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"holdfast/internal/base/clock"
	"holdfast/internal/storage/vfs"
)

// The mount point of a disk that is not mounted looks like an empty disk. To tell them apart, a
// named disk carries a mark: a line of text, of which the data directory keeps a record.

const (
	// DiskMark identifies a named disk.
	DiskMark = "disk.id"
	// NewDisk is created by an administrator to declare that a disk replaces a lost one. It is on
	// the disk itself, so it cannot apply to a bare mount point by accident.
	NewDisk = "new-disk"
)

// fastName follows the owner in the mark of a directory that was first used only for fast parts.
const fastName = " (fast) "

var (
	// ErrAbsent matches the error for a directory in which the expected disk is not mounted.
	ErrAbsent = errors.New("the disk is absent")
	// ErrForeign matches the error for a directory that holds something other than the expected
	// disk.
	ErrForeign = errors.New("the disk holds something else")
)

// findingError says what was found in place of a disk. It matches its kind, without repeating it.
type findingError struct {
	kind error
	text string
}

func (e findingError) Error() string { return e.text }
func (e findingError) Unwrap() error { return e.kind }

func absent(format string, args ...any) error {
	return findingError{kind: ErrAbsent, text: fmt.Sprintf(format, args...)}
}

func foreign(format string, args ...any) error {
	return findingError{kind: ErrForeign, text: fmt.Sprintf(format, args...)}
}

// Intent says which directories a Claim accepts besides the disk that the node has marked before.
// None accepts the mark of another disk, and only TakeOver that of another node.
type Intent int

const (
	// Resume accepts no other directory.
	Resume Intent = iota
	// Start is for the disks in the configuration file. For a name that is new to the node, it
	// accepts a directory that has nothing which the node would use or delete. It honors NewDisk.
	Start
	// Add accepts an empty directory for a name that is new to the node. It honors NewDisk.
	Add
	// Replace accepts an empty directory, and gives up the disk that has had the name.
	Replace
	// TakeOver is like Replace, but also accepts the disk of that name of another node of the same
	// cluster. The caller must know that this node is gone.
	TakeOver
)

// Claim describes the disk that a node expects in a directory.
type Claim struct {
	// Data is the node's data directory, which has the records of the marks.
	Data *Dir
	// Owner identifies the node.
	Owner string
	// Name is the disk's name. That of a directory which holds only fast parts is its path.
	Name string
	// Others has the names of the node's other disks.
	Others []string
	Intent Intent
}

// prefix returns how a new mark begins.
func (c Claim) prefix() string {
	if filepath.IsAbs(c.Name) {
		return c.Owner + fastName
	}
	return c.Owner + " " + c.Name + " "
}

// allowsUnrecorded reports whether a mark is good for a name that has no record. Either the first
// use was interrupted, or a directory of fast parts has moved, has become a named disk or has
// ceased to be one.
func (c Claim) allowsUnrecorded(mark string) bool {
	if filepath.IsAbs(c.Name) {
		return strings.HasPrefix(mark, c.Owner+" ")
	}
	return strings.HasPrefix(mark, c.prefix()) || strings.HasPrefix(mark, c.Owner+fastName)
}

// DescribeName returns "disk NAME", or "fast part PATH" for a directory of fast parts.
func DescribeName(name string) string {
	if filepath.IsAbs(name) {
		return "fast part " + name
	}
	return "disk " + name
}

// CheckClaim returns the error with which Claim would refuse the directory. It changes nothing.
func (d *Dir) CheckClaim(claim Claim) error {
	_, _, err := d.identify(claim)
	return err
}

// Claim verifies that d is the disk that the node expects, and returns its mark. A new disk gets a
// mark. A refusal matches ErrAbsent or ErrForeign, and leaves the directory as it was.
func (d *Dir) Claim(claim Claim) (mark string, err error) {
	mark, recorded, err := d.identify(claim)
	if err != nil {
		return "", err
	}

	if mark == "" && claim.Intent == TakeOver {
		if err := d.keepSurvivors(); err != nil {
			return "", fmt.Errorf("take over the disk: %w", err)
		}

		// After a crash, the new mark must not look like that of a disk that was replaced.
		if err := claim.Data.Unclaim(claim.Name); err != nil {
			return "", err
		}
	}
	if mark == "" {
		mark = claim.prefix() + clock.ID()
		if err := vfs.WriteFile(d.Files(), d.Join(DiskMark), []byte(mark+"\n")); err != nil {
			return "", fmt.Errorf("mark the disk: %w; the service must be allowed to write there", err)
		}
	}
	if mark != recorded {
		// A killed process may have written the mark without making its name durable.
		if err := d.Files().SyncDir(d.Path); err != nil {
			return "", fmt.Errorf("mark the disk: %w", err)
		}
		if err := vfs.WriteFile(claim.Data.Files(), claim.Data.recordOf(claim.Name), []byte(mark+"\n")); err != nil {
			return "", fmt.Errorf("record the disk's mark: %w", err)
		}
	}

	// The administrator's declaration counts only once.
	if err := d.Files().Remove(d.Join(NewDisk)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", fmt.Errorf("write to the disk: %w", err)
	}
	return mark, nil
}

// identify decides on a claim. It returns the mark that the disk keeps, or "" if it needs a new
// one, and the node's record for the name.
func (d *Dir) identify(claim Claim) (keep, recorded string, err error) {
	if _, err := d.Files().Stat(d.Path); errors.Is(err, os.ErrNotExist) {
		return "", "", absent("%v: mount the disk or create the directory", err)
	} else if err != nil {
		return "", "", err
	}

	if recorded, err = claim.Data.readMark(claim.Data.recordOf(claim.Name)); err != nil {
		return "", "", err
	}
	mark, err := d.readMark(d.Join(DiskMark))
	if err != nil {
		return "", "", err
	}
	if mark != "" && mark == recorded {
		return mark, recorded, nil
	}

	if claim.Intent == TakeOver && claim.otherOwnerIn(mark) != "" {
		return "", recorded, nil
	}
	if err := d.checkNotAnother(claim, mark); err != nil {
		return "", "", err
	}
	if recorded == "" && claim.allowsUnrecorded(mark) {
		return mark, recorded, nil
	}
	return "", recorded, d.checkNew(claim, mark, recorded)
}

// checkNotAnother returns an error if a mark is that of another node, or of another disk that this
// node uses.
func (d *Dir) checkNotAnother(claim Claim, mark string) error {
	if mark == "" {
		return nil
	}
	if claim.otherOwnerIn(mark) != "" {
		return foreign("%s belongs to another node of this cluster: if that node has been replaced or removed, "+
			"run `holdfast node disk replace %s %[1]s` to use the copies on it", d.Path, claim.Name)
	}
	if _, err := d.nameIn(mark, claim.Owner); err != nil {
		return err
	}

	for _, other := range claim.Others {
		recorded, err := claim.Data.readMark(claim.Data.recordOf(other))
		if err != nil {
			return err
		}
		if recorded == mark {
			return foreign("%s is this node's %s: are the two swapped?", d.Path, DescribeName(other))
		}
	}
	return nil
}

// checkNew returns an error unless a directory may get a new mark. Any mark that it has is this
// node's.
func (d *Dir) checkNew(claim Claim, mark, recorded string) error {
	declared := claim.Intent != Resume && d.has(NewDisk)
	replaces := claim.Intent == Replace || claim.Intent == TakeOver || declared

	switch {
	case mark != "" && !strings.HasPrefix(mark, claim.prefix()):
		name, _ := d.nameIn(mark, claim.Owner)
		return foreign("%s was this node's %s: use it as that again, or format it", d.Path, DescribeName(name))
	case replaces && mark != "" && filepath.IsAbs(claim.Name):
		// This is an SSD that was given up by mistake. Replicas may still refer to its fast parts.
		return d.checkNothingAtRisk()
	case replaces:
		return d.CheckUnused()
	case mark != "":
		return foreign("%s is a disk that was replaced: mount the present one, or format this one", d.Path)
	case recorded != "":
		return absent("%s is missing, so the disk is probably not mounted", d.Join(DiskMark))
	case claim.Intent == Start:
		return d.checkNothingAtRisk()
	case claim.Intent == Add:
		return d.CheckUnused()
	}

	if err := d.checkNothingAtRisk(); err != nil {
		return err
	}
	return absent("%s could not be used when the node started, and has not been added since", d.Path)
}

// MarkedName returns the name under which owner has marked the disk, which for a fast part is its
// path. It returns "" if the disk has no mark, and an error if the mark is another owner's.
func (d *Dir) MarkedName(owner string) (string, error) {
	mark, err := d.readMark(d.Join(DiskMark))
	if err != nil || mark == "" {
		return "", err
	}
	return d.nameIn(mark, owner)
}

// nameIn is MarkedName for a mark that has been read.
func (d *Dir) nameIn(mark, owner string) (string, error) {
	if strings.HasPrefix(mark, owner+fastName) {
		return d.Path, nil
	}

	rest, own := strings.CutPrefix(mark, owner+" ")
	if cluster, _, _ := strings.Cut(owner, "/"); !own && strings.HasPrefix(mark, cluster+"/") {
		return "", foreign("%s belongs to another node of this cluster: if that node has been replaced, "+
			"`holdfast node disk replace` on this machine can use its copies. Otherwise mount an empty disk", d.Path)
	}
	if !own {
		return "", foreign("%s belongs to another node: if its data is no longer needed, format it", d.Path)
	}
	name, _, _ := strings.Cut(rest, " ")
	return name, nil
}

// CheckUnused returns an error if a disk has files, other than those of its file system and those
// that a node leaves on a disk that it has emptied.
func (d *Dir) CheckUnused() error {
	name, err := d.firstValuable(func(string) bool { return true })
	if name != "" {
		return foreign("%s is not empty, but has %s: move its files away, format it, or use an empty subdirectory",
			d.Path, name)
	}
	return err
}

// checkNothingAtRisk is like CheckUnused, but allows the files that a node never touches.
func (d *Dir) checkNothingAtRisk() error {
	atRisk := []string{Volumes, Trash, Restored, ballastDir}
	name, err := d.firstValuable(func(name string) bool { return slices.Contains(atRisk, name) })
	if name != "" {
		return foreign("a new disk must not have %s, because the node uses that name: move it away", d.Join(name))
	}
	return err
}

// ballastDir is the directory of package capacity.
const ballastDir = "ballast"

// firstValuable returns the first of the chosen names in d that may have something of value, or "".
func (d *Dir) firstValuable(chosen func(name string) bool) (string, error) {
	entries, err := d.Files().ReadDir(d.Path)
	if err != nil {
		return "", err
	}

	worthless := []string{"lost+found", "aquota.user", "aquota.group", NewDisk, DiskMark, DiskMark + ".tmp"}
	if d.has(lockFile) {
		worthless = append(worthless, lockFile, ballastDir, Trash)
	}
	for _, entry := range entries {
		if !chosen(entry.Name()) || slices.Contains(worthless, entry.Name()) {
			continue
		}
		if inside, err := d.Files().ReadDir(d.Join(entry.Name())); err != nil || len(inside) > 0 || !entry.IsDir() {
			return entry.Name(), nil
		}
	}
	return "", nil
}

func (d *Dir) has(name string) bool {
	_, err := d.Files().Lstat(d.Join(name))
	return err == nil
}

// recordOf returns the path of a data directory's record of the named disk's mark.
func (d *Dir) recordOf(name string) string {
	if filepath.IsAbs(name) {
		sum := sha256.Sum256([]byte(name))
		return d.Join(fmt.Sprintf("fast.%x.id", sum[:8]))
	}
	return d.Join("disk." + name + ".id")
}

// Unclaim makes a data directory forget the named disk, so that another can take its name.
func (d *Dir) Unclaim(name string) error {
	if err := d.Files().Remove(d.recordOf(name)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("forget the disk's mark: %w", err)
	}
	return d.Files().SyncDir(d.Path)
}

// RemoveMark makes an empty disk usable under any name.
func (d *Dir) RemoveMark() {
	if err := d.Files().Remove(d.Join(DiskMark)); err != nil {
		d.Log.Warn("failed to remove the mark of a disk that is no longer used", "err", err)
	}
}

// CheckMark verifies that d still is the disk for which Claim returned mark. If it is not, the
// error matches ErrAbsent.
func (d *Dir) CheckMark(mark string) error {
	got, err := d.readMark(d.Join(DiskMark))
	if err != nil {
		return err
	}
	if got != mark {
		return absent("%s is missing or has changed, so the disk is probably no longer mounted", d.Join(DiskMark))
	}
	return nil
}

// readMark returns the mark in a file, or "" if the file does not exist.
func (d *Dir) readMark(path string) (string, error) {
	text, err := d.Files().ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", fmt.Errorf("read the disk's mark: %w", err)
	}
	return strings.TrimSpace(string(text)), nil
}
