package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"holdfast/client/api"
)

// Status returns the cluster's status, or only the responding node's view if local is set.
func (c *Client) Status(ctx context.Context, local bool) (Status, error) {
	return api.Call[Status](ctx, c.conn(), http.MethodGet, "/v1/status", api.StatusOptions{Local: local})
}

// WhatIf predicts what the loss of the given nodes would do to each volume and failover group.
func (c *Client) WhatIf(ctx context.Context, without []string) (WhatIf, error) {
	return api.Call[WhatIf](ctx, c.conn(), http.MethodGet, "/v1/what-if", api.ExplainOptions{Without: without})
}

// Drill moves a volume while the node writes to it as a client, and measures the outage.
func (c *Client) Drill(ctx context.Context, volume string, q DrillRequest) (DrillResult, error) {
	return api.Call[DrillResult](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/drill", q)
}

// Events returns the events after a sequence number. If wait is set and there are none, it waits
// for one.
func (c *Client) Events(ctx context.Context, after uint64, wait bool) ([]Event, error) {
	return api.Call[[]Event](ctx, c.conn(), http.MethodGet, "/v1/events", api.EventOptions{After: after, Wait: wait})
}

// Failovers returns the reports of failovers and moves, newest first.
func (c *Client) Failovers(ctx context.Context, o FailoverOptions) ([]Failover, error) {
	return api.Call[[]Failover](ctx, c.conn(), http.MethodGet, "/v1/failovers", o)
}

// Doctor checks the node's machine for problems.
func (c *Client) Doctor(ctx context.Context) ([]Finding, error) {
	return api.Call[[]Finding](ctx, c.conn(), http.MethodGet, "/v1/doctor", nil)
}

// Config returns the whole configuration.
func (c *Client) Config(ctx context.Context) (Config, error) {
	return api.Call[Config](ctx, c.conn(), http.MethodGet, "/v1/config", nil)
}

// Apply replaces the whole configuration atomically.
func (c *Client) Apply(ctx context.Context, q ApplyRequest) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodPut, "/v1/config", q)
}

// Inspect returns what the nodes' machines lack for a configuration, and changes nothing.
func (c *Client) Inspect(ctx context.Context, spec Spec) ([]Finding, error) {
	return api.Call[[]Finding](ctx, c.conn(), http.MethodPost, "/v1/config/inspect", spec)
}

// TestAlerts sends a test message to a channel, or to all if the name is empty, from every data
// node. Failed deliveries are in the result, and are no error.
func (c *Client) TestAlerts(ctx context.Context, channel string) ([]Delivery, error) {
	return api.Call[[]Delivery](ctx, c.conn(), http.MethodPost, "/v1/alerts/test", api.AlertTestRequest{Channel: channel})
}

// Diagnostic collects one file of a bug report from a node, without secrets.
func (c *Client) Diagnostic(ctx context.Context, q DiagnosticRequest) (Diagnostic, error) {
	return api.Call[Diagnostic](ctx, c.conn(), http.MethodPost, "/v1/diagnostics", q)
}

// StartMaintenance starts maintenance, or changes when it ends.
func (c *Client) StartMaintenance(ctx context.Context, q MaintenanceRequest) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodPut, "/v1/maintenance", q)
}

// EndMaintenance ends maintenance.
func (c *Client) EndMaintenance(ctx context.Context) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodDelete, "/v1/maintenance", nil)
}

// Recover recovers volumes that have permanently lost their majority, or reports how it would.
func (c *Client) Recover(ctx context.Context, q RecoverRequest) (Recovery, error) {
	return api.Call[Recovery](ctx, c.conn(), http.MethodPost, "/v1/recover", q)
}

// Nodes lists the nodes.
func (c *Client) Nodes(ctx context.Context) ([]NodeStatus, error) {
	return api.Call[[]NodeStatus](ctx, c.conn(), http.MethodGet, "/v1/nodes", nil)
}

// SetNode changes a node's settings.
func (c *Client) SetNode(ctx context.Context, node string, q NodeSettings) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodPatch, "/v1/nodes/"+url.PathEscape(node), q)
}

// RemoveNode moves the copies off a node and removes it from the cluster.
func (c *Client) RemoveNode(ctx context.Context, node string, q RemoveNodeOptions) (Removal, error) {
	return api.Call[Removal](ctx, c.conn(), http.MethodDelete, "/v1/nodes/"+url.PathEscape(node), q)
}

// Standby puts a node into standby, and waits until it can be stopped.
func (c *Client) Standby(ctx context.Context, node string, q StandbyRequest) (Standby, error) {
	return api.Call[Standby](ctx, c.conn(), http.MethodPost, "/v1/nodes/"+url.PathEscape(node)+"/standby", q)
}

// Resume takes a node out of standby.
func (c *Client) Resume(ctx context.Context, node string, q ResumeRequest) (NodeStatus, error) {
	return api.Call[NodeStatus](ctx, c.conn(), http.MethodPost, "/v1/nodes/"+url.PathEscape(node)+"/resume", q)
}

// ConfirmOff confirms that a node's machine is off, so that other nodes take over.
func (c *Client) ConfirmOff(ctx context.Context, node string) (OffResult, error) {
	return api.Call[OffResult](ctx, c.conn(), http.MethodPost, "/v1/nodes/"+url.PathEscape(node)+"/confirm-off", nil)
}

// Volumes lists the volumes.
func (c *Client) Volumes(ctx context.Context) ([]Volume, error) {
	return api.Call[[]Volume](ctx, c.conn(), http.MethodGet, "/v1/volumes", nil)
}

// CreateVolume creates a volume.
func (c *Client) CreateVolume(ctx context.Context, q VolumeRequest) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodPost, "/v1/volumes", q)
}

// Volume returns a volume.
func (c *Client) Volume(ctx context.Context, volume string, q VolumeOptions) (Volume, error) {
	return api.Call[Volume](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume), q)
}

// UpdateVolume replaces a volume's configuration.
func (c *Client) UpdateVolume(ctx context.Context, volume string, q VolumeRequest) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodPut, "/v1/volumes/"+url.PathEscape(volume), q)
}

// DeleteVolume deletes a volume and all its data.
func (c *Client) DeleteVolume(ctx context.Context, volume string) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodDelete, "/v1/volumes/"+url.PathEscape(volume), nil)
}

// Exports lists a volume's exports.
func (c *Client) Exports(ctx context.Context, volume string) ([]Export, error) {
	return api.Call[[]Export](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/exports", nil)
}

// AddExport exports a directory.
func (c *Client) AddExport(ctx context.Context, volume string, q Export) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/exports", q)
}

// DeleteExport removes an export. Its files stay in the volume.
func (c *Client) DeleteExport(ctx context.Context, volume, path string) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodDelete, "/v1/volumes/"+url.PathEscape(volume)+"/exports", api.ExportOptions{Path: path})
}

// MoveVolume moves a volume to another node, and waits until that node serves it. An empty to
// selects the best node.
func (c *Client) MoveVolume(ctx context.Context, volume, to string) (TransferResult, error) {
	return api.Call[TransferResult](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/move", api.MoveRequest{To: to})
}

// Check compares the copies of a volume.
func (c *Client) Check(ctx context.Context, volume string) (CheckResult, error) {
	return api.Call[CheckResult](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/check", nil)
}

// Repair compares the copies of a volume and rebuilds the wrong ones.
func (c *Client) Repair(ctx context.Context, volume string, q RepairRequest) (Repair, error) {
	return api.Call[Repair](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/repair", q)
}

// Replicate moves a volume from a failover group's storage to the nodes' own disks.
func (c *Client) Replicate(ctx context.Context, volume string, q ReplicateRequest) (Replicated, error) {
	return api.Call[Replicated](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/replicate", q)
}

// Explain explains why a volume is on its node.
func (c *Client) Explain(ctx context.Context, volume string) (Explanation, error) {
	return api.Call[Explanation](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/explain", nil)
}

// Keys describes a volume's keytab and TLS certificates.
func (c *Client) Keys(ctx context.Context, volume string) (Keys, error) {
	return api.Call[Keys](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/keys", nil)
}

// SetKeys replaces or removes a volume's keytab and TLS certificates.
func (c *Client) SetKeys(ctx context.Context, volume string, q KeysRequest) (Keys, error) {
	return api.Call[Keys](ctx, c.conn(), http.MethodPatch, "/v1/volumes/"+url.PathEscape(volume)+"/keys", q)
}

// Locks lists the locks, share reservations and delegations in a volume.
func (c *Client) Locks(ctx context.Context, volume string) ([]LockStatus, error) {
	return api.Call[[]LockStatus](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/locks", nil)
}

// Top lists the busiest volumes, clients, users, exports and files.
func (c *Client) Top(ctx context.Context, o TopOptions) (Top, error) {
	return api.Call[Top](ctx, c.conn(), http.MethodGet, "/v1/top", o)
}

// History returns a volume's load during the last hour.
func (c *Client) History(ctx context.Context, volume string) (History, error) {
	return api.Call[History](ctx, c.conn(), http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/history", nil)
}

// Release drops a client, or all clients of a machine, along with all their state.
func (c *Client) Release(ctx context.Context, volume, client string) ([]ClientStatus, error) {
	return api.Call[[]ClientStatus](ctx, c.conn(), http.MethodPost, "/v1/volumes/"+url.PathEscape(volume)+"/release", api.ReleaseRequest{Client: client})
}

// Groups lists the failover groups.
func (c *Client) Groups(ctx context.Context) ([]GroupStatus, error) {
	return api.Call[[]GroupStatus](ctx, c.conn(), http.MethodGet, "/v1/groups", nil)
}

// CreateGroup creates a failover group.
func (c *Client) CreateGroup(ctx context.Context, q GroupRequest) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodPost, "/v1/groups", q)
}

// Group returns a failover group's status.
func (c *Client) Group(ctx context.Context, group string, q GroupOptions) (GroupStatus, error) {
	return api.Call[GroupStatus](ctx, c.conn(), http.MethodGet, "/v1/groups/"+url.PathEscape(group), q)
}

// UpdateGroup replaces a failover group's configuration, which also starts or stops it.
func (c *Client) UpdateGroup(ctx context.Context, group string, q GroupRequest) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodPut, "/v1/groups/"+url.PathEscape(group), q)
}

// DeleteGroup stops a failover group, and deletes it once it has stopped.
func (c *Client) DeleteGroup(ctx context.Context, group string) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodDelete, "/v1/groups/"+url.PathEscape(group), nil)
}

// MoveGroup moves a failover group to another node, and waits until it is running. An empty to
// selects the best node.
func (c *Client) MoveGroup(ctx context.Context, group, to string) (GroupStatus, error) {
	return api.Call[GroupStatus](ctx, c.conn(), http.MethodPost, "/v1/groups/"+url.PathEscape(group)+"/move", api.MoveRequest{To: to})
}

// RetryGroup makes the nodes on which a failover group has failed eligible again.
func (c *Client) RetryGroup(ctx context.Context, group string) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodPost, "/v1/groups/"+url.PathEscape(group)+"/retry", nil)
}

// RecoverGroup lets a failover group start with incomplete data.
func (c *Client) RecoverGroup(ctx context.Context, group string, q GroupRecoverRequest) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodPost, "/v1/groups/"+url.PathEscape(group)+"/recover", q)
}

// ExplainGroup explains why a failover group is on its node, and simulates the loss of nodes.
func (c *Client) ExplainGroup(ctx context.Context, group string, without []string) (GroupExplanation, error) {
	return api.Call[GroupExplanation](ctx, c.conn(), http.MethodGet, "/v1/groups/"+url.PathEscape(group)+"/explain", api.ExplainOptions{Without: without})
}

// Tokens lists the unused join tokens.
func (c *Client) Tokens(ctx context.Context) ([]Token, error) {
	return api.Call[[]Token](ctx, c.conn(), http.MethodGet, "/v1/tokens", nil)
}

// CreateToken creates a token that lets one machine join or replace a node.
func (c *Client) CreateToken(ctx context.Context, q TokenRequest) (TokenResult, error) {
	return api.Call[TokenResult](ctx, c.conn(), http.MethodPost, "/v1/tokens", q)
}

// DeleteToken withdraws an unused token.
func (c *Client) DeleteToken(ctx context.Context, id string) (Change, error) {
	return api.Call[Change](ctx, c.conn(), http.MethodDelete, "/v1/tokens/"+url.PathEscape(id), nil)
}

// Certificates lists the certificates of administrators and NFS clients.
func (c *Client) Certificates(ctx context.Context) ([]Certificate, error) {
	return api.Call[[]Certificate](ctx, c.conn(), http.MethodGet, "/v1/certificates", nil)
}

// CreateCertificate signs the certificate of an administrator or an NFS client.
func (c *Client) CreateCertificate(ctx context.Context, q CertificateRequest) (CertificateResult, error) {
	return api.Call[CertificateResult](ctx, c.conn(), http.MethodPost, "/v1/certificates", q)
}

// Revoke revokes a certificate and everything that was issued with it.
func (c *Client) Revoke(ctx context.Context, serial string, q RevokeOptions) (Revocation, error) {
	return api.Call[Revocation](ctx, c.conn(), http.MethodDelete, "/v1/certificates/"+url.PathEscape(serial), q)
}

// SaveVolume streams a whole volume for Restore. The caller must read the stream to its end to find
// out whether it is complete, and must then close it.
func (c *Client) SaveVolume(ctx context.Context, volume string, o SaveOptions) (io.ReadCloser, error) {
	return c.conn().Send(ctx, http.MethodGet, "/v1/volumes/"+url.PathEscape(volume)+"/save"+api.EncodeQuery(o), nil, nil)
}

// Restore creates a volume from a full backup and its incremental backups, which r yields in order.
func (c *Client) Restore(ctx context.Context, spec VolumeSpec, o RestoreOptions, r io.Reader) (Change, error) {
	var change Change
	header, err := json.Marshal(spec)
	if err != nil {
		return change, fmt.Errorf("encode the volume's specification: %w", err)
	}
	body, err := c.conn().Send(ctx, http.MethodPost, "/v1/restore"+api.EncodeQuery(o), io.NopCloser(r), http.Header{api.HeaderVolume: {string(header)}})
	if err != nil {
		return change, err
	}
	defer body.Close()
	err = c.conn().Decode(body, &change)
	return change, err
}
