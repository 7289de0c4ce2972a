package work

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// probe writes 4 KiB with O_SYNC every 10 ms and watches the time between acknowledgments.
func (l *load) probe(ctx context.Context) error {
	file, err := os.OpenFile(l.own("probe"), os.O_CREATE|os.O_WRONLY|os.O_SYNC, 0o644)
	if err != nil {
		return err
	}
	defer file.Close()

	const fileBlocks = 64 // the probe wraps around, so that its file stays small
	data := pattern(1 /* seed */, probeSize)
	tick := time.NewTicker(probeEvery)
	defer tick.Stop()

	var beat Beat
	var lastAck time.Time
	lastBeat := time.Now()
	for n := 0; ctx.Err() == nil; n++ {
		err := l.retryWhileFull(ctx, func() error {
			_, err := file.WriteAt(data, int64(n%fileBlocks)*probeSize)
			return err
		})
		if err != nil {
			return err
		}

		now := time.Now()
		if !lastAck.IsZero() {
			beat.LongestGap = max(beat.LongestGap, now.Sub(lastAck))
		}
		lastAck = now
		beat.OK++

		if now.Sub(lastBeat) >= beatEvery {
			l.emit(beat)
			l.count(func(r *LoadResult) {
				r.Probes += beat.OK
				r.LongestGap = max(r.LongestGap, beat.LongestGap)
			})
			beat = Beat{}
			lastBeat = now
		}

		select {
		case <-ctx.Done():
		case <-tick.C:
		}
	}
	return nil
}

// record returns a writer's record number seq. Its header identifies it and determines the rest of
// its content.
func record(name string, writer, seq, size int) []byte {
	seed := uint64(seq)*31 + uint64(writer)
	for _, c := range []byte(name) {
		seed = seed*131 + uint64(c)
	}

	data := pattern(seed, size)
	binary.BigEndian.PutUint64(data, uint64(seq))
	binary.BigEndian.PutUint64(data[8:], seed)
	return data
}

// writer writes records sequentially, each followed by fsync, and reads each back, bypassing the
// cache.
func (l *load) writer(ctx context.Context, i int) error {
	name := l.own(fmt.Sprintf("writer%d", i))
	file, err := os.OpenFile(name, os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return err
	}
	defer file.Close()

	direct, err := unix.Open(name, unix.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return fmt.Errorf("open with O_DIRECT: %w", err)
	}
	defer unix.Close(direct)

	// Mapped memory is aligned, for O_DIRECT.
	readBack, err := unix.Mmap(-1, 0, recordSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Munmap(readBack) }()

	for ctx.Err() == nil {
		// The position is kept in the result, so that it survives a restart of the activity.
		l.mu.Lock()
		seq := l.result.Written[i]
		l.mu.Unlock()

		off := int64(seq%writerRecords) * recordSize
		want := record(l.args.Name, i, seq, recordSize)
		err := l.retryWhileFull(ctx, func() error {
			_, err := file.WriteAt(want, off)
			return orSync(file, err)
		})
		if err != nil {
			return fmt.Errorf("write record %d: %w", seq, err)
		}
		l.count(func(r *LoadResult) { r.Written[i]++ })

		if n, err := unix.Pread(direct, readBack, off); err != nil || n != recordSize {
			return fmt.Errorf("read record %d back: %d bytes, %v", seq, n, err)
		}
		if err := compare(fmt.Sprintf("record %d read back", seq), readBack, want); err != nil {
			return err
		}
		pause(ctx, 20*time.Millisecond)
	}
	return nil
}

// orSync returns the write error err or, if it is nil, the result of fsync.
func orSync(file *os.File, err error) error {
	if err != nil {
		return err
	}
	return file.Sync()
}

// appender appends records with O_APPEND and fsync.
func (l *load) appender(ctx context.Context) error {
	file, err := os.OpenFile(l.own("append"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer file.Close()

	for ctx.Err() == nil {
		l.mu.Lock()
		seq := l.result.Appended
		l.mu.Unlock()

		refused := false
		err := l.retryWhileFull(ctx, func() error {
			if refused {
				// The client may count the unwritten data as part of the file.
				if err := file.Truncate(int64(seq) * appendSize); err != nil {
					return err
				}
			}

			// The appender's records have the number that follows those of the writers.
			_, err := file.Write(record(l.args.Name, writers, seq, appendSize))
			err = orSync(file, err)
			refused = err != nil
			return err
		})
		if err != nil {
			return fmt.Errorf("append record %d: %w", seq, err)
		}

		l.count(func(r *LoadResult) { r.Appended++ })
		pause(ctx, 20*time.Millisecond)
	}
	return nil
}

// setLock sets or removes a write lock on the first 100 bytes, without waiting.
func setLock(file *os.File, kind int16) error {
	return unix.FcntlFlock(file.Fd(), unix.F_SETLK, &unix.Flock_t{Type: kind, Len: 100})
}

// counter increments a counter shared by all guests, under a lock.
func (l *load) counter(ctx context.Context) error {
	file, err := os.OpenFile(l.path("counter"), os.O_CREATE|os.O_RDWR, 0o666)
	if err != nil {
		return err
	}
	defer file.Close()

	for ctx.Err() == nil {
		err := setLock(file, unix.F_WRLCK)
		if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES) {
			pause(ctx, 7*time.Millisecond) // another guest holds the lock
			continue
		}
		if err != nil {
			return fmt.Errorf("lock: %w", err)
		}

		// The file is empty at first, which counts as zero.
		var number [8]byte
		if n, err := file.ReadAt(number[:], 0); err != nil && n != 0 {
			return fmt.Errorf("read: %w", err)
		}
		binary.BigEndian.PutUint64(number[:], binary.BigEndian.Uint64(number[:])+1)

		// Unlocking triggers writeback, and fsync reports any failure.
		err = l.retryWhileFull(ctx, func() error {
			_, err := file.WriteAt(number[:], 0)
			return orSync(file, err)
		})
		if err != nil {
			return fmt.Errorf("write: %w", err)
		}
		l.count(func(r *LoadResult) { r.Increments++ })

		if err := setLock(file, unix.F_UNLCK); err != nil {
			return fmt.Errorf("unlock: %w", err)
		}
		pause(ctx, 10*time.Millisecond)
	}
	return nil
}

// holder holds a lock for the whole run and uses the file under it. A client that has lost its lock
// gets EIO.
func (l *load) holder(ctx context.Context) error {
	file, err := os.OpenFile(l.path("held"), os.O_CREATE|os.O_RDWR|os.O_SYNC, 0o666)
	if err != nil {
		return err
	}
	defer file.Close()

	if err := setLock(file, unix.F_WRLCK); err != nil {
		return fmt.Errorf("take it: %w", err)
	}
	l.emit(Beat{Holding: true})

	for ctx.Err() == nil {
		err := l.retryWhileFull(ctx, func() error {
			_, err := file.WriteAt([]byte("mine"), 0)
			return err
		})
		if err != nil {
			return fmt.Errorf("use it: %w", err)
		}
		pause(ctx, 100*time.Millisecond)
	}
	return nil
}

// contender tries to take the lock that another guest holds. It starts only after that guest has
// the lock.
func (l *load) contender(ctx context.Context) error {
	file, err := os.OpenFile(l.path("held"), os.O_CREATE|os.O_RDWR, 0o666)
	if err != nil {
		return err
	}
	defer file.Close()

	for ctx.Err() == nil {
		err := setLock(file, unix.F_WRLCK)
		if err == nil {
			unlockErr := setLock(file, unix.F_UNLCK)
			return errors.Join(errors.New("got a lock that another guest holds"), unlockErr)
		}
		if !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EACCES) {
			return fmt.Errorf("try it: %w", err)
		}
		pause(ctx, 50*time.Millisecond)
	}
	return nil
}

// names performs non-idempotent operations, which would fail if a retried request were executed
// twice.
func (l *load) names(ctx context.Context) error {
	dir := l.own("names")
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}

	for ctx.Err() == nil {
		// The round is counted first, so that the next one uses new names after an error.
		l.mu.Lock()
		round := l.result.Named
		l.result.Named++
		l.mu.Unlock()

		if err := l.namesRound(ctx, dir, round); err != nil {
			return fmt.Errorf("round %d: %w", round, err)
		}
		pause(ctx, 20*time.Millisecond)
	}
	return nil
}

// namesRound creates the names of one round, and removes those of the round keepNames before it.
func (l *load) namesRound(ctx context.Context, dir string, round int) error {
	name := func(kind string, round int) string { return fmt.Sprintf("%s/%s%d", dir, kind, round) }
	needsSpace := func(step func() error) func() error {
		return func() error { return l.retryWhileFull(ctx, step) }
	}

	err := steps(
		needsSpace(func() error { return touch(name("new", round), 0o644) }),
		needsSpace(func() error { return os.Rename(name("new", round), name("moved", round)) }),
		needsSpace(func() error { return os.Link(name("moved", round), name("link", round)) }),
		func() error { return os.Remove(name("moved", round)) },
		needsSpace(func() error { return os.Mkdir(name("directory", round), 0o755) }),
		needsSpace(func() error { return os.Symlink(name("link", round), name("symlink", round)) }),
	)
	if err != nil || round < keepNames {
		return err
	}

	expired := round - keepNames
	return steps(
		func() error { return os.Remove(name("link", expired)) },
		func() error { return unix.Rmdir(name("directory", expired)) },
		func() error { return os.Remove(name("symlink", expired)) },
	)
}

// claims competes with the other guests to create names with O_EXCL. Each name must have exactly
// one winner.
func (l *load) claims(ctx context.Context) error {
	dir := l.path("claims")
	if err := os.Mkdir(dir, 0o777); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}

	for ctx.Err() == nil {
		l.mu.Lock()
		claim := l.result.Tried
		l.mu.Unlock()

		err := l.retryWhileFull(ctx, func() error { return touch(fmt.Sprintf("%s/%d", dir, claim), 0o666) })
		if err != nil && !errors.Is(err, os.ErrExist) {
			return fmt.Errorf("claim %d: %w", claim, err)
		}

		l.count(func(r *LoadResult) {
			r.Tried++
			if err == nil {
				r.Won = append(r.Won, claim)
			}
		})
		pause(ctx, 20*time.Millisecond)
	}
	return nil
}
