package auditlog

import (
	"cmp"
	"maps"
	"slices"
)

// A source is the origin of records: a value for each dimension.
type source [dimensions]string

// The dimensions by which the log is shared out.
const (
	byUser = iota
	byClient
	byExport
	byOp
	dimensions
)

// A client can claim any number of users, so the sources that are told apart are limited. The
// further ones of a client or an export count as one, which affects no other client or export.
const (
	maxClientSources = 1 << 12
	maxExportSources = 1 << 14
	maxSources       = 1 << 15
)

// maxUserBytes limits the user name in a source. Names in oversized records have the same limit.
const maxUserBytes = minTextBytes

// usage counts the bytes of each source's lines.
type usage struct {
	bytes map[source]int64
	// clientSources and exportSources count the keys of bytes.
	clientSources, exportSources map[string]int
}

func newUsage() *usage {
	return &usage{
		bytes:         map[source]int64{},
		clientSources: map[string]int{},
		exportSources: map[string]int{},
	}
}

// sourceOf returns the source that is charged for a line, and registers it if it is new. Beyond
// maxClientSources, the new sources of a client count as one. Beyond maxExportSources or
// maxSources, those of an export do.
func (u *usage) sourceOf(line []byte) source {
	user := keyPrincipal.text(line)
	if user == nil {
		user = keyUser.text(line)
	}

	var from source
	from[byUser] = string(user[:min(len(user), maxUserBytes)])
	from[byClient] = string(keyClient.text(line))
	from[byExport] = string(keyExport.text(line))
	from[byOp] = string(keyOp.text(line))
	if _, known := u.bytes[from]; known {
		return from
	}

	if u.clientSources[from[byClient]] >= maxClientSources {
		return source{byClient: from[byClient]}
	}
	if u.exportSources[from[byExport]] >= maxExportSources || len(u.bytes) >= maxSources {
		return source{byExport: from[byExport]}
	}

	u.bytes[from] = 0
	u.clientSources[from[byClient]]++
	u.exportSources[from[byExport]]++
	return from
}

// group is the sources that have the same value in one dimension.
type group struct {
	name    string
	sources []source
	bytes   int64
}

// groups divides sources by a dimension. The largest group comes first.
func (u *usage) groups(sources []source, dimension int) []*group {
	byName := map[string]*group{}
	for _, s := range sources {
		g := byName[s[dimension]]
		if g == nil {
			g = &group{name: s[dimension]}
			byName[g.name] = g
		}
		g.sources = append(g.sources, s)
		g.bytes += u.bytes[s]
	}

	return slices.SortedFunc(maps.Values(byName), func(a, b *group) int {
		return cmp.Or(cmp.Compare(b.bytes, a.bytes), cmp.Compare(a.name, b.name))
	})
}

// divide groups sources by user, by client or by export, whichever yields at least two groups and
// the largest single group. A flood therefore stands out whether one user spreads it over many
// clients, or one client over many users. Sources that agree in all three are grouped by operation,
// so that a flood of one kind spares the same user's records of other kinds.
func (u *usage) divide(sources []source) (best []*group) {
	for dimension := range byOp { // all dimensions before byOp
		groups := u.groups(sources, dimension)
		if len(groups) < 2 {
			continue
		}
		if best == nil || groups[0].bytes > best[0].bytes {
			best = groups
		}
	}

	if best == nil {
		return u.groups(sources, byOp)
	}
	return best
}

// levy adds to debts the bytes that each of the sources must give up to free the given amount. The
// largest groups are cut to a common level, and those below it keep everything (max-min fairness).
func (u *usage) levy(sources []source, amount int64, debts map[source]int64) {
	if len(sources) == 1 {
		debts[sources[0]] = min(amount, u.bytes[sources[0]])
		return
	}

	// The level is what each of the largest groups keeps if they alone free the amount. The next
	// group joins them as long as it is above that level.
	groups := u.divide(sources)
	var sum, level int64
	for i, g := range groups {
		if g.bytes <= level {
			break
		}
		sum += g.bytes
		level = max(sum-amount, 0) / int64(i+1)
	}

	for _, g := range groups {
		if g.bytes > level {
			u.levy(g.sources, g.bytes-level, debts)
		}
	}
}

// all returns the sources.
func (u *usage) all() []source { return slices.Collect(maps.Keys(u.bytes)) }

// dominant returns the value in a dimension, such as the user for byUser, that accounts for more
// than half of the bytes. It returns "" if there is none.
func (u *usage) dominant(dimension int) string {
	groups := u.groups(u.all(), dimension)
	var total int64
	for _, g := range groups {
		total += g.bytes
	}

	if total == 0 || groups[0].bytes <= total/2 {
		return ""
	}
	return groups[0].name
}
