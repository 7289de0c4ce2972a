package datasets

import (
	"cmp"
	"context"
	"slices"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
)

// survey summarizes the datasets. It reads one record for each, and those of users and groups only
// where they have quotas.
func survey(ctx context.Context, v Volume, spec *config.VolumeSpec, now time.Time) (s api.DatasetSummary, err error) {
	all, err := v.DatasetsIn("/")
	if err != nil {
		return s, err
	}
	fullness := func(q api.QuotaUse) float64 { return q.Used.Fraction(q.Limit) }
	addQuota := func(list *[]api.QuotaUse, q api.QuotaUse) {
		if q.Limit != (api.Usage{}) {
			*list = addTop(*list, q, fullness)
		}
		if fullness(q) >= api.QuotaWarning {
			s.NearLimit++
		}
	}
	var holders []*volume.Dataset
	for i := range all {
		d := &all[i]
		s.Snapshots, s.SnapshotBytes = s.Snapshots+d.Snapshots, s.SnapshotBytes+d.SnapshotBytes
		use := api.QuotaUse{Path: d.Path, Used: api.Usage(d.Usage), Limit: api.Usage(d.Limit)}
		s.Largest = addTop(s.Largest, use, func(q api.QuotaUse) uint64 { return q.Used.Bytes })
		addQuota(&s.ExportQuotas, use)
		s.Problems = addTrouble(s.Problems, d.Path, d.Problem)
		if t := d.Transfer; t != nil && t.Stalled != "" {
			s.Stalled = addTrouble(s.Stalled, d.Path, "the "+string(t.Kind)+" cannot continue: "+t.Stalled)
		} else if t != nil && t.Kind == volume.TransferReceive && d.Exported && !d.Mirror {
			s.Stalled = addTrouble(s.Stalled, d.Path, "its restore has not finished. Unless `holdfast backup restore` is still running, repeat it, or discard the export with `holdfast export remove --delete-data`")
		}
		if d.Snapshots > 0 && d.SnapshotBytes > 0 {
			holders = append(holders, d)
		}
	}
	for i := range spec.Exports {
		e := &spec.Exports[i]
		if q := &e.Quota; q.EachUser == (config.Limit{}) && q.EachGroup == (config.Limit{}) && len(q.Users)+len(q.Groups) == 0 {
			continue
		}
		err := v.Owners(e.Path, func(u volume.OwnerUsage) bool {
			addQuota(&s.OwnerQuotas, api.QuotaUse{Path: e.Path, Kind: kindOf(u), ID: u.ID, Used: api.Usage(u.Usage), Limit: api.Usage(u.Limit)})
			return ctx.Err() == nil
		})
		if err = cmp.Or(ctx.Err(), unlessGone(err)); err != nil {
			return s, err
		}
	}
	for i := range s.ExportQuotas {
		if e := spec.Export(s.ExportQuotas[i].Path); e != nil {
			s.ExportQuotas[i].Claim = e.Claim.Name
		}
	}
	slices.SortStableFunc(holders, func(a, b *volume.Dataset) int { return cmp.Compare(b.SnapshotBytes, a.SnapshotBytes) })
	for i, d := range holders {
		if s.Reclaim != nil && (i >= api.MaxSummarized || d.SnapshotBytes <= s.Reclaim.Bytes) {
			break
		}
		snapshots, err := v.Snapshots(d.Path)
		if err = unlessGone(err); err != nil {
			return s, err
		}
		if r := reclaim(snapshots, d.Matches, now); r.Bytes > 0 && (s.Reclaim == nil || r.Bytes > s.Reclaim.Bytes) {
			r.Path, s.Reclaim = d.Path, &r
		}
	}
	return s, nil
}

// reclaim returns the unlocked snapshot whose deletion frees the most. Data that several snapshots
// share is freed only with the last of them, so if that is most of the space, it returns the fewest
// of the oldest snapshots that free half of it. needed is the ID of a snapshot that must stay, as
// must a mirror's, any of which may be the only one that its other side has.
func reclaim(snapshots []volume.Snapshot, needed string, now time.Time) (best api.Reclaim) {
	locked := func(s volume.Snapshot) bool {
		return s.LockedUntil > now.UnixNano() || needed != "" && s.ID == needed || s.Owner == volume.MirrorOwner
	}
	for _, s := range snapshots {
		if !locked(s) && s.UniqueBytes > best.Bytes {
			best = api.Reclaim{Name: s.Name, Bytes: s.UniqueBytes}
		}
	}
	if i := slices.IndexFunc(snapshots, locked); i >= 0 {
		snapshots = snapshots[:i]
	}
	for i, s := range snapshots {
		if s.CumulativeBytes >= snapshots[len(snapshots)-1].CumulativeBytes/2 {
			if s.CumulativeBytes > 2*best.Bytes {
				best = api.Reclaim{Name: s.Name, Older: i, Bytes: s.CumulativeBytes}
			}
			break
		}
	}
	return best
}

// addTop adds q to a list of the api.MaxSummarized entries with the highest rank, highest first.
func addTop[R cmp.Ordered](list []api.QuotaUse, q api.QuotaUse, rank func(api.QuotaUse) R) []api.QuotaUse {
	at := len(list)
	for at > 0 && rank(list[at-1]) < rank(q) {
		at--
	}
	list = slices.Insert(list, at, q)
	return list[:min(len(list), api.MaxSummarized)]
}

// addTrouble adds an entry unless detail is empty or the list is full.
func addTrouble(list []api.ExportTrouble, path, detail string) []api.ExportTrouble {
	if detail == "" || len(list) == api.MaxSummarized {
		return list
	}
	return append(list, api.ExportTrouble{Path: path, Detail: detail})
}
