package adopt

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"holdfast/internal/datafolder"
)

// ReleaseOrphan begins to release a volume in the folder of a failover group whose cluster is gone.
// confirm is called before anything is changed.
func ReleaseOrphan(data, volume, to string, confirm func() error) (*Release, error) {
	folder := &datafolder.Folder{Path: data}
	unlock, err := folder.Lock()
	if err != nil {
		return nil, err
	}
	defer unlock()
	dir, err := findNamed(folder, volume)
	if err != nil {
		return nil, err
	}
	r := &Release{Volume: volume, To: to}
	text, err := os.ReadFile(filepath.Join(dir, datafolder.HandleFile))
	if err == nil {
		err = json.Unmarshal(text, &r.Handle)
	}
	if err != nil {
		return nil, fmt.Errorf("read the number of volume %s: %w", volume, err)
	}
	if err := CheckRelease(data, dir, to); err != nil {
		return nil, err
	}
	if err := confirm(); err != nil {
		return nil, err
	}
	if err := r.Note(dir); err != nil {
		return nil, err
	}
	if _, err := folder.Release(dir); err != nil {
		return nil, err
	}
	// If root has made that folder just now, the node could not release anything into it.
	var owner unix.Stat_t
	if err := unix.Stat(data, &owner); err != nil {
		return nil, &os.PathError{Op: "look at", Path: data, Err: err}
	}
	if err := os.Lchown(folder.Join(datafolder.Released), int(owner.Uid), -1); err != nil {
		return nil, err
	}
	return FindRelease(data, volume)
}

// findNamed returns the folder of a volume, by the name of either. It does not guess among several.
func findNamed(folder *datafolder.Folder, volume string) (string, error) {
	names, err := folder.VolumeFolders()
	if err != nil {
		return "", err
	}
	found := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		return name != volume && strings.TrimRight(name, "0123456789") != volume+"-"
	})
	switch len(found) {
	case 0:
		return "", fmt.Errorf("there is no volume %q in %s; there are %q", volume, folder.Path, names)
	case 1:
		return folder.Join(datafolder.Volumes, found[0]), nil
	}
	return "", fmt.Errorf("several volumes in %s have the name %s: name one of %q", folder.Path, volume, found)
}
