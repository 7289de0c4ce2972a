package datasetadmin

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
)

// findings is the result of a survey.
type findings struct {
	api.DatasetSummary
	// unfinished lists the exports that a copy or a restore has begun to fill.
	unfinished []string
}

// survey summarizes the datasets. It reads one record for each, and those of users and groups only
// where they have quotas.
func survey(ctx context.Context, v Volume, spec *config.VolumeSpec, lacks uint64) (s findings, err error) {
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
	var holders []*dataset.Info
	for i := range all {
		d := &all[i]
		s.Snapshots = s.Snapshots + d.Snapshots
		s.SnapshotBytes = s.SnapshotBytes + d.SnapshotBytes
		use := api.QuotaUse{Path: d.Path, Used: api.Usage(d.Usage), Limit: api.Usage(d.Limit)}
		s.Largest = addTop(s.Largest, use, func(q api.QuotaUse) uint64 { return q.Used.Bytes })
		addQuota(&s.ExportQuotas, use)
		if d.Problem != "" {
			s.Problems = addTrouble(s.Problems, d.Path, cause.Errorf(cause.Conflict, "%s", d.Problem))
		}
		if stall := d.Stall(); stall != nil {
			stall = fmt.Errorf("the %s cannot continue: %w", d.Transfer.Kind, stall)
			s.Stalled = addTrouble(s.Stalled, d.Path, stall)
		}
		if running := runningTransfer(d); running != nil {
			s.Stalled = addTrouble(s.Stalled, d.Path, running)
		}
		if d.Exported && d.AwaitsChanges() != "" {
			s.unfinished = append(s.unfinished, d.Path)
		}
		if lacks > 0 && d.SnapshotBytes >= lacks {
			holders = append(holders, d)
		}
	}
	for i := range spec.Exports {
		e := &spec.Exports[i]
		if q := &e.Quota; q.EachUser == (config.Limit{}) && q.EachGroup == (config.Limit{}) && len(q.Users)+len(q.Groups) == 0 {
			continue
		}
		err := v.Owners(e.Path, func(u schema.OwnerUsage) bool {
			addQuota(&s.OwnerQuotas, api.QuotaUse{Path: e.Path, Kind: kindOf(u), ID: u.ID, Used: api.Usage(u.Usage), Limit: api.Usage(u.Limit)})
			return ctx.Err() == nil
		})
		err = cmp.Or(ctx.Err(), unlessGone(err))
		if err != nil {
			return s, err
		}
	}
	for i := range s.ExportQuotas {
		if e := spec.Export(s.ExportQuotas[i].Path); e != nil {
			s.ExportQuotas[i].Claim = e.Claim.Name
		}
	}
	slices.SortStableFunc(holders, func(a, b *dataset.Info) int { return cmp.Compare(b.SnapshotBytes, a.SnapshotBytes) })
	for _, d := range holders[:min(len(holders), api.MaxSummarized)] {
		snapshots, err := v.Snapshots(d.Path)
		err = unlessGone(err)
		if err != nil {
			return s, err
		}
		for _, names := range candidates(snapshots, d.Matches, lacks) {
			bytes, err := v.Frees(ctx, d.Path, names, 2*lacks)
			if err != nil || bytes >= lacks {
				s.Reclaim = &api.Reclaim{Path: d.Path, Name: names[len(names)-1], Older: len(names) - 1, Bytes: bytes}
				return s, err
			}
		}
	}
	return s, nil
}

// runningTransfer describes an export's rollback or clone that is making progress, or returns nil.
// Its clients wait for it as they do for one that has stalled.
func runningTransfer(d *dataset.Info) error {
	if !d.Exported || d.Mirror || d.Transfer == nil || d.Stall() != nil {
		return nil
	}

	kind := cause.Transfer(d.Transfer.Kind)
	if kind != cause.Rollback && kind != cause.Clone {
		return nil
	}
	fields := cause.Fields{Path: d.Path, Transfer: kind}
	return cause.Errorf(cause.Running, "its %s is running", kind).With(fields)
}

// candidates returns the sets of snapshots whose deletion may free the bytes that are lacking, best
// first. That is the one that holds the most. Data that several share is freed only with the last
// of them, so then come the fewest of the oldest that may be enough, and all that can be deleted.
// needed is the ID of a snapshot that must stay, as must a mirror's, any of which may be the only
// one that its other side has.
func candidates(snapshots []dataset.Snapshot, needed string, lacks uint64) (sets [][]string) {
	locked := func(s dataset.Snapshot) bool {
		return s.LockedUntil != 0 || (needed != "" && s.ID == needed) || s.Owner == schema.MirrorOwner
	}
	most := lacks - 1
	for _, s := range snapshots {
		if !locked(s) && s.UniqueBytes > most {
			most = s.UniqueBytes
			sets = [][]string{{s.Name}}
		}
	}
	if i := slices.IndexFunc(snapshots, locked); i >= 0 {
		snapshots = snapshots[:i]
	}
	var names []string
	for i, s := range snapshots {
		names = append(names, s.Name)
		if s.CumulativeBytes >= lacks && (i == 0 || snapshots[i-1].CumulativeBytes < lacks || i == len(snapshots)-1) {
			sets = append(sets, names)
		}
	}
	return slices.CompactFunc(sets, slices.Equal)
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

// addTrouble adds an entry unless the list is full.
func addTrouble(list []api.ExportTrouble, path string, err error) []api.ExportTrouble {
	if len(list) == api.MaxSummarized {
		return list
	}
	return append(list, api.ExportTrouble{Path: path, Detail: err.Error(), Cause: cause.Of(err)})
}
