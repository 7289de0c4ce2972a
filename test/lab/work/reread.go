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

func reread(ctx context.Context, a RereadArgs, emit func(any)) (r RereadResult, _ error) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	run := func(pause func() time.Duration, step func(path string, pause time.Duration) error) {
		for i := 0; ctx.Err() == nil; i++ {
			began, pause := time.Now(), pause()
			err := step(filepath.Join(a.Dir, strconv.Itoa(i%rereadFiles)), pause)
			mu.Lock()
			r.Files, r.Longest = r.Files+1, max(r.Longest, time.Since(began)-pause)
			if err != nil && len(r.Errors) < 10 {
				r.Errors = append(r.Errors, err.Error())
			}
			mu.Unlock()
			if a.Replace && i == rereadFiles-1 {
				emit(nil)
			}
		}
	}
	if a.Replace {
		run(func() time.Duration { return 10 * time.Millisecond }, replaceFile)
		return r, nil
	}
	for reader := range rereadReaders {
		wg.Go(func() {
			random := rand.New(rand.NewPCG(1, uint64(reader)))
			run(func() time.Duration { return time.Duration(random.Int64N(1e6 << (3 * (reader / 2)))) }, readSlowly)
		})
	}
	wg.Wait()
	return r, nil
}

func replaceFile(path string, pause time.Duration) error {
	defer time.Sleep(pause)
	if err := os.WriteFile(path+".new", pattern(0, rereadBytes), 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// readSlowly opens a file, and reads it from the server after a pause.
func readSlowly(path string, pause time.Duration) error {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_DIRECT, 0)
	if errors.Is(err, syscall.ESTALE) {
		return nil // the file was replaced twice during the call; no server can prevent that
	} else if err != nil {
		return err
	}
	time.Sleep(pause)
	b := make([]byte, rereadBytes)
	if _, err = io.ReadFull(f, b); err == nil && !bytes.Equal(b, pattern(0, rereadBytes)) {
		err = fmt.Errorf("%s has the wrong content", path)
	}
	return errors.Join(err, f.Close())
}
