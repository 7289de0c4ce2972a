package adopt

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// Journal is the record of a switch, which the service can neither read nor forge. Unlike a Site,
// it does not keep files from being adopted while it is open.
type Journal struct {
	site *Site // not locked
	lock *os.File
}

const (
	switchDir  = "switch"
	switchFile = "switch.json"
	spareFile  = "switch.spare"
	// recordBytes is the size to which records are padded.
	recordBytes = 1 << 20
)

// HasJournal reports whether a data directory has the record of a switch.
func HasJournal(data string) bool {
	_, err := os.Lstat(filepath.Join(data, datadir.Adopted, switchDir, switchFile))
	return err == nil
}

// PeekJournal reads the record of a switch, if there is one. It takes no lock, which could make a
// running switch fail while its clients are waiting.
func PeekJournal(data string, record any) (err error) {
	_, err = os.Lstat(filepath.Join(data, datadir.Adopted, switchDir, switchFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}

	data, err = Resolve(data)
	if err != nil {
		return err
	}
	work, err := openDir(filepath.Join(data, datadir.Adopted))
	if err != nil {
		return err
	}
	defer work.close(&err)

	stat, err := work.stat()
	if err != nil {
		return err
	}
	if !isPrivate(stat.uid, uint32(stat.mode)) {
		return fmt.Errorf("%s has an unexpected owner or mode, so its contents may be forged", work.name)
	}

	site := &Site{work: work}
	_, err = site.read(switchDir, switchFile, record)
	return err
}

// ErrJournalLocked means that another process has the journal open.
var ErrJournalLocked = errors.New("another `holdfast switch` is running on this machine: wait for it to finish")

// OpenJournal opens the journal of a data directory, and locks out other processes until Close.
func OpenJournal(data string) (*Journal, error) {
	data, err := Resolve(data)
	if err != nil {
		return nil, err
	}
	site, err := Enter(data)
	if err != nil {
		return nil, err
	}

	// The journal's own lock replaces that of the site, which an adoption needs.
	journal := &Journal{site: site}
	lockErr := journal.acquireLock()
	unlockErr := unix.Flock(site.work.fd(), unix.LOCK_UN)
	if err := errors.Join(lockErr, unlockErr); err != nil {
		site.explain(&err)
		journal.Close()
		return nil, err
	}
	return journal, nil
}

// acquireLock creates the journal's lock file, and locks it without waiting.
func (j *Journal) acquireLock() (err error) {
	if err := os.MkdirAll(j.site.work.path(switchDir), 0o700); err != nil {
		return err
	}
	j.lock, err = os.Create(j.site.work.path(switchDir, "lock"))
	if err != nil {
		return err
	}

	if err := unix.Flock(int(j.lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return ErrJournalLocked
	}
	return nil
}

// Read reads the record, if there is one.
func (j *Journal) Read(record any) error {
	_, err := j.site.read(switchDir, switchFile, record)
	return err
}

// Write replaces the record durably. Only the first call needs free space, so that a disk that
// fills up cannot keep the clients waiting.
func (j *Journal) Write(record any) (err error) {
	defer j.site.explain(&err)
	if err := j.write(record); err != nil {
		return fmt.Errorf("record the progress of the switch: %w", err)
	}
	return nil
}

// write overwrites a spare file, and exchanges it with the current one.
func (j *Journal) write(record any) error {
	text, err := json.Marshal(record)
	if err != nil {
		return err
	}

	// With the padding, a later and longer record fits in the blocks that the file already has.
	padding := max(recordBytes-len(text), 0)
	text = append(text, bytes.Repeat([]byte{' '}, padding)...)

	current := j.site.work.path(switchDir, switchFile)
	spare := j.site.work.path(switchDir, spareFile)
	if err := overwrite(spare, text); err != nil {
		return err
	}

	if err := unix.Renameat2(unix.AT_FDCWD, spare, unix.AT_FDCWD, current, unix.RENAME_EXCHANGE); err != nil {
		// There is no record yet, or the file system cannot exchange files.
		writeErr := vfs.WriteFile(vfs.OS(), current, text)
		return errors.Join(writeErr, j.site.work.file.Sync())
	}
	return vfs.OS().SyncDir(j.site.work.path(switchDir))
}

// overwrite durably replaces the contents of a file, in the blocks that it already has.
func overwrite(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}

	_, writeErr := f.Write(data)
	truncateErr := f.Truncate(int64(len(data)))
	syncErr := f.Sync()
	return errors.Join(writeErr, truncateErr, syncErr, f.Close())
}

// Close releases the lock.
func (j *Journal) Close() {
	j.lock.Close()
	j.site.Close()
}
