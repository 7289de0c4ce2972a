package volumeserver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume/txn"
)

// A replica is marked as damaged when its disk returns bad data or no data. While it is marked,
// this node leads the volume only if no other node can, and a request that hit the damage is
// answered by the node that takes over. The unreadable data still exists on the other replicas. The
// mark is removed when the replica is rebuilt, or when a check has read the whole replica without
// error.

// damageFile is the mark. It is in the volume's directory and is deleted with it.
const damageFile = "damage.json"

// damageMark describes the damage to a replica.
type damageMark struct {
	Since time.Time `json:"since"`
	What  string    `json:"what"`
	// StoppedError is set if the replica stopped because a log entry needed the unreadable data.
	StoppedError bool `json:"stopped,omitempty"`
}

// damage tracks damage to this node's replica of a volume.
type damage struct {
	environment
	file string
	mark atomic.Pointer[damageMark]
	// found wakes damage.watch when damage is detected, and when the mark is removed.
	found chan struct{}

	// lastReported is the mark that watch last reported.
	lastReported *damageMark
}

func newDamage(env environment) *damage {
	return &damage{environment: env, file: filepath.Join(env.dir, damageFile), found: make(chan struct{}, 1)}
}

// marked reports whether the replica is known to be damaged.
func (d *damage) marked() bool { return d.mark.Load() != nil }

// load reads the mark.
func (d *damage) load() error {
	data, err := os.ReadFile(d.file)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if vfs.Exhausted(err) {
		// A lack of descriptors or memory says nothing about the mark, not even that it exists.
		return fmt.Errorf("read the damage mark: %w", err)
	}

	var mark damageMark
	if err == nil {
		err = json.Unmarshal(data, &mark)
	}
	if err != nil {
		// The existence of the mark is enough.
		mark = damageMark{Since: time.Now(), What: fmt.Sprintf("its mark cannot be read: %v", err)}
	}
	d.mark.Store(&mark)
	return nil
}

// save writes the mark, or deletes it if mark is nil.
func (d *damage) save(mark *damageMark) error {
	if mark == nil {
		if err := os.Remove(d.file); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("delete the damage mark: %w", err)
		}
		return nil
	}

	if err := vfs.WriteJSON(vfs.OS(), d.file, mark); err != nil {
		return fmt.Errorf("record that the copy is damaged: %w", err)
	}
	return nil
}

// Corrupt reports whether this replica is marked as damaged, which only a rebuild repairs.
func (s *Server) Corrupt() bool { return s.damage.marked() }

// IsCorrupt reports whether a replica stopped or failed to open because its metadata or log is
// damaged. Other causes, such as a bug or files of another member, are left to an administrator.
func IsCorrupt(err error) bool {
	if _, marked := errors.AsType[*stoppedError](err); marked {
		return true
	}
	if errors.Is(err, fastpart.ErrMissing) || errors.Is(err, fastpart.ErrMismatch) {
		return true
	}
	return errors.Is(err, wal.ErrCorrupt) || txn.IsDamage(err) || diskstore.IsCorrupt(err)
}

// ReadFailed reports whether a replica stopped or failed to open because its disk returned an I/O
// error. Unlike bad data, that is no proof of damage: a loose cable has the same effect.
func ReadFailed(err error) bool {
	if stopped, marked := errors.AsType[*stoppedError](err); marked {
		return stopped.readFailed
	}
	if payload, inLog := errors.AsType[*wal.PayloadError](err); inLog {
		return payload.Unreadable
	}
	return errors.Is(err, syscall.EIO)
}

// errStopped returns the error that prevents opening a replica that was stopped by damage.
func (m *damageMark) errStopped() error { return &stoppedError{mark: m} }

// stoppedError says that a replica is damaged, and since when.
type stoppedError struct {
	mark *damageMark
	// readFailed is set if the kernel refused the last reading of the metadata. That error is not
	// wrapped, because it would then count as a failure of the whole disk.
	readFailed bool
}

func (e *stoppedError) Error() string {
	return fmt.Sprintf("its copy is damaged, since %s: %s", e.mark.Since.Local().Format(time.DateTime), e.mark.What)
}

// open reads the mark of the replica in dir. A stopped replica is not reopened while its metadata
// is unreadable, because it would stop again at the same entry. previousErr is the error of the
// previous attempt to open the replica, or nil.
func (d *damage) open(dir string, previousErr error) error {
	if err := d.load(); err != nil {
		return err
	}
	mark := d.mark.Load()
	if mark == nil || !mark.StoppedError {
		return nil
	}

	// If the previous attempt failed for the same mark, the metadata has already been read in vain.
	if stopped, ok := errors.AsType[*stoppedError](previousErr); ok && stopped.mark.Since.Equal(mark.Since) {
		return stopped
	}

	d.log.Info("this copy was stopped by damage; reading its metadata", "since", mark.Since)
	err := d.readMetadata(dir)
	if vfs.Exhausted(err) {
		return fmt.Errorf("read the metadata of a stopped copy: %w", err)
	}
	if err != nil {
		d.log.Error("the metadata of this copy is damaged", "err", err)

		// Any refusal of the kernel may pass, such as that of a disk that has become read-only.
		_, fromKernel := errors.AsType[syscall.Errno](err)
		return &stoppedError{mark: mark, readFailed: fromKernel && !errors.Is(err, os.ErrNotExist)}
	}

	// The replica may run again. It stays marked until a check has read its file data too.
	resumed := *mark
	resumed.StoppedError = false
	d.mark.Store(&resumed)
	return d.save(&resumed)
}

// maxMetadataRead bounds readMetadata, for which the node's start and its other volumes wait. A
// replica whose damage is not found in that time stays marked, and stops again if it needs the
// data.
const maxMetadataRead = 10 * time.Second

// readMetadata reads the metadata of the replica in dir, to find out whether it is readable.
func (d *damage) readMetadata(dir string) error {
	metadata, err := openStore(dir, diskstore.Options{})
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(d.ctx, maxMetadataRead)
	defer cancel()
	untilStopped := func(_, _ []byte) bool { return ctx.Err() == nil }
	lowestKey := []byte{0}
	aboveAllKeys := []byte{0xff}
	scanErr := metadata.Scan(lowestKey, aboveAllKeys, untilStopped)
	closeErr := metadata.Close()
	return errors.Join(scanErr, closeErr)
}

// record marks the replica, because it could not be read (volume.Config.OnDamage). An earlier mark
// is kept, unless the new damage stops the replica. stops means that a log entry needs the
// unreadable data, so that the replica cannot continue.
func (d *damage) record(err error, stops bool) {
	mark := &damageMark{Since: time.Now().UTC(), What: err.Error(), StoppedError: stops}
	first := d.mark.CompareAndSwap(nil, mark)
	if !first && stops {
		d.mark.Store(mark)
	}

	// Normally watch logs and saves the mark. It ends with the server, so a replica that stops must
	// do that here.
	if !stops {
		wait.Notify(d.found)
		return
	}

	d.log.Error("this copy is damaged and is stopping: its disk returned bad data or no data. "+
		"The other copies continue. Check the disk; "+rebuildAdvice, "err", err)
	if err := d.save(mark); err != nil {
		d.log.Error("failed to save the damage mark; it will be lost on restart", "err", err)
	}
}

// rebuildAdvice defers to the status, because the remedy depends on the other replicas.
const rebuildAdvice = "`holdfast status` shows whether the copy will be rebuilt automatically"

// watch reports damage until the server stops. It calls changed when the mark has changed, and
// found whenever damage is detected.
func (d *damage) watch(changed, found func()) {
	for {
		select {
		case <-d.ctx.Done():
			return
		case <-d.found:
		}
		d.report(changed)
		found()
	}
}

// report acts on a change of the mark since its last call: it calls changed and saves the mark. If
// the replica has become damaged or is no longer damaged, it also logs that and records an event.
func (d *damage) report(changed func()) {
	mark := d.mark.Load()
	if mark == d.lastReported {
		return
	}

	wasDamaged := d.lastReported != nil
	d.lastReported = mark
	changed()

	switch {
	case mark != nil && !wasDamaged:
		d.log.Error("this copy is damaged: its disk returned bad data or no data. "+
			"Another node leads the volume if possible. Check the disk; "+rebuildAdvice, "err", mark.What)
		d.recordEvent(event.Warning, fmt.Sprintf("the copy on node %s is damaged: %s: check the disk; %s",
			d.node.Name, mark.What, rebuildAdvice))
	case mark == nil:
		d.log.Info("this copy is fully readable and no longer marked as damaged")
		d.recordEvent(event.Info,
			fmt.Sprintf("the copy on node %s is fully readable and no longer marked as damaged", d.node.Name))
	}

	if err := d.save(mark); err != nil {
		d.log.Error("failed to save the damage state of this copy; it will be lost on restart", "err", err)
	}
}

// clear removes the mark after a check has read the whole replica without error. began is when that
// check started. A newer mark stays, because the check may have missed its damage.
func (d *damage) clear(began time.Time) {
	mark := d.mark.Load()
	if mark == nil || !mark.Since.Before(began) {
		return
	}

	if d.mark.CompareAndSwap(mark, nil) {
		wait.Notify(d.found) // watch reports the change, and deletes the file
	}
}
