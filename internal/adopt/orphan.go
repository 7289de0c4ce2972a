package adopt

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"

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
	return FindRelease(data, volume)
}

// findNamed returns the folder of the newest volume of a name.
func findNamed(folder *datafolder.Folder, volume string) (string, error) {
	ids, err := folder.VolumeIDs()
	if err != nil {
		return "", err
	}
	slices.Sort(ids)
	var names []string
	for _, id := range slices.Backward(ids) {
		dir, name, err := folder.FindVolume(id)
		if err != nil || name == volume {
			return dir, err
		}
		names = append(names, name)
	}
	return "", fmt.Errorf("there is no volume %q in %s; there are %q", volume, folder.Path, names)
}
