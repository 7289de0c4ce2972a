package client

import (
	"context"
	"errors"
	"net/http"

	"holdfast/client/api"
)

// The methods in this file carry streams, or take their options as plain arguments. All others are
// generated.

// Status returns the cluster's status, or only the responding node's view if local is set.
func (c *Client) Status(ctx context.Context, local bool) (api.Status, error) {
	return api.OpStatus.Call(ctx, c.conn(), api.StatusOptions{Local: local})
}

// BriefStatus is like Status for callers that do not need the lists of clients, which may have
// thousands of entries. Only a node of release 1.0 may still send them.
func (c *Client) BriefStatus(ctx context.Context, local bool) (api.Status, error) {
	// A local status is always fresh.
	status, err := api.OpStatus.Call(ctx, c.conn(), api.StatusOptions{Local: local, Brief: true, Fresh: !local})
	if refusal, ok := errors.AsType[*api.Error](err); ok && refusal.Status == http.StatusBadRequest {
		// In release 1.0, only a full status is fresh.
		return c.Status(ctx, local)
	}
	return status, err
}

// Events returns the events after a sequence number. If wait is set and there are none, it waits
// for one.
func (c *Client) Events(ctx context.Context, after uint64, wait bool) ([]Event, error) {
	return api.OpEvents.Call(ctx, c.conn(), api.EventOptions{After: after, Wait: wait})
}

// SelectEvents returns the events that match the options, oldest first.
func (c *Client) SelectEvents(ctx context.Context, options api.EventOptions) ([]Event, error) {
	return api.OpEvents.Call(ctx, c.conn(), options)
}

// DeleteExport removes an export. Its files stay in the volume.
func (c *Client) DeleteExport(ctx context.Context, volume, path string) (api.Change, error) {
	return api.OpDeleteExport.CallNamed(ctx, c.conn(), volume, api.ExportOptions{Path: path})
}

// MoveVolume moves a volume to another node, and waits until that node serves it. An empty to
// selects the best node.
func (c *Client) MoveVolume(ctx context.Context, volume, to string) (api.TransferResult, error) {
	return api.OpMoveVolume.CallNamed(ctx, c.conn(), volume, api.MoveRequest{To: to})
}

// DestroyExport removes an export if it still exists, and deletes its files and snapshots.
func (c *Client) DestroyExport(ctx context.Context, volume, path string) (api.Change, error) {
	return api.OpDeleteExport.CallNamed(ctx, c.conn(), volume, api.ExportOptions{Path: path, DeleteData: true})
}

// Tunnel waits until the node serves a volume, and returns an NFS connection that counts as
// xprtsec=mtls. It needs a provisioner's token. To follow the leader, call it on every data node.
func (c *Client) Tunnel(ctx context.Context, volume string) (*api.Tunnel, error) {
	return c.conn().Tunnel(ctx, volume)
}
