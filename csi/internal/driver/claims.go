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

// claim is what exists at a path. An operation that was interrupted leaves one part without the
// other.
type claim struct {
	config  *api.ExportRequest
	dataset *api.Dataset
}

func again(format string, args ...any) error {
	return fmt.Errorf("%w: %s", backend.ErrAgain, fmt.Sprintf(format, args...))
}

// unless ignores a refusal with the given HTTP status.
func unless(code int, err error) error {
	if api.HTTPStatus(err) == code {
		return nil
	}
	return err
}

// isPath reports whether an ID can name an export. The API takes the empty path to mean all.
func isPath(id string) bool { return path.IsAbs(id) && path.Clean(id) == id }

func (v volume) lookup(ctx context.Context, id string) (c claim, err error) {
	if !isPath(id) {
		return c, nil
	}
	// Datasets come from the leader, whereas a node's configuration may be out of date.
	datasets, err := v.api.Datasets(ctx, v.name, api.DatasetOptions{Path: id})
	if err := unless(http.StatusNotFound, err); err != nil {
		return c, err
	}
	if len(datasets) > 0 {
		c.dataset = &datasets[0]
	}
	switch config, err := v.api.Export(ctx, v.name, api.PathOptions{Path: id}); {
	case err == nil:
		c.config = &config
	case api.HTTPStatus(err) != http.StatusNotFound:
		return c, err
	case c.dataset != nil && c.dataset.Exported:
		return c, again("the export %s is being added or removed", id)
	}
	return c, nil
}

// get is like lookup for a claim that must exist.
func (v volume) get(ctx context.Context, id string) (claim, error) {
	c, err := v.lookup(ctx, id)
	if err == nil && (c.config == nil || c.dataset == nil) {
		err = status.Errorf(codes.NotFound, "Holdfast volume %s has no claim %s: see `holdfast export list %[1]s`", v.name, id)
	}
	return c, err
}

// create makes sure that a claim exists and can be used, and returns its export.
func (v volume) create(ctx context.Context, want client.Export, sizes *csi.CapacityRange) (client.Export, error) {
	c, err := v.lookup(ctx, want.Path)
	if err == nil && c.config == nil {
		err = cmp.Or(v.add(ctx, want, c.dataset), again("%s is being exported", want.Path))
	}
	if err != nil {
		return want, err
	}
	switch have := c.config.Export; {
	case have.Claim != want.Claim || !fits(have.Quota.Size, sizes):
		return want, status.Errorf(codes.AlreadyExists, "%s exists with another size or source (%v, %v): choose another name", have.Path, have.Quota.Size, have.Claim)
	case c.dataset == nil || !c.dataset.Exported:
		return want, again("%s is not in effect yet: see `holdfast status`", want.Path)
	case c.dataset.Operation != nil:
		return want, again("%d files are cloned so far. %s", c.dataset.Operation.Done.Files, c.dataset.Operation.Stalled)
	}
	return c.config.Export, v.dropCloneSnapshot(ctx, want)
}

// abandon cleans up after create has been refused, because no deletion will follow.
func (v volume) abandon(ctx context.Context, e client.Export) error {
	if c, err := v.lookup(ctx, e.Path); err != nil || c.dataset != nil {
		return err
	}
	return v.dropCloneSnapshot(ctx, e)
}

// add exports a new claim. left is the dataset at its path, if any.
func (v volume) add(ctx context.Context, e client.Export, left *api.Dataset) error {
	switch {
	case left != nil && (left.Snapshots > 0 || e.Claim.Source == ""):
		return status.Errorf(codes.AlreadyExists, "%s holds the files or snapshots of an earlier claim: choose another name", e.Path)
	case left != nil: // a node has failed between cloning and exporting
		id, _ := cloneSnapshot(e)
		source, err := v.api.Export(ctx, v.name, api.PathOptions{Path: id.path})
		if err := unless(http.StatusNotFound, err); err != nil {
			return err
		}
		e.Audit = cmp.Or(e.Audit, source.Export.Audit) // as the clone would have inherited it
	case e.Claim.Source != "":
		return v.clone(ctx, e)
	default:
		if err := v.checkRoom(ctx, e.Quota.Size); err != nil {
			return err
		}
	}
	_, err := v.api.AddExport(ctx, v.name, e)
	return err
}

// checkRoom refuses to promise more bytes than the volume has available. It reserves nothing.
func (v volume) checkRoom(ctx context.Context, more client.Size) error {
	switch h, err := v.api.Health(ctx, v.name); {
	case err != nil:
		return err
	case h.NFS4Root != "" && h.NFS4Root != "/":
		return status.Errorf(codes.FailedPrecondition, "pods could not mount %s, because Holdfast volume %s has the setting nfs4_root: use another volume", claimsDir, v.name)
	case h.AvailableBytes < uint64(more):
		return status.Errorf(codes.ResourceExhausted, "Holdfast volume %s has only %s available, but the claim needs %s: request less, delete claims or snapshots, or enlarge the volume or its disks (see `holdfast status`)",
			v.name, humanize.IBytes(h.AvailableBytes), humanize.IBytes(uint64(more)))
	}
	return nil
}

// cloneSnapshot returns the snapshot from which a claim is cloned. If the source is another claim,
// the snapshot is temporary.
func cloneSnapshot(e client.Export) (id snapshotID, temporary bool) {
	if id, ok := parseSnapshotID(e.Claim.Source); ok {
		return id, false
	}
	return snapshotID{e.Claim.Source, clonePrefix + path.Base(e.Path)}, true
}

func (v volume) clone(ctx context.Context, e client.Export) error {
	if err := v.checkRoom(ctx, minBytes); err != nil { // the data is shared
		return err
	}
	id, temporary := cloneSnapshot(e)
	find := v.snapshot
	if temporary {
		find = v.takeSnapshot
	}
	source, err := find(ctx, id)
	if err != nil {
		return err
	}
	if source.Used.Bytes > uint64(e.Quota.Size) {
		return status.Errorf(codes.OutOfRange, "the source holds %d bytes: request at least that much", source.Used.Bytes)
	}
	if e.Quota.Files != 0 && source.Used.Files > e.Quota.Files {
		return status.Errorf(codes.OutOfRange, "the source holds %d files: use a StorageClass whose parameter files allows that many", source.Used.Files)
	}
	_, err = v.api.Clone(ctx, v.name, api.CloneRequest{Path: id.path, Name: id.name, To: e.Path, Clients: e.Clients, Quota: e.Quota, Limit: e.Limit, Audit: e.Audit, Claim: e.Claim})
	return err
}

func (v volume) dropCloneSnapshot(ctx context.Context, e client.Export) error {
	if id, temporary := cloneSnapshot(e); temporary && isPath(id.path) {
		return v.dropSnapshot(ctx, id)
	}
	return nil
}

// expand raises a claim's quota to at least size, and returns the quota.
func (v volume) expand(ctx context.Context, id string, size client.Size) (client.Size, error) {
	c, err := v.get(ctx, id)
	if err != nil {
		return 0, err
	}
	quota := &c.config.Export.Quota
	if quota.Size == 0 || quota.Size >= size { // an administrator may have lifted it
		return max(quota.Size, size), nil
	}
	if err := v.checkRoom(ctx, size-quota.Size); err != nil {
		return 0, err
	}
	quota.Size = size
	_, err = v.api.UpdateExport(ctx, v.name, *c.config)
	return size, err
}

// delete deletes a claim. Snapshots outlive their claim in Kubernetes but not their dataset in
// Holdfast, so a claim with snapshots loses only its export, and its files go with the last one.
func (v volume) delete(ctx context.Context, id string) error {
	c, err := v.lookup(ctx, id)
	switch {
	case err != nil || c == claim{}:
		return err
	case !strings.HasPrefix(id, claimsDir) || (c.config != nil && !c.config.Export.IsClaim()):
		return status.Errorf(codes.FailedPrecondition, "the driver did not create %s: delete it with `holdfast export remove %s %[1]s --delete-data`, or set the reclaim policy to Retain", id, v.name)
	case c.dataset == nil:
		_, err := v.api.DeleteExport(ctx, v.name, id)
		return unless(http.StatusNotFound, err)
	}
	if c.config != nil {
		if err := v.dropCloneSnapshot(ctx, c.config.Export); err != nil {
			return err
		}
	}
	held, err := v.snapshots(ctx, snapshotID{path: id})
	switch {
	case err != nil:
	case !slices.ContainsFunc(held, isOwn):
		_, err = v.api.DestroyExport(ctx, v.name, id)
	case !slices.ContainsFunc(held, isTombstone):
		if _, err = v.api.CreateSnapshot(ctx, v.name, api.SnapshotRequest{Path: id, Name: tombstone}); err == nil {
			err = again("%s is being deleted", id)
		}
	case c.config != nil:
		// Look again, because the last snapshot may go while the export still exists.
		_, err = v.api.DeleteExport(ctx, v.name, id)
		err = cmp.Or(unless(http.StatusNotFound, err), again("%s is being deleted", id))
	}
	return unless(http.StatusNotFound, err)
}

// list returns the claims.
func (v volume) list(ctx context.Context) ([]client.Export, error) {
	all, err := v.api.Exports(ctx, v.name)
	return slices.DeleteFunc(all, func(e client.Export) bool { return !e.IsClaim() }), err
}
