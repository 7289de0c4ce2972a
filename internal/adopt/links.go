package adopt

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"holdfast/internal/datafolder"
)

// Root works here in folders of the service's user, who could have left links in them that lead
// elsewhere. The service itself makes none.

// checkFolders refuses links in the parts of the data folder that root works in.
func (o *Options) checkFolders() error {
	for _, name := range []string{datafolder.Adopted, datafolder.Restored, datafolder.Released, datafolder.Volumes} {
		// Further down are people's own links, in adopt/ID/old.
		if err := refuseLinks(filepath.Join(o.Data, name), 2); err != nil {
			return err
		}
	}
	return nil
}

// allLevels has refuseLinks look at everything below a folder.
const allLevels = -1

// refuseLinks makes sure that a path, and so many levels below, are only files and folders.
func refuseLinks(path string, levels int) error {
	info, err := os.Lstat(path)
	if err == nil && !info.IsDir() && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is a link or a special file, which Holdfast has not made and does not follow: find out who made it, and remove it", path)
	}
	var entries []fs.DirEntry
	if err == nil && info.IsDir() && levels != 0 {
		entries, err = os.ReadDir(path)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		if e.Type().IsRegular() {
			continue
		}
		if err := refuseLinks(filepath.Join(path, e.Name()), levels-1); err != nil {
			return err
		}
	}
	return nil
}
