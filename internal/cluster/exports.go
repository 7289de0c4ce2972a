package cluster

import (
	"cmp"
	"reflect"
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// SetExport adds, replaces or removes one export. Unlike SetVolume, it stays small however many
// exports the volume has, and does not conflict with concurrent changes to others.
type SetExport struct {
	Volume string `json:"volume"`
	Path   string `json:"path"`
	// Export is the new configuration, or nil to remove the export.
	Export *config.Export `json:"export,omitempty"`
	// Add means that the export must not exist yet. Otherwise it must exist.
	Add  bool   `json:"add,omitempty"`
	Base uint64 `json:"base,omitempty"` // see SetVolume.Base
}

// check validates the export by itself.
func (set *SetExport) check() error {
	if set.Export == nil {
		return nil
	}
	if set.Export.Path != set.Path {
		return refuse(CodeInvalid, "export %s cannot be renamed to %q", set.Path, set.Export.Path)
	}
	return set.Export.Validate()
}

func (c *change) setExport(set *SetExport) error {
	if c.isStale(set.Base) {
		return refuse(CodeConflict, "the configuration was changed concurrently; review it and try again")
	}
	volume := c.state.Volume(set.Volume)
	if volume == nil {
		return notFound("volume", set.Volume, c.state.volumesHint())
	}

	exports, err := set.ExportsAfter(&volume.Spec)
	if err != nil {
		return err
	}
	if reflect.DeepEqual(volume.Spec.Export(set.Path), set.Export) {
		return nil
	}

	volume.Spec.Exports = exports
	c.state.Revision++
	c.event(event.Config, noNode, set.Volume, "%s", cmp.Or(c.cmd.Description, "was reconfigured"))
	attachEdit(c, "volumes["+set.Volume+"]")
	return nil
}

// ExportsAfter returns the exports that the volume would have after the command, or why it is
// refused.
func (set *SetExport) ExportsAfter(spec *config.VolumeSpec) ([]config.Export, error) {
	index := 0
	for index < len(spec.Exports) && spec.Exports[index].Path != set.Path {
		index++
	}
	exists := index < len(spec.Exports)
	removes := set.Export == nil
	mustExist := !set.Add || removes

	switch {
	case exists && set.Add:
		return nil, refuse(CodeConflict, "volume %s already exports %s: change the export with `holdfast export set`",
			spec.Name, set.Path)
	case !exists && mustExist:
		return nil, cause.Missing("export", set.Path,
			"volume %s does not export %s: see `holdfast export list %[1]s`", spec.Name, set.Path)
	case removes && spec.NFS4Root == set.Path:
		return nil, refuse(CodeInvalid,
			"%s is the NFSv4 root of volume %s: remove that setting first (`holdfast volume set %[2]s --nfs4-root ''`)",
			set.Path, spec.Name)
	case removes && spec.NamedByJob(set.Path):
		return nil, refuse(CodeConflict, "a backup job or a mirror of volume %s names %s: remove it from there first",
			spec.Name, set.Path)
	case removes:
		return slices.Delete(slices.Clone(spec.Exports), index, index+1), nil
	}

	// An existing export is replaced in its position, and a new one goes last.
	var following []config.Export
	if exists {
		following = spec.Exports[index+1:]
	}
	exports := slices.Concat(spec.Exports[:index], []config.Export{*set.Export}, following)
	if err := config.CheckExportTable(exports); err != nil {
		return nil, refuse(CodeInvalid, "volume %s: %v", spec.Name, err)
	}
	return exports, nil
}

// VolumeSpec returns the configuration of the volume with the given name, or nil.
func (s *State) VolumeSpec(name string) *config.VolumeSpec {
	if volume := s.Volume(name); volume != nil {
		return &volume.Spec
	}
	return nil
}

// checkReferrals rejects any change after which a referral to a volume would lead nowhere.
func (c *change) checkReferrals() error {
	if err := config.CheckReferrals(c.state.volumeSpecs()); err != nil {
		return refuse(CodeConflict, "%v", err)
	}
	return nil
}

// volumeSpecs returns the configurations of all volumes, without copying them.
func (s *State) volumeSpecs() []*config.VolumeSpec {
	volumes := make([]*config.VolumeSpec, len(s.Volumes))
	for i := range volumes {
		volumes[i] = &s.Volumes[i].Spec
	}
	return volumes
}
