package config

import (
	"maps"
	"slices"

	"holdfast/internal/wire/exportfs"
)

// Sharing is a set of nested exports that are only access rules, by path. Their files are part of
// the snapshots, backups, mirror and quota of an enclosing export.
type Sharing map[string]bool

// SharingOf returns the Sharing with the given paths.
func SharingOf(paths []string) Sharing {
	sharing := make(Sharing, len(paths))
	for _, path := range paths {
		sharing[path] = true
	}
	return sharing
}

// Paths returns the paths in sorted order.
func (s Sharing) Paths() []string { return slices.Sorted(maps.Keys(s)) }

// MayShare returns the nested exports without a setting that needs separate files. Such an export
// does share if its directory was part of the enclosing export when it was added, which only the
// volume knows.
func (v *VolumeSpec) MayShare() Sharing {
	var index exportIndex // Most volumes need none, among them those with thousands of claims.
	sharing := Sharing{}
	for i := range v.Exports {
		export := &v.Exports[i]
		if v.needsOwnFiles(export) {
			continue
		}

		if index == nil {
			index = indexExports(v)
		}
		if outers := index.above(export.Path); len(outers) > 0 && outers[0].Refer == "" {
			sharing[export.Path] = true
		}
	}
	return sharing
}

// needsOwnFiles reports whether a setting needs the files of an export apart from all others.
func (v *VolumeSpec) needsOwnFiles(export *Export) bool {
	if export.IsClaim() || export.Refer != "" {
		return true
	}
	hasQuota := new(Quota).looserThan(&export.Quota)
	return hasQuota || export.Snapshots != SnapshotSchedule{} || v.NamedByJob(export.Path)
}

// NamedByJob reports whether a mirror or a backup job names the export at path.
func (v *VolumeSpec) NamedByJob(path string) bool {
	namesExport := func(job Backup) bool { return slices.Contains(job.Exports, path) }
	return v.Mirror(path) != nil || slices.ContainsFunc(v.Backups, namesExport)
}

// nesting is a volume's configuration with what is known of the places of its files.
type nesting struct {
	*VolumeSpec
	exports exportIndex
	sharing Sharing // may have exports that have stopped sharing in this configuration
}

// holder returns the export whose snapshots, backups, mirror and quota have the files of export.
func (n *nesting) holder(export *Export) *Export {
	for n.sharing[export.Path] && !n.needsOwnFiles(export) {
		outers := n.exports.above(export.Path)
		if len(outers) == 0 {
			break
		}
		export = outers[0]
	}
	return export
}

// Holder returns the export whose snapshots, backups, mirror and quota have the files of export.
func (v *VolumeSpec) Holder(export *Export, sharing Sharing) *Export {
	return (&nesting{VolumeSpec: v, exports: indexExports(v), sharing: sharing}).holder(export)
}

// ShutOut returns the entries of the enclosing export's client list that a new export, which v does
// not have yet, fails to cover. Those clients lose their access to its directory.
func (v *VolumeSpec) ShutOut(export *Export) []Client {
	outer := v.ExportOf(export.Path)
	if outer == nil || outer.Path == export.Path || outer.Refer != "" || export.Refer != "" {
		return nil
	}

	admitted := parseClientList(export.Clients)
	return slices.DeleteFunc(slices.Clone(outer.Clients), func(client Client) bool {
		parsed := parseClientList([]Client{client})
		return len(parsed) == 0 || narrowestEntry(admitted, parsed[0].Match) != nil
	})
}

// LossWarningsBelow is like LossWarnings for a copy of the directory dir, which comes under the
// export to together with the files of the sharing exports at or below it.
func (v *VolumeSpec) LossWarningsBelow(dir string, to *Export, sharing Sharing) (warnings []string) {
	places := &nesting{VolumeSpec: v, exports: indexExports(v), sharing: sharing}
	for _, path := range sharing.Paths() {
		inner := places.exports[path]
		if inner == nil || (path != dir && !exportfs.IsBelow(path, dir)) || len(warnings) == maxNestingWarnings {
			continue
		}
		warnings = append(warnings, v.lossWarnings(inner, to, lostAccessRules(inner, to))...)
	}
	return warnings
}
