package diskstore

import (
	"os"
	"path/filepath"
)

// ShareObject implements Store. It falls back to writing if the host has no hard links, or if the
// object was created by a repair after its link had been lost.
func (d *Disk) ShareObject(id uint64, off int64, data []byte, path string) error {
	linked, err := d.link(id, path)
	if err != nil {
		return err
	}
	if !linked {
		return d.WriteObject(id, off, data)
	}

	// The object is the file at path, which already holds the data.
	d.repeatWrite(id, off, data)
	return nil
}

// link makes an object a hard link to the file at path, and reports whether it is one now.
func (d *Disk) link(id uint64, path string) (bool, error) {
	if d.opt.MetadataDir != "" {
		return false, nil // the file is on the other disk
	}

	d.mu.Lock()
	linked := d.lastLinkedID == id
	d.mu.Unlock()
	if linked {
		return true, nil
	}

	err := d.opt.retryIfFull(func() error {
		_, err := d.LinkObject(id, path)
		return err
	})
	if IsFull(err) {
		return false, err
	}

	linkExists := err == nil || sameFile(path, d.base(id)) // an earlier call may have made it
	if !linkExists {
		return false, nil
	}

	// A killed process may have made the link without syncing its directory.
	d.markDirDirty(filepath.Dir(d.base(id)))
	d.mu.Lock()
	d.lastLinkedID = id
	d.mu.Unlock()
	return true, nil
}

func sameFile(a, b string) bool {
	infoA, err := os.Stat(a)
	if err != nil {
		return false
	}
	infoB, err := os.Stat(b)
	return err == nil && os.SameFile(infoA, infoB)
}
