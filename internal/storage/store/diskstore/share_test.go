package diskstore

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestShareObject(t *testing.T) {
	const id, block = 1<<63 | 5, 4096
	first := bytes.Repeat([]byte{1}, block)
	second := bytes.Repeat([]byte{2}, block)
	for _, tt := range []struct {
		name    string
		between func(d *Disk, dir string) *Disk
		linked  bool
	}{
		{"undisturbed", func(d *Disk, _ string) *Disk { return d }, true},
		{"after a restart", func(d *Disk, dir string) *Disk {
			check(t, d.Close())
			return openDisk(t, dir)
		}, true},
		{"after a removal", func(d *Disk, _ string) *Disk {
			check(t, d.RemoveObject(id))
			return d
		}, true},
		{"after a repair of a lost link", func(d *Disk, _ string) *Disk {
			check(t, os.Remove(d.base(id)))
			check(t, d.WriteObject(id, 0, first))
			return d
		}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			pack := filepath.Join(t.TempDir(), "pack")
			d := openDisk(t, dir)
			want := slices.Concat(first, second)
			check(t, os.WriteFile(pack, want, 0o600))

			check(t, d.ShareObject(id, 0, first, pack))
			d = tt.between(d, dir)
			check(t, d.ShareObject(id, block, second, pack))
			if got := sameFile(pack, d.base(id)); got != tt.linked {
				t.Errorf("the object is a link to the pack: got %t, want %t", got, tt.linked)
			}

			check(t, os.Remove(pack))
			got := make([]byte, 2*block)
			if err := d.ReadObject(id, 0, got); err != nil || !bytes.Equal(got, want) {
				t.Errorf("ReadObject did not return the shared data (error: %v)", err)
			}
			check(t, d.Close())
		})
	}
}

// TestUncachedReadNoticesLoss loses a host file that the store has open. The repair must go to a
// file that has a name.
func TestUncachedReadNoticesLoss(t *testing.T) {
	for name, lose := range map[string]func(path string) error{
		"deleted": os.Remove,
		"replaced": func(path string) error {
			check(t, os.Remove(path))
			return os.WriteFile(path, nil, 0o600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			d := openDisk(t, t.TempDir())
			data := bytes.Repeat([]byte{1}, 5000)
			got := bytes.Repeat([]byte{9}, 32<<10)
			check(t, d.WriteObject(1, 0, data))

			check(t, lose(d.base(1)))
			if err := d.ReadObjectUncached(1, 0, got); err != nil || bytes.Count(got, []byte{0}) != len(got) {
				t.Errorf("read of the lost file: got %d zeros, %v, want %d", bytes.Count(got, []byte{0}), err, len(got))
			}

			check(t, d.SyncObjects(t.Context()))
			check(t, d.WriteObject(1, 0, data))
			if got, err := os.ReadFile(d.base(1)); err != nil || !bytes.Equal(got, data) {
				t.Errorf("the repaired file: got %d bytes, %v, want the %d that were written", len(got), err, len(data))
			}
			if err := d.ReadObjectUncached(1, 0, got); err != nil || !bytes.Equal(bytes.TrimRight(got, "\x00"), data) {
				t.Errorf("ReadObjectUncached did not return the repaired data (error: %v)", err)
			}
			check(t, d.Close())
		})
	}
}

func TestObjectLength(t *testing.T) {
	d := openDisk(t, t.TempDir())
	for _, tt := range []struct {
		name   string
		change func() error
		want   int64
	}{
		{"new", func() error { return nil }, 0},
		{"written", func() error { return d.WriteObject(1, 10, []byte{1}) }, 11},
		{"allocated", func() error { return d.AllocateObject(1, 0, 8192) }, 11},
		{"in another chunk", func() error { return d.WriteObject(1, 3*chunkBytes, []byte{1}) }, 3*chunkBytes + 1},
		{"truncated", func() error { return d.TruncateObject(1, chunkBytes) }, chunkBytes},
		{"removed", func() error { return d.RemoveObject(1) }, 0},
	} {
		check(t, tt.change())
		if got, err := d.ObjectLength(1); err != nil || got != tt.want {
			t.Errorf("%s: %d, %v, want %d", tt.name, got, err, tt.want)
		}
	}
	check(t, d.Close())
}
