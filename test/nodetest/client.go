package nodetest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/internal/cli/loadgen"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/seed"
)

// TryMount is nfsclient.Mount with the volume's address as the default. The client is closed at the
// end of the test.
func (c *Cluster) TryMount(ctx context.Context, cfg nfsclient.Config) (nfsclient.Client, error) {
	cfg.Address = cmp.Or(cfg.Address, c.Addr)
	client, err := nfsclient.Mount(ctx, cfg)
	if err == nil {
		// The test's context is over by then, so Close only disconnects.
		c.T.Cleanup(func() { _ = client.Close(c.T.Context()) })
	}
	return client, err
}

// Mount mounts an export of the volume on the clients' machine.
func (c *Cluster) Mount(version, export string) nfsclient.Client {
	c.T.Helper()
	client, err := c.TryMount(c.Context(), nfsclient.Config{Export: export, Version: version, IOBytes: 64 << 10})
	if err != nil {
		c.T.Fatalf("mount %s with version %s: %v", export, version, err)
	}
	return client
}

// Write creates or overwrites a file.
func (c *Cluster) Write(client nfsclient.Client, name string, content []byte) error {
	ctx := c.Context()
	file, err := client.Open(ctx, client.Root(), name, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		return err
	}
	if err := file.Write(ctx, content, 0); err != nil {
		return err
	}
	return file.Close(ctx)
}

// MustWrite is like Write, but fails the test.
func (c *Cluster) MustWrite(client nfsclient.Client, name string, content []byte) {
	c.T.Helper()
	if err := c.Write(client, name, content); err != nil {
		c.T.Fatalf("write %s: %v", name, err)
	}
}

// MustRead checks the contents of a file.
func (c *Cluster) MustRead(client nfsclient.Client, name string, want []byte) {
	c.T.Helper()
	ctx := c.Context()
	file, err := client.Open(ctx, client.Root(), name, nfsclient.OpenOptions{Read: true})
	if err != nil {
		c.T.Fatalf("open %s: %v", name, err)
	}

	// The extra byte reveals a file that is too long.
	got := make([]byte, len(want)+1)
	n, _, err := file.Read(ctx, got, 0)
	if err != nil {
		c.T.Fatalf("read %s: %v", name, err)
	}
	if string(got[:n]) != string(want) {
		c.T.Errorf("%s holds %d bytes %.40q, want %d bytes %.40q", name, n, got[:n], len(want), want)
	}

	if err := file.Close(ctx); err != nil {
		c.T.Fatal(err)
	}
}

// workloadDelay slows the clients of a workload, because virtual time passes only as fast as the
// CPU can serve them.
const workloadDelay = 10 * time.Millisecond

// Workload starts clients that write, rename and hold locks, and track what was acknowledged.
func (c *Cluster) Workload() *loadgen.Workload {
	c.T.Helper()
	if c.Clients != nil {
		c.Clients.SetDelay(workloadDelay)
	}

	// The workers end with the test. Otherwise they would wait for a server that is gone.
	working, cancel := context.WithCancel(c.ctx)
	context.AfterFunc(c.T.Context(), cancel)

	mount := loadgen.MountWith(nfsclient.Config{Address: c.Addr, Export: "/data"})
	workload, err := loadgen.StartWorkload(working, loadgen.WorkloadConfig{Mount: mount})
	c.Must(err)
	c.T.Cleanup(func() { workload.Close(working) })
	return workload
}

// AwaitOps waits until the workload has completed ops further operations.
func (c *Cluster) AwaitOps(workload *loadgen.Workload, ops uint64) {
	c.T.Helper()
	start := workload.Live().Ops
	Await(c.T, func() bool { return workload.Live().Ops >= start+ops }, func() string {
		return fmt.Sprintf("the workload stands still: %+v", workload.Live())
	})
}

// Verify stops the workload and checks that it lost nothing.
func (c *Cluster) Verify(workload *loadgen.Workload) {
	c.T.Helper()
	workload.Stop()
	report, err := workload.Verify(c.Context())
	if err != nil {
		c.T.Fatal(err)
	}

	if !report.OK() {
		c.T.Errorf("the workload reports %+v, want nothing lost", report)
	}
	c.T.Logf("%d operations, %d bytes acknowledged, none lost", report.Ops, report.AckedBytes)
}

// These are the waits that the README promises, with default settings.
const (
	FailoverLimit = time.Second
	TransferLimit = 200 * time.Millisecond
)

// LongestWait has a client of each protocol write every 10 ms while event runs, and for two seconds
// afterward. It returns the longest time that a write took. No write or lock may be lost.
func (c *Cluster) LongestWait(event func()) time.Duration {
	c.T.Helper()
	ctx := c.Context()
	var stop atomic.Bool
	var clients errgroup.Group
	waits := make([]time.Duration, 2)

	for i, version := range []string{"3", "4.1"} {
		// Like Linux, the client leaves it to TCP to repeat a lost connection request.
		client, err := c.TryMount(ctx, nfsclient.Config{Export: "/data", Version: version, DialTimeout: time.Minute})
		c.Must(err)
		file, err := client.Open(ctx, client.Root(), version, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
		c.Must(err)
		locked, _ := file.(*nfsclient.V4File)
		if locked != nil {
			c.Must(locked.Lock(ctx, "p", nfsclient.WriteLock, 0, 1))
		}

		clients.Go(func() error {
			var err error
			var want []byte
			record := bytes.Repeat([]byte("x"), 1500) // more than a packet
			for err == nil && !stop.Load() {
				began := time.Now()
				err = file.Write(ctx, record, uint64(len(want)))
				want = append(want, record...)
				waits[i] = max(waits[i], time.Since(began))
				time.Sleep(10 * time.Millisecond)
			}

			got := make([]byte, len(want))
			if _, _, readErr := file.Read(ctx, got, 0); readErr != nil || !bytes.Equal(got, want) {
				c.T.Errorf("version %s does not read back what it wrote (error: %v)", version, readErr)
			}

			if locked != nil {
				err = errors.Join(err, locked.Unlock(ctx, "p", 0, 1))
			}
			closeErr := file.Close(ctx)
			unmountErr := client.Close(ctx)
			return errors.Join(err, closeErr, unmountErr)
		})
	}

	delay := seed.Rand(c.T).Int64N(int64(500 * time.Millisecond))
	time.Sleep(time.Duration(delay))
	event()
	time.Sleep(2 * time.Second)
	stop.Store(true)
	c.Must(clients.Wait())
	return slices.Max(waits)
}
