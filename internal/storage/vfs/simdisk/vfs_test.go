package simdisk

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"path"
	"slices"
	"testing"

	"holdfast/internal/storage/vfs"
)

// each runs a test on every implementation, each in its own directory.
func each(t *testing.T, test func(t *testing.T, fsys vfs.FS, dir string)) {
	t.Run("os", func(t *testing.T) { test(t, vfs.OS(), t.TempDir()) })
	t.Run("sim", func(t *testing.T) {
		fsys := New(1)
		if err := fsys.MkdirAll("/tmp/test"); err != nil {
			t.Fatal(err)
		}
		test(t, fsys, "/tmp/test")
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mustCreate(t *testing.T, fsys vfs.FS, name string) vfs.File {
	t.Helper()
	f, err := fsys.Create(name)
	must(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

func mustWrite(t *testing.T, f vfs.File, data string, off int64) {
	t.Helper()
	n, err := f.WriteAt([]byte(data), off)
	if err != nil || n != len(data) {
		t.Fatalf("WriteAt: got %d, %v, want %d", n, err, len(data))
	}
}

func readAll(t *testing.T, fsys vfs.FS, name string) string {
	t.Helper()
	b, err := vfs.ReadFile(fsys, name)
	must(t, err)
	return string(b)
}

func TestReadWrite(t *testing.T) {
	each(t, func(t *testing.T, fsys vfs.FS, dir string) {
		file := mustCreate(t, fsys, path.Join(dir, "f"))
		mustWrite(t, file, "hello", 3)

		bufs := [][]byte{[]byte("ab"), nil, []byte("cdef")}
		n, err := file.WriteVAt(bufs, 6)
		if n != 6 || err != nil {
			t.Fatalf("WriteVAt: got %d, %v, want 6", n, err)
		}
		if string(bufs[0]) != "ab" || string(bufs[2]) != "cdef" {
			t.Errorf("the buffers after WriteVAt: got %q, want ab and cdef unchanged", bufs)
		}
		want := "\x00\x00\x00helabcdef"
		if got := readAll(t, fsys, path.Join(dir, "f")); got != want {
			t.Errorf("content %q, want %q", got, want)
		}

		b := make([]byte, 10)
		if n, err := file.ReadAt(b, 8); n != 4 || err != io.EOF {
			t.Errorf("short read: got %d, %v, want 4, EOF", n, err)
		}

		must(t, file.Truncate(4))
		must(t, file.Truncate(6))
		want = "\x00\x00\x00h\x00\x00"
		if got := readAll(t, fsys, path.Join(dir, "f")); got != want {
			t.Errorf("after truncations %q, want %q", got, want)
		}

		must(t, file.Sync())
		must(t, file.Close())
		if err := file.Sync(); !errors.Is(err, fs.ErrClosed) {
			t.Errorf("Sync after Close: got %v, want ErrClosed", err)
		}
	})
}

func TestWriteVManyBuffers(t *testing.T) {
	each(t, func(t *testing.T, fsys vfs.FS, dir string) {
		f := mustCreate(t, fsys, path.Join(dir, "f"))
		var bufs [][]byte
		var want []byte
		for i := range 3*vfs.MaxVectors + 7 {
			b := bytes.Repeat([]byte{byte(i)}, i%5)
			bufs = append(bufs, b)
			want = append(want, b...)
		}

		n, err := f.WriteVAt(bufs, 0)
		if n != int64(len(want)) || err != nil {
			t.Fatalf("WriteVAt: got %d, %v, want %d", n, err, len(want))
		}
		if got := readAll(t, fsys, path.Join(dir, "f")); got != string(want) {
			t.Errorf("the file's %d bytes differ from the %d that were written", len(got), len(want))
		}
	})
}

func TestNames(t *testing.T) {
	each(t, func(t *testing.T, fsys vfs.FS, dir string) {
		must(t, vfs.MkdirDurable(fsys, path.Join(dir, "a/b")))
		must(t, vfs.MkdirDurable(fsys, path.Join(dir, "a/b")))
		mustWrite(t, mustCreate(t, fsys, path.Join(dir, "a/y")), "y", 0)
		mustWrite(t, mustCreate(t, fsys, path.Join(dir, "a/x")), "x", 0)

		must(t, fsys.Rename(path.Join(dir, "a/x"), path.Join(dir, "a/b/y")))
		must(t, fsys.Rename(path.Join(dir, "a/y"), path.Join(dir, "a/b/y")))
		if names, err := fsys.List(path.Join(dir, "a")); err != nil || !slices.Equal(names, []string{"b"}) {
			t.Errorf("List: got %q, %v, want only b", names, err)
		}
		if got := readAll(t, fsys, path.Join(dir, "a/b/y")); got != "y" {
			t.Errorf("content of the replaced file: got %q, want y", got)
		}

		if err := fsys.Remove(path.Join(dir, "a/b")); err == nil {
			t.Error("Remove of a directory that is not empty succeeded, want an error")
		}
		if _, err := fsys.Open(path.Join(dir, "a/x")); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Open of the old name: got %v, want ErrNotExist", err)
		}

		must(t, fsys.Remove(path.Join(dir, "a/b/y")))
		must(t, fsys.Remove(path.Join(dir, "a/b")))
		if _, err := fsys.Stat(path.Join(dir, "a/b")); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Stat of a removed directory: got %v, want ErrNotExist", err)
		}

		must(t, vfs.WriteFile(fsys, path.Join(dir, "w"), []byte("one")))
		must(t, vfs.WriteFile(fsys, path.Join(dir, "w"), []byte("two")))
		if got := readAll(t, fsys, path.Join(dir, "w")); got != "two" {
			t.Errorf("content after the second WriteFile: got %q, want two", got)
		}
		if info, err := fsys.Stat(path.Join(dir, "w")); err != nil || info.Size != 3 || info.Dir {
			t.Errorf("Stat: got %+v, %v, want a file of 3 bytes", info, err)
		}
	})
}

func TestPreallocate(t *testing.T) {
	each(t, func(t *testing.T, fsys vfs.FS, dir string) {
		f := mustCreate(t, fsys, path.Join(dir, "f"))
		must(t, f.Preallocate(0, 8<<10))
		if size, err := f.Size(); size != 8<<10 || err != nil {
			t.Fatalf("Size: got %d, %v, want 8 KiB", size, err)
		}
	})
}
