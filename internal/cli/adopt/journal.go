package adopt

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/datadir"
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
)

// HasJournal reports whether a data directory has the record of a switch.
func HasJournal(data string) bool {
	_, err := os.Lstat(filepath.Join(data, datadir.Adopted, switchDir, switchFile))
	return err == nil
}

// OpenJournal opens the journal of a data directory, and locks out other processes until Close.
func OpenJournal(data string) (j *Journal, err error) {
	if data, err = Resolve(data); err != nil {
		return nil, err
	}
	j = &Journal{}
	if j.site, err = Enter(data); err != nil {
		return nil, err
	}
	if err = os.MkdirAll(j.site.work.path(switchDir), 0o700); err == nil {
		j.lock, err = os.Create(j.site.work.path(switchDir, "lock"))
	}
	if err == nil && unix.Flock(int(j.lock.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		err = errors.New("another `holdfast switch` is running on this machine: wait for it to finish")
	}
	if err = errors.Join(err, unix.Flock(j.site.work.fd(), unix.LOCK_UN)); err != nil {
		j.site.explain(&err)
		j.Close()
		return nil, err
	}
	return j, nil
}

// Read reads the record, if there is one.
func (j *Journal) Read(record any) error {
	_, err := j.site.read(switchDir, switchFile, record)
	return err
}

// Write replaces the record durably.
func (j *Journal) Write(record any) (err error) {
	defer j.site.explain(&err)
	if err := j.site.write(switchDir, switchFile, record); err != nil {
		return fmt.Errorf("record the progress of the switch: %w", err)
	}
	return nil
}

// Close releases the lock.
func (j *Journal) Close() {
	j.lock.Close()
	j.site.Close()
}
