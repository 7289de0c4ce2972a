package client

import (
	"context"
	"net/http"
	"net/url"

	"holdfast/client/api"
)

// Backups lists the backups of a job, oldest first.
func (c *Client) Backups(ctx context.Context, volume string, o BackupListOptions) ([]Backup, error) {
	return api.Call[[]Backup](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/backups", o)
}

// RunBackup makes a backup now, and waits until it is complete.
func (c *Client) RunBackup(ctx context.Context, volume string, q BackupRequest) (Backup, error) {
	return api.Call[Backup](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/backups", q)
}

// VerifyBackup reads and checks a repository, or one backup in it. Damage is not an error: see
// Verification.Intact.
func (c *Client) VerifyBackup(ctx context.Context, volume string, q BackupSource) (Verification, error) {
	return api.Call[Verification](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/backups/verify", q)
}

// RestoreBackup restores exports, a directory or a file from a backup, without replacing any file.
// It continues past damage: see RestoredBackup.Complete.
func (c *Client) RestoreBackup(ctx context.Context, volume string, q BackupRestoreRequest) (RestoredBackup, error) {
	return api.Call[RestoredBackup](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/backups/restore", q)
}

// Mirror sends a mirror's changes now, or makes this side writable or read-only.
func (c *Client) Mirror(ctx context.Context, volume string, q MirrorRequest) (MirrorResult, error) {
	return api.Call[MirrorResult](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/mirror", q)
}
