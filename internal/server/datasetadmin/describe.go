// Package datasetadmin does a volume leader's work for snapshots and quotas. It takes and deletes
// scheduled snapshots, summarizes usage for the status, executes administrators' commands, and
// describes datasets in the API's terms.
//
// It keeps no durable state. Everything follows from the configuration and the volume's replicated
// records, so the next leader continues where this one stopped.
package datasetadmin

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// Volume is the part of a volume.Volume that this package reads.
type Volume interface {
	Applied() uint64
	Dataset(path string) (dataset.Info, error)
	DatasetsIn(dir string) ([]dataset.Info, error)
	Snapshots(path string) ([]dataset.Snapshot, error)
	Locks() (map[string]dataset.Locks, error)
	Frees(ctx context.Context, path string, names []string, enough uint64) (uint64, error)
	Owners(path string, fn func(u schema.OwnerUsage) bool) error
	Diff(ctx context.Context, path, from, to string, limit int) ([]snapdiff.Difference, bool, error)
}

// selected returns the dataset at path, or all if path is empty.
func selected(v Volume, path string) ([]dataset.Info, error) {
	if path == "" {
		return v.DatasetsIn("/")
	}
	d, err := v.Dataset(path)
	if err != nil {
		return nil, err
	}
	return []dataset.Info{d}, nil
}

// List describes datasets.
func List(_ context.Context, v Volume, o api.DatasetOptions) ([]api.Dataset, error) {
	var all []dataset.Info
	var err error
	if o.Below {
		all, err = v.DatasetsIn(cmp.Or(o.Path, "/"))
	} else {
		all, err = selected(v, o.Path)
	}
	list := make([]api.Dataset, len(all))
	for i, d := range all {
		list[i] = api.Dataset{
			Path: d.Path, Exported: d.Exported, Used: api.Usage(d.Usage), Limit: api.Usage(d.Limit), Counting: d.Counting,
			Snapshots: d.Snapshots, SnapshotBytes: d.SnapshotBytes, Mirror: d.Mirror, Problem: d.Problem,
		}
		if t := d.Transfer; t != nil {
			list[i].Operation = &api.DatasetOperation{Kind: string(t.Kind), ID: t.ID, Done: api.Usage{Bytes: t.Bytes, Files: t.Files}}
		}
		if stall := d.Stall(); stall != nil {
			list[i].Operation.Stalled = stall.Error()
			list[i].Operation.Cause = cause.Of(stall)
		}
	}
	return list, err
}

// Snapshots describes snapshots, by path and then oldest first.
func Snapshots(ctx context.Context, v Volume, o api.SnapshotOptions) ([]api.Snapshot, error) {
	all, err := selected(v, o.Path)
	if err != nil {
		return nil, err
	}
	list := []api.Snapshot{}
	for _, d := range all {
		if d.Snapshots == 0 {
			continue
		}
		snapshots, err := v.Snapshots(d.Path)
		err = cmp.Or(ctx.Err(), unlessGone(err))
		if err != nil {
			return nil, err
		}
		for _, s := range snapshots {
			if o.Name != "" && s.Name != o.Name {
				continue
			}
			one := api.Snapshot{
				Path: d.Path, Name: s.Name, Time: time.Unix(0, s.Time).UTC(), Owner: s.Owner,
				Used: api.Usage(s.Usage), UniqueBytes: s.UniqueBytes, CumulativeBytes: s.CumulativeBytes,
			}
			if s.LockedUntil != 0 {
				one.LockedUntil = time.Unix(0, s.LockedUntil).UTC()
			}
			list = append(list, one)
		}
	}
	return list, nil
}

// unlessGone ignores the error for something that was deleted a moment ago.
func unlessGone(err error) error {
	if errors.Is(err, cause.NotFound) {
		return nil
	}
	return err
}

// maxOwners limits the result of Owners, because a client can give each file another owner.
const maxOwners = 100_000

// Owners describes the users and groups that own files in an export.
func Owners(_ context.Context, v Volume, o api.UsageOptions) ([]api.OwnerUsage, error) {
	if o.Path == "" {
		return nil, api.Errorf(http.StatusBadRequest, "specify the path of an export")
	}

	list := []api.OwnerUsage{}
	total := 0
	err := v.Owners(o.Path, func(u schema.OwnerUsage) bool {
		list = append(list, api.OwnerUsage{Kind: kindOf(u), ID: u.ID, Used: api.Usage(u.Usage), Limit: api.Usage(u.Limit)})
		total++
		if len(list) == maxOwners+maxOwners/2 {
			list = largestOwners(list)
		}
		return true
	})
	if total <= maxOwners {
		return list, err
	}

	list = largestOwners(list)
	list[len(list)-1].Omitted = total - len(list)
	return list, err
}

// largestOwners cuts a list down to the maxOwners that use the most space, largest first.
func largestOwners(list []api.OwnerUsage) []api.OwnerUsage {
	slices.SortFunc(list, func(a, b api.OwnerUsage) int {
		return cmp.Or(cmp.Compare(b.Used.Bytes, a.Used.Bytes), cmp.Compare(a.ID, b.ID))
	})
	return list[:maxOwners]
}

func kindOf(u schema.OwnerUsage) string {
	if u.Kind == schema.Group {
		return api.OwnerGroup
	}
	return api.OwnerUser
}

// The default and the maximum of api.DiffOptions.Limit.
const defaultDifferences, maxDifferences = 10_000, 1_000_000

// Diff compares two states of an export.
func Diff(ctx context.Context, v Volume, o api.DiffOptions) (api.Diff, error) {
	if o.Path == "" || o.From == "" {
		return api.Diff{}, api.Errorf(http.StatusBadRequest, "specify the path of an export and the name of a snapshot")
	}
	found, more, err := v.Diff(ctx, o.Path, o.From, o.To, int(min(cmp.Or(o.Limit, defaultDifferences), maxDifferences)))
	diff := api.Diff{Differences: make([]api.Difference, len(found)), More: more}
	for i, d := range found {
		diff.Differences[i] = api.Difference{Kind: string(d.Kind), Path: d.Path, OldPath: d.OldPath, Directory: d.Type == schema.TypeDir}
	}
	return diff, err
}
