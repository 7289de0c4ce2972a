package client

import (
	"context"
	"net/http"
	"net/url"

	"holdfast/client/api"
)

// DestroyExport removes an export if it still exists, and deletes its files and snapshots.
func (c *Client) DestroyExport(ctx context.Context, volume, path string) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodDelete, "/v1/volumes/"+url.PathEscape(volume)+"/exports", api.ExportOptions{Path: path, DeleteData: true})
}

// Export returns one export, as a request that would leave it unchanged.
func (c *Client) Export(ctx context.Context, volume, path string) (ExportRequest, error) {
	return api.Call[ExportRequest](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/export", api.PathOptions{Path: path})
}

// Health returns a volume's free space and redundancy, as its leader sees them.
func (c *Client) Health(ctx context.Context, volume string) (Health, error) {
	return api.Call[Health](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/health", nil)
}

// Tunnel waits until the node serves a volume, and returns an NFS connection that counts as
// xprtsec=mtls. It needs a provisioner's token. To follow the leader, call it on every data node.
func (c *Client) Tunnel(ctx context.Context, volume string) (*Tunnel, error) {
	return c.conn().Tunnel(ctx, "/v1/volumes/"+url.PathEscape(volume)+"/tunnel")
}

// UpdateExport replaces an export's configuration: its clients, quotas and snapshot schedule.
func (c *Client) UpdateExport(ctx context.Context, volume string, q ExportRequest) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodPut, "/v1/volumes/"+url.PathEscape(volume)+"/exports", q)
}

// Datasets returns the usage and the quota of each export.
func (c *Client) Datasets(ctx context.Context, volume string, q DatasetOptions) ([]Dataset, error) {
	return api.Call[[]Dataset](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/datasets", q)
}

// Usage returns the usage and the quota of each user and group in an export.
func (c *Client) Usage(ctx context.Context, volume string, q UsageOptions) ([]OwnerUsage, error) {
	return api.Call[[]OwnerUsage](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/usage", q)
}

// Snapshots lists snapshots and the space that they hold, by export and oldest first.
func (c *Client) Snapshots(ctx context.Context, volume string, q SnapshotOptions) ([]Snapshot, error) {
	return api.Call[[]Snapshot](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/snapshots", q)
}

// CreateSnapshot takes a snapshot of an export, or of all exports at one instant.
func (c *Client) CreateSnapshot(ctx context.Context, volume string, q SnapshotRequest) ([]Snapshot, error) {
	return api.Call[[]Snapshot](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/snapshots", q)
}

// DeleteSnapshots deletes snapshots, and returns them.
func (c *Client) DeleteSnapshots(ctx context.Context, volume string, q DeleteSnapshotOptions) ([]Snapshot, error) {
	return api.Call[[]Snapshot](ctx, c.conn(), http.MethodDelete, "/v1/volumes/"+url.PathEscape(volume)+"/snapshots", q)
}

// LockSnapshot protects a snapshot from deletion until a time.
func (c *Client) LockSnapshot(ctx context.Context, volume string, q LockRequest) ([]Snapshot, error) {
	return api.Call[[]Snapshot](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/snapshots/lock", q)
}

// Rollback returns exports to the state of a snapshot, and keeps their previous state as another.
func (c *Client) Rollback(ctx context.Context, volume string, q RollbackRequest) (Rollback, error) {
	return api.Call[Rollback](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/snapshots/rollback", q)
}

// Clone creates a writable export that shares the data of a snapshot.
func (c *Client) Clone(ctx context.Context, volume string, q CloneRequest) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/snapshots/clone", q)
}

// Diff lists the paths that differ between a snapshot and another, or the current files.
func (c *Client) Diff(ctx context.Context, volume string, q DiffOptions) (Diff, error) {
	return api.Call[Diff](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/snapshots/diff", q)
}
