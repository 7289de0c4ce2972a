package volumeserver

import (
	"maps"
	"path"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/internal/wire/exportfs"
)

// restrictionTime is how long an export has no delegations after it may have become stricter. The
// leader recalls them within a second. The rest of the time covers the requests that were admitted
// before the change, and a failover between slow nodes.
const restrictionTime = 30 * time.Second

// restrictions remembers which exports may have just become stricter. The holder of a delegation
// opens and reads its file without a request, so a new rule reaches it only through a recall.
// Before clusterversion.DelegationTerms, a delegation does not record the rule by which it was
// granted, so all those of such an export are recalled. The zero value is ready for use.
type restrictions struct {
	// ends maps an export's ID to the end of its restrictionTime.
	ends atomic.Pointer[map[uint32]time.Time]
}

// note records the change of a volume's exports from old to next. Calls must not overlap.
func (r *restrictions) note(old, next []exportfs.Export) {
	now := time.Now()
	ends := map[uint32]time.Time{}
	if earlier := r.ends.Load(); earlier != nil {
		maps.Copy(ends, *earlier)
		maps.DeleteFunc(ends, func(_ uint32, end time.Time) bool { return !now.Before(end) })
	}

	for _, dir := range restrictedPaths(old, next) {
		ends[exportfs.ID(dir)] = now.Add(restrictionTime)
	}
	r.ends.Store(&ends)
}

// isRecent reports whether an export may have become stricter within restrictionTime.
func (r *restrictions) isRecent(export uint32) bool {
	ends := r.ends.Load()
	if ends == nil {
		return false
	}
	end, found := (*ends)[export]
	return found && time.Now().Before(end)
}

// restrictedPaths returns the exports of old in which next may keep a client that they still admit
// from reading a file. Those that no longer admit a client need no entry; see access.rule.
func restrictedPaths(old, next []exportfs.Export) (paths []string) {
	before := make(map[string]*exportfs.Export, len(old))
	for i := range old {
		before[old[i].Path] = &old[i]
	}

	for i := range next {
		export := &next[i]
		if former := before[export.Path]; former != nil {
			if changesReading(former.Clients, export.Clients) {
				paths = append(paths, export.Path)
			}
			continue
		}

		// A new export takes its directory from the innermost one around it.
		for dir := export.Path; dir != path.Dir(dir); {
			dir = path.Dir(dir)
			if before[dir] != nil {
				paths = append(paths, dir)
				break
			}
		}
	}
	return paths
}

// changesReading reports whether a client that both lists admit may read by other options under
// next than under old. It resolves no names, so it assumes that any entry may replace any other.
func changesReading(old, next []exportfs.Client) bool {
	if slices.Equal(old, next) {
		return false
	}

	distinct := map[exportfs.Options]bool{}
	for _, entry := range slices.Concat(old, next) {
		options := entry.Options
		options.ReadOnly = false
		for i := range options.Security.Grants {
			options.Security.Grants[i].ReadOnly = false
		}
		distinct[options] = true
	}
	return len(distinct) > 1
}
