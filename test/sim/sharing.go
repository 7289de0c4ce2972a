package sim

import (
	"maps"
	"path"
	"slices"

	"holdfast/internal/volume/schema"
)

// In some runs, the administrator exports a directory that a restore has set aside, as a mere
// access rule, and later removes that export. No client uses it. But meanwhile all handles of the
// enclosing export pass the subtree check, and files with hard links are marked, which no client
// must notice.

const (
	sharingRunChance = 0.5
	shareChance      = 0.2  // for each tick
	unshareChance    = 0.02 // likewise
)

// sharer changes the table of exports.
type sharer struct {
	admin  *administrator
	rng    stream
	active bool
	// proposals counts the tables that it has proposed. Each may make handles in snapshots stale.
	proposals int
}

func newSharer(admin *administrator) *sharer {
	rng := admin.world.stream("sharer")
	// The pinned seeds of the mutations do not depend on this.
	active := admin.world.cfg.Mutation == NoMutation && rng.chance(sharingRunChance)
	return &sharer{admin: admin, rng: rng, active: active}
}

// next returns the payload of an EntryExports, or nil.
func (s *sharer) next() []byte {
	world := s.admin.world
	if !s.active {
		return nil
	}

	specs := []schema.ExportSpec{world.exportSpec()}
	if len(world.oracle.reference.Exports()) > 1 {
		world.stats.Shared++
		if !s.rng.chance(unshareChance) {
			return nil
		}
	} else {
		dirs := s.candidates()
		if len(dirs) == 0 || s.admin.cleaning || !s.rng.chance(shareChance) {
			return nil
		}
		specs = append(specs, schema.ExportSpec{Path: pick(s.rng, dirs...), MayShare: true})
	}

	s.proposals++
	return schema.EncodeExports(specs)
}

// candidates returns the directories that hold what restores have set aside.
func (s *sharer) candidates() (dirs []string) {
	grafted := s.admin.restorer.grafted
	for _, file := range slices.Sorted(maps.Keys(grafted)) {
		switch {
		case file == restoredPath:
		case grafted[file][""].typ == schema.TypeDir:
			dirs = append(dirs, file)
		case path.Dir(file) != exportPath:
			dirs = append(dirs, path.Dir(file))
		}
	}
	return dirs
}
