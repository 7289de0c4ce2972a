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
func count(_ context.Context, args CountArgs, emit func(any)) (any, error) {
	file, err := os.OpenFile(args.File, os.O_CREATE|os.O_RDWR, 0o666)
	if err != nil {
		return nil, err
	}

	for range args.Times {
		if err := lockAll(file, unix.F_WRLCK); err != nil {
			return nil, errors.Join(err, file.Close())
		}
		if err := incrementCounter(file); err != nil {
			return nil, errors.Join(err, file.Close())
		}
		if err := lockAll(file, unix.F_UNLCK); err != nil {
			return nil, errors.Join(err, file.Close())
		}
		emit(struct{}{})
	}
	return nil, file.Close()
}

// CountOutcome is the number in a file.
type CountOutcome struct{ Number uint64 }

// number reads the counter written by count.
func number(_ context.Context, args CountArgs, _ func(any)) (CountOutcome, error) {
	counter, err := os.ReadFile(args.File)
	if err != nil {
		return CountOutcome{}, err
	}
	if len(counter) != 8 {
		return CountOutcome{}, fmt.Errorf("%s has %d bytes", args.File, len(counter))
	}
	return CountOutcome{Number: binary.BigEndian.Uint64(counter)}, nil
}

// lockAll locks or unlocks the whole file, and waits if necessary.
func lockAll(file *os.File, kind int16) error {
	for {
		err := unix.FcntlFlock(file.Fd(), unix.F_SETLKW, &unix.Flock_t{Type: kind})
		if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// incrementCounter adds one to the number at the start of the file. An empty file counts as zero.
func incrementCounter(file *os.File) error {
	var counter [8]byte
	if _, err := file.ReadAt(counter[:], 0); err != nil && !errors.Is(err, io.EOF) {
		return err
	}

	binary.BigEndian.PutUint64(counter[:], binary.BigEndian.Uint64(counter[:])+1)
	_, err := file.WriteAt(counter[:], 0)
	return err
}
