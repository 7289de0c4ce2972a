package client

import (
	"context"
	"net/http"
	"net/url"

	"holdfast/internal/admin/api"
)

// Backups lists the backups of a job, oldest first.
func (c *Client) Backups(ctx context.Context, volume string, o BackupListOptions) ([]Backup, error) {
	return api.Call[[]Backup](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/backups", o)
}

// RunBackup makes a backup now, and waits until it is complete.
func (c *Client) RunBackup(ctx context.Context, volume string, q BackupRequest) (Backup, error) {
	return api.Call[Backup](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/backups", q)
}

// VerifyBackup reads and checks everything that a restore of a backup would read.
func (c *Client) VerifyBackup(ctx context.Context, volume string, q BackupSource) (VerifiedBackup, error) {
	return api.Call[VerifiedBackup](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/backups/verify", q)
}

// RestoreBackup restores exports, a directory or a file from a backup, without replacing any file.
func (c *Client) RestoreBackup(ctx context.Context, volume string, q BackupRestoreRequest) (RestoredBackup, error) {
	return api.Call[RestoredBackup](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/backups/restore", q)
}

// Mirror sends a mirror's changes now, or makes this side writable or read-only.
func (c *Client) Mirror(ctx context.Context, volume string, q MirrorRequest) (MirrorResult, error) {
	return api.Call[MirrorResult](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/mirror", q)
}
