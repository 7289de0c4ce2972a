package loadgen

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"holdfast/internal/wire/nfsclient"
)

// seqWrite writes a file in large chunks, with several in flight. The measured time includes a
// final fsync.
func (b *bench) seqWrite(ctx context.Context) error {
	f, err := b.client.Open(ctx, b.dir, "sequential", nfsclient.OpenOptions{Create: nfsclient.Guarded})
	if err != nil {
		return err
	}
	b.file = f
	chunk := make([]byte, chunkBytes)
	rng := rand.NewChaCha8([32]byte{})
	_, _ = rng.Read(chunk) // never fails; random data, so that the disk cannot compress it
	chunks := int(max(b.cfg.Bytes/chunkBytes, 1))
	r, err := measure(ctx, plan{inFlight: chunksInFlight, count: chunks}, b.server, func(ctx context.Context, _, i int) error {
		return f.Write(ctx, chunk, uint64(i)*chunkBytes, nfsclient.Unstable)
	})
	if err != nil {
		return err
	}
	before, start := b.server.Usage(), time.Now()
	if err := f.Commit(ctx); err != nil {
		return fmt.Errorf("commit: %w", err)
	}
	r.Seconds += time.Since(start).Seconds()
	r.Usage.add(b.server.Usage().Since(before), 1)
	r.Name, r.Version, r.Bytes = "sequential write with fsync, 1 MiB", b.client.Version(), int64(chunks)*chunkBytes
	b.add(r)
	return nil
}

// seqRead reads the file that seqWrite wrote. The data comes from the server's page cache, so this
// measures the server, not the disk.
func (b *bench) seqRead(ctx context.Context) error {
	select {
	case <-time.After(b.cfg.Settle):
	case <-ctx.Done():
		return ctx.Err()
	}
	bufs := make([][]byte, chunksInFlight)
	for i := range bufs {
		bufs[i] = make([]byte, chunkBytes)
	}
	chunks := int(max(b.cfg.Bytes/chunkBytes, 1))
	return b.run(ctx, "sequential read, 1 MiB", plan{inFlight: chunksInFlight, count: chunks}, chunkBytes, func(ctx context.Context, worker, i int) error {
		n, _, err := b.file.Read(ctx, bufs[worker], uint64(i)*chunkBytes)
		if err == nil && n != chunkBytes {
			err = io.ErrUnexpectedEOF
		}
		return err
	})
}

// syncWrite overwrites 4 KiB blocks of a file. Each worker waits for a block to be stable before it
// writes the next.
func (b *bench) syncWrite(ctx context.Context) error {
	const blocks = 1024
	f, err := b.client.Open(ctx, b.dir, "sync", nfsclient.OpenOptions{Create: nfsclient.Guarded})
	if err != nil {
		return err
	}
	if err := f.Write(ctx, make([]byte, blocks*smallBytes), 0, nfsclient.FileSync); err != nil {
		return err
	}
	block := make([]byte, smallBytes)
	for _, inFlight := range []int{1, b.cfg.InFlight} {
		name := fmt.Sprintf("4 KiB O_SYNC write, %d in flight", inFlight)
		err := b.run(ctx, name, plan{inFlight: inFlight, duration: b.cfg.Duration}, smallBytes, func(ctx context.Context, _, i int) error {
			return f.Write(ctx, block, uint64(i%blocks)*smallBytes, nfsclient.FileSync)
		})
		if err != nil {
			return err
		}
	}
	return f.Close(ctx)
}

// smallFiles creates, writes and closes 4 KiB files, half of them sequentially and half
// concurrently.
func (b *bench) smallFiles(ctx context.Context) error {
	for i := range smallDirs {
		h, err := b.client.Mkdir(ctx, b.dir, fmt.Sprintf("small-%d", i), 0o755)
		if err != nil {
			return err
		}
		b.dirs = append(b.dirs, h)
	}
	b.files = make([]nfsclient.Handle, b.cfg.Files)
	data := make([]byte, smallBytes)
	first := 0
	for _, inFlight := range []int{1, b.cfg.InFlight} {
		count := b.cfg.Files / 2
		if first > 0 {
			count = b.cfg.Files - first
		}
		name := fmt.Sprintf("create, write 4 KiB, close, %d in flight", inFlight)
		err := b.run(ctx, name, plan{inFlight: inFlight, count: count}, smallBytes, func(ctx context.Context, _, i int) error {
			return b.smallFile(ctx, first+i, data)
		})
		if err != nil {
			return err
		}
		first += count
	}
	return nil
}

func smallName(i int) string { return fmt.Sprintf("file-%d", i) }

func (b *bench) smallFile(ctx context.Context, i int, data []byte) error {
	f, err := b.client.Open(ctx, b.dirs[i%smallDirs], smallName(i), nfsclient.OpenOptions{Create: nfsclient.Guarded, Write: true})
	if err != nil {
		return err
	}
	b.files[i] = f.Handle()
	if err := f.Write(ctx, data, 0, nfsclient.FileSync); err != nil {
		return err
	}
	return f.Close(ctx)
}

// stat fetches the attributes of the small files, by handle and by name.
func (b *bench) stat(ctx context.Context) error {
	n := b.cfg.Files
	for _, inFlight := range []int{1, b.cfg.InFlight} {
		p := plan{inFlight: inFlight, duration: b.cfg.Duration / 2}
		err := b.run(ctx, fmt.Sprintf("GETATTR, %d in flight", inFlight), p, 0, func(ctx context.Context, _, i int) error {
			_, err := b.client.GetAttr(ctx, b.files[i%n])
			return err
		})
		if err != nil {
			return err
		}
		err = b.run(ctx, fmt.Sprintf("LOOKUP, %d in flight", inFlight), p, 0, func(ctx context.Context, _, i int) error {
			_, _, err := b.client.Lookup(ctx, b.dirs[i%n%smallDirs], smallName(i%n))
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// remove removes the small files.
func (b *bench) remove(ctx context.Context) error {
	err := b.run(ctx, fmt.Sprintf("remove, %d in flight", b.cfg.InFlight), plan{inFlight: b.cfg.InFlight, count: b.cfg.Files}, 0, func(ctx context.Context, _, i int) error {
		return b.client.Remove(ctx, b.dirs[i%smallDirs], smallName(i))
	})
	b.files = nil
	return err
}

// readDir fills a directory, lists it without and with attributes, and empties it.
func (b *bench) readDir(ctx context.Context) error {
	dir, err := b.client.Mkdir(ctx, b.dir, "many", 0o755)
	if err != nil {
		return err
	}
	err = b.forEntries(ctx, "create empty file", func(ctx context.Context, name string) error {
		f, err := b.client.Open(ctx, dir, name, nfsclient.OpenOptions{Create: nfsclient.Guarded, Write: true})
		if err != nil {
			return err
		}
		return f.Close(ctx)
	})
	if err != nil {
		return err
	}
	for _, attrs := range []bool{false, true} {
		if err := b.median(func(int) (Result, error) { return b.list(ctx, dir, attrs) }); err != nil {
			return err
		}
	}
	return b.forEntries(ctx, "remove from a large directory", func(ctx context.Context, name string) error {
		return b.client.Remove(ctx, dir, name)
	})
}

// parts is the number of parts into which a measurement is divided. The median part is reported.
const parts = 9

// median measures each part in turn and records the result of the part that had the median rate.
func (b *bench) median(part func(i int) (Result, error)) error {
	var all []Result
	for i := range parts {
		if err := b.cfg.Yield(); err != nil {
			return err
		}
		r, err := part(i)
		if err != nil {
			return err
		}
		if r.finish(); r.Ops > 0 {
			all = append(all, r)
		}
	}
	if len(all) > 0 {
		slices.SortFunc(all, func(a, b Result) int { return cmp.Compare(a.PerSec, b.PerSec) })
		b.add(all[len(all)/2])
	}
	return nil
}

// forEntries measures op, calling it for each name in the large directory.
func (b *bench) forEntries(ctx context.Context, label string, op func(ctx context.Context, name string) error) error {
	return b.median(func(part int) (Result, error) {
		first, end := b.cfg.Entries*part/parts, b.cfg.Entries*(part+1)/parts
		if first == end {
			return Result{}, nil
		}
		r, err := measure(ctx, plan{inFlight: prepareInFlight, count: end - first}, b.server, func(ctx context.Context, _, i int) error {
			return op(ctx, smallName(first+i))
		})
		r.Name, r.Version = fmt.Sprintf("%s, %d in flight", label, prepareInFlight), b.client.Version()
		return r, err
	})
}

// list measures a complete listing. Each entry counts as an operation, and no latencies are
// recorded.
func (b *bench) list(ctx context.Context, dir nfsclient.Handle, attrs bool) (Result, error) {
	r := Result{Name: fmt.Sprintf("readdir of %d entries", b.cfg.Entries), Version: b.client.Version(), InFlight: 1}
	if attrs {
		r.Name += " with attributes"
	}
	before, start := b.server.Usage(), time.Now()
	err := b.client.ReadDir(ctx, dir, attrs, func(nfsclient.DirEntry) error {
		r.Ops++
		return nil
	})
	if err != nil {
		return r, err
	}
	r.Seconds, r.Usage = time.Since(start).Seconds(), b.server.Usage().Since(before)
	if r.Ops != b.cfg.Entries {
		return r, fmt.Errorf("%d of %d entries were listed", r.Ops, b.cfg.Entries)
	}
	return r, nil
}
