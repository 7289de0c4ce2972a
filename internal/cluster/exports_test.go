package cluster

import (
	"slices"
	"testing"

	"holdfast/internal/cluster/config"
)

func TestSetExport(t *testing.T) {
	b := newBench(t)
	volume := spec("v", "10.0.0.50/24")
	const root = "/data"
	volume.Exports = []config.Export{config.NewExport(root)}
	volume.NFS4Root = root
	b.must(Command{AddVolume: &AddVolume{Spec: volume}})
	first := b.m.State()

	export := config.NewExport("/new")
	limited := export
	limited.Quota.Files = 5

	b.refused(CodeNotFound, Command{SetExport: &SetExport{Volume: "v", Path: export.Path, Export: &export}})
	b.refused(CodeNotFound, Command{SetExport: &SetExport{Volume: "w", Path: export.Path, Export: &export, Add: true}})
	b.must(Command{SetExport: &SetExport{Volume: "v", Path: export.Path, Export: &export, Add: true}})
	added := b.m.State()

	b.refused(CodeConflict, Command{SetExport: &SetExport{Volume: "v", Path: export.Path, Export: &export, Add: true}})
	b.refused(CodeConflict, Command{
		SetExport: &SetExport{Volume: "v", Path: export.Path, Export: &limited, Base: first.Revision},
	})
	b.must(Command{SetExport: &SetExport{Volume: "v", Path: export.Path, Export: &export}})
	if b.m.State().Revision != added.Revision {
		t.Error("the revision has changed without the configuration")
	}

	b.must(Command{SetExport: &SetExport{Volume: "v", Path: export.Path, Export: &limited, Base: added.Revision}})
	now := b.m.State().Volume("v").Spec.Export(export.Path)
	then := added.Volume("v").Spec.Export(export.Path)
	if now.Quota.Files != 5 || then.Quota.Files != 0 {
		t.Errorf("the quota is %d files, and %d in the earlier state; want 5 and 0", now.Quota.Files, then.Quota.Files)
	}

	// An export cannot be removed while another setting names it.
	b.refused(CodeInvalid, Command{SetExport: &SetExport{Volume: "v", Path: root}})
	for _, named := range []config.VolumeSpec{
		{Mirrors: []config.Mirror{{Export: export.Path}}},
		{Backups: []config.Backup{{Exports: []string{export.Path}}}},
	} {
		named.Exports = []config.Export{export}
		if _, err := (&SetExport{Path: export.Path}).ExportsAfter(&named); err == nil {
			t.Errorf("the export was removed from %+v, want a refusal", named)
		}
	}

	b.must(Command{SetExport: &SetExport{Volume: "v", Path: export.Path}})
	b.refused(CodeNotFound, Command{SetExport: &SetExport{Volume: "v", Path: export.Path}})
	if got := b.m.State().Volume("v").Spec.ExportPaths(); !slices.Equal(got, volume.ExportPaths()) {
		t.Errorf("the exports are %v, want %v", got, volume.ExportPaths())
	}
}
