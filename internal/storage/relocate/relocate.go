// Package relocate copies the directory of a running replica to another disk of its node.
//
// The copy is the same member of its Raft group, with the same log, so a move involves no other
// node and works for a volume's only replica. File data goes through a diskstore.Duplicate. Nearly
// all other bytes are in files that never change (package staging). The replica is closed only for
// the rest. A fast part stays where it is.
//
// The copy grows in a staging directory, which outlives a failure or a crash, so that the next
// attempt continues with the file data that it has. DropUnwanted deletes it. The original stays as
// it is, and the caller records which of the two counts.
package relocate

import (
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/staging"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// These are subdirectories of a replica's directory.
const (
	storeDir = "store"
	auditDir = "audit"
)

// Replica is an open replica.
type Replica interface {
	// RepeatOn is diskstore.Disk.RepeatOn for its store.
	RepeatOn(*diskstore.Duplicate)
	// UsedBytes estimates its file data.
	UsedBytes() uint64
}

// Copy is one attempt to copy a replica. The replica must not be reopened before Commit.
type Copy struct {
	// ClientsWait means that clients wait for the closed replica, so Commit gives up sooner.
	ClientsWait bool
	// StartsOver is diskstore.Duplicate.StartsOver.
	StartsOver bool

	lastStep staging.LastStep
	named    bool // the last step has given the copy the original's name

	source  string
	replica Replica // nil if it is closed
	target  *datadir.Dir
	files   *staging.Area

	lock        *os.File             // the staging directory, once this attempt has taken it over
	objects     *diskstore.Duplicate // nil unless open
	objectBytes int64                // copied so far, by all attempts
	passEnded   bool
}

const (
	// defaultTimeout is how long Commit waits for a target that makes no progress.
	defaultTimeout = 30 * time.Second
	// While clients wait, it waits commitFactor times as long as they would for a write. Giving up
	// costs them a second pause, and the syncs of a commit take longer than a write.
	commitFactor = 5
)

// New plans to copy the replica in source to target. replica is nil if it is not open.
func New(source string, replica Replica, target *datadir.Dir) *Copy {
	dir := target.Join(datadir.Restored, filepath.Base(source)+datadir.Moving)
	files := &staging.Area{Source: source, Dir: dir, Roots: []string{"."}, Omits: omits}
	return &Copy{source: source, replica: replica, target: target, files: files}
}

// omits reports whether a path within the replica's directory is not copied as a whole file.
func omits(name string) bool { return isFileData(name) || wal.IsSpare(name) }

// isFileData reports whether a diskstore.Duplicate stands in for a path within the directory.
func isFileData(name string) bool {
	return path.Dir(name) == storeDir && slices.Contains(diskstore.ObjectNames, path.Base(name))
}

// Survey returns the bytes that have been copied, and an estimate of all.
func (c *Copy) Survey() (done, total int64, err error) {
	if err := c.takeOver(); err != nil {
		return 0, 0, err
	}
	done, total, err = c.files.Survey()

	allObjects := c.objectBytes
	if c.replica != nil && !c.passEnded {
		allObjects = max(allObjects, int64(c.replica.UsedBytes()))
	}
	return done + c.objectBytes, total + allObjects, err
}

// CopyAhead copies what it can while the replica is open. sealed is the result of
// wal.Log.SealedFiles. After an error, only Close may be called.
func (c *Copy) CopyAhead(sealed []string, pace staging.Pacer) error {
	if err := c.takeOver(); err != nil {
		return err
	}
	if !c.passEnded {
		if err := c.copyObjects(pace); err != nil {
			return err
		}
		c.passEnded = true
	}

	err := c.files.Copy(pace, func(name string) bool {
		// The audit log only appends, so the size reveals a file that was copied too early.
		return fastpart.IsSettled(name, sealed) || strings.HasPrefix(name, auditDir+"/")
	})
	if err != nil {
		return err
	}
	return c.objects.Sync()
}

func (c *Copy) copyObjects(pace staging.Pacer) (err error) {
	c.objects, err = diskstore.NewDuplicate(filepath.Join(c.source, storeDir), filepath.Join(c.files.Dir, storeDir))
	if err != nil {
		return err
	}
	c.objects.StartsOver = c.StartsOver
	if c.replica != nil {
		c.replica.RepeatOn(c.objects)
	}

	return c.objects.CopyAll(func(step func(limit int64) (int64, error)) error {
		return pace(func(limit int64) (int64, error) {
			copied, err := step(limit)
			c.objectBytes += copied
			return copied, err
		})
	})
}

// Commit copies the rest of the closed replica, and durably gives the copy the original's name on
// the target disk. That name must be free. After an error, the original may be reopened at once,
// but a copy that must not be used may still get that name until Close returns.
func (c *Copy) Commit() error {
	objects := c.objects
	timeout := defaultTimeout
	if c.ClientsWait {
		timeout = commitFactor * objects.StallTimeout()
	}
	progress := func() uint64 { return objects.Progress() + c.files.Progress() }
	return c.lastStep.Run(c.target.Path, timeout, progress, c.commit)
}

func (c *Copy) commit() error {
	syncErr := c.objects.Sync()
	closeErr := c.closeObjects()
	if err := errors.Join(syncErr, closeErr); err != nil {
		return err
	}
	if err := c.files.Complete(); err != nil {
		return err
	}

	// A disk that was unmounted meanwhile has looked empty.
	if _, err := os.Stat(filepath.Join(c.source, storeDir)); err != nil {
		return fmt.Errorf("the original has disappeared: %w", err)
	}
	if c.lastStep.Abandoned() {
		return errors.New("the last step has been given up") // the next attempt continues from here
	}
	if err := c.target.MoveInto(c.files.Dir, c.finalName()); err != nil {
		return err
	}
	c.named = true
	return vfs.OS().SyncDir(c.target.Path) // this may be the disk's first volume
}

func (c *Copy) finalName() string { return c.target.Join(datadir.Volumes, filepath.Base(c.source)) }

func (c *Copy) closeObjects() error {
	objects := c.objects
	c.objects = nil
	if objects == nil {
		return nil
	}
	return objects.Close()
}

// Close ends the attempt. Unless Commit has succeeded, it leaves the files for the next one.
func (c *Copy) Close() error {
	abandoned := c.lastStep.Wait()
	err := c.closeObjects()
	if abandoned && c.named {
		// The original has changed meanwhile.
		err = errors.Join(err, c.target.Discard(c.finalName()))
	}
	if c.lock != nil {
		err = errors.Join(err, c.lock.Close())
		c.lock = nil
	}
	return err
}
