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
	Owners(path string, fn func(owner schema.OwnerUsage) bool) error
	Diff(ctx context.Context, path, from, to string, limit int) ([]snapdiff.Difference, bool, error)
}

// selected returns the dataset at path, or all if path is empty.
func selected(vol Volume, path string) ([]dataset.Info, error) {
	if path == "" {
		return vol.DatasetsIn("/")
	}

	info, err := vol.Dataset(path)
	if err != nil {
		return nil, err
	}
	return []dataset.Info{info}, nil
}

// List describes datasets.
func List(_ context.Context, vol Volume, options api.DatasetOptions) ([]api.Dataset, error) {
	var all []dataset.Info
	var err error
	if options.Below {
		all, err = vol.DatasetsIn(cmp.Or(options.Path, "/"))
	} else {
		all, err = selected(vol, options.Path)
	}

	list := make([]api.Dataset, len(all))
	for i, info := range all {
		list[i] = api.Dataset{
			Path:          info.Path,
			Exported:      info.Exported,
			Used:          api.Usage(info.Usage),
			Limit:         api.Usage(info.Limit),
			Counting:      info.Counting,
			Snapshots:     info.Snapshots,
			SnapshotBytes: info.SnapshotBytes,
			Mirror:        info.Mirror,
			Problem:       info.Problem,
		}
		if transfer := info.Transfer; transfer != nil {
			list[i].Operation = &api.DatasetOperation{
				Kind: string(transfer.Kind),
				ID:   transfer.ID,
				Done: api.Usage{Bytes: transfer.Bytes, Files: transfer.Files},
			}
		}
		// Only a transfer can stall, so Operation is set.
		if stall := info.StallError(); stall != nil {
			list[i].Operation.Stalled = stall.Error()
			list[i].Operation.Cause = cause.Of(stall)
		}
	}
	return list, err
}

// Snapshots describes snapshots, by path and then oldest first.
func Snapshots(ctx context.Context, vol Volume, options api.SnapshotOptions) ([]api.Snapshot, error) {
	all, err := selected(vol, options.Path)
	if err != nil {
		return nil, err
	}

	list := []api.Snapshot{}
	for _, info := range all {
		if info.Snapshots == 0 {
			continue
		}

		snapshots, err := vol.Snapshots(info.Path)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if unlessGone(err) != nil {
			return nil, err
		}

		for _, snapshot := range snapshots {
			if options.Name != "" && snapshot.Name != options.Name {
				continue
			}

			described := api.Snapshot{
				Path:            info.Path,
				Name:            snapshot.Name,
				Time:            time.Unix(0, snapshot.Time).UTC(),
				Owner:           snapshot.Owner,
				Used:            api.Usage(snapshot.Usage),
				UniqueBytes:     snapshot.UniqueBytes,
				CumulativeBytes: snapshot.CumulativeBytes,
			}
			if snapshot.LockedUntil != 0 {
				described.LockedUntil = time.Unix(0, snapshot.LockedUntil).UTC()
			}
			list = append(list, described)
		}
	}
	return list, nil
}

// unlessGone returns err, or nil if err says that a dataset or snapshot was not found, as happens
// if it was deleted a moment ago.
func unlessGone(err error) error {
	if errors.Is(err, cause.NotFound) {
		return nil
	}
	return err
}

// maxOwners limits the result of Owners, because a client can give each file another owner.
const maxOwners = 100_000

// Owners describes the users and groups that own files in an export. If there are more than
// maxOwners, it returns those that use the most space.
func Owners(_ context.Context, vol Volume, options api.UsageOptions) ([]api.OwnerUsage, error) {
	if options.Path == "" {
		return nil, api.Errorf(http.StatusBadRequest, "specify the path of an export")
	}

	list := []api.OwnerUsage{}
	total := 0
	err := vol.Owners(options.Path, func(owner schema.OwnerUsage) bool {
		list = append(list, api.OwnerUsage{
			Kind:  kindOf(owner),
			ID:    owner.ID,
			Used:  api.Usage(owner.Usage),
			Limit: api.Usage(owner.Limit),
		})
		total++
		// Cutting the list down now and then bounds its memory without a sort for each owner.
		if len(list) == maxOwners+maxOwners/2 {
			list = largestOwners(list)
		}
		return true
	})
	if total <= maxOwners {
		return list, err
	}

	// The last entry says how many owners were left out.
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

func kindOf(owner schema.OwnerUsage) string {
	if owner.Kind == schema.Group {
		return api.OwnerGroup
	}
	return api.OwnerUser
}

// The default and the maximum of api.DiffOptions.Limit.
const (
	defaultDifferences = 10_000
	maxDifferences     = 1_000_000
)

// Diff compares two states of an export.
func Diff(ctx context.Context, vol Volume, options api.DiffOptions) (api.Diff, error) {
	if options.Path == "" || options.From == "" {
		return api.Diff{}, api.Errorf(http.StatusBadRequest, "specify the path of an export and the name of a snapshot")
	}

	limit := cmp.Or(options.Limit, defaultDifferences)
	limit = min(limit, maxDifferences)
	found, more, err := vol.Diff(ctx, options.Path, options.From, options.To, int(limit))

	diff := api.Diff{Differences: make([]api.Difference, len(found)), More: more}
	for i, change := range found {
		diff.Differences[i] = api.Difference{
			Kind:      string(change.Kind),
			Path:      change.Path,
			OldPath:   change.OldPath,
			Directory: change.Type == schema.TypeDir,
		}
	}
	return diff, err
}
