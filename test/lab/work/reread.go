package work

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"
)

func init() { registry["reread"] = with(reread) }

// RereadArgs describes a load of processes that open and read a few files again and again, or of
// one that replaces those files. It runs until it is stopped.
type RereadArgs struct {
	Dir string
	// Replace selects the writer. It emits an event when it has written each file once.
	Replace bool
}

// RereadResult is the outcome of a reread task.
type RereadResult struct {
	Files   int
	Longest time.Duration // of one file, without the pauses
	Errors  []string
}

const (
	rereadFiles   = 3
	rereadBytes   = 8192
	rereadReaders = 6
)

func reread(ctx context.Context, args RereadArgs, emit func(any)) (RereadResult, error) {
	var mu sync.Mutex // guards result
	var result RereadResult
	run := func(nextPause func() time.Duration, step func(path string, pause time.Duration) error) {
		for i := 0; ctx.Err() == nil; i++ {
			began := time.Now()
			pause := nextPause()
			err := step(filepath.Join(args.Dir, strconv.Itoa(i%rereadFiles)), pause)

			mu.Lock()
			result.Files++
			result.Longest = max(result.Longest, time.Since(began)-pause)
			if err != nil && len(result.Errors) < 10 {
				result.Errors = append(result.Errors, err.Error())
			}
			mu.Unlock()

			if args.Replace && i == rereadFiles-1 {
				emit(nil) // all files exist now, so readers can start
			}
		}
	}

	if args.Replace {
		run(func() time.Duration { return 10 * time.Millisecond }, replaceFile)
		return result, nil
	}

	var wg sync.WaitGroup
	for reader := range rereadReaders {
		wg.Go(func() {
			// The pairs of readers pause for up to 1, 8 and 64 ms.
			maxPause := time.Millisecond << (3 * (reader / 2))
			random := rand.New(rand.NewPCG(1, uint64(reader)))
			nextPause := func() time.Duration { return time.Duration(random.Int64N(int64(maxPause))) }
			run(nextPause, readSlowly)
		})
	}
	wg.Wait()
	return result, nil
}

// replaceFile renames a new file over the one at path, and then pauses.
func replaceFile(path string, pause time.Duration) error {
	defer time.Sleep(pause)
	if err := os.WriteFile(path+".new", pattern(0, rereadBytes), 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// readSlowly opens a file, and reads it from the server after a pause.
func readSlowly(path string, pause time.Duration) error {
	file, err := os.OpenFile(path, os.O_RDONLY|syscall.O_DIRECT, 0)
	if errors.Is(err, syscall.ESTALE) {
		return nil // the file was replaced twice during the call; no server can prevent that
	}
	if err != nil {
		return err
	}

	time.Sleep(pause)
	data := make([]byte, rereadBytes)
	_, err = io.ReadFull(file, data)
	if err == nil && !bytes.Equal(data, pattern(0, rereadBytes)) {
		err = fmt.Errorf("%s has the wrong content", path)
	}
	return errors.Join(err, file.Close())
}
