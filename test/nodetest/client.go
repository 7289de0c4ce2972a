package nodetest

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"holdfast/internal/cli/loadgen"
	"holdfast/internal/wire/nfsclient"
)

// TryMount is nfsclient.Mount with the volume's address as the default. The client is closed at the
// end of the test.
func (c *Cluster) TryMount(ctx context.Context, cfg nfsclient.Config) (nfsclient.Client, error) {
	cfg.Address = cmp.Or(cfg.Address, c.Addr)
	cl, err := nfsclient.Mount(ctx, cfg)
	if err == nil {
		c.T.Cleanup(func() { _ = cl.Close(c.T.Context()) }) // that context is over, so it only disconnects
	}
	return cl, err
}

// Mount mounts an export of the volume on the clients' machine.
func (c *Cluster) Mount(version, export string) nfsclient.Client {
	c.T.Helper()
	cl, err := c.TryMount(c.Context(), nfsclient.Config{Export: export, Version: version, IOBytes: 64 << 10})
	if err != nil {
		c.T.Fatalf("mount %s with version %s: %v", export, version, err)
	}
	return cl
}

// Write creates or overwrites a file.
func (c *Cluster) Write(cl nfsclient.Client, name string, content []byte) error {
	ctx := c.Context()
	f, err := cl.Open(ctx, cl.Root(), name, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		return err
	}
	if err := f.Write(ctx, content, 0); err != nil {
		return err
	}
	return f.Close(ctx)
}

// MustWrite is like Write, but fails the test.
func (c *Cluster) MustWrite(cl nfsclient.Client, name string, content []byte) {
	c.T.Helper()
	if err := c.Write(cl, name, content); err != nil {
		c.T.Fatalf("write %s: %v", name, err)
	}
}

// MustRead checks the contents of a file.
func (c *Cluster) MustRead(cl nfsclient.Client, name string, want []byte) {
	c.T.Helper()
	ctx := c.Context()
	f, err := cl.Open(ctx, cl.Root(), name, nfsclient.OpenOptions{Read: true})
	if err != nil {
		c.T.Fatalf("open %s: %v", name, err)
	}
	got := make([]byte, len(want)+1)
	n, _, err := f.Read(ctx, got, 0)
	if err != nil {
		c.T.Fatalf("read %s: %v", name, err)
	}
	if string(got[:n]) != string(want) {
		c.T.Errorf("%s holds %d bytes %.40q, want %d bytes %.40q", name, n, got[:n], len(want), want)
	}
	if err := f.Close(ctx); err != nil {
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
	working, cut := context.WithCancel(c.ctx)
	context.AfterFunc(c.T.Context(), cut) // otherwise workers would wait for a server that is gone
	w, err := loadgen.StartWorkload(working, loadgen.WorkloadConfig{Mount: loadgen.MountWith(nfsclient.Config{Address: c.Addr, Export: "/data"})})
	c.Must(err)
	c.T.Cleanup(func() { w.Close(working) })
	return w
}

// Busy waits until the workload has completed more operations.
func (c *Cluster) Busy(w *loadgen.Workload, ops uint64) {
	c.T.Helper()
	start := w.Live().Ops
	Await(c.T, func() bool { return w.Live().Ops >= start+ops }, func() string {
		return fmt.Sprintf("the workload stands still: %+v", w.Live())
	})
}

// Verify stops the workload and checks that it lost nothing.
func (c *Cluster) Verify(w *loadgen.Workload) {
	c.T.Helper()
	w.Stop()
	rep, err := w.Verify(c.Context())
	if err != nil {
		c.T.Fatal(err)
	}
	if !rep.OK() {
		c.T.Errorf("%+v", rep)
	}
	c.T.Logf("%d operations, %d bytes acknowledged, none lost", rep.Ops, rep.AckedBytes)
}
