package cluster

import (
	"slices"
	"testing"

	"holdfast/internal/cluster/config"
)

func TestSetExport(t *testing.T) {
	b := newBench(t)
	v := spec("v", "10.0.0.50/24")
	const root = "/data"
	v.Exports = []config.Export{config.NewExport(root)}
	v.NFS4Root = root
	b.must(Command{AddVolume: &AddVolume{Spec: v}})
	first := b.m.State()
	e := config.NewExport("/new")
	limited := e
	limited.Quota.Files = 5

	b.refused(CodeNotFound, Command{SetExport: &SetExport{Volume: "v", Path: e.Path, Export: &e}})
	b.refused(CodeNotFound, Command{SetExport: &SetExport{Volume: "w", Path: e.Path, Export: &e, Add: true}})
	b.must(Command{SetExport: &SetExport{Volume: "v", Path: e.Path, Export: &e, Add: true}})
	added := b.m.State()
	b.refused(CodeConflict, Command{SetExport: &SetExport{Volume: "v", Path: e.Path, Export: &e, Add: true}})
	b.refused(CodeConflict, Command{SetExport: &SetExport{Volume: "v", Path: e.Path, Export: &limited, Base: first.Revision}})
	b.must(Command{SetExport: &SetExport{Volume: "v", Path: e.Path, Export: &e}})
	if b.m.State().Revision != added.Revision {
		t.Error("the revision has changed without the configuration")
	}
	b.must(Command{SetExport: &SetExport{Volume: "v", Path: e.Path, Export: &limited, Base: added.Revision}})
	if now, then := b.m.State().Volume("v").Spec.Export(e.Path), added.Volume("v").Spec.Export(e.Path); now.Quota.Files != 5 || then.Quota.Files != 0 {
		t.Errorf("the export is %+v, and in the earlier state %+v", now, then)
	}
	b.refused(CodeInvalid, Command{SetExport: &SetExport{Volume: "v", Path: root}})
	for _, named := range []config.VolumeSpec{{Mirrors: []config.Mirror{{Export: e.Path}}}, {Backups: []config.Backup{{Exports: []string{e.Path}}}}} {
		named.Exports = []config.Export{e}
		if _, err := (&SetExport{Path: e.Path}).Result(&named); err == nil {
			t.Errorf("the export was removed from %+v", named)
		}
	}
	b.must(Command{SetExport: &SetExport{Volume: "v", Path: e.Path}})
	b.refused(CodeNotFound, Command{SetExport: &SetExport{Volume: "v", Path: e.Path}})
	if got := b.m.State().Volume("v").Spec.ExportPaths(); !slices.Equal(got, v.ExportPaths()) {
		t.Errorf("the exports are %v", got)
	}
}
