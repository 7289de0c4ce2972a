package work

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

func init() { registry["lock"] = with(lockStep) }

// LockStep is one step of a locking scenario between guests. Files stay open between steps.
type LockStep struct {
	// File is the path; the file is opened on first use.
	File string
	// Handle distinguishes multiple opens of the same path.
	Handle string
	// ReadOnly opens an existing file for reading only.
	ReadOnly bool
	// Do is "fcntl", "test" (F_GETLK), "flock", "read", "write", "fsync" or "close".
	Do string
	// Kind is 'r', 'w' or 'u': shared, exclusive, unlock.
	Kind string
	// Start and Length give the range for fcntl.
	Start, Length int64
	// Wait blocks until the lock is granted.
	Wait bool
}

// LockOutcome is the result of a step: the errno's name, if any, and for "test" the kind of the
// conflicting lock.
type LockOutcome struct {
	Errno string
	Found string
}

// lockFiles are the files that lock steps have open.
var lockFiles struct {
	sync.Mutex
	open map[string]*os.File
}

// lockFile returns the step's file, and opens it on first use. For "close", it closes the file.
func lockFile(step LockStep) (*os.File, error) {
	lockFiles.Lock()
	defer lockFiles.Unlock()

	key := step.Handle + "\x00" + step.File
	if step.Do == "close" {
		file := lockFiles.open[key]
		delete(lockFiles.open, key)
		return file, file.Close()
	}
	if file := lockFiles.open[key]; file != nil {
		return file, nil
	}

	flags := os.O_CREATE | os.O_RDWR
	if step.ReadOnly {
		flags = os.O_RDONLY
	}
	file, err := os.OpenFile(step.File, flags, 0o666)
	if err != nil {
		return nil, err
	}
	if lockFiles.open == nil {
		lockFiles.open = make(map[string]*os.File)
	}
	lockFiles.open[key] = file
	return file, nil
}

func lockStep(_ context.Context, step LockStep, _ func(any)) (LockOutcome, error) {
	file, err := lockFile(step)
	if err != nil {
		return LockOutcome{}, err
	}

	switch step.Do {
	case "close":
		return LockOutcome{}, nil // lockFile has closed it
	case "read":
		_, err := file.ReadAt(make([]byte, 1), step.Start)
		return outcome(err)
	case "write":
		_, err := file.WriteAt([]byte("written under a lock"), step.Start)
		return outcome(err)
	case "fsync":
		return outcome(file.Sync())
	case "flock":
		return outcome(flock(file, step))
	case "fcntl", "test":
		return fcntl(file, step)
	}
	return LockOutcome{}, fmt.Errorf("no lock step %q", step.Do)
}

func flock(file *os.File, step LockStep) error {
	kinds := map[string]int{"r": unix.LOCK_SH, "w": unix.LOCK_EX, "u": unix.LOCK_UN}
	how := kinds[step.Kind]
	if !step.Wait {
		how |= unix.LOCK_NB
	}
	return unix.Flock(int(file.Fd()), how)
}

func fcntl(file *os.File, step LockStep) (LockOutcome, error) {
	kinds := map[string]int16{"r": unix.F_RDLCK, "w": unix.F_WRLCK, "u": unix.F_UNLCK}
	arg := unix.Flock_t{Type: kinds[step.Kind], Start: step.Start, Len: step.Length}
	cmd := unix.F_SETLK
	switch {
	case step.Do == "test":
		cmd = unix.F_GETLK
	case step.Wait:
		cmd = unix.F_SETLKW
	}

	result, err := outcome(unix.FcntlFlock(file.Fd(), cmd, &arg))
	if step.Do == "test" {
		// F_GETLK has replaced the type with that of the conflicting lock, or with F_UNLCK.
		for name, kind := range kinds {
			if kind == arg.Type {
				result.Found = name
			}
		}
	}
	return result, err
}

// outcome separates an errno, which a step may expect, from other failures.
func outcome(err error) (LockOutcome, error) {
	name, err := errnoName(err)
	return LockOutcome{Errno: name}, err
}

// errnoName returns the name of err if it is an errno, and returns any other error unchanged.
func errnoName(err error) (string, error) {
	var errno unix.Errno
	if errors.As(err, &errno) {
		return unix.ErrnoName(errno), nil
	}
	return "", err
}
