package driver

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/dustin/go-humanize"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/csi/internal/backend"
)

// volume is the driver's Holdfast volume as one node presents it. Its methods are idempotent, and
// return the errors that backend.Cluster.Do expects.
type volume struct {
	api  *client.Client
	name string
}

// claim is what exists at a path: the export in the configuration, and the dataset that holds its
// files. An operation that was interrupted leaves one part without the other.
type claim struct {
	config  *api.ExportRequest
	dataset *api.Dataset
}

// hasExport reports whether the configuration has the claim's export.
func (c claim) hasExport() bool { return c.config != nil }

// hasDataset reports whether the dataset for the claim's files exists.
func (c claim) hasDataset() bool { return c.dataset != nil }

// inEffect reports whether the volume's leader exports the claim. A node's configuration, on which
// hasExport rests, may be ahead of the leader or behind it.
func (c claim) inEffect() bool { return c.hasDataset() && c.dataset.Exported }

// again returns an error that makes backend.Cluster.Do repeat the operation shortly.
func again(format string, args ...any) error {
	return fmt.Errorf("%w: %s", backend.ErrAgain, fmt.Sprintf(format, args...))
}

// ignoreStatus ignores a refusal with the given HTTP status.
func ignoreStatus(code int, err error) error {
	if api.HTTPStatus(err) == code {
		return nil
	}
	return err
}

// againIfNotFound turns "not found" into another attempt. That refusal of a change shows only that
// the preceding lookup is out of date: one part of the claim is gone, but the other may remain.
func againIfNotFound(err error) error {
	if api.HTTPStatus(err) == http.StatusNotFound {
		return again("%v", err)
	}
	return err
}

// isPath reports whether an ID can name an export. The API takes the empty path to mean all.
func isPath(id string) bool { return path.IsAbs(id) && path.Clean(id) == id }

// lookup returns the parts of a claim that exist, which may be none.
func (v volume) lookup(ctx context.Context, id string) (found claim, err error) {
	if !isPath(id) {
		return found, nil
	}

	// Datasets come from the leader, whereas a node's configuration may be out of date.
	datasets, err := v.api.Datasets(ctx, v.name, api.DatasetOptions{Path: id})
	if err := ignoreStatus(http.StatusNotFound, err); err != nil {
		return found, err
	}
	if len(datasets) > 0 {
		found.dataset = &datasets[0]
	}

	config, err := v.api.Export(ctx, v.name, api.PathOptions{Path: id})
	switch {
	case err == nil:
		found.config = &config
	case api.HTTPStatus(err) != http.StatusNotFound:
		return found, err
	case found.inEffect():
		// The leader exports the dataset, but this node's configuration has no such export.
		return found, again("the export %s is being added or removed", id)
	}
	return found, nil
}

// get is like lookup for a claim that must exist.
func (v volume) get(ctx context.Context, id string) (claim, error) {
	found, err := v.lookup(ctx, id)
	if err != nil {
		return found, err
	}
	if !found.hasExport() || !found.hasDataset() {
		return found, status.Errorf(codes.NotFound,
			"Holdfast volume %s has no claim %s: see `holdfast export list %[1]s`", v.name, id)
	}
	return found, nil
}

// create makes sure that a claim exists and can be used, and returns its export. An existing export
// is accepted if it has the claim name and source of want, and a quota within sizes. Until the
// claim is ready, create returns backend.ErrAgain, so that it is called again.
func (v volume) create(ctx context.Context, want client.Export, sizes *csi.CapacityRange) (client.Export, error) {
	found, err := v.lookup(ctx, want.Path)
	if err != nil {
		return want, err
	}
	if !found.hasExport() {
		if err := v.add(ctx, want, found.dataset); err != nil {
			return want, err
		}
		// The next round finds the export, and waits until it can be used.
		return want, again("%s is being exported", want.Path)
	}

	have := found.config.Export
	asRequested := have.Claim == want.Claim && fits(have.Quota.Size, sizes)
	switch {
	case !asRequested:
		return want, status.Errorf(codes.AlreadyExists,
			"%s exists with another size or source (%v, %v): choose another name",
			have.Path, have.Quota.Size, have.Claim)
	case !found.inEffect():
		return want, again("%s is not in effect yet: see `holdfast status`", want.Path)
	case found.dataset.Operation != nil:
		cloning := found.dataset.Operation
		return want, again("%d files are cloned so far. %s", cloning.Done.Files, cloning.Stalled)
	}

	err = v.dropCloneSnapshot(ctx, want)
	return have, err
}

// abandon deletes the temporary snapshot of a clone that create has refused, because Kubernetes
// does not delete a claim that was never created. If the claim's dataset exists, the snapshot
// stays.
func (v volume) abandon(ctx context.Context, export client.Export) error {
	if found, err := v.lookup(ctx, export.Path); err != nil || found.hasDataset() {
		return err
	}
	return v.dropCloneSnapshot(ctx, export)
}

// add exports a new claim. leftover is the dataset that is at its path already, if any.
func (v volume) add(ctx context.Context, export client.Export, leftover *api.Dataset) error {
	isClone := export.Claim.Source != ""
	switch {
	case leftover != nil:
		unexportedClone := isClone && leftover.Snapshots == 0
		if !unexportedClone {
			return status.Errorf(codes.AlreadyExists,
				"%s holds the files or snapshots of an earlier claim: choose another name", export.Path)
		}

		// A node has failed between cloning and exporting. The export inherits the audit setting of
		// its source, as it would have without the failure.
		id, _ := cloneSource(export)
		source, err := v.api.Export(ctx, v.name, api.PathOptions{Path: id.path})
		if err := ignoreStatus(http.StatusNotFound, err); err != nil {
			return err
		}
		export.Audit = cmp.Or(export.Audit, source.Export.Audit)
	case isClone:
		return v.clone(ctx, export)
	default:
		if err := v.checkRoom(ctx, export.Quota.Size); err != nil {
			return err
		}
	}

	_, err := v.api.AddExport(ctx, v.name, export)
	return err
}

// checkRoom returns a refusal if the volume has fewer bytes available than more, the number that a
// claim is about to be promised. It also refuses a volume whose claims could not be mounted. It
// reserves nothing.
func (v volume) checkRoom(ctx context.Context, more client.Size) error {
	health, err := v.api.Health(ctx, v.name)
	switch {
	case err != nil:
		return err
	case health.NFS4Root != "" && health.NFS4Root != "/":
		return status.Errorf(codes.FailedPrecondition,
			"pods could not mount %s, because Holdfast volume %s has the setting nfs4_root: use another volume",
			claimsDir, v.name)
	case health.AvailableBytes < uint64(more):
		return status.Errorf(codes.ResourceExhausted,
			"Holdfast volume %s has only %s available, but the claim needs %s: "+
				"request less, delete claims or snapshots, or enlarge the volume or its disks (see `holdfast status`)",
			v.name, humanize.IBytes(health.AvailableBytes), humanize.IBytes(uint64(more)))
	}
	return nil
}

// cloneSource returns the ID of the snapshot from which a claim is cloned. If the source is
// another claim, the snapshot is a temporary one, which the driver takes for this clone and deletes
// afterward. For a claim without a source, the ID's path is empty.
func cloneSource(export client.Export) (id snapshotID, temporary bool) {
	if id, ok := parseSnapshotID(export.Claim.Source); ok {
		return id, false
	}
	return snapshotID{path: export.Claim.Source, name: clonePrefix + path.Base(export.Path)}, true
}

// clone creates and exports a claim from its source, which must fit into the claim's quota.
func (v volume) clone(ctx context.Context, export client.Export) error {
	// A clone shares the data of its source, so it needs hardly any room.
	if err := v.checkRoom(ctx, minBytes); err != nil {
		return err
	}

	id, temporary := cloneSource(export)
	find := v.snapshot
	if temporary {
		find = v.takeSnapshot
	}
	source, err := find(ctx, id)
	if err != nil {
		return err
	}

	if source.Used.Bytes > uint64(export.Quota.Size) {
		return status.Errorf(codes.OutOfRange, "the source holds %d bytes: request at least that much",
			source.Used.Bytes)
	}
	if export.Quota.Files != 0 && source.Used.Files > export.Quota.Files {
		return status.Errorf(codes.OutOfRange,
			"the source holds %d files: use a StorageClass whose parameter files allows that many", source.Used.Files)
	}

	_, err = v.api.Clone(ctx, v.name, api.CloneRequest{
		Path:    id.path,
		Name:    id.name,
		To:      export.Path,
		Clients: export.Clients,
		Quota:   export.Quota,
		Limit:   export.Limit,
		Audit:   export.Audit,
		Claim:   export.Claim,
	})
	return err
}

// dropCloneSnapshot deletes the temporary snapshot from which a claim was cloned, if there is one.
func (v volume) dropCloneSnapshot(ctx context.Context, export client.Export) error {
	// For a claim without a source, the path is empty.
	if id, temporary := cloneSource(export); temporary && isPath(id.path) {
		return v.dropSnapshot(ctx, id)
	}
	return nil
}

// expand raises a claim's quota to at least size, and returns the quota. A claim without a quota
// stays unlimited, and is reported to have the requested size.
func (v volume) expand(ctx context.Context, id string, size client.Size) (client.Size, error) {
	found, err := v.get(ctx, id)
	if err != nil {
		return 0, err
	}

	// An administrator may have raised or removed the quota.
	quota := &found.config.Export.Quota
	if quota.Size == 0 || quota.Size >= size {
		return max(quota.Size, size), nil
	}
	if err := v.checkRoom(ctx, size-quota.Size); err != nil {
		return 0, err
	}

	quota.Size = size
	_, err = v.api.UpdateExport(ctx, v.name, *found.config)
	return size, err
}

// delete deletes a claim. Kubernetes expects snapshots to outlive their claim, but in Holdfast they
// cannot outlive their dataset. A claim that has snapshots of the driver therefore loses only its
// export, and its files are deleted with the last of those snapshots. That takes several calls,
// each of which makes one change and returns backend.ErrAgain until nothing is left to do.
func (v volume) delete(ctx context.Context, id string) error {
	found, err := v.lookup(ctx, id)
	if err != nil {
		return err
	}
	if !found.hasExport() && !found.hasDataset() {
		return nil
	}

	foreignExport := found.hasExport() && !found.config.Export.IsClaim()
	if foreignExport || !strings.HasPrefix(id, claimsDir) {
		return status.Errorf(codes.FailedPrecondition,
			"the driver did not create %s: delete it with `holdfast export remove %s %[1]s --delete-data`, "+
				"or set the reclaim policy to Retain", id, v.name)
	}
	if !found.hasDataset() {
		// There are no files, so only the export is left to remove.
		return v.unexport(ctx, id)
	}

	if found.hasExport() {
		if err := v.dropCloneSnapshot(ctx, found.config.Export); err != nil {
			return err
		}
	}
	held, err := v.snapshots(ctx, snapshotID{path: id})
	if err != nil {
		return err
	}

	keepsFiles := slices.ContainsFunc(held, isDriverSnapshot) // for the snapshots that Kubernetes knows
	hasTombstone := slices.ContainsFunc(held, isTombstone)
	switch {
	case !keepsFiles:
		_, err := v.api.DestroyExport(ctx, v.name, id)
		return againIfNotFound(err)
	case !hasTombstone:
		// The tombstone tells deleteSnapshot to delete the files with the last snapshot.
		if _, err := v.api.CreateSnapshot(ctx, v.name, api.SnapshotRequest{Path: id, Name: tombstone}); err != nil {
			return againIfNotFound(err)
		}
		return again("%s is being deleted", id)
	case found.hasExport():
		return v.unexport(ctx, id)
	}

	// Only the files remain, until their last snapshot is deleted.
	return nil
}

// unexport is the step of delete that removes a claim's export. It always asks for another look,
// because the dataset may have appeared, or lost its last snapshot, while the export still existed.
func (v volume) unexport(ctx context.Context, id string) error {
	if _, err := v.api.DeleteExport(ctx, v.name, id); err != nil {
		return againIfNotFound(err)
	}
	return again("%s is being deleted", id)
}

// list returns the claims.
func (v volume) list(ctx context.Context) ([]client.Export, error) {
	all, err := v.api.Exports(ctx, v.name)
	return slices.DeleteFunc(all, func(export client.Export) bool { return !export.IsClaim() }), err
}
