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
	// unfinishedExports lists the exports that a copy or a restore has begun to fill.
	unfinishedExports []string
}

// survey summarizes the datasets. It reads one record for each, and those of users and groups only
// where they have quotas. If lackingBytes is not 0, it also looks for snapshots whose deletion
// would free that many bytes, or else a good part of them.
func survey(ctx context.Context, vol Volume, spec *config.VolumeSpec, lackingBytes uint64) (findings, error) {
	all, err := vol.DatasetsIn("/")
	if err != nil {
		return findings{}, err
	}

	var found findings
	for i := range all {
		found.addDataset(&all[i])
	}
	for i := range spec.Exports {
		if err := found.addOwners(ctx, vol, &spec.Exports[i]); err != nil {
			return found, err
		}
	}
	for i := range found.ExportQuotas {
		if export := spec.Export(found.ExportQuotas[i].Path); export != nil {
			found.ExportQuotas[i].Claim = export.Claim.Name
		}
	}

	if lackingBytes > 0 {
		if err := found.addLargestUsers(ctx, vol); err != nil {
			return found, err
		}
	}

	// Snapshots that free less are worth naming too, because writes may be waiting for them.
	const leastWorthNaming = 1 << 20
	for wanted := lackingBytes; wanted > 0; wanted /= 4 {
		found.Reclaim, err = findReclaim(ctx, vol, all, wanted)
		if found.Reclaim != nil || err != nil || wanted < leastWorthNaming {
			break
		}
	}
	return found, err
}

// addDataset adds a dataset's usage and troubles.
func (f *findings) addDataset(info *dataset.Info) {
	f.Snapshots += info.Snapshots
	f.SnapshotBytes += info.SnapshotBytes

	use := api.QuotaUse{Path: info.Path, Used: api.Usage(info.Usage), Limit: api.Usage(info.Limit)}
	f.Largest = addTop(f.Largest, use, func(q api.QuotaUse) uint64 { return q.Used.Bytes })
	f.addQuota(&f.ExportQuotas, use)

	if info.Problem != "" {
		f.Problems = addTrouble(f.Problems, info.Path, cause.Errorf(cause.Conflict, "%s", info.Problem))
	}
	if stall := info.StallError(); stall != nil {
		stall = fmt.Errorf("the %s cannot continue: %w", info.Transfer.Kind, stall)
		f.Stalled = addTrouble(f.Stalled, info.Path, stall)
	}
	if running := runningTransfer(info); running != nil {
		f.Stalled = addTrouble(f.Stalled, info.Path, running)
	}
	if info.Exported && info.UnfinishedTransfer() != "" {
		f.unfinishedExports = append(f.unfinishedExports, info.Path)
	}
}

// addOwners adds the usage of an export's users and groups, if any of them has a quota.
func (f *findings) addOwners(ctx context.Context, vol Volume, export *config.Export) error {
	quota := &export.Quota
	limitsEach := quota.EachUser != (config.Limit{}) || quota.EachGroup != (config.Limit{})
	limitsSome := len(quota.Users) > 0 || len(quota.Groups) > 0
	if !limitsEach && !limitsSome {
		return nil
	}

	err := vol.Owners(export.Path, func(owner schema.OwnerUsage) bool {
		use := api.QuotaUse{
			Path:  export.Path,
			Kind:  kindOf(owner),
			ID:    owner.ID,
			Used:  api.Usage(owner.Usage),
			Limit: api.Usage(owner.Limit),
		}
		f.addQuota(&f.OwnerQuotas, use)
		return ctx.Err() == nil
	})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return unlessGone(err)
}

// addLargestUsers finds the users who store the most in the largest exports.
func (f *findings) addLargestUsers(ctx context.Context, vol Volume) error {
	// Clients can invent any number of owners.
	const maxOwners = 100_000

	for _, export := range f.Largest {
		seen := 0
		err := vol.Owners(export.Path, func(owner schema.OwnerUsage) bool {
			use := api.QuotaUse{Path: export.Path, Kind: kindOf(owner), ID: owner.ID, Used: api.Usage(owner.Usage)}
			if use.Kind == api.OwnerUser {
				f.LargestUsers = addTop(f.LargestUsers, use, func(q api.QuotaUse) uint64 { return q.Used.Bytes })
			}
			seen++
			return seen < maxOwners && ctx.Err() == nil
		})
		if unlessGone(err) != nil {
			return err
		}
	}
	return ctx.Err()
}

// addQuota ranks a quota in a list of the fullest ones, and counts it if it is near its limit.
func (f *findings) addQuota(list *[]api.QuotaUse, use api.QuotaUse) {
	fullness := func(q api.QuotaUse) float64 { return q.Used.Fraction(q.Limit) }
	if use.Limit != (api.Usage{}) {
		*list = addTop(*list, use, fullness)
	}
	if fullness(use) >= api.QuotaWarning {
		f.NearLimit++
	}
}

// findReclaim returns snapshots whose deletion frees the bytes that are lacking, or nil. It looks
// only at the datasets whose snapshots hold the most.
func findReclaim(ctx context.Context, vol Volume, all []dataset.Info, lackingBytes uint64) (*api.Reclaim, error) {
	var holders []*dataset.Info
	for i := range all {
		if all[i].SnapshotBytes >= lackingBytes {
			holders = append(holders, &all[i])
		}
	}
	largestFirst := func(a, b *dataset.Info) int { return cmp.Compare(b.SnapshotBytes, a.SnapshotBytes) }
	slices.SortStableFunc(holders, largestFirst)
	holders = holders[:min(len(holders), api.MaxSummarized)]

	for _, holder := range holders {
		snapshots, err := vol.Snapshots(holder.Path)
		if unlessGone(err) != nil {
			return nil, err
		}

		// The candidates' sizes include blocks that other files share. Frees leaves those out, for
		// which it must read records, so it may stop once it has found well over what is lacking.
		for _, names := range candidates(snapshots, holder.MatchingSnapshotID, lackingBytes) {
			bytes, err := vol.Frees(ctx, holder.Path, names, 2*lackingBytes /* enough */)
			if err != nil || bytes >= lackingBytes {
				newest := names[len(names)-1]
				return &api.Reclaim{Path: holder.Path, Name: newest, Older: len(names) - 1, Bytes: bytes}, err
			}
		}
	}
	return nil, nil
}

// runningTransfer describes an export's rollback or clone that is making progress, or returns nil.
// Its clients wait for it as they do for one that has stalled. The description is an error only
// because addTrouble takes one.
func runningTransfer(info *dataset.Info) error {
	progressing := info.Transfer != nil && info.StallError() == nil
	ordinaryExport := info.Exported && !info.Mirror
	if !progressing || !ordinaryExport {
		return nil
	}

	kind := cause.Transfer(info.Transfer.Kind)
	if kind != cause.Rollback && kind != cause.Clone {
		return nil
	}
	fields := cause.Fields{Path: info.Path, Transfer: kind}
	return cause.Errorf(cause.Running, "its %s is running", kind).With(fields)
}

// candidates returns the sets of snapshots whose deletion may free the bytes that are lacking, best
// first. The best is the single snapshot that holds the most. Data that several snapshots share is
// freed only with the last of them, so the next set is the shortest run of the oldest snapshots
// that may be enough, and the last set is the longest such run that can be deleted.
//
// neededID is the ID of a snapshot that must stay. A mirror's snapshots stay too, because any of
// them may be the only one that its other side has.
func candidates(snapshots []dataset.Snapshot, neededID string, lackingBytes uint64) (sets [][]string) {
	mustStay := func(snapshot dataset.Snapshot) bool {
		isNeeded := neededID != "" && snapshot.ID == neededID
		return isNeeded || snapshot.LockedUntil != 0 || snapshot.Owner == schema.MirrorOwner
	}

	most := lackingBytes - 1 // a snapshot must hold at least what is lacking
	for _, snapshot := range snapshots {
		if !mustStay(snapshot) && snapshot.UniqueBytes > most {
			most = snapshot.UniqueBytes
			sets = [][]string{{snapshot.Name}}
		}
	}

	// A run starts with the oldest snapshot, and ends before the first that must stay.
	if i := slices.IndexFunc(snapshots, mustStay); i >= 0 {
		snapshots = snapshots[:i]
	}
	var names []string
	for i, snapshot := range snapshots {
		names = append(names, snapshot.Name)
		if snapshot.CumulativeBytes < lackingBytes {
			continue
		}

		shortest := i == 0 || snapshots[i-1].CumulativeBytes < lackingBytes
		longest := i == len(snapshots)-1
		if shortest || longest {
			sets = append(sets, names)
		}
	}

	// The single snapshot may also be the shortest run.
	return slices.CompactFunc(sets, slices.Equal)
}

// addTop adds use to a list of the api.MaxSummarized entries with the highest rank, highest first.
func addTop[R cmp.Ordered](list []api.QuotaUse, use api.QuotaUse, rank func(api.QuotaUse) R) []api.QuotaUse {
	at := len(list)
	for at > 0 && rank(list[at-1]) < rank(use) {
		at--
	}
	list = slices.Insert(list, at, use)
	return list[:min(len(list), api.MaxSummarized)]
}

// addTrouble adds an entry unless the list is full.
func addTrouble(list []api.ExportTrouble, path string, err error) []api.ExportTrouble {
	if len(list) == api.MaxSummarized {
		return list
	}
	return append(list, api.ExportTrouble{Path: path, Detail: err.Error(), Cause: cause.Of(err)})
}
