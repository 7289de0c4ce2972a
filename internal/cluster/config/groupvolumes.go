package config

import (
	"fmt"
	"slices"

	"holdfast/internal/wire/exportfs"
)

// VolumesDir returns the directory on the group's storage that holds volumes, or "" if there is
// none.
func (g *GroupSpec) VolumesDir() string {
	for i := range g.Resources {
		if dir := g.Resources[i].Volumes; dir != "" {
			return dir
		}
	}
	return ""
}

// checkVolumesDir validates a group's volumes directory.
func (d *decoder) checkVolumesDir(group *GroupSpec, key string) {
	seen := false
	for i := range group.Resources {
		dir := group.Resources[i].Volumes
		dirKey := fmt.Sprintf("%s.resources[%d].volumes", key, i)
		if dir == "" || d.hasError[dirKey] {
			continue
		}

		mountedEarlier := slices.ContainsFunc(group.Resources[:i], func(r GroupResource) bool {
			return r.mayMount(dir)
		})
		switch {
		case seen:
			d.failAt(dirKey, "a group can have only one volumes directory")
		case group.Storage == StorageShared:
			d.failAt(dirKey, "concurrent access by two nodes would corrupt a volume, so the group's storage must be %s",
				StorageExclusive)
		case !mountedEarlier:
			d.failAt(dirKey, "%s would not move with the group; specify a directory on a file system that an earlier "+
				"resource mounts", dir)
		}
		seen = true
	}
}

// mayMount reports whether the resource may mount a file system that contains the directory.
// Agents, units and programs may mount anything.
func (r *GroupResource) mayMount(dir string) bool {
	mountsDir := r.Mount.At != "" && exportfs.IsBelow(dir, r.Mount.At)
	runsProgram := r.OCF != "" || r.Systemd != "" || r.Exec != ExecResource{}
	return mountsDir || runsProgram
}

// checkVolumeOnGroup validates a volume on a failover group's storage. It rejects settings, such as
// placement, that come from the group instead.
func (d *decoder) checkVolumeOnGroup(volume *VolumeSpec, key string) {
	if volume.Group == "" {
		return
	}

	if d.usable(key+".copies") && volume.Copies != 1 {
		d.failAt(key+".copies", "the volume has a single copy on the storage of group %s, so remove this setting. "+
			"After the volume is created, `holdfast volume replicate %s` moves it to the nodes' local disks",
			volume.Group, volume.Name)
	}
	if volume.Disk != "" {
		d.failAt(key+".disk", "the volume is on the storage of group %s; remove either the disk or the group",
			volume.Group)
	}

	for _, setting := range []string{"nodes", "prefer", "failback", "must_answer"} {
		if d.has(key + "." + setting) {
			d.failAt(key+"."+setting, "the volume is served by the node that runs group %s; "+
				"remove this setting and configure the group instead", volume.Group)
		}
	}
}
