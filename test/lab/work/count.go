package work

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

func init() {
	registry["count"] = with(count)
	registry["number"] = with(number)
}

// CountArgs specifies how many times to increment the counter in a file, each time under a lock.
type CountArgs struct {
	File  string
	Times int
}

// count increments a counter that is shared with other guests, and emits an event for each
// increment.
func count(_ context.Context, a CountArgs, emit func(any)) (any, error) {
	f, err := os.OpenFile(a.File, os.O_CREATE|os.O_RDWR, 0o666)
	if err != nil {
		return nil, err
	}
	for range a.Times {
		if err := lockAll(f, unix.F_WRLCK); err != nil {
			return nil, errors.Join(err, f.Close())
		}
		if err := raise(f); err != nil {
			return nil, errors.Join(err, f.Close())
		}
		if err := lockAll(f, unix.F_UNLCK); err != nil {
			return nil, errors.Join(err, f.Close())
		}
		emit(struct{}{})
	}
	return nil, f.Close()
}

// CountOutcome is the number in a file.
type CountOutcome struct{ Number uint64 }

// number reads the counter written by count.
func number(_ context.Context, a CountArgs, _ func(any)) (CountOutcome, error) {
	b, err := os.ReadFile(a.File)
	if err != nil {
		return CountOutcome{}, err
	}
	if len(b) != 8 {
		return CountOutcome{}, fmt.Errorf("%s has %d bytes", a.File, len(b))
	}
	return CountOutcome{binary.BigEndian.Uint64(b)}, nil
}

func lockAll(f *os.File, kind int16) error {
	for {
		err := unix.FcntlFlock(f.Fd(), unix.F_SETLKW, &unix.Flock_t{Type: kind})
		if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

func raise(f *os.File) error {
	var b [8]byte
	if _, err := f.ReadAt(b[:], 0); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	binary.BigEndian.PutUint64(b[:], binary.BigEndian.Uint64(b[:])+1)
	_, err := f.WriteAt(b[:], 0)
	return err
}
