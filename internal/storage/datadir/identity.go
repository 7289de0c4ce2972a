package datadir

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"holdfast/internal/base/clock"
	"holdfast/internal/storage/vfs"
)

// The mount point of a disk that is not mounted looks like an empty disk. To tell them apart, a
// named disk carries a mark, of which the data directory has a copy.

const (
	// DiskMark identifies a named disk.
	DiskMark = "disk.id"
	// NewDisk is created by an administrator to declare that a disk replaces a lost one. It is on
	// the disk itself, so it cannot apply to a bare mount point by accident.
	NewDisk = "new-disk"
)

// fastName follows the owner in the mark of a directory that was first used only for fast parts.
const fastName = " (fast) "

// Claim verifies that d is the disk that the node with the given data directory knows by name, and
// returns its mark. A disk that is used for the first time gets a mark. owner identifies the node.
// A mark is a line of text in the disk's file DiskMark, of which the data directory keeps a copy,
// so that a bare mount point is not mistaken for an empty disk.
func (d *Dir) Claim(data *Dir, owner, name string) (mark string, err error) {
	return d.claim(data.recordOf(name), owner+" "+name+" ", owner+fastName)
}

// MarkedName returns the name under which owner has marked the disk, which for a fast part is its
// path. It returns "" if the disk has no mark, and an error if the mark is another owner's.
func (d *Dir) MarkedName(owner string) (string, error) {
	mark, err := readMark(d.Join(DiskMark))
	if err != nil || mark == "" {
		return "", err
	}
	if strings.HasPrefix(mark, owner+fastName) {
		return d.Path, nil
	}

	rest, own := strings.CutPrefix(mark, owner+" ")
	if !own {
		return "", fmt.Errorf("%s belongs to another node: if its data is no longer needed, format it", d.Path)
	}
	name, _, _ := strings.Cut(rest, " ")
	return name, nil
}

// CheckUnused returns an error if a disk has files, other than those that a node leaves on a disk
// that it has emptied.
func (d *Dir) CheckUnused() error {
	entries, err := os.ReadDir(d.Path)
	if err != nil {
		return err
	}

	worthless := []string{"lost+found", NewDisk, DiskMark + ".tmp"}
	if _, err := os.Lstat(d.Join("lock")); err == nil {
		worthless = append(worthless, "lock", "ballast", Trash)
	}
	for _, entry := range entries {
		if slices.Contains(worthless, entry.Name()) {
			continue
		}
		if inside, err := os.ReadDir(d.Join(entry.Name())); err != nil || len(inside) > 0 || !entry.IsDir() {
			return fmt.Errorf("%s is not empty: move its files away, or format it", d.Path)
		}
	}
	return nil
}

// recordOf returns the path of a data directory's copy of the named disk's mark.
func (d *Dir) recordOf(name string) string { return d.Join("disk." + name + ".id") }

// Unclaim makes a data directory forget the named disk, so that another can take its name.
func (d *Dir) Unclaim(name string) error {
	if err := os.Remove(d.recordOf(name)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("forget the disk's mark: %w", err)
	}
	return vfs.OS().SyncDir(d.Path)
}

// RemoveMark makes an empty disk usable under any name.
func (d *Dir) RemoveMark() {
	if err := os.Remove(d.Join(DiskMark)); err != nil {
		d.Log.Warn("failed to remove the mark of a disk that is no longer used", "err", err)
	}
}

// ClaimFast is like Claim for a directory that holds only fast parts. The node knows it by its
// path, but accepts it at a new one too.
func (d *Dir) ClaimFast(data *Dir, owner string) (mark string, err error) {
	sum := sha256.Sum256([]byte(d.Path))
	return d.claim(data.Join(fmt.Sprintf("fast.%x.id", sum[:8])), owner+fastName, owner+" ")
}

// claim implements Claim. recordFile is the data directory's copy of the mark, and prefix is how
// a new mark begins. A mark that begins with formerPrefix is accepted at the first use, because the
// directory of a fast part may become a named disk, or cease to be one.
func (d *Dir) claim(recordFile, prefix, formerPrefix string) (mark string, err error) {
	if _, err := os.Stat(d.Path); err != nil {
		return "", fmt.Errorf("%w: mount the disk or create the directory", err)
	}

	recorded, err := readMark(recordFile)
	if err != nil {
		return "", err
	}
	if mark, err = readMark(d.Join(DiskMark)); err != nil {
		return "", err
	}
	_, err = os.Lstat(d.Join(NewDisk))
	replaced := err == nil
	firstUse := recorded == "" && mark == ""
	firstUseInterrupted := recorded == "" && strings.HasPrefix(mark, prefix)
	roleChanged := recorded == "" && strings.HasPrefix(mark, formerPrefix)
	recognized := recorded != "" && mark == recorded

	switch {
	case recognized:
		return mark, d.removeNewDisk()
	case firstUseInterrupted || roleChanged:
		// The disk has its mark already. Only the record is missing.
	case replaced || firstUse:
		mark = prefix + clock.ID()
		if err := d.writeMark(mark); err != nil {
			return "", err
		}
	case mark == "":
		return "", fmt.Errorf("%s is missing, so the disk is probably not mounted", d.Join(DiskMark))
	default:
		return "", fmt.Errorf("%s belongs to another node or disk, or to a disk that was replaced", d.Path)
	}

	if err := vfs.WriteFile(vfs.OS(), recordFile, []byte(mark+"\n")); err != nil {
		return "", fmt.Errorf("record the disk's mark: %w", err)
	}
	return mark, d.removeNewDisk()
}

// CheckMark verifies that d still is the disk for which Claim returned mark.
func (d *Dir) CheckMark(mark string) error {
	got, err := readMark(d.Join(DiskMark))
	if err != nil {
		return err
	}
	if got != mark {
		return fmt.Errorf("%s is missing or has changed, so the disk is probably no longer mounted", d.Join(DiskMark))
	}
	return nil
}

// writeMark marks a disk, unless it has replicas, which could be mistaken for this node's.
func (d *Dir) writeMark(mark string) error {
	names, err := d.VolumeDirs()
	if err != nil {
		return fmt.Errorf("check that the disk is empty: %w", err)
	}
	if len(names) > 0 {
		return fmt.Errorf("a new disk must not hold volumes: move %s away", d.Join(Volumes))
	}

	if err := vfs.WriteFile(vfs.OS(), d.Join(DiskMark), []byte(mark+"\n")); err != nil {
		return fmt.Errorf("mark the disk: %w; the service must be allowed to write there", err)
	}
	return nil
}

// removeNewDisk removes the file NewDisk, so that the administrator's declaration counts only once.
func (d *Dir) removeNewDisk() error {
	if err := os.Remove(d.Join(NewDisk)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("accept the new disk: %w", err)
	}
	return nil
}

// readMark returns the mark in a file, or "" if the file does not exist.
func readMark(path string) (string, error) {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", fmt.Errorf("read the disk's mark: %w", err)
	}
	return strings.TrimSpace(string(text)), nil
}
