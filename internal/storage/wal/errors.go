package wal

import (
	"errors"
	"fmt"
	"syscall"

	"go.etcd.io/raft/v3"
)

var (
	// ErrCompacted is Raft's error for an index before FirstIndex.
	ErrCompacted = raft.ErrCompacted
	// ErrUnavailable is Raft's error for an index after LastIndex.
	ErrUnavailable = raft.ErrUnavailable
	// ErrCorrupt matches every CorruptError and PayloadError in errors.Is.
	ErrCorrupt = errors.New("wal: log is damaged")
	// ErrTooLarge is returned for an entry that does not fit a segment.
	ErrTooLarge = errors.New("wal: entry is larger than a segment")
	// ErrClosed is returned after Close.
	ErrClosed = errors.New("wal: log is closed")
	// ErrFailed matches, in errors.Is, every error returned after a write or sync has failed. The
	// Log is unusable from then on. Running out of space does not count as such a failure.
	ErrFailed = errors.New("wal: log has failed")
)

// CorruptError reports that the durable part of a log differs from the data that was written. The
// replica cannot know what it has promised, so it must no longer participate in its group.
type CorruptError struct {
	File   string // path of the segment
	Offset int64  // offset in the segment
	Reason string
}

// corruptf returns a CorruptError with a formatted reason.
func corruptf(file string, offset int64, format string, args ...any) error {
	return &CorruptError{File: file, Offset: offset, Reason: fmt.Sprintf(format, args...)}
}

// Error describes the damage and the remedy.
func (e *CorruptError) Error() string {
	return fmt.Sprintf("wal: %s is damaged at offset %d: %s; this replica's data can no longer be trusted, "+
		"and must be rebuilt from its peers",
		e.File, e.Offset, e.Reason)
}

// Is reports whether target is ErrCorrupt.
func (e *CorruptError) Is(target error) bool { return target == ErrCorrupt }

// PayloadError reports that the bulk of an entry is damaged, cut short or missing. The other
// entries and the hard state are not affected.
type PayloadError struct {
	Index uint64
	// Unreadable means that the disk reported an error, so the bulk may be intact.
	Unreadable bool
}

// Error names the entry.
func (e *PayloadError) Error() string {
	return fmt.Sprintf("wal: the payload of entry %d is damaged or missing", e.Index)
}

// Is reports whether target is ErrCorrupt.
func (e *PayloadError) Is(target error) bool { return target == ErrCorrupt }

// VersionError reports that another release of Holdfast wrote the log in a format that this release
// cannot read.
type VersionError struct {
	Version uint32
}

// Error reports the log's format version.
func (e *VersionError) Error() string {
	return fmt.Sprintf(
		"wal: the log has format version %d, but this release reads version %d: it was written by another release",
		e.Version, version)
}

// isFull reports whether err means that disk space or quota is exhausted.
func isFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// failure wraps the error that made a Log unusable.
type failure struct{ cause error }

func (f *failure) Error() string        { return "wal: log has failed: " + f.cause.Error() }
func (f *failure) Unwrap() error        { return f.cause }
func (f *failure) Is(target error) bool { return target == ErrFailed }
