package node_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/nodetest"
)

// TestNFSClient checks package nfsclient against a node.
func TestNFSClient(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
		ctx := c.Context()
		for _, version := range []string{"4.1", "3"} {
			exerciseClient(ctx, t, c.Mount(version, "/data"), "v"+version)
		}
		a, b := c.Mount("4.1", "/data").(*nfsclient.V4), c.Mount("4.1", "/data").(*nfsclient.V4)
		exerciseLocks(ctx, t, a, b)
		abandonRequests(ctx, t, a)
	})
}

// exerciseClient runs a few of each operation in its own directory.
func exerciseClient(ctx context.Context, t *testing.T, c nfsclient.Client, name string) {
	dir, err := c.Mkdir(ctx, c.Root(), name, 0o755)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Mkdir(ctx, c.Root(), name, 0o755); !errors.Is(err, nfsstatus.ErrExist) {
		t.Errorf("second Mkdir: %v", err)
	}
	exerciseFile(ctx, t, c, dir)
	exerciseNames(ctx, t, c, dir)
}

func exerciseFile(ctx context.Context, t *testing.T, c nfsclient.Client, dir nfsclient.Handle) {
	f, err := c.Open(ctx, dir, "file", nfsclient.OpenOptions{Create: nfsclient.Guarded, Mode: 0o640})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Open(ctx, dir, "file", nfsclient.OpenOptions{Create: nfsclient.Guarded}); !errors.Is(err, nfsstatus.ErrExist) {
		t.Errorf("creating what exists: %v", err)
	}
	data := make([]byte, 2500<<10)
	for i := range data {
		data[i] = byte(i * i >> 7)
	}
	if err := f.Write(ctx, data, 0); err != nil {
		t.Fatal(err)
	}
	if err := f.Write(ctx, []byte("hello"), 10); err != nil {
		t.Errorf("Write: %v", err)
	}
	copy(data[10:], "hello")
	got := make([]byte, len(data)+100)
	n, eof, err := f.Read(ctx, got, 0)
	if err != nil || !eof || n != len(data) || !bytes.Equal(got[:n], data) {
		t.Errorf("Read: %d bytes, eof %v, %v", n, eof, err)
	}
	size, mode := uint64(1000), uint32(0o600)
	if err := c.SetAttr(ctx, f.Handle(), nfsclient.SetAttr{Size: &size, Mode: &mode}); err != nil {
		t.Errorf("SetAttr: %v", err)
	}
	a, err := c.GetAttr(ctx, f.Handle())
	if err != nil || a.Size != size || a.Mode != mode || a.Mtime == 0 || a.Type != nfsclient.TypeFile || a.Nlink != 1 {
		t.Errorf("GetAttr: %+v, %v", a, err)
	}
	if err := f.Close(ctx); err != nil {
		t.Errorf("Close: %v", err)
	}
	if err := c.Remove(ctx, dir, "file"); err != nil {
		t.Errorf("Remove: %v", err)
	}
	if _, _, err := c.Lookup(ctx, dir, "file"); !errors.Is(err, nfsstatus.ErrNoEnt) {
		t.Errorf("Lookup of what is removed: %v", err)
	}
}

func exerciseNames(ctx context.Context, t *testing.T, c nfsclient.Client, dir nfsclient.Handle) {
	const files = 2000
	var want []string
	var wg sync.WaitGroup
	for w := range 8 {
		for i := w; i < files; i += 8 {
			want = append(want, fmt.Sprintf("name-%05d", i))
		}
		wg.Go(func() {
			for i := w; i < files; i += 8 {
				f, err := c.Open(ctx, dir, fmt.Sprintf("name-%05d", i), nfsclient.OpenOptions{Create: nfsclient.Guarded})
				if err == nil {
					err = f.Close(ctx)
				}
				if err != nil {
					t.Errorf("creating %d: %v", i, err)
				}
			}
		})
	}
	wg.Wait()
	slices.Sort(want)
	for _, attrs := range []bool{false, true} {
		var got []string
		err := c.ReadDir(ctx, dir, attrs, func(e nfsclient.DirEntry) error {
			got = append(got, e.Name)
			if e.FileID == 0 || (attrs && e.Attr.Type != nfsclient.TypeFile) {
				t.Errorf("entry %+v", e)
			}
			return nil
		})
		slices.Sort(got)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("ReadDir: %d names of %d, %v", len(got), len(want), err)
		}
	}
	if err := c.Rename(ctx, dir, want[0], dir, want[1]); err != nil {
		t.Errorf("Rename: %v", err)
	}
	for _, name := range want[1:] {
		if err := c.Remove(ctx, dir, name); err != nil {
			t.Errorf("Remove: %v", err)
		}
	}
}

func exerciseLocks(ctx context.Context, t *testing.T, a, b *nfsclient.V4) {
	name := "locks"
	fa, err := a.OpenFile(ctx, a.Root(), name, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		t.Fatal(err)
	}
	fb, err := b.OpenFile(ctx, b.Root(), name, nfsclient.OpenOptions{})
	if err != nil {
		t.Fatal(err)
	}
	steps := []struct {
		name string
		do   func() error
		want error
	}{
		{"a locks", func() error { return fa.Lock(ctx, "a", nfsclient.WriteLock, 0, 10) }, nil},
		{"a locks more", func() error { return fa.Lock(ctx, "a", nfsclient.WriteLock, 10, nfsclient.ToEnd) }, nil},
		{"b tests", func() error { return fb.TestLock(ctx, "b", nfsclient.ReadLock, 5, 1) }, nfsstatus.ErrDenied},
		{"b locks", func() error { return fb.Lock(ctx, "b", nfsclient.WriteLock, 100, 1) }, nfsstatus.ErrDenied},
		{"another owner of a", func() error { return fa.Lock(ctx, "other", nfsclient.WriteLock, 5, 1) }, nfsstatus.ErrDenied},
		{"a unlocks some", func() error { return fa.Unlock(ctx, "a", 10, nfsclient.ToEnd) }, nil},
		{"b locks what is free", func() error { return fb.Lock(ctx, "b", nfsclient.WriteLock, 100, 1) }, nil},
		{"b tests what is not", func() error { return fb.TestLock(ctx, "b", nfsclient.WriteLock, 0, 1) }, nfsstatus.ErrDenied},
		{"a unlocks", func() error { return fa.Unlock(ctx, "a", 0, 10) }, nil},
		{"b unlocks", func() error { return fb.Unlock(ctx, "b", 100, 1) }, nil},
		{"a closes", func() error { return fa.Close(ctx) }, nil},
		{"b closes", func() error { return fb.Close(ctx) }, nil},
		{"a removes", func() error { return a.Remove(ctx, a.Root(), name) }, nil},
	}
	for _, s := range steps {
		if err := s.do(); !errors.Is(err, s.want) {
			t.Fatalf("%s: %v, want %v", s.name, err, s.want)
		}
	}
}

// abandonRequests checks that the slot of an abandoned request is reused with the correct
// sequence number.
func abandonRequests(ctx context.Context, t *testing.T, c *nfsclient.V4) {
	for range 200 {
		ctx, cancel := context.WithTimeout(ctx, 100*time.Microsecond)
		_, _ = c.GetAttr(ctx, c.Root())
		cancel()
	}
	for range 200 {
		if _, err := c.GetAttr(ctx, c.Root()); err != nil {
			t.Fatal(err)
		}
	}
}
