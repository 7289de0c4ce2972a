package adopt

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/cause"
	"holdfast/internal/storage/datadir"
)

// ReleaseOrphan starts releasing a volume that is left in a failover group's directory after its
// cluster has ceased to exist. It calls confirm before it changes anything.
func (s *Site) ReleaseOrphan(volume, to string, confirm func() error) (_ *Release, err error) {
	defer s.explain(&err)

	// The lock fails if a node is using the directory after all.
	data := &datadir.Dir{Path: filepath.Clean(s.data.path())}
	unlock, err := data.Lock()
	if err != nil {
		return nil, err
	}
	defer unlock()

	release := &Release{Volume: volume, To: to, site: s}
	if release.Copy, err = findNamed(data, volume); err != nil {
		return nil, err
	}
	if err := s.CheckRelease(release); err != nil {
		return nil, err
	}

	// Without a cluster, only the replica knows the volume's number in file handles.
	err = s.withServiceDir(filepath.Join(datadir.Volumes, release.Copy), func(replica *dir) error {
		// The service could have put a symlink or a FIFO there.
		f, err := os.OpenFile(replica.path(datadir.HandleFile), unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = fmt.Fscan(f, &release.Handle)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read the number of volume %s: %w", volume, err)
	}

	if err := confirm(); err != nil {
		return nil, err
	}
	return release, release.fetch(datadir.Volumes)
}

// findNamed returns the name of a volume's directory, given the name of either the volume or the
// directory. It fails if the name is ambiguous.
func findNamed(dir *datadir.Dir, volume string) (string, error) {
	names, err := dir.VolumeDirs()
	if err != nil {
		return "", err
	}

	// The directory of a volume is named VOLUME-ID.
	var found []string
	for _, name := range names {
		if name == volume || strings.TrimRight(name, "0123456789") == volume+"-" {
			found = append(found, name)
		}
	}

	switch len(found) {
	case 0:
		return "", cause.Missing("volume", volume,
			"volume %q not found in %s; available: %q", volume, dir.Path, names)
	case 1:
		return found[0], nil
	}
	return "", fmt.Errorf("several volumes in %s are named %s: specify one of %q", dir.Path, volume, found)
}
