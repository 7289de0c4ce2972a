package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime/debug"
	"strings"
	"sync"
	"syscall"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/replica"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
)

// A replica stops automatically when it fails, either through an error in apply or through a panic
// in apply, in a request or in a task of its server. Its owner closes it, reports the cause, and
// reopens it after a pause. The process and the other volumes continue, unless the owner takes the
// cause for a failure of the whole disk (see DiskFailed and SyncFailed).

// reopenAfter is the pause before a stopped replica is reopened. If the cause is in the log, the
// replica stops again after replaying the entries since its last checkpoint.
const reopenAfter = 30 * time.Second

// StoppedError is the error of a replica that has failed and is not open.
type StoppedError struct {
	cause  error
	at     time.Time
	closed chan struct{}
}

// Stop closes a replica that has failed. It uses run to do so in a separate goroutine, because a
// panic may have left a lock held and Close could block.
func Stop(member io.Closer, cause error, log *slog.Logger, run func(func())) *StoppedError {
	log.Error("this node's copy of a volume has stopped; other volumes continue", "err", cause, "retry", reopenAfter)

	stopped := &StoppedError{cause: cause, at: time.Now(), closed: make(chan struct{})}
	run(func() {
		defer close(stopped.closed)
		_ = member.Close() // Close would only return cause again
	})
	return stopped
}

// Error leaves out the stack of a panic, which is in the log.
func (s *StoppedError) Error() string {
	cause, _, _ := strings.Cut(s.cause.Error(), "\n")
	return "it stopped: " + cause
}

// Unwrap returns the cause.
func (s *StoppedError) Unwrap() error { return s.cause }

// Closed returns a channel that is closed once the replica's files are closed.
func (s *StoppedError) Closed() <-chan struct{} { return s.closed }

// TooSoonToReopen reports whether err comes from a stopped replica that must not be reopened yet.
// That is the case until its files are closed and reopenAfter has passed since it stopped.
func TooSoonToReopen(err error) bool {
	stopped, ok := errors.AsType[*StoppedError](err)
	if !ok {
		return false
	}

	select {
	case <-stopped.closed:
		return time.Since(stopped.at) < reopenAfter
	default:
		return true
	}
}

// Failure returns the error with which the member failed, or nil if it is running or was asked to
// stop.
func (m Member) Failure() error {
	if err := m.Err(); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

// DiskFailed reports whether a replica failed because of its host's storage. A node with different
// storage, or with another path to the same storage, would then not fail.
func DiskFailed(err error) bool {
	_, fromKernel := errors.AsType[syscall.Errno](err)
	storageFault := fromKernel && !vfs.Exhausted(err)
	return storageFault || errors.Is(err, store.ErrUnreadable)
}

// SyncFailed reports whether the disk has refused a write to the log or a checkpoint. The state of
// the page cache is unknown then, for all volumes on that disk.
func SyncFailed(err error) bool {
	if !errors.Is(err, replica.ErrNotDurable) || errors.Is(err, store.ErrUnreadable) {
		return false
	}

	broken := errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EROFS)
	full := errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
	return broken || full
}

// checkDisk stops the replica and returns an error if its disk no longer takes writes.
// A failed read does not show whether the data is lost or the whole disk is, such as with a broken
// path to shared storage. In that case clients must wait, and not get an I/O error.
func (q *requests) checkDisk() error {
	err := vfs.Touch(q.dir, q.platform.Now())
	if logDir := q.space.files.logDir; err == nil && logDir != q.dir {
		err = vfs.Touch(logDir, q.platform.Now())
	}
	if !DiskFailed(err) || capacity.IsFull(err) {
		return nil
	}

	err = fmt.Errorf("check the disk after a failed read: %w", err)
	q.replica.Fail(err)
	return err
}

// failureHandler returns the function to call when the server's replica fails. That function
// notifies the owner and also releases the clients itself, because the owner may be busy.
func (s *Server) failureHandler(cfg *Config) func(error) {
	return func(err error) {
		if cfg.OnFailure != nil {
			cfg.OnFailure(err)
		}
		cfg.Fail(err)
		s.host.Run(func(context.Context) { s.Leave() })
	}
}

// panicked returns the error for a recovered panic, with the stack.
func panicked(p any) error { return fmt.Errorf("panic (a bug in Holdfast): %v\n%s", p, debug.Stack()) }

// panicked turns a recovered panic into the failure of the replica.
func (m *Member) panicked(p any) { m.Fail(panicked(p)) }

// catch, when deferred, turns a panic into the failure of the replica.
func (m *Member) catch() {
	if p := recover(); p != nil {
		m.panicked(p)
	}
}

// catchOpening, when deferred, turns a panic into an error.
func catchOpening(err *error, log *slog.Logger) {
	if p := recover(); p != nil {
		cause := panicked(p)
		log.Error("failed to open a volume", "err", cause)

		// With a StoppedError, the owner pauses before the next attempt. Open closes the files
		// itself, so there is nothing to wait for.
		stopped := &StoppedError{cause: cause, at: time.Now(), closed: make(chan struct{})}
		close(stopped.closed)
		*err = stopped
	}
}

// tasks runs a server's goroutines so that a panic stops only its replica.
type tasks struct {
	sync.WaitGroup
	ctx context.Context // has the panic handler
}

// Go runs f in a new goroutine.
func (t *tasks) Go(f func()) { wait.Go(t.ctx, &t.WaitGroup, f) }
