package driver

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"holdfast/client/api"
)

// snapshotPrefix tells the driver's snapshots from those of schedules, backups and people.
const snapshotPrefix = "csi."

// tombstone is the snapshot that marks a deleted claim. A missing export cannot be that mark,
// because an administrator may have removed it from a claim that is still needed.
const tombstone = api.DeletedClaimMark

// clonePrefix starts the name of the temporary snapshot from which a claim is cloned.
const clonePrefix = "csi-clone."

// snapshotID names a snapshot. As a filter, an empty field matches all.
type snapshotID struct{ path, name string }

func parseSnapshotID(text string) (id snapshotID, ok bool) {
	id.path, id.name, _ = strings.Cut(text, "@")
	return id, isPath(id.path) && id.name != ""
}

func (id snapshotID) String() string { return id.path + "@" + id.name }

func idOf(snapshot api.Snapshot) string {
	return snapshotID{path: snapshot.Path, name: snapshot.Name}.String()
}

// isDriverSnapshot reports whether the driver has taken a snapshot for a VolumeSnapshot of
// Kubernetes.
func isDriverSnapshot(snapshot api.Snapshot) bool {
	return strings.HasPrefix(snapshot.Name, snapshotPrefix)
}

func isTombstone(snapshot api.Snapshot) bool { return snapshot.Name == tombstone }

func describeSnapshot(snapshot api.Snapshot) *csi.Snapshot {
	return &csi.Snapshot{
		SnapshotId:     idOf(snapshot),
		SourceVolumeId: snapshot.Path,
		SizeBytes:      int64(snapshot.Used.Bytes),
		CreationTime:   timestamppb.New(snapshot.Time),
		ReadyToUse:     true,
	}
}

func (v volume) snapshots(ctx context.Context, filter snapshotID) ([]api.Snapshot, error) {
	found, err := v.api.Snapshots(ctx, v.name, api.SnapshotOptions{Path: filter.path, Name: filter.name})
	return found, ignoreStatus(http.StatusNotFound, err)
}

// snapshot returns a snapshot that must exist.
func (v volume) snapshot(ctx context.Context, id snapshotID) (api.Snapshot, error) {
	found, err := v.snapshots(ctx, id)
	switch {
	case err != nil:
		return api.Snapshot{}, err
	case len(found) > 0:
		return found[0], nil
	}
	return api.Snapshot{}, status.Errorf(codes.NotFound,
		"Holdfast volume %s has no snapshot %s: see `holdfast snapshot list %[1]s`", v.name, id)
}

// takeSnapshot makes sure that a snapshot exists. No other claim may have one of that name.
func (v volume) takeSnapshot(ctx context.Context, id snapshotID) (api.Snapshot, error) {
	found, err := v.snapshots(ctx, snapshotID{name: id.name})
	if err != nil {
		return api.Snapshot{}, err
	}
	if len(found) > 0 {
		if found[0].Path != id.path {
			return api.Snapshot{}, status.Errorf(codes.AlreadyExists, "the snapshot %s exists: choose another name",
				idOf(found[0]))
		}
		return found[0], nil
	}

	// The source must be a claim that still exists.
	if _, err := v.get(ctx, id.path); err != nil {
		return api.Snapshot{}, err
	}
	request := api.SnapshotRequest{Path: id.path, Name: id.name, ForClone: strings.HasPrefix(id.name, clonePrefix)}
	if _, err := v.api.CreateSnapshot(ctx, v.name, request); err != nil {
		return api.Snapshot{}, err
	}
	return v.snapshot(ctx, id)
}

// dropSnapshot deletes a snapshot if it exists. Unlike deleteSnapshot, it never deletes the claim's
// files.
func (v volume) dropSnapshot(ctx context.Context, id snapshotID) error {
	_, err := v.api.DeleteSnapshots(ctx, v.name, api.DeleteSnapshotOptions{Path: id.path, Name: id.name})
	return ignoreStatus(http.StatusNotFound, err)
}

// deleteSnapshot deletes a snapshot. If its claim was deleted earlier and has no other snapshot of
// the driver, it also deletes the claim's files, which were kept only for those snapshots.
func (v volume) deleteSnapshot(ctx context.Context, id snapshotID) error {
	if err := v.dropSnapshot(ctx, id); err != nil {
		return err
	}

	// A tombstone marks a deleted claim whose files were kept only for its snapshots.
	tombstones, err := v.snapshots(ctx, snapshotID{path: id.path, name: tombstone})
	if err != nil {
		return err
	}
	if len(tombstones) == 0 {
		return nil
	}

	found, err := v.lookup(ctx, id.path)
	switch {
	case err != nil:
		return err
	case found.inEffect():
		// The export exists: delete is still at work, or an administrator has rescued the files.
		return nil
	case found.hasExport():
		// Either this node has not learned of the removal yet, or a rescue is not in effect yet.
		return again("the export %s is being added or removed: see `holdfast status`", id.path)
	}
	return v.delete(ctx, id.path)
}

// CreateSnapshot implements csi.ControllerServer.
func (c *Controller) CreateSnapshot(
	ctx context.Context, req *csi.CreateSnapshotRequest,
) (*csi.CreateSnapshotResponse, error) {
	if req.GetName() == "" || req.GetSourceVolumeId() == "" {
		return nil, missing("a name and a source")
	}
	for key := range req.GetParameters() {
		if !strings.HasPrefix(key, sidecarPrefix) {
			return nil, invalid("the VolumeSnapshotClass has the parameter %s, but takes none: remove it", key)
		}
	}

	id := snapshotID{path: req.GetSourceVolumeId(), name: snapshotPrefix + safeName(req.GetName())}
	// The key is the name alone, because it must be unique among the snapshots of all claims.
	return change(ctx, c, id.name, func(ctx context.Context, v volume) (*csi.CreateSnapshotResponse, error) {
		snapshot, err := v.takeSnapshot(ctx, id)
		return &csi.CreateSnapshotResponse{Snapshot: describeSnapshot(snapshot)}, err
	})
}

// DeleteSnapshot implements csi.ControllerServer.
func (c *Controller) DeleteSnapshot(
	ctx context.Context, req *csi.DeleteSnapshotRequest,
) (*csi.DeleteSnapshotResponse, error) {
	if req.GetSnapshotId() == "" {
		return nil, missing("a snapshot ID")
	}
	id, ok := parseSnapshotID(req.GetSnapshotId())
	if !ok {
		// No snapshot has such an ID, so there is nothing to delete.
		return &csi.DeleteSnapshotResponse{}, nil
	}

	return change(ctx, c, id.name, func(ctx context.Context, v volume) (*csi.DeleteSnapshotResponse, error) {
		err := v.deleteSnapshot(ctx, id)
		return &csi.DeleteSnapshotResponse{}, err
	})
}

// GetSnapshot implements csi.ControllerServer.
func (c *Controller) GetSnapshot(ctx context.Context, req *csi.GetSnapshotRequest) (*csi.GetSnapshotResponse, error) {
	if req.GetSnapshotId() == "" {
		return nil, missing("a snapshot ID")
	}
	id, ok := parseSnapshotID(req.GetSnapshotId())
	if !ok {
		return nil, status.Errorf(codes.NotFound, "%q is not of the form PATH@NAME", req.GetSnapshotId())
	}

	return onAnyNode(ctx, c, func(ctx context.Context, v volume) (*csi.GetSnapshotResponse, error) {
		snapshot, err := v.snapshot(ctx, id)
		return &csi.GetSnapshotResponse{Snapshot: describeSnapshot(snapshot)}, err
	})
}

// ListSnapshots lists the driver's snapshots. By its ID, it also finds any other snapshot, so that
// a claim can be restored from a scheduled one.
func (c *Controller) ListSnapshots(
	ctx context.Context, req *csi.ListSnapshotsRequest,
) (*csi.ListSnapshotsResponse, error) {
	filter, canMatch := snapshotFilter(req.GetSourceVolumeId(), req.GetSnapshotId())
	if !canMatch {
		// No snapshot can match, and CSI asks for an empty list then, not an error.
		return &csi.ListSnapshotsResponse{}, nil
	}

	all, err := onAnyNode(ctx, c, func(ctx context.Context, v volume) ([]api.Snapshot, error) {
		return v.snapshots(ctx, filter)
	})
	if err != nil {
		return nil, err
	}
	if askedByID := filter.name != ""; !askedByID {
		all = slices.DeleteFunc(all, func(snapshot api.Snapshot) bool { return !isDriverSnapshot(snapshot) })
	}

	part, next, err := selectPage(req, all, idOf)
	resp := &csi.ListSnapshotsResponse{NextToken: next}
	for _, snapshot := range part {
		resp.Entries = append(resp.Entries, &csi.ListSnapshotsResponse_Entry{Snapshot: describeSnapshot(snapshot)})
	}
	return resp, err
}

// snapshotFilter returns the filter for a source claim and a snapshot ID, which are both optional.
// canMatch is false if either is malformed, or if the ID names a snapshot of another claim.
func snapshotFilter(source, id string) (filter snapshotID, canMatch bool) {
	anySource := source == ""
	if id == "" {
		return snapshotID{path: source}, anySource || isPath(source)
	}

	filter, valid := parseSnapshotID(id)
	rightSource := anySource || source == filter.path
	return filter, valid && rightSource
}
