package config

import (
	"fmt"
	"path"
	"slices"

	"holdfast/internal/volume"
)

// VolumesFolder is where the group's storage keeps volumes, "" if it keeps none.
func (g *GroupSpec) VolumesFolder() string {
	for i := range g.Resources {
		if folder := g.Resources[i].Volumes; folder != "" {
			return folder
		}
	}
	return ""
}

// volumesFolder checks where a group keeps volumes.
func (d *decoder) volumesFolder(g *GroupSpec, key string) {
	seen := false
	for i := range g.Resources {
		folder, at := g.Resources[i].Volumes, fmt.Sprintf("%s.resources[%d].volumes", key, i)
		switch {
		case folder == "":
			continue
		case seen:
			d.failAt(at, "a group has one folder for all its volumes")
		case !path.IsAbs(folder) || path.Clean(folder) != folder || folder == "/":
			d.failAt(at, "%q is not the path of a folder, such as /srv/data/holdfast", folder)
		case g.Storage == StorageShared:
			d.failAt(at, "two nodes at a time would damage a volume: the group's storage must be %s", StorageExclusive)
		case !slices.ContainsFunc(g.Resources[:i], func(r GroupResource) bool { return r.mayMount(folder) }):
			d.failAt(at, "%s would not move with the group: name a folder within a file system that is mounted earlier on the list", folder)
		}
		seen = true
	}
}

// mayMount reports whether a folder may be within what the resource mounts. Nobody knows what
// agents, units and programs do.
func (r *GroupResource) mayMount(folder string) bool {
	return r.Mount.At != "" && volume.IsBelow(folder, r.Mount.At) || r.OCF != "" || r.Systemd != "" || r.Exec != ExecResource{}
}

// volumeOnGroup refuses what a volume cannot say for itself because its group decides it.
func (d *decoder) volumeOnGroup(v *VolumeSpec, key string) {
	if v.Group == "" {
		return
	}
	d.name(key+".group", v.Group)
	if d.usable(key+".copies") && v.Copies != 1 {
		d.failAt(key+".copies", "the volume has one copy, on the storage of group %s: leave this out. Once it exists, `holdfast volume replicate %s` moves it to the nodes' own disks", v.Group, v.Name)
	}
	for _, setting := range []string{"nodes", "prefer", "failback", "must_answer"} {
		if d.has(key + "." + setting) {
			d.failAt(key+"."+setting, "the volume is served where group %s runs: leave this out, and configure the group", v.Group)
		}
	}
}
