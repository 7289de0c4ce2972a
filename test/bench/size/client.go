package size

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/internal/base/platform"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/lab"
)

// inFlight is the number of concurrent requests of a busy client.
const inFlight = 32

// hub is the platform of a client in the lab's network.
type hub struct {
	platform.Platform
	network *lab.Network
}

func (h hub) Dial(ctx context.Context, _, address string, _ net.Dialer) (net.Conn, error) {
	return h.network.Dial(ctx, address)
}

// mount connects a client that has no cache, and that finds a new leader at once.
func (t *trial) mount(ctx context.Context) error {
	export := t.cluster.Export()
	client, err := nfsclient.Mount(platform.With(ctx, hub{Platform: platform.OS, network: t.lab.Net}), nfsclient.Config{
		Address:     net.JoinHostPort(export.Addr, nfsclient.DefaultPort),
		Export:      export.Path,
		Version:     "3",
		Slots:       inFlight,
		DialTimeout: 20 * time.Millisecond,
	})
	if err != nil {
		return err
	}
	t.nfs = client
	return nil
}

// inParallel returns work that calls task for each number below count, inFlight at a time.
func inParallel(count int, task func(ctx context.Context, i int) error) func(context.Context) error {
	return func(ctx context.Context) error {
		var next atomic.Int64
		workers, ctx := errgroup.WithContext(ctx)
		for range inFlight {
			workers.Go(func() error {
				for {
					i := int(next.Add(1)) - 1
					if i >= count {
						return nil
					}
					if err := task(ctx, i); err != nil {
						return err
					}
				}
			})
		}
		return workers.Wait()
	}
}

// repeat returns work that calls task count times, one after the other.
func repeat(count int, task func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		for range count {
			if err := task(ctx); err != nil {
				return err
			}
		}
		return nil
	}
}

// findDir looks up the path of a directory.
func (t *trial) findDir(ctx context.Context, dir int) (nfsclient.Handle, error) {
	parent, _, err := t.nfs.Lookup(ctx, t.nfs.Root(), parentName(dir))
	if err != nil {
		return "", err
	}
	handle, _, err := t.nfs.Lookup(ctx, parent, dirName(dir))
	return handle, err
}

// findDirs returns the numbers and handles of directories from all over the volume.
func (t *trial) findDirs(ctx context.Context, count int) (numbers []int, handles []nfsclient.Handle, err error) {
	for range count {
		number := t.random.IntN(t.shape.dirs())
		handle, err := t.findDir(ctx, number)
		if err != nil {
			return nil, nil, err
		}
		numbers = append(numbers, number)
		handles = append(handles, handle)
	}
	return numbers, handles, nil
}

// findFile looks up the path of a file.
func (t *trial) findFile(ctx context.Context, file int) (nfsclient.File, error) {
	dir, err := t.findDir(ctx, file/filesPerDir)
	if err != nil {
		return nil, err
	}
	return t.nfs.Open(ctx, dir, fileName(file), nfsclient.OpenOptions{})
}

// readFile finds a tiny file, and verifies its content.
func (t *trial) readFile(ctx context.Context, number int) error {
	file, err := t.findFile(ctx, number)
	if err != nil {
		return err
	}
	return verify(ctx, file, 0, content(number, 0, t.shape.fileBytes(number)))
}

func verify(ctx context.Context, file nfsclient.File, offset uint64, want []byte) error {
	got := make([]byte, len(want))
	if _, _, err := file.Read(ctx, got, offset); err != nil {
		return err
	}
	if !bytes.Equal(got, want) {
		return fmt.Errorf("the file with handle %x has the wrong content at offset %d", file.Handle(), offset)
	}
	return nil
}

// changeAnyFile finds a random tiny file, and writes a line after its original content.
func (t *trial) changeAnyFile(ctx context.Context) error {
	number := t.random.IntN(t.shape.Files)
	file, err := t.findFile(ctx, number)
	if err != nil {
		return err
	}
	return file.Write(ctx, []byte("changed\n"), uint64(t.shape.fileBytes(number)))
}

// listAnyDir finds a random directory, and lists it with attributes.
func (t *trial) listAnyDir(ctx context.Context) error {
	dir, err := t.findDir(ctx, t.random.IntN(t.shape.dirs()))
	if err != nil {
		return err
	}

	names := 0
	err = t.nfs.ReadDir(ctx, dir, true /* attrs */, func(nfsclient.DirEntry) error {
		names++
		return nil
	})
	if err == nil && names != filesPerDir {
		return fmt.Errorf("a directory has %d names, want %d", names, filesPerDir)
	}
	return err
}

// createIn returns work that creates count empty files, in each of the directories in turn.
func (t *trial) createIn(dirs []nfsclient.Handle, count int) func(context.Context) error {
	prefix := t.random.Uint32()
	return inParallel(count, func(ctx context.Context, i int) error {
		name := fmt.Sprintf("%08x-%d.new", prefix, i)
		_, err := t.nfs.Open(ctx, dirs[i%len(dirs)], name, nfsclient.OpenOptions{Create: nfsclient.Guarded})
		return err
	})
}
