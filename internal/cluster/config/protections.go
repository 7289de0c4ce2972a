package config

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// Each export has only its own settings. Files therefore lose protections when they come under
// another export: by nesting, by the removal of a nested export, by a clone, or by a restore. This
// file finds those losses, so that each of these operations can report them.

// maxNestingWarnings limits the warnings about one change, because an export can enclose thousands.
const maxNestingWarnings = 20

// ExportOf returns the innermost export at or above a path, or nil.
func (v *VolumeSpec) ExportOf(file string) *Export {
	var innermost *Export
	for i := range v.Exports {
		export := &v.Exports[i]
		contains := export.Path == file || exportfs.IsBelow(file, export.Path)
		deeper := innermost == nil || len(export.Path) > len(innermost.Path)
		if contains && deeper {
			innermost = export
		}
	}
	return innermost
}

// InheritAudit completes the audit setting of an export that is about to be added. If none is
// given, it gets the most thorough one among origins, the exports that its files come from, any of
// which may be nil. An export with the setting Off inherits nothing and is not audited. A referral
// inherits nothing either, because it has no files.
func (e *Export) InheritAudit(origins ...*Export) {
	if e.Audit == Off {
		e.Audit = ""
		return
	}
	if e.Audit != "" || e.Refer != "" {
		return
	}

	for _, origin := range origins {
		if origin != nil && origin.Traits().Audit > e.Traits().Audit {
			e.Audit = origin.Audit
		}
	}
}

// LossWarnings returns a warning if files of the export from lose protections in the export to.
// from may be nil.
func (v *VolumeSpec) LossWarnings(from, to *Export) []string {
	apart := &nesting{VolumeSpec: v}
	return v.lossWarnings(from, to, lostProtections(apart, from, apart, to))
}

// admits starts the item of lostProtections for a client that only the destination admits.
const admits = "admits "

// forClient stands between an export option and the client that loses it, in such an item.
const forClient = " for "

// lossWarnings puts a result of lostProtections into one warning, or returns nil if it is empty.
func (v *VolumeSpec) lossWarnings(from, to *Export, lost []string) []string {
	if len(lost) == 0 {
		return nil
	}

	var clients, settings []string
	for _, item := range lost {
		if client, ok := strings.CutPrefix(item, admits); ok {
			clients = append(clients, client)
		} else {
			settings = append(settings, item)
		}
	}

	var parts []string
	if len(clients) > 0 {
		parts = append(parts, fmt.Sprintf("%s admits clients that %s does not list: %s",
			to.Path, from.Path, join(clients)))
	}
	if len(settings) > 0 {
		parts = append(parts, fmt.Sprintf(
			"these settings of %s do not apply in %s: %s. If they should, set them for %[2]s too",
			from.Path, to.Path, join(settings)))
	}
	return []string{fmt.Sprintf("volume %s: %s", v.Name, strings.Join(parts, "; and "))}
}

// NestingWarnings describes the protections that end at the boundary of a nested export in v,
// unless they already did in old, and those that end because a nested export was removed. old is
// nil for a new volume. sharing has the exports whose files are part of an enclosing one in old, or
// stay so in v.
func (v *VolumeSpec) NestingWarnings(old *VolumeSpec, sharing Sharing) []string {
	if old == nil {
		old = new(VolumeSpec)
	}
	before := indexExports(old)
	after := indexExports(v)
	was := &nesting{VolumeSpec: old, exports: before, sharing: sharing}
	is := &nesting{VolumeSpec: v, exports: after, sharing: sharing}

	// The files of a removed export come under the innermost export around it.
	var warnings []string
	for i := range old.Exports {
		removed := &old.Exports[i]
		if after[removed.Path] != nil {
			continue
		}
		if outers := after.above(removed.Path); len(outers) > 0 {
			lost := lostProtections(was, removed, is, outers[0])
			warnings = append(warnings, v.lossWarnings(removed, outers[0], lost)...)
		}
	}

	// A nested export does not get the protections of those around it. Only new losses are
	// reported.
	for i := range v.Exports {
		inner := &v.Exports[i]
		for _, outer := range after.above(inner.Path) {
			known := lostProtections(was, before[outer.Path], was, before[inner.Path])
			lost := slices.DeleteFunc(lostProtections(is, outer, is, inner), func(setting string) bool {
				return slices.Contains(known, setting)
			})
			warnings = append(warnings, v.lossWarnings(outer, inner, lost)...)
		}
	}

	// A single excess warning is kept, because the line that counts it would save nothing.
	if more := len(warnings) - maxNestingWarnings; more > 1 {
		rest := fmt.Sprintf("volume %s has %d more such cases: see `holdfast export list`", v.Name, more)
		return append(warnings[:maxNestingWarnings], rest)
	}
	return warnings
}

// NestingWarnings returns VolumeSpec.NestingWarnings for all volumes. sharing is by volume.
func (s *Spec) NestingWarnings(old *Spec, sharing map[string]Sharing) []string {
	var warnings []string
	for i := range s.Volumes {
		v := &s.Volumes[i]
		warnings = append(warnings, v.NestingWarnings(old.Volume(v.Name), sharing[v.Name])...)
	}
	return warnings
}

// exportIndex holds a volume's exports by path.
type exportIndex map[string]*Export

func indexExports(v *VolumeSpec) exportIndex {
	index := make(exportIndex, len(v.Exports))
	for i := range v.Exports {
		index[v.Exports[i].Path] = &v.Exports[i]
	}
	return index
}

// above returns the exports that enclose a directory, the innermost first.
func (x exportIndex) above(dir string) []*Export {
	// The loop ends at the root, which is its own parent.
	var outers []*Export
	for dir != path.Dir(dir) {
		dir = path.Dir(dir)
		if e := x[dir]; e != nil {
			outers = append(outers, e)
		}
	}
	return outers
}

// lostProtections names the protections that source has in the configuration old, and that
// destination lacks in next. There are none if either export is nil, or is a referral and so has no
// files.
func lostProtections(old *nesting, source *Export, next *nesting, destination *Export) []string {
	if source == nil || destination == nil {
		return nil
	}
	if source.Refer != "" || destination.Refer != "" {
		return nil
	}

	lost := lostAccessRules(source, destination)

	// The other protections belong to the exports that have the files.
	source = old.holder(source)
	destination = next.holder(destination)
	if source.Path == destination.Path {
		return lost
	}

	if destination.Quota.looserThan(&source.Quota) {
		lost = append(lost, "the quota")
	}
	if !destination.Snapshots.Covers(source.Snapshots) {
		lost = append(lost, "snapshots "+source.Snapshots.String())
	}

	if old.Mirror(source.Path) != nil && next.Mirror(destination.Path) == nil {
		lost = append(lost, "the mirror")
	}
	for i := range old.Backups {
		job := &old.Backups[i]
		if job.selects(source.Path) && !next.Backup(job.Name).selects(destination.Path) {
			lost = append(lost, "backup job "+job.Name)
		}
	}
	return lost
}

// lostAccessRules is the part of lostProtections that concerns the way in which clients reach
// files.
func lostAccessRules(source, destination *Export) []string {
	var lost []string
	if source.Traits().Audit > destination.Traits().Audit {
		lost = append(lost, "audit "+source.Audit)
	}
	lost = append(lost, lostRestrictions(source.Clients, destination.Clients)...)
	if looser(destination.Limit.Ops, source.Limit.Ops) || looser(destination.Limit.Bytes, source.Limit.Bytes) {
		lost = append(lost, "limit "+source.Limit.String())
	}
	return lost
}

// selects reports whether the job, which may be nil, names an export or is for all of them.
func (b *Backup) selects(export string) bool {
	if b == nil {
		return false
	}
	return len(b.Exports) == 0 || slices.Contains(b.Exports, export)
}

// looser reports whether the limit a allows more than b. Zero means no limit.
func looser[T uint32 | uint64 | Size](a, b T) bool {
	if b == 0 {
		return false
	}
	return a == 0 || a > b
}

func (l Limit) looserThan(other Limit) bool {
	return looser(l.Size, other.Size) || looser(l.Files, other.Files)
}

// looserThan reports whether q lets the export, or any user or group, store more than other does.
func (q *Quota) looserThan(other *Quota) bool {
	forUsers := q.EachUser.looserThan(other.EachUser) || looserForOwners(q.Users, q.EachUser, other.Users)
	forGroups := q.EachGroup.looserThan(other.EachGroup) || looserForOwners(q.Groups, q.EachGroup, other.Groups)
	return q.Total().looserThan(other.Total()) || forUsers || forGroups
}

// looserForOwners reports whether any user or group that has an entry in others may store more
// under a second quota. In the second quota, listed holds the limits of single owners, and each is
// the limit of all remaining owners.
func looserForOwners(listed []OwnerLimit, each Limit, others []OwnerLimit) bool {
	limits := make(map[uint32]Limit, len(listed))
	for _, owner := range listed {
		limits[owner.ID] = owner.Limit()
	}

	return slices.ContainsFunc(others, func(owner OwnerLimit) bool {
		limit, ok := limits[owner.ID]
		if !ok {
			limit = each
		}
		return limit.looserThan(owner.Limit())
	})
}

// lostRestrictions names the restrictions that the source's client list imposes on some client, and
// that the destination's does not.
func lostRestrictions(source, destination []Client) []string {
	origins := parseClientList(source)
	entries := parseClientList(destination)

	var lost []string
	compare := func(origin, entry *exportfs.Client) {
		for _, option := range origin.Options.LostIn(entry.Options) {
			lost = append(lost, option+forClient+entry.Match.String())
		}
	}

	for _, entry := range entries {
		if origin := narrowestEntry(origins, entry.Match); origin != nil {
			compare(origin, entry)
			continue
		}

		// No entry of the source is known to cover these clients. Host names are not resolved here,
		// so any of the source's entries might apply to them, and all are compared.
		lost = append(lost, admits+entry.Match.String())
		for _, origin := range origins {
			compare(origin, entry)
		}
	}

	// A stricter entry for a part of a network is lost if only the whole network is listed.
	for _, origin := range origins {
		if entry := narrowestEntry(entries, origin.Match); entry != nil {
			compare(origin, entry)
		}
	}

	slices.Sort(lost)
	return slices.Compact(lost)
}

// Omission is a restriction that files would lose only because an entry of a client list is silent
// about it, so that the default applies.
type Omission struct {
	Client Client
	// Keep is the export option that keeps the restriction, and Drop the one that gives it up.
	Keep, Drop string
}

// permissiveDefaults holds the defaults that restrict nothing, by the name of the option that does.
// The other restrictions are in force unless an entry says otherwise.
var permissiveDefaults = map[string]string{
	"sec":        "sec=sys",
	"xprtsec":    "xprtsec=none:tls:mtls",
	"all_squash": "no_all_squash",
	"no_snapdir": "snapdir",
}

// Omissions returns the restrictions of the export e, which may be nil, that its files would lose
// under another client list although that list does not say so.
func (e *Export) Omissions(clients []Client) []Omission {
	if e == nil || e.Refer != "" {
		return nil
	}

	lost := lostRestrictions(e.Clients, clients)

	var omissions []Omission
	for _, client := range clients {
		match, err := exportfs.ParseMatch(client.Match)
		if err != nil {
			continue // Validation reports it.
		}

		for _, item := range lost {
			keep, concernsClient := strings.CutSuffix(item, forClient+match.String())
			drop, lostByDefault := permissiveDefaults[optionName(keep)]
			decides := func(option string) bool { return optionName(option) == optionName(drop) }
			if concernsClient && lostByDefault && !slices.ContainsFunc(client.Options, decides) {
				omissions = append(omissions, Omission{Client: client, Keep: keep, Drop: drop})
			}
		}
	}
	return omissions
}

// optionName returns an export option without its value.
func optionName(option string) string {
	name, _, _ := strings.Cut(option, "=")
	return name
}

// parseClientList parses a client list. It omits invalid entries, which validation reports.
func parseClientList(clients []Client) []*exportfs.Client {
	var parsed []*exportfs.Client
	for _, c := range clients {
		match, matchErr := exportfs.ParseMatch(c.Match)
		options, optionsErr := exportfs.ParseOptions(c.Options)
		if matchErr == nil && optionsErr == nil {
			parsed = append(parsed, &exportfs.Client{Match: match, Options: options})
		}
	}
	return parsed
}

// narrowestEntry returns the most specific entry that covers all clients of a match, or nil.
func narrowestEntry(entries []*exportfs.Client, match exportfs.Match) *exportfs.Client {
	var narrowest *exportfs.Client
	for _, entry := range entries {
		if !entry.Match.Covers(match) {
			continue
		}
		if narrowest == nil || narrowest.Match.Covers(entry.Match) {
			narrowest = entry
		}
	}
	return narrowest
}
