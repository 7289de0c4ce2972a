//go:build filesystems

package diskstore

import (
	"bytes"
	"path/filepath"
	"sync"
	"testing"

	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/vfstest"
	"holdfast/test/seed"
)

// mountImage mounts a file system that is large enough to be in no hurry to commit.
func mountImage(t *testing.T, kind string) vfstest.Image {
	image := vfstest.Image{Kind: kind, File: filepath.Join(t.TempDir(), "image"), Dir: t.TempDir()}
	check(t, image.Create(16<<30))
	t.Cleanup(func() { check(t, image.Unmount()) })
	return image
}

func freeBytes(t *testing.T, dir string) int64 {
	free, _, err := space(dir)
	check(t, err)
	return int64(free)
}

// TestFileSystemsFreeSpace checks that the host gets back the space of data that is gone.
func TestFileSystemsFreeSpace(t *testing.T) {
	const size, small = 40 << 20, 8 << 10
	tests := []struct {
		name string
		// change changes object 1, and likewise its expected content.
		change func(t *testing.T, d *Disk, want []byte)
		left   int64
	}{
		{name: "nine in ten small files", left: size / 10, change: func(t *testing.T, d *Disk, want []byte) {
			for off := int64(small); off < size; off += 10 * small {
				check(t, d.PunchObject(1, off, 9*small))
				clear(want[off : off+9*small])
			}
		}},
		{name: "truncated", left: size / 10, change: func(t *testing.T, d *Disk, want []byte) {
			check(t, d.TruncateObject(1, size/10))
			clear(want[size/10:])
		}},
		{name: "overwritten", left: size, change: func(t *testing.T, d *Disk, want []byte) {
			for off := int64(small); off < size; off += 10 * small {
				want[off]++
				check(t, d.WriteObject(1, off, want[off:off+9*small]))
			}
		}},
	}

	for _, kind := range vfstest.Kinds() {
		for _, tt := range tests {
			t.Run(kind+"/"+tt.name, func(t *testing.T) {
				image := mountImage(t, kind)
				empty := freeBytes(t, image.Dir)
				d := openDisk(t, image.Dir)
				defer d.Close()

				want := seed.Bytes(t, size)
				check(t, d.WriteObject(1, 0, want))
				check(t, image.Sync())
				tt.change(t, d, want)
				check(t, image.Sync())
				before := empty - freeBytes(t, image.Dir)

				// A rewrite must not undo the writes that are made meanwhile.
				var writer sync.WaitGroup
				writer.Go(func() {
					for i := range int64(5000) {
						off := i%50*10*small + i
						want[off]++
						if err := d.WriteObject(1, off, want[off:off+1]); err != nil {
							t.Error(err)
						}
					}
				})
				for more := true; more; {
					var err error
					more, err = d.Collect(t.Context(), 0)
					check(t, err)
					check(t, image.Sync())
				}
				writer.Wait()
				check(t, image.Sync())

				after := empty - freeBytes(t, image.Dir)
				t.Logf("%d KiB of data take %d KiB, and %d KiB after Collect", tt.left>>10, before>>10, after>>10)
				if limit := tt.left + size/10; after > limit {
					t.Errorf("the store takes %d bytes, want at most %d", after, limit)
				}

				got := make([]byte, size)
				check(t, d.ReadObject(1, 0, got))
				if !bytes.Equal(got, want) {
					t.Error("the object has other content than was written")
				}
			})
		}
	}
}

// TestFileSystemsCountWrites checks that the free space falls with each write. Only ZFS may take
// its time, within the margin.
func TestFileSystemsCountWrites(t *testing.T) {
	const size = 8 << 20
	for _, kind := range vfstest.Kinds() {
		t.Run(kind, func(t *testing.T) {
			image := mountImage(t, kind)
			d := openDisk(t, image.Dir)
			defer d.Close()
			empty, err := vfs.SpaceOf(image.Dir)
			check(t, err)

			for i := range int64(4) {
				check(t, d.WriteObject(1, i*size, seed.Bytes(t, size)))
				if empty.Kind == vfs.ZFS {
					check(t, image.Sync())
				}

				taken := int64(empty.Free) - freeBytes(t, image.Dir)
				if want := i*size + size/2; taken < want {
					t.Errorf("after write %d, %d bytes are taken, want at least %d", i, taken, want)
				}
				check(t, d.SyncObjects(t.Context()))
			}
		})
	}
}
