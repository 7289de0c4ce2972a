package serving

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
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		ctx := c.Context()
		for _, version := range []string{"4.1", "3"} {
			exerciseClient(ctx, t, c.Mount(version, "/data"), "v"+version)
		}

		a := c.Mount("4.1", "/data").(*nfsclient.V4)
		b := c.Mount("4.1", "/data").(*nfsclient.V4)
		exerciseLocks(ctx, t, a, b)
		abandonRequests(ctx, t, a)
	})
}

// exerciseClient runs a few of each operation in its own directory.
func exerciseClient(ctx context.Context, t *testing.T, client nfsclient.Client, name string) {
	dir, err := client.Mkdir(ctx, client.Root(), name, 0o755)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := client.Mkdir(ctx, client.Root(), name, 0o755); !errors.Is(err, nfsstatus.ErrExist) {
		t.Errorf("second Mkdir: got %v, want ErrExist", err)
	}

	exerciseFile(ctx, t, client, dir)
	exerciseNames(ctx, t, client, dir)
}

func exerciseFile(ctx context.Context, t *testing.T, client nfsclient.Client, dir nfsclient.Handle) {
	file, err := client.Open(ctx, dir, "file", nfsclient.OpenOptions{Create: nfsclient.Guarded, Mode: 0o640})
	if err != nil {
		t.Fatal(err)
	}
	_, err = client.Open(ctx, dir, "file", nfsclient.OpenOptions{Create: nfsclient.Guarded})
	if !errors.Is(err, nfsstatus.ErrExist) {
		t.Errorf("creating an existing file: got %v, want ErrExist", err)
	}

	data := make([]byte, 2500<<10)
	for i := range data {
		data[i] = byte(i * i >> 7)
	}
	if err := file.Write(ctx, data, 0); err != nil {
		t.Fatal(err)
	}
	if err := file.Write(ctx, []byte("hello"), 10); err != nil {
		t.Errorf("Write: %v", err)
	}
	copy(data[10:], "hello")

	got := make([]byte, len(data)+100)
	n, eof, err := file.Read(ctx, got, 0)
	if err != nil || !eof || n != len(data) || !bytes.Equal(got[:n], data) {
		t.Errorf("Read: got %d bytes, eof %v, %v, want the %d written bytes and eof", n, eof, err, len(data))
	}

	size := uint64(1000)
	mode := uint32(0o600)
	if err := client.SetAttr(ctx, file.Handle(), nfsclient.SetAttr{Size: &size, Mode: &mode}); err != nil {
		t.Errorf("SetAttr: %v", err)
	}
	attr, err := client.GetAttr(ctx, file.Handle())
	changed := attr.Size == size && attr.Mode == mode && attr.Mtime != 0
	plainFile := attr.Type == nfsclient.TypeFile && attr.Nlink == 1
	if err != nil || !changed || !plainFile {
		t.Errorf("GetAttr: got %+v, %v, want a file with size %d, mode %#o, an mtime and 1 link", attr, err, size, mode)
	}

	if err := file.Close(ctx); err != nil {
		t.Errorf("Close: %v", err)
	}
	if err := client.Remove(ctx, dir, "file"); err != nil {
		t.Errorf("Remove: %v", err)
	}
	if _, _, err := client.Lookup(ctx, dir, "file"); !errors.Is(err, nfsstatus.ErrNoEnt) {
		t.Errorf("Lookup of a removed file: got %v, want ErrNoEnt", err)
	}
}

func exerciseNames(ctx context.Context, t *testing.T, client nfsclient.Client, dir nfsclient.Handle) {
	const files = 2000

	var want []string
	var wg sync.WaitGroup
	for worker := range 8 {
		for i := worker; i < files; i += 8 {
			want = append(want, fmt.Sprintf("name-%05d", i))
		}
		wg.Go(func() {
			for i := worker; i < files; i += 8 {
				name := fmt.Sprintf("name-%05d", i)
				file, err := client.Open(ctx, dir, name, nfsclient.OpenOptions{Create: nfsclient.Guarded})
				if err == nil {
					err = file.Close(ctx)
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
		err := client.ReadDir(ctx, dir, attrs, func(e nfsclient.DirEntry) error {
			got = append(got, e.Name)
			wrongType := attrs && e.Attr.Type != nfsclient.TypeFile
			if e.FileID == 0 || wrongType {
				t.Errorf("ReadDir: got %+v, want a file ID and, with attributes, the type of a file", e)
			}
			return nil
		})
		slices.Sort(got)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("ReadDir: got %d names, %v, want the %d created ones", len(got), err, len(want))
		}
	}

	if err := client.Rename(ctx, dir, want[0], dir, want[1]); err != nil {
		t.Errorf("Rename: %v", err)
	}
	for _, name := range want[1:] {
		if err := client.Remove(ctx, dir, name); err != nil {
			t.Errorf("Remove: %v", err)
		}
	}
}

func exerciseLocks(ctx context.Context, t *testing.T, clientA, clientB *nfsclient.V4) {
	name := "locks"
	fileA, err := clientA.OpenFile(ctx, clientA.Root(), name, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		t.Fatal(err)
	}
	fileB, err := clientB.OpenFile(ctx, clientB.Root(), name, nfsclient.OpenOptions{})
	if err != nil {
		t.Fatal(err)
	}

	steps := []struct {
		name string
		do   func() error
		want error
	}{
		{"a locks", func() error { return fileA.Lock(ctx, "a", nfsclient.WriteLock, 0, 10) }, nil},
		{"a locks more", func() error { return fileA.Lock(ctx, "a", nfsclient.WriteLock, 10, nfsclient.ToEnd) }, nil},
		{"b tests", func() error { return fileB.TestLock(ctx, "b", nfsclient.ReadLock, 5, 1) }, nfsstatus.ErrDenied},
		{"b locks", func() error { return fileB.Lock(ctx, "b", nfsclient.WriteLock, 100, 1) }, nfsstatus.ErrDenied},
		{
			"another owner of a",
			func() error { return fileA.Lock(ctx, "other", nfsclient.WriteLock, 5, 1) },
			nfsstatus.ErrDenied,
		},
		{"a unlocks some", func() error { return fileA.Unlock(ctx, "a", 10, nfsclient.ToEnd) }, nil},
		{"b locks what is free", func() error { return fileB.Lock(ctx, "b", nfsclient.WriteLock, 100, 1) }, nil},
		{
			"b tests what is not",
			func() error { return fileB.TestLock(ctx, "b", nfsclient.WriteLock, 0, 1) },
			nfsstatus.ErrDenied,
		},
		{"a unlocks", func() error { return fileA.Unlock(ctx, "a", 0, 10) }, nil},
		{"b unlocks", func() error { return fileB.Unlock(ctx, "b", 100, 1) }, nil},
		{"a closes", func() error { return fileA.Close(ctx) }, nil},
		{"b closes", func() error { return fileB.Close(ctx) }, nil},
		{"a removes", func() error { return clientA.Remove(ctx, clientA.Root(), name) }, nil},
	}
	for _, step := range steps {
		if err := step.do(); !errors.Is(err, step.want) {
			t.Fatalf("%s: %v, want %v", step.name, err, step.want)
		}
	}
}

// abandonRequests checks that the slot of an abandoned request is reused with the correct
// sequence number.
func abandonRequests(ctx context.Context, t *testing.T, client *nfsclient.V4) {
	for range 200 {
		ctx, cancel := context.WithTimeout(ctx, 100*time.Microsecond)
		_, _ = client.GetAttr(ctx, client.Root())
		cancel()
	}

	for range 200 {
		if _, err := client.GetAttr(ctx, client.Root()); err != nil {
			t.Fatal(err)
		}
	}
}
