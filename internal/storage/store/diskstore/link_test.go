package diskstore

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// TestLinkedObject links a large external file as an object and then deletes the object. The file
// must stay intact.
func TestLinkedObject(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, "theirs")
	const size = trashStep + 1<<20
	f, err := os.Create(name)
	check(t, err)
	_, err = f.WriteString("hello")
	check(t, err)
	if err := unix.Fallocate(int(f.Fd()), 0, 0, size); err != nil {
		t.Skipf("cannot reserve %d bytes here: %v", size, err)
	}
	check(t, f.Close())
	d := openDisk(t, filepath.Join(dir, "store"))
	if _, err := d.LinkObject(7, name); err != nil {
		t.Fatal(err)
	}
	if _, err := d.LinkObject(7, name); err == nil {
		t.Error("an object was replaced")
	}
	buf := make([]byte, 5)
	check(t, d.ReadObject(7, 0, buf))
	if string(buf) != "hello" {
		t.Errorf("the object has %q", buf)
	}
	check(t, d.RemoveObject(7))
	for left := []os.DirEntry{nil}; len(left) > 0; { // the trash is emptied in the background
		left, err = os.ReadDir(filepath.Join(dir, "store", "trash"))
		check(t, err)
	}
	check(t, d.Close())
	if info, err := os.Stat(name); err != nil || info.Size() != size {
		t.Errorf("the file: %v, %v", info, err)
	}
}
