//go:build integration

package vfs

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"path/filepath"
	"testing"

	"holdfast/internal/storage/vfs/vfstest"
)

// directFile creates a file on ext4 and opens it for direct I/O as well.
func directFile(t *testing.T) (File, *Direct) {
	file, err := OS().Create(filepath.Join(vfstest.Ext4(t), "f"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = file.Close() })

	direct := OpenDirect(file)
	if direct == nil {
		t.Fatal("OpenDirect returned nil, want direct I/O on ext4")
	}
	t.Cleanup(direct.Close)
	return file, direct
}

// TestDirect writes like a log, interleaved with reads through the page cache.
func TestDirect(t *testing.T) {
	f, d := directFile(t)
	want := make([]byte, 12<<20)
	got := make([]byte, len(want))
	if err := d.WriteZeros(0, int64(len(want))); err != nil {
		t.Fatal(err)
	}

	end := copy(want, "written in the usual way")
	if _, err := f.WriteAt(want[:end], 0); err != nil {
		t.Fatal(err)
	}

	random := rand.NewChaCha8([32]byte{})
	sizes := []int{
		8, pageBytes - 32, largeStageBytes, 1, smallStageBytes, 100, largeStageBytes, 2*largeStageBytes + 5, pageBytes,
		3,
	}
	for _, size := range sizes {
		_, _ = random.Read(want[end : end+size])
		padded := (end + size + pageBytes - 1) / pageBytes * pageBytes
		n, err := d.WriteVSync([][]byte{want[end : end+size/3], nil, want[end+size/3 : padded]}, int64(end))
		if err != nil || n != int64(padded-end) {
			t.Fatalf("WriteVSync of %d bytes at %d: got %d, %v, want %d with padding", size, end, n, err, padded-end)
		}

		if _, err := f.ReadAt(got, 0); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("after %d bytes at %d, the file differs from what was written (error: %v)", size, end, err)
		}
		end += size
	}
}

func TestNotDirect(t *testing.T) {
	_, d := directFile(t)
	for _, tt := range []struct {
		name      string
		d         *Direct
		off, size int64
	}{
		{"not opened", nil, 0, pageBytes},
		{"ends within a page", d, 0, 100},
		{"begins in a page that is not there", d, 96, pageBytes - 96},
	} {
		if _, err := tt.d.WriteVSync([][]byte{make([]byte, tt.size)}, tt.off); !errors.Is(err, ErrNotDirect) {
			t.Errorf("%s: got %v, want ErrNotDirect", tt.name, err)
		}
	}
}
